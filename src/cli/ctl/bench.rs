//! `paxos-ctl bench`: warns about the load on the cluster, asks for confirmation, runs the
//! benchmark and prints the results.

use super::audit::with_progress;
use super::deploy::{Invocation, confirm};
use super::interrupt;
use super::positional::NodeArgs;
use super::reply::Reply;
use crate::{exit, output};
use clap::Args;
use clap::builder::RangedU64ValueParser;
use paxos_ssh_controller::facts::cluster::{Cluster, StepCallback};
use paxos_ssh_controller::tools::bench::{self, BenchOptions, PREFIX, clean_up};
use paxos_ssh_core::store::command::VALUE_BYTES_MAX;
use paxos_ssh_interface::advice::rounded;
use paxos_ssh_interface::command::words::request::parse_timeout;
use paxos_ssh_interface::files::quantity;
use paxos_ssh_interface::wire::error::{Code, Failure};
use serde_json::json;
use std::time::Duration;

/// The maximum for `--clients`. Each client opens its own connection. 1000 connections are about
/// half of what one node accepts, and close to the usual limit of 1024 file descriptors per
/// process.
const CLIENTS_MAX: u64 = 1000;

/// The maximum for `--rate`, in requests per second. It is more than one machine can send.
const RATE_MAX: u64 = 1_000_000;

/// The maximum for `--keys`.
const KEYS_MAX: u64 = 1_000_000;

/// The maximum total size of the benchmark's values. Every node that stores data must hold all of
/// them in memory.
const DATA_BYTES_MAX: u64 = 1 << 30;

/// The minimum for `--duration`. Shorter runs do not give meaningful results.
const DURATION_MIN: Duration = Duration::from_secs(1);

/// Measures throughput and latency; this slows other clients down
///
/// Connects clients to all nodes or those named, writes keys under _bench/, sends puts and gets,
/// shows their latencies, and deletes the keys. Ctrl-C ends it early: the results so far are shown,
/// and the exit code is 130.
#[derive(Args)]
pub(crate) struct BenchArgs {
    #[command(flatten)]
    pub(crate) words: NodeArgs,
    /// The number of clients, each with its own connection
    #[arg(long, value_name = "N", default_value_t = 16,
          value_parser = RangedU64ValueParser::<usize>::new().range(1..=CLIENTS_MAX))]
    clients: usize,
    /// How long to measure, such as 30s or 2m
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = length)]
    duration: Duration,
    /// The percentage of puts; the other requests are linearizable gets
    #[arg(long, value_name = "PERCENT", default_value_t = 50,
          value_parser = RangedU64ValueParser::<u8>::new().range(0..=100))]
    puts: u8,
    /// Sends this many requests per second without waiting for responses, and measures latency from
    /// each request's scheduled time. By default, each client sends one request at a time
    #[arg(long, value_name = "N",
          value_parser = RangedU64ValueParser::<u32>::new().range(1..=RATE_MAX))]
    rate: Option<u32>,
    /// Size of each value
    #[arg(long, value_name = "N", default_value_t = 256, value_parser = value_size)]
    value_bytes: usize,
    /// The number of distinct keys
    #[arg(long, value_name = "N", default_value_t = 1000,
          value_parser = RangedU64ValueParser::<u64>::new().range(1..=KEYS_MAX))]
    keys: u64,
    /// Only deletes leftover benchmark keys under _bench/; do not use during another
    /// benchmark
    #[arg(long)]
    clean: bool,
}

fn length(text: &str) -> Result<Duration, String> {
    let length = parse_timeout(text.as_bytes()).ok().filter(|length| *length >= DURATION_MIN);
    length.ok_or_else(|| {
        "expected a duration from 1s to 1h, such as 30s, 2m or plain seconds".to_owned()
    })
}

fn value_size(text: &str) -> Result<usize, String> {
    let bytes = text.parse().ok().or_else(|| quantity::size(text)?.try_into().ok());
    let bytes = bytes.filter(|bytes| *bytes <= VALUE_BYTES_MAX);
    bytes.ok_or_else(|| {
        format!("expected a size such as 256 or 4KiB, at most {VALUE_BYTES_MAX} bytes")
    })
}

