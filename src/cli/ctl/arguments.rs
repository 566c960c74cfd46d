//! The commands and flags of `paxos-ctl`. The doc comments here are its `--help`.

use super::backup::{BackupArgs, RestoreArgs};
use super::bench::BenchArgs;
use super::foreign;
use super::k8s::K8sVerb;
use super::logs::LogArgs;
use super::member_args::MemberArgs;
use super::positional::{InventoryArg, NodeArgs, RunArgs};
use super::recover::RecoverArgs;
use super::reply::Reply;
use super::scale::ScaleArgs;
use crate::command_groups::with_grouped_commands;
use crate::exit;
use crate::keys::KeysVerb;
use clap::builder::{OsStr, Resettable};
use clap::error::ErrorKind;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use paxos_ssh_controller::apply::left_to_kubernetes::UnsupportedTask;
use paxos_ssh_controller::desired::init::CLUSTER_DEFAULT;
use paxos_ssh_controller::keys::OPERATOR;
use paxos_ssh_interface::command::words::request::Format;
use paxos_ssh_interface::files::environment;
use paxos_ssh_interface::wire::error::Failure;
use serde_json::json;
use std::ffi::OsString;
use std::path::PathBuf;

#[derive(Parser)]
#[command(
    name = "paxos-ctl",
    version,
    about = "Deploys and operates Paxos clusters from an inventory"
)]
pub(super) struct Arguments {
    /// The Ansible inventory: a file or a directory
    #[arg(short, long, global = true, value_name = "FILE", env = "PAXOS_INVENTORY")]
    pub(super) inventory: Option<PathBuf>,
    /// Directory of the cluster's credentials [default: keys/CLUSTER in or next to the
    /// inventory's folder]
    #[arg(long, global = true, value_name = "DIR", env = "PAXOS_KEYS_DIR")]
    pub(super) keys_dir: Option<PathBuf>,
    /// Stores the credentials in this Kubernetes Secret in the pods' namespace; the keys directory
    /// becomes a local copy, and remembers the Secret's name
    #[arg(long, global = true, value_name = "NAME", env = "PAXOS_KEYS_SECRET")]
    pub(super) keys_secret: Option<String>,
    /// Output format; with json, long-running commands print one event per line, then the result
    #[arg(short, long, global = true, value_name = "FORMAT", default_value = "table")]
    output: OutputFormat,
    /// The same as -o json
    #[arg(long, global = true)]
    json: bool,
    /// Skips confirmation prompts
    #[arg(short, long, global = true)]
    pub(super) yes: bool,
    #[command(subcommand)]
    pub(super) verb: Verb,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum OutputFormat {
    Table,
    Json,
}

#[derive(Subcommand)]
pub(super) enum Verb {
    /// Prints a starter inventory for the given hosts, or for this machine
    Init {
        /// The hosts, each as USER@HOST:PORT; the user and port are optional
        #[arg(value_name = "HOST", required_unless_present = "local", conflicts_with = "local")]
        hosts: Vec<String>,
        /// Creates an inventory for three nodes on this machine
        #[arg(long)]
        local: bool,
        /// The cluster's name
        #[arg(long, value_name = "CLUSTER", default_value = CLUSTER_DEFAULT)]
        cluster: String,
    },
    /// Prints a completion script for a shell
    Completions {
        /// The shell to generate completions for
        shell: clap_complete::Shell,
    },
    #[command(flatten)]
    OfCluster(ClusterVerb),
}

#[derive(clap::Args)]
pub(super) struct Force {
    /// Continues even if the cluster cannot spare a node, which may cause an outage, or if the
    /// inventory lacks a member
    #[arg(long)]
    force: bool,
}

/// The commands that act on the cluster of an inventory.
#[derive(Subcommand)]
pub(super) enum ClusterVerb {
    /// Checks whether every host meets the requirements; exit 0 if nothing fails, else 78
    ///
    /// Checks each host's clock, disk, directories, limits and port, and its connection to every
    /// other host. Uploads the binary over ssh to the same location as deploy does, and changes
    /// nothing else.
    Check(InventoryArg),
    /// Shows what deploy would do; exit 2 if changes are pending
    Plan(InventoryArg),
    /// Changes the cluster to match the inventory, and starts stopped nodes
    Deploy {
        #[command(flatten)]
        words: InventoryArg,
        /// Shows the plan and changes nothing
        #[arg(long)]
        dry_run: bool,
        /// Deploys only to these nodes or groups, given as an Ansible pattern (web*,!web3)
        #[arg(long, value_name = "PATTERN")]
        limit: Option<String>,
        #[command(flatten)]
        members: MemberArgs,
        #[command(flatten)]
        force: Force,
    },
    /// Sets how many nodes vote; the others keep the data and can replace a voter
    ///
    /// Shows the plan and asks for confirmation. Requires an inventory that does not assign roles
    /// through groups.
    Scale {
        #[command(flatten)]
        words: ScaleArgs,
        #[command(flatten)]
        force: Force,
    },
    /// Installs a new binary on all nodes, one at a time, the leader last
    Upgrade {
        #[command(flatten)]
        words: InventoryArg,
        /// The binary to install: a paxos or paxos-ctl built for the hosts [default: this binary]
        #[arg(long, value_name = "FILE")]
        binary: Option<PathBuf>,
        /// Raises the cluster version by one; this cannot be undone
        #[arg(long, conflicts_with = "binary")]
        raise: bool,
        #[command(flatten)]
        force: Force,
    },
    /// Reinstalls the binary that the nodes ran before
    Rollback {
        #[command(flatten)]
        words: InventoryArg,
        #[command(flatten)]
        force: Force,
    },
    /// Continues an interrupted or failed run; by default, the run with unfinished work
    Resume {
        #[command(flatten)]
        words: RunArgs,
        #[command(flatten)]
        force: Force,
    },
    /// Runs a command on the hosts over their own sshd; exit 0 if it succeeds on all of them
    Exec {
        #[command(flatten)]
        words: InventoryArg,
        /// Runs only on the hosts of these nodes or groups, given as an Ansible pattern
        /// (web*,!web3)
        #[arg(long, value_name = "PATTERN")]
        limit: Option<String>,
        /// Runs the command as root, using passwordless sudo
        #[arg(long)]
        sudo: bool,
        /// The command, after "--"; it is interpreted by a shell on each host
        #[arg(last = true, required = true, value_name = "COMMAND")]
        command: Vec<String>,
    },
    /// Shows the state of the cluster and its nodes; exit 0 healthy, 2 degraded, 69 no quorum
    Status(InventoryArg),
    /// Runs eight checks of the Paxos roles; exit 0 if all pass, else 1
    Verify {
        #[command(flatten)]
        words: InventoryArg,
        /// Skips the checks that need an election
        #[arg(long)]
        passive: bool,
    },
    Bench(BenchArgs),
    /// Starts all stopped nodes, the given nodes, or sidecar@HOST; changes nothing else
    Start(NodeArgs),
    /// Gracefully stops the given nodes or sidecar@HOST; asks before it stops all nodes
    Stop(NodeArgs),
    /// Restarts all or the given nodes, one at a time, the leader last; also accepts sidecar@HOST
    Restart {
        #[command(flatten)]
        words: NodeArgs,
        #[command(flatten)]
        force: Force,
    },
    /// Kills a node (SIGKILL) to simulate a crash; ignores locks
    Kill {
        #[command(flatten)]
        words: NodeArgs,
        /// Kills the current leader
        #[arg(long)]
        leader: bool,
    },
    /// Shows a live view of the cluster; without a terminal, prints one frame
    ///
    /// Connects to the first node that responds, and fails over to the next. If nodes are given,
    /// only those are used. Press ? for keyboard shortcuts and q to quit.
    Top {
        #[command(flatten)]
        words: NodeArgs,
        /// The tab to open: overview, protocol, keys, locks or users (default: overview)
        #[arg(long, value_name = "TAB")]
        tab: Option<String>,
        /// Shows only keys and locks with this prefix
        #[arg(long, value_name = "PREFIX")]
        prefix: Option<String>,
        /// Shows this key and its value, like pressing Enter in the keys tab
        #[arg(long, value_name = "KEY")]
        key: Option<String>,
        /// Disables colours, like the NO_COLOR environment variable
        #[arg(long)]
        no_color: bool,
    },
    /// Shows the last lines of the logs of nodes and sidecars, or protocol events
    Logs {
        #[command(flatten)]
        words: NodeArgs,
        #[command(flatten)]
        args: LogArgs,
    },
    /// Lists earlier runs of paxos-ctl on this cluster, or shows one
    Audit(RunArgs),
    /// Prints an ssh_config for connecting to the nodes with OpenSSH
    SshConfig {
        #[command(flatten)]
        words: InventoryArg,
        /// Uses the credentials of this person or application
        #[arg(long, value_name = "NAME", default_value = OPERATOR)]
        person: String,
        /// Refers to known_hosts, the key and the certificate in this folder, for use on another
        /// machine
        #[arg(long, value_name = "FOLDER")]
        files_in: Option<String>,
        /// Omits the key, for users who have their own certificate from a CA in paxos_user_cas
        #[arg(long, conflicts_with = "person")]
        own_key: bool,
    },
    /// Issues, renews, rotates and revokes SSH keys, certificates and CAs
    #[command(subcommand)]
    Keys(KeysVerb),
    /// Deploys to Kubernetes pods, and creates manifests and Secrets
    #[command(subcommand)]
    K8s(K8sVerb),
    /// Saves all data of the cluster to a file; credentials are not included
    ///
    /// The cluster keeps accepting writes. An existing backup with the same name is replaced once
    /// the new one is complete and verified. If FILE is a folder, each backup gets a timestamped
    /// name.
    Backup(BackupArgs),
    /// Creates a new cluster from a backup
    ///
    /// The backup may be compressed. Stored keys keep their revisions; new revisions continue far
    /// above them. Sessions and request ids are not restored.
    Restore(RestoreArgs),
    /// Continues with the surviving nodes after the quorum is permanently lost
    ///
    /// Without --confirm it changes nothing, shows which survivor has the longest log and what may
    /// be lost, and exits with 2. With --confirm it stops the survivors, removes the lost nodes,
    /// revokes their credentials, and continues from one survivor's log.
    Recover(RecoverArgs),
    /// Deletes the cluster: its processes, its data and its credentials
    Destroy {
        #[command(flatten)]
        words: InventoryArg,
        /// The cluster's name, as a confirmation
        #[arg(long, value_name = "CLUSTER")]
        confirm: Option<String>,
    },
}

impl ClusterVerb {
    /// Returns whether `--force` was given, which allows stopping or removing nodes even if that
    /// causes an outage.
    pub(super) fn is_forced(&self) -> bool {
        match self {
            ClusterVerb::Deploy { force, .. }
            | ClusterVerb::Scale { force, .. }
            | ClusterVerb::Upgrade { force, .. }
            | ClusterVerb::Rollback { force, .. }
            | ClusterVerb::Resume { force, .. }
            | ClusterVerb::Restart { force, .. } => force.force,
            ClusterVerb::K8s(K8sVerb::Reconcile { force, .. }) => *force,
            _ => false,
        }
    }

