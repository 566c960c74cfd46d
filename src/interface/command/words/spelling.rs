//! Converts a parsed command back to arguments, as the inverse of `line.rs`. The local
//! `paxos` command needs this because it parses the user's input before forwarding it to a node.

use super::data_command::DataCommand;
use super::grammar::{COMMON_FLAGS, Sorted};
use super::logs::LogQuery;
use super::member_words;
use super::verb::{ConfigVerb, Consistency, Format, MetricsFormat, SnapshotCommand, Verb};
use std::time::Duration;

pub(crate) fn common_flags(timeout: Duration, format: Option<Format>) -> Vec<Vec<u8>> {
    let mut args = ArgsBuilder(Vec::new());
    args.option("--timeout", format!("{}ns", timeout.as_nanos()).as_bytes());
    match format {
        Some(Format::Json) => args.option("-o", b"json"),
        Some(Format::Table) => args.option("-o", b"table"),
        None => {}
    }
    args.0
}

pub(crate) fn of_verb(verb: &Verb) -> Vec<Vec<u8>> {
    let mut args = ArgsBuilder(Vec::new());
    args.verb(verb);
    args.0
}

pub(crate) fn line(args: &[Vec<u8>]) -> Vec<u8> {
    super::join(std::iter::once(&b"paxos"[..]).chain(args.iter().map(Vec::as_slice)))
}

/// A builder for an argument list.
pub(crate) struct ArgsBuilder(pub(crate) Vec<Vec<u8>>);

impl ArgsBuilder {
    pub(crate) fn arg(&mut self, arg: &[u8]) {
        self.0.push(arg.to_vec());
    }

    pub(crate) fn option(&mut self, name: &str, value: &[u8]) {
        self.arg(name.as_bytes());
        self.arg(value);
    }

    pub(crate) fn switch(&mut self, name: &str, is_on: bool) {
        if is_on {
            self.arg(name.as_bytes());
        }
    }

    fn verb(&mut self, verb: &Verb) {
        self.arg(verb.name().as_bytes());
        match verb {
            Verb::Data(DataCommand { sorted, .. })
            | Verb::Recipe(_, sorted)
            | Verb::Top(_, sorted) => self.sorted(sorted),
            Verb::Batch { window, raw } => {
                self.option("--window", window.to_string().as_bytes());
                self.switch("--raw", *raw);
            }
            // `--` ends the flags, so that the prefix may start with a dash.
            Verb::Usage(prefix) => self.option("--", prefix),
            Verb::Probe(probe) => self.switch(probe.flag(), true),
            Verb::Metrics(MetricsFormat::Prometheus) => self.option("--format", b"prometheus"),
            Verb::Logs(query) => self.logs(query),
            Verb::Trace { slot } => self.arg(slot.to_string().as_bytes()),
            Verb::TraceKey(key) => self.option("--key", key),
            Verb::Transfer { to } => {
                self.arg(b"transfer");
                if let Some(to) = to {
                    self.arg(b"--");
                    self.arg(to.as_bytes());
                }
            }
            Verb::RaiseVersion { to } => self.option("raise", to.to_string().as_bytes()),
            Verb::PublishTrust => self.arg(b"publish"),
            Verb::ChangeMembers(change) => {
                member_words::to_args(change).iter().for_each(|arg| self.arg(arg.as_bytes()));
            }
            Verb::AcceptLog(node) => self.option("accept-log", node.as_bytes()),
            Verb::Config(config) => self.config(config),
            Verb::Snapshot(snapshot) => self.snapshot(snapshot),
            Verb::Help(Some(about)) => self.arg(about.name.as_bytes()),
            Verb::Help(None)
            | Verb::Status
            | Verb::Users
            | Verb::Health
            | Verb::Members
            | Verb::Leader
            | Verb::Metrics(MetricsFormat::OpenMetrics)
            | Verb::Version
            | Verb::Trust => {}
        }
    }

    /// Appends the subcommand's flags and operands as the user gave them. Flags that all
    /// subcommands share, such as `--timeout`, are left out, because `common_flags` produces them.
    fn sorted(&mut self, sorted: &Sorted) {
        for (flag, value) in sorted.flags.iter().filter(|(flag, _)| !COMMON_FLAGS.contains(flag)) {
            match flag.value {
                Some(_) => self.0.push([flag.long.as_bytes(), b"=", value].concat()),
                None => self.arg(flag.long.as_bytes()),
            }
        }
        self.arg(b"--");
        self.0.extend(sorted.operands.iter().cloned());
    }

    fn config(&mut self, config: &ConfigVerb) {
        let (arg, operand) = match config {
            ConfigVerb::Show => ("show", None),
            ConfigVerb::Explain { key } => ("explain", Some(key.as_bytes())),
            ConfigVerb::Check { file } => ("check", Some(&file[..])),
            ConfigVerb::Diff => ("diff", None),
            ConfigVerb::Reload => ("reload", None),
        };
        self.arg(arg.as_bytes());
        if let Some(operand) = operand {
            self.arg(b"--");
            self.arg(operand);
        }
    }

    fn snapshot(&mut self, snapshot: &SnapshotCommand) {
        match snapshot {
            SnapshotCommand::Newest => self.arg(b"info"),
            SnapshotCommand::Check { file } => {
                self.arg(b"info");
                self.arg(b"--");
                self.arg(file);
            }
            SnapshotCommand::Confirm => self.arg(b"confirm"),
            SnapshotCommand::SaveTo(to) => {
                self.arg(b"save");
                self.consistency(to.consistency);
                if let Some(keep) = to.keep {
                    self.option("--keep", keep.to_string().as_bytes());
                }
                self.arg(b"--");
                self.arg(to.path.as_os_str().as_encoded_bytes());
            }
            SnapshotCommand::Save { consistency } => {
                self.arg(b"save");
                self.consistency(*consistency);
            }
        }
    }

    fn logs(&mut self, query: &LogQuery) {
        self.option("--lines", query.lines.to_string().as_bytes());
        self.switch("--protocol", query.protocol);
        if let Some(text) = &query.grep {
            self.option("--grep", text.as_bytes());
        }
        self.switch("--follow", query.follow);
        if let Some(node) = &query.node {
            self.option("--node", node.as_bytes());
        }
    }

    pub(crate) fn consistency(&mut self, consistency: Consistency) {
        if consistency == Consistency::Local {
            self.option("--consistency", b"local");
        }
    }
}