impl BenchArgs {
    fn options(&self) -> Result<BenchOptions, Failure> {
        let bytes = self.keys.saturating_mul(self.value_bytes as u64);
        if bytes > DATA_BYTES_MAX {
            let message = format!(
                "{} keys with {} bytes each need {bytes} bytes in the memory of each learner, more \
                 than {DATA_BYTES_MAX}",
                self.keys, self.value_bytes
            );
            return Err(Failure::new(Code::TooLarge, message, "reduce --keys"));
        }
        Ok(BenchOptions {
            clients: self.clients,
            puts_percent: self.puts,
            rate: self.rate,
            length: self.duration,
            value_bytes: self.value_bytes,
            keys: self.keys,
        })
    }
}

pub(super) fn bench(
    cluster: &Cluster,
    names: &[String],
    args: &BenchArgs,
    given: Invocation<'_>,
) -> Result<Reply, Failure> {
    let options = args.options()?;
    let again = ctl_hint!(
        "run the same command again; if keys are left under {PREFIX}, delete them with \"{}\"",
        "bench --clean"
    );
    if args.clean {
        let clean = |on_step: StepCallback<'_>| clean_up(cluster, names, on_step);
        let deleted = with_progress(cluster, given.format, again, clean)?;
        let text = format!("deleted {deleted} keys under {PREFIX}\n");
        return Ok(Reply { exit: exit::DONE, text, json: json!({"ok": true, "deleted": deleted}) });
    }
    if !given.yes {
        confirm_load(cluster, &options)?;
    }
    let bench = |on_step: StepCallback<'_>| {
        bench::run(cluster, names, &options, interrupt::stop_requested, on_step)
    };
    let report = with_progress(cluster, given.format, again, bench)?;
    // `report.left` is set if the benchmark's keys could not be deleted.
    let exit = match (report.interrupted, &report.left) {
        (true, _) => Code::Interrupted.exit(),
        (false, Some(_)) => Code::Internal.exit(),
        (false, None) => exit::DONE,
    };
    let mut json = json!(report);
    json["ok"] = json!(exit == exit::DONE);
    Ok(Reply { exit, text: report.to_text(), json })
}

/// Warns about the load on the cluster and asks for confirmation.
fn confirm_load(cluster: &Cluster, options: &BenchOptions) -> Result<(), Failure> {
    let requests = match options.rate {
        Some(rate) => format!("{rate} requests per second"),
        None => "as many requests as possible".to_owned(),
    };
    let warning = format!(
        "this sends {requests} to cluster {} for {};\nother clients of the cluster will see \
         higher latency\n",
        cluster.topology.cluster,
        rounded(options.length)
    );
    output::stderr(warning.as_bytes());
    let hint = "if a temporary slowdown is acceptable, confirm or pass --yes";
    confirm().map_err(|failure| failure.with_hint(hint.to_owned()))
}

#[cfg(test)]
mod tests {
    use crate::ctl;
    use clap::error::ErrorKind;

    fn refusal(words: &[&str]) -> Option<ErrorKind> {
        let words = ["paxos-ctl", "bench", "i.yaml"].iter().chain(words);
        ctl::grammar().try_get_matches_from(words).err().map(|error| error.kind())
    }

    #[test]
    fn invalid_values_are_refused_and_boundary_values_accepted() {
        for words in [
            ["--clients", "0"],
            ["--clients", "1001"],
            ["--duration", "0.5"],
            ["--duration", "61m"],
            ["--duration", "soon"],
            ["--puts", "101"],
            ["--rate", "0"],
            ["--value-bytes", "1048577"],
            ["--keys", "0"],
        ] {
            assert_eq!(refusal(&words), Some(ErrorKind::ValueValidation), "{words:?}");
        }
        for words in [
            ["--clients", "1000"],
            ["--duration", "1"],
            ["--duration", "60m"],
            ["--puts", "0"],
            ["--rate", "1"],
            ["--value-bytes", "1048576"],
            ["--keys", "1000000"],
        ] {
            assert_eq!(refusal(&words), None, "{words:?}");
        }
    }
}