    /// Returns whether the command handles Ctrl-C itself.
    pub(super) fn handles_ctrl_c(&self) -> bool {
        use ClusterVerb::{Exec, Logs, Top, Verify};
        matches!(self, Exec { .. } | Logs { .. } | Top { .. } | Verify { .. })
    }

    /// Returns the task that the command performs, if that task is unsupported for nodes in pods.
    /// For example, such nodes must be stopped and upgraded through Kubernetes.
    pub(super) fn not_for_pods(&self) -> Option<UnsupportedTask> {
        match self {
            ClusterVerb::Stop(_) => Some(UnsupportedTask::Stop),
            ClusterVerb::Kill { .. } => Some(UnsupportedTask::Kill),
            ClusterVerb::Upgrade { raise: false, .. } | ClusterVerb::Rollback { .. } => {
                Some(UnsupportedTask::Upgrade)
            }
            ClusterVerb::Recover(_) => Some(UnsupportedTask::Recover),
            ClusterVerb::Destroy { .. } => Some(UnsupportedTask::Destroy),
            _ => None,
        }
    }

    /// Returns whether private keys must be redacted from the command's output. Most commands print
    /// messages, which are redacted in case they quote a key by accident. Commands that print the
    /// contents of files, such as `logs` and `ssh-config`, are exempt. So is `backup`, which can
    /// write its file to standard output.
    pub(super) fn is_redacted(&self) -> bool {
        use ClusterVerb::{Audit, Exec, K8s, Keys, Logs, SshConfig};
        !matches!(self, Audit(_) | Exec { .. } | K8s(_) | Keys(_) | Logs { .. } | SshConfig { .. })
            && !matches!(self, ClusterVerb::Backup(_))
    }
}

/// Returns the definitions of all commands and flags, from which the reference page is generated.
pub fn grammar() -> clap::Command {
    Arguments::command()
}

/// Returns the argument parser for this process. It ignores environment variables that are empty.
fn command() -> clap::Command {
    with_grouped_commands(Arguments::command()).mut_args(|argument| {
        let name = argument.get_env().and_then(|name| name.to_str());
        let is_empty = name.is_some_and(environment::is_empty);
        if is_empty { argument.env(Resettable::<OsStr>::Reset) } else { argument }
    })
}

/// Returns whether `argument` was given an empty value, which probably comes from an unset shell
/// variable. Free text may be empty, and so may the arguments of the program that `exec` runs.
fn is_given_empty(argument: &clap::Arg, given: &clap::ArgMatches) -> bool {
    let is_text = matches!(argument.get_value_names(), Some([name]) if name.as_str() == "TEXT");
    let values_to_check = if argument.is_last_set() { 1 } else { usize::MAX };
    let values = given.get_raw(argument.get_id().as_str()).into_iter().flatten();
    !is_text && values.take(values_to_check).any(std::ffi::OsStr::is_empty)
}

/// Parses the command line.
pub(super) fn parse(args: &[OsString]) -> Result<Arguments, clap::Error> {
    let mut command = command();
    let matches = command.try_get_matches_from_mut(args)?;
    // Descend to the innermost subcommand, in both the definitions and the parsed values.
    let mut defined = &command;
    let mut given = &matches;
    while let Some((name, next)) = given.subcommand() {
        defined = defined.find_subcommand(name).expect("it was matched");
        given = next;
    }
    if let Some(argument) = defined.get_arguments().find(|it| is_given_empty(it, given)) {
        let message = format!("the value for '{argument}' is empty; is a shell variable unset?");
        return Err(clap::Error::raw(ErrorKind::InvalidValue, message));
    }
    Arguments::from_arg_matches(&matches)
}

/// Finds the requested output format without fully parsing the arguments. If parsing fails, the
/// error can then still be printed in that format.
pub(super) fn wanted_format(args: &[OsString]) -> Format {
    let words: Vec<_> = args.iter().map(|word| word.to_string_lossy()).collect();
    let json =
        words.iter().any(|w| matches!(&**w, "--json" | "-ojson" | "-o=json" | "--output=json"))
            || words.windows(2).any(|w| matches!(&*w[0], "-o" | "--output") && w[1] == "json");
    if json { Format::Json } else { Format::Table }
}

/// Converts the error in parsing `args`. Unless there is more specific advice, the hint lists the
/// arguments of the subcommand.
pub(super) fn usage_failure(error: &clap::Error, args: &[OsString]) -> Failure {
    let text = error.render().to_string();
    let text = text.trim().trim_start_matches("error: ");
    let (message, rest) = text.split_once("\n\n").unwrap_or((text, ""));
    // clap's advice to pass an unknown flag as a value is never right here.
    let is_useful = |line: &&str| line.contains("tip: ") && !line.contains("as a value");
    let tips: String =
        rest.lines().filter(is_useful).map(|it| format!("{}\n", it.trim())).collect();

    // Find the subcommand that the user typed, and its full name.
    let root = grammar();
    let mut command = &root;
    let mut name = root.get_name().to_owned();
    for word in args {
        if let Some(below) = command.find_subcommand(word) {
            command = below;
            name = format!("{name} {}", below.get_name());
        }
    }

    let hint = foreign::hint(error, command).unwrap_or_else(|| match error.kind() {
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => rest.replace("\n\n", "\n"),
        _ if std::ptr::eq(command, &raw const root) => ctl_hint!("{tips}see {}", "--help"),
        _ => {
            let listed = command.clone().bin_name(name).help_template("usage: {usage}\n{all-args}");
            let help = listed.disable_help_flag(true).render_help().to_string();
            tips + &help.trim_end().replace("\n\n", "\n")
        }
    });
    Failure::usage(message, hint)
}

/// Returns the positional arguments: the inventory, node names or run IDs.
pub(super) fn positional_args(verb: &ClusterVerb) -> &[String] {
    match verb {
        ClusterVerb::Check(InventoryArg { words })
        | ClusterVerb::Plan(InventoryArg { words })
        | ClusterVerb::Status(InventoryArg { words })
        | ClusterVerb::SshConfig { words: InventoryArg { words }, .. }
        | ClusterVerb::Deploy { words: InventoryArg { words }, .. }
        | ClusterVerb::Upgrade { words: InventoryArg { words }, .. }
        | ClusterVerb::Rollback { words: InventoryArg { words }, .. }
        | ClusterVerb::Exec { words: InventoryArg { words }, .. }
        | ClusterVerb::Verify { words: InventoryArg { words }, .. }
        | ClusterVerb::Recover(RecoverArgs { words: InventoryArg { words }, .. })
        | ClusterVerb::Destroy { words: InventoryArg { words }, .. }
        | ClusterVerb::Start(NodeArgs { words })
        | ClusterVerb::Stop(NodeArgs { words })
        | ClusterVerb::Audit(RunArgs { words })
        | ClusterVerb::Resume { words: RunArgs { words }, .. }
        | ClusterVerb::Scale { words: ScaleArgs { words }, .. }
        | ClusterVerb::Restart { words: NodeArgs { words }, .. }
        | ClusterVerb::Kill { words: NodeArgs { words }, .. }
        | ClusterVerb::Top { words: NodeArgs { words }, .. }
        | ClusterVerb::Logs { words: NodeArgs { words }, .. } => words,
        ClusterVerb::Bench(args) => &args.words.words,
        ClusterVerb::Backup(BackupArgs { words, .. })
        | ClusterVerb::Restore(RestoreArgs { words, .. }) => words.inventory(),
        ClusterVerb::Keys(verb) => verb.positional(),
        ClusterVerb::K8s(verb) => verb.positional(),
    }
}

/// Returns whether the command accepts positional arguments other than the inventory.
pub(super) fn takes_names(verb: &ClusterVerb) -> bool {
    match verb {
        ClusterVerb::Start(_)
        | ClusterVerb::Stop(_)
        | ClusterVerb::Bench(_)
        | ClusterVerb::Audit(_)
        | ClusterVerb::Resume { .. }
        | ClusterVerb::Scale { .. }
        | ClusterVerb::Restart { .. }
        | ClusterVerb::Kill { .. }
        | ClusterVerb::Top { .. }
        | ClusterVerb::Logs { .. } => true,
        ClusterVerb::Keys(verb) => verb.takes_names(),
        _ => false,
    }
}

pub(super) fn completions(shell: clap_complete::Shell) -> Reply {
    let mut text = Vec::new();
    clap_complete::generate(shell, &mut Arguments::command(), "paxos-ctl", &mut text);
    let text = String::from_utf8_lossy(&text).into_owned();
    let json = json!({"ok": true, "completions": text});
    Reply { exit: exit::DONE, text, json }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_that_may_advise_force_accept_it() {
        for command in ["deploy", "upgrade", "rollback", "resume", "restart", "k8s reconcile"] {
            let line = format!("paxos-ctl {command} my.yaml --force");
            let verb = Arguments::try_parse_from(line.split(' ')).unwrap().verb;
            assert!(matches!(verb, Verb::OfCluster(verb) if verb.is_forced()), "{command}");
        }
    }

    /// Returns each command that has no subcommands, with the words that select it.
    fn leaves(command: &clap::Command, words: &[String]) -> Vec<(Vec<String>, clap::Command)> {
        let words = [words, &[command.get_name().to_owned()]].concat();
        let below = command.get_subcommands().filter(|it| it.get_name() != "help");
        let below = Vec::from_iter(below.flat_map(|it| leaves(it, &words)));
        if below.is_empty() { vec![(words, command.clone())] } else { below }
    }

    /// Returns the words that give `value` to an argument.
    fn typed(argument: &clap::Arg, value: Option<&str>) -> Vec<String> {
        let flag = argument.get_long().map(|long| format!("--{long}"));
        let dashes = argument.is_last_set().then(|| "--".to_owned());
        let value = if argument.get_action().takes_values() { value } else { None };
        flag.into_iter().chain(dashes).chain(value.map(str::to_owned)).collect()
    }

    #[test]
    fn an_unset_or_empty_argument_is_refused_unless_it_is_a_comment() {
        let mut root = grammar();
        root.build();
        let is_valid =
            |words: &[String]| parse(&Vec::from_iter(words.iter().map(Into::into))).is_ok();
        let sample = |argument: &clap::Arg| {
            let possible = argument.get_possible_values();
            typed(argument, Some(possible.first().map_or("7", |value| value.get_name())))
        };
        let mut tried = 0;
        for (words, command) in leaves(&root, &[]) {
            let all = Vec::from_iter(command.get_arguments().filter(|it| it.get_id() != "help"));
            for argument in all.iter().filter(|it| it.get_action().takes_values()) {
                // Some arguments are valid only together with another one.
                let lines = all.iter().map(|companion| {
                    let others = all.iter().filter(|it| it.is_required_set() || *it == companion);
                    let others = Vec::from_iter(others.filter(|it| *it != argument));
                    let (last, first): (Vec<&&clap::Arg>, Vec<_>) =
                        others.into_iter().partition(|it| it.is_last_set());
                    let [first, last] =
                        [first, last].map(|it| Vec::from_iter(it.iter().flat_map(|it| sample(it))));
                    let words = &words;
                    move |own: Vec<String>| [&words[..], &first, &own, &last].concat()
                });
                let Some(line) = lines.into_iter().find(|line| is_valid(&line(sample(argument))))
                else {
                    continue;
                };
                let empty = line(typed(argument, Some("")));
                let unset = line(typed(argument, None));
                assert_eq!(is_valid(&empty), argument.get_id() == "reason", "{empty:?}");
                let is_optional = argument.is_positional() && !argument.is_required_set();
                assert!(is_optional || !is_valid(&unset), "{unset:?}");
                tried += 1;
            }
        }
        assert!(tried > 200, "{tried}");
        assert!(is_valid(&["paxos-ctl", "exec", "--", "echo", ""].map(str::to_owned)));
    }
}
