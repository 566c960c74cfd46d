//! `paxos-ctl`: its words, and what it prints. What it does is the controller's.
//!
//! Every command takes the inventory as a word, as `-i FILE` or from `PAXOS_INVENTORY`. With `-o
//! json` exactly one value comes out on standard output, whatever happens, and before it, of what
//! changes the cluster, an event a line; for people, answers go to standard output and failures to
//! standard error.

pub(crate) mod advice;
pub(crate) mod audit;
mod backup;
mod bench;
mod check;
pub(crate) mod deploy;
mod exec;
mod foreign;
pub(crate) mod interrupt;
mod k8s;
mod life;
mod local_inventory;
mod logs;
mod member_args;
mod other_forms;
pub(crate) mod plan;
mod progress;
pub(crate) mod progress_view;
mod recover;
mod scale;
mod start;

use super::{exit, output};
use crate::cli::keys::passphrase;
use crate::cli::keys::{KeysVerb, keys, ssh_config};
use crate::controller::cluster::Cluster;
use crate::controller::host::Halt;
use crate::controller::host::host_pool::HostPool;
use crate::controller::inventory::Inventory;
use crate::controller::inventory::init::CLUSTER_DEFAULT;
use crate::controller::keys::{OPERATOR, default_directory};
use crate::controller::left_to_kubernetes::{Task, must_be_ours};
use crate::controller::watch::Watched;
use crate::wire::failure::{Code, Failure};
use crate::wire::show::escape::harmless;
use crate::wire::show::redact::without_private_keys;
use crate::wire::words::request::Format;
use audit::audit;
use backup::{FileOf, RestoreArgs, backup, restore};
use bench::{BenchArgs, bench};
use check::check;
use clap::builder::{OsStr, Resettable};
use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use deploy::{Invocation, deploy, raise, resume, rollback, upgrade};
use exec::exec;
use k8s::{K8sVerb, k8s};
use life::{destroy, halt, kill, restart, status, verify};
use logs::LogArgs;
use member_args::MemberArgs;
use plan::show_plan;
use progress::{Onlooker, answer};
use recover::{RecoverArgs, recover};
use scale::{VotersOf, scale};
use serde_json::{Value, json};
use start::start;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;

#[derive(Parser)]
#[command(name = "paxos-ctl", version, about = "Makes and runs Paxos clusters from an inventory")]
struct Arguments {
    /// The inventory (an Ansible inventory in YAML)
    #[arg(short, long, global = true, value_name = "FILE", env = "PAXOS_INVENTORY")]
    inventory: Option<PathBuf>,
    /// Directory of the cluster's keys [default: keys/CLUSTER beside the inventory's folder, or in
    /// it if that is your home directory]
    #[arg(long, global = true, value_name = "DIR", env = "PAXOS_KEYS_DIR")]
    keys_dir: Option<PathBuf>,
    /// A table, or JSON: events of long commands on a line each, then the result
    #[arg(short, long, global = true, value_name = "FORMAT", default_value = "table")]
    output: OutputFormat,
    /// The same as -o json
    #[arg(long, global = true)]
    json: bool,
    /// Does not ask before it changes something
    #[arg(short, long, global = true)]
    yes: bool,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum OutputFormat {
    Table,
    Json,
}

#[derive(Args)]
pub(super) struct Words {
    /// The inventory, and names of nodes
    #[arg(value_name = "INVENTORY|NODE")]
    pub(super) words: Vec<String>,
}

#[derive(Args)]
struct Runs {
    /// The inventory, and the name of a run
    #[arg(value_name = "INVENTORY|RUN")]
    words: Vec<String>,
}

#[derive(Args)]
pub(super) struct Whole {
    /// The inventory
    #[arg(value_name = "INVENTORY")]
    pub(super) words: Vec<String>,
}

#[derive(Subcommand)]
enum Verb {
    /// Prints a first inventory for these hosts, or for this machine
    Init {
        /// As for ssh: USER@HOST:PORT, where user and port may be left out
        #[arg(value_name = "HOST", required_unless_present = "local", conflicts_with = "local")]
        hosts: Vec<String>,
        /// Three nodes on this machine
        #[arg(long)]
        local: bool,
        /// The cluster's name
        #[arg(long, value_name = "CLUSTER", default_value = CLUSTER_DEFAULT)]
        cluster: String,
    },
    /// Prints a completion script for a shell
    Completions {
        /// Which shell
        shell: clap_complete::Shell,
    },
    #[command(flatten)]
    OfCluster(ClusterVerb),
}

/// What is done to the cluster of an inventory.
#[derive(Subcommand)]
enum ClusterVerb {
    /// Checks whether every host meets the requirements; exit 0 if nothing fails, else 78
    ///
    /// Asks each host about its clock, disk, directories, limits and port, and has each log in at
    /// each other one. It sends the program to hosts over ssh, to the place where deploy puts it,
    /// and changes nothing else.
    Check(Whole),
    /// Shows what deploy would do; exit 2 if there is something
    Plan(Whole),
    /// Changes the cluster to match the inventory, and starts stopped nodes
    Deploy {
        #[command(flatten)]
        words: Whole,
        /// Shows the plan and changes nothing
        #[arg(long)]
        dry_run: bool,
        /// Only these nodes: names and groups, as for Ansible (web*,!web3)
        #[arg(long, value_name = "PATTERN")]
        limit: Option<String>,
        #[command(flatten)]
        members: MemberArgs,
    },
    /// Sets how many nodes vote; the others keep the data and can replace a voter
    ///
    /// Shows the plan and asks first. For inventories whose groups assign no roles.
    Scale(VotersOf),
    /// Installs another program on all nodes, one at a time, the leader last
    Upgrade {
        #[command(flatten)]
        words: Whole,
        /// The program: a paxos or paxos-ctl built for the hosts
        #[arg(long, value_name = "FILE", required_unless_present = "raise")]
        binary: Option<PathBuf>,
        /// Raises the cluster version by one; there is no way back from it
        #[arg(long, conflicts_with = "binary")]
        raise: bool,
    },
    /// Returns to the program from before the last upgrade
    Rollback(Whole),
    /// Continues an interrupted or failed run: the last, or the one named
    Resume(Runs),
    /// Runs a command on the hosts over their own sshd; exit 0 if it was 0 on all of them
    Exec {
        #[command(flatten)]
        words: Whole,
        /// Only these nodes' hosts: names and groups, as for Ansible (web*,!web3)
        #[arg(long, value_name = "PATTERN")]
        limit: Option<String>,
        /// As root, by sudo without a password
        #[arg(long)]
        sudo: bool,
        /// The command, after "--"; a shell there reads it
        #[arg(last = true, required = true, value_name = "COMMAND")]
        command: Vec<String>,
    },
    /// Shows the state of the cluster and its nodes; exit 0 healthy, 2 degraded, 69 no quorum
    Status(Whole),
    /// Checks each role with eight tests; exit 0 if all pass, else 1
    Verify {
        #[command(flatten)]
        words: Whole,
        /// Skips the checks that need an election
        #[arg(long)]
        passive: bool,
    },
    Bench(BenchArgs),
    /// Starts stopped nodes, all or those named, as they are installed
    Start(Words),
    /// Stops all nodes, or those named, cleanly
    Stop(Words),
    /// Restarts nodes, all or those named, one at a time, the leader last
    Restart {
        #[command(flatten)]
        words: Words,
        /// Restart even if the quorum is lost meanwhile
        #[arg(long)]
        force: bool,
    },
    /// Kills a node (SIGKILL) to simulate a crash; ignores locks
    Kill {
        #[command(flatten)]
        words: Words,
        /// The current leader
        #[arg(long)]
        leader: bool,
    },
    /// Shows the last lines of the nodes' logs, or protocol events
    Logs {
        #[command(flatten)]
        words: Words,
        #[command(flatten)]
        args: LogArgs,
    },
    /// Lists the runs of paxos-ctl on this cluster from here, or shows one
    Audit(Runs),
    /// Prints an ssh_config with which OpenSSH reaches every node
    SshConfig {
        #[command(flatten)]
        words: Whole,
        /// With the key of this person, to whom a certificate was issued
        #[arg(long, value_name = "NAME", default_value = OPERATOR)]
        person: String,
        /// For a machine where known_hosts, the key and the certificate lie in this folder
        #[arg(long, value_name = "FOLDER")]
        files_in: Option<String>,
    },
    /// Issues, lists, revokes, renews and diagnoses keys
    #[command(subcommand)]
    Keys(KeysVerb),
    /// Prints manifests for Kubernetes
    #[command(subcommand)]
    K8s(K8sVerb),
    /// Saves all keys of the cluster to a file
    ///
    /// Writes go on meanwhile. An older backup of that name is replaced once the new one is
    /// complete and checked.
    Backup {
        #[command(flatten)]
        words: FileOf,
        /// What one node has, which may lack the newest writes; works without a quorum
        #[arg(long)]
        local: bool,
    },
    /// Forms a new cluster with the keys of a backup
    ///
    /// Keys keep their revisions; new ones continue far above them. Sessions and request ids end.
    Restore(RestoreArgs),
    /// Continues with the survivors after a quorum is lost for good
    ///
    /// Without --confirm it changes nothing, shows which survivor has the longest log and what may
    /// be lost, and exits with 2. With --confirm it stops the survivors, removes the lost nodes,
    /// revokes their keys, and continues from one survivor's log.
    Recover(RecoverArgs),
    /// Ends the cluster for good: its processes, its data and its keys
    Destroy {
        #[command(flatten)]
        words: Whole,
        /// The cluster's name, as a confirmation
        #[arg(long, value_name = "CLUSTER")]
        confirm: Option<String>,
    },
}

impl ClusterVerb {
    /// Whether it has its own way with Ctrl-C.
    fn listens_itself(&self) -> bool {
        use ClusterVerb::{Exec, Logs, Verify};
        matches!(self, Exec { .. } | Logs { .. } | Verify { .. })
    }

    /// What it does that Kubernetes does for nodes in pods.
    fn not_for_pods(&self) -> Option<Task> {
        match self {
            ClusterVerb::Stop(_) => Some(Task::Stop),
            ClusterVerb::Kill { .. } => Some(Task::Kill),
            ClusterVerb::Upgrade { raise: false, .. } | ClusterVerb::Rollback(_) => {
                Some(Task::Upgrade)
            }
            ClusterVerb::Recover(_) => Some(Task::Recover),
            ClusterVerb::Destroy { .. } => Some(Task::Destroy),
            _ => None,
        }
    }

    /// Whether it answers with words of its own, which may name commands, and not with a file.
    fn advises(&self) -> bool {
        use ClusterVerb::{Audit, Exec, K8s, Keys, Logs, SshConfig};
        !matches!(self, Audit(_) | Exec { .. } | K8s(_) | Keys(_) | Logs { .. } | SshConfig { .. })
    }
}

/// What a command answers: an exit status, a text for people, an object for programs.
pub(crate) struct Reply {
    pub(super) exit: u8,
    pub(super) text: String,
    pub(super) json: Value,
}

/// All commands and flags, for the reference page.
pub fn grammar() -> clap::Command {
    Arguments::command()
}

/// The same for this process. A variable that is set to nothing counts as not set, as for other
/// programs.
fn command() -> clap::Command {
    let variables = [("inventory", "PAXOS_INVENTORY"), ("keys_dir", "PAXOS_KEYS_DIR")];
    let is_empty = |name: &str| std::env::var_os(name).is_some_and(|value| value.is_empty());
    let empty = variables.into_iter().filter(|(_, variable)| is_empty(variable));
    empty.fold(Arguments::command(), |command, (argument, _)| {
        command.mut_arg(argument, |argument| argument.env(Resettable::<OsStr>::Reset))
    })
}

/// Runs the controller's program and gives its exit status.
pub fn run(args: Vec<OsString>) -> u8 {
    let format = wanted_format(&args);
    if let Some(program) = args.first() {
        advice::called_as(program);
    }
    match command().try_get_matches_from(&args).and_then(|m| Arguments::from_arg_matches(&m)) {
        Ok(line) => match dispatch(&line, format) {
            Ok(reply) => print(&reply, format),
            Err(failure) => fail(&failure, format),
        },
        Err(error) if !error.use_stderr() => {
            output::stdout(error.render().to_string().as_bytes());
            exit::DONE
        }
        Err(error) => fail(&usage_failure(&error), format),
    }
}

/// The form of output that was asked for, for errors that come before the words are understood.
fn wanted_format(args: &[OsString]) -> Format {
    let words: Vec<_> = args.iter().map(|word| word.to_string_lossy()).collect();
    let json =
        words.iter().any(|w| matches!(&**w, "--json" | "-ojson" | "-o=json" | "--output=json"))
            || words.windows(2).any(|w| matches!(&*w[0], "-o" | "--output") && w[1] == "json");
    if json { Format::Json } else { Format::Table }
}

fn usage_failure(error: &clap::Error) -> Failure {
    let text = error.render().to_string();
    let text = text.trim().trim_start_matches("error: ");
    let (message, rest) = text.split_once("\n\n").unwrap_or((text, ""));
    let hint = match (foreign::hint(error), rest.is_empty()) {
        (Some(hint), _) => hint,
        (None, true) => "see paxos-ctl --help".to_owned(),
        (None, false) => rest.replace("\n\n", "\n"),
    };
    Failure::usage(message, hint)
}

fn print(reply: &Reply, format: Format) -> u8 {
    let text = match format {
        // Everything was said as it came.
        Format::Json if reply.json.is_null() => String::new(),
        Format::Json => format!("{}\n", answer(reply.json.clone())),
        Format::Table => harmless(&reply.text),
    };
    match output::stdout(text.as_bytes()) {
        output::Written::Failed => Code::Internal.exit(),
        output::Written::Done | output::Written::Unread => reply.exit,
    }
}

pub(super) fn fail(failure: &Failure, format: Format) -> u8 {
    let failure = Failure { hint: advice::complete(&failure.hint), ..failure.clone() };
    match format {
        Format::Json => output::failure(&failure, format),
        Format::Table => {
            let (message, code) = (&failure.message, failure.code.name());
            let text = format!("paxos-ctl: {message} ({code})\nhint: {}\n", failure.hint);
            output::stderr(harmless(&text).as_bytes());
            failure.code.exit()
        }
    }
}

fn dispatch(line: &Arguments, format: Format) -> Result<Reply, Failure> {
    match &line.verb {
        Verb::Init { hosts, local, cluster } => local_inventory::init(cluster, hosts, *local),
        Verb::Completions { shell } => Ok(completions(*shell)),
        Verb::OfCluster(verb) => {
            if !verb.listens_itself() {
                interrupt::listen(format)?;
            }
            let reply = act(line, verb, format)?;
            Ok(if verb.advises() { advised(reply) } else { reply })
        }
    }
}

/// Completes the commands that an answer names, and takes private keys out of it.
fn advised(mut reply: Reply) -> Reply {
    fn complete(value: &mut Value) {
        match value {
            Value::String(text) => *text = without_private_keys(text).into_owned(),
            Value::Array(items) => items.iter_mut().for_each(complete),
            Value::Object(fields) => {
                for (name, field) in fields {
                    match field {
                        Value::String(text) if matches!(name.as_str(), "hint" | "next") => {
                            *text = advice::complete(&without_private_keys(text));
                        }
                        field => complete(field),
                    }
                }
            }
            _ => {}
        }
    }
    complete(&mut reply.json);
    reply.text = advice::complete(&without_private_keys(&reply.text));
    reply
}

/// The words that may name the inventory, nodes or runs.
fn words_of(verb: &ClusterVerb) -> &[String] {
    match verb {
        ClusterVerb::Check(Whole { words })
        | ClusterVerb::Plan(Whole { words })
        | ClusterVerb::Status(Whole { words })
        | ClusterVerb::SshConfig { words: Whole { words }, .. }
        | ClusterVerb::Deploy { words: Whole { words }, .. }
        | ClusterVerb::Upgrade { words: Whole { words }, .. }
        | ClusterVerb::Rollback(Whole { words })
        | ClusterVerb::Exec { words: Whole { words }, .. }
        | ClusterVerb::Verify { words: Whole { words }, .. }
        | ClusterVerb::Recover(RecoverArgs { words: Whole { words }, .. })
        | ClusterVerb::Destroy { words: Whole { words }, .. }
        | ClusterVerb::Start(Words { words })
        | ClusterVerb::Stop(Words { words })
        | ClusterVerb::Audit(Runs { words })
        | ClusterVerb::Resume(Runs { words })
        | ClusterVerb::Scale(VotersOf { words })
        | ClusterVerb::Restart { words: Words { words }, .. }
        | ClusterVerb::Kill { words: Words { words }, .. }
        | ClusterVerb::Logs { words: Words { words }, .. } => words,
        ClusterVerb::Bench(args) => &args.words.words,
        ClusterVerb::Backup { words, .. } | ClusterVerb::Restore(RestoreArgs { words, .. }) => {
            words.inventory()
        }
        ClusterVerb::Keys(verb) => verb.words(),
        ClusterVerb::K8s(verb) => verb.words(),
    }
}

/// Whether words beside the inventory have a meaning.
fn takes_names(verb: &ClusterVerb) -> bool {
    match verb {
        ClusterVerb::Start(_)
        | ClusterVerb::Stop(_)
        | ClusterVerb::Bench(_)
        | ClusterVerb::Audit(_)
        | ClusterVerb::Resume(_)
        | ClusterVerb::Scale(_)
        | ClusterVerb::Restart { .. }
        | ClusterVerb::Kill { .. }
        | ClusterVerb::Logs { .. } => true,
        ClusterVerb::Keys(verb) => verb.takes_names(),
        _ => false,
    }
}

fn act(line: &Arguments, verb: &ClusterVerb, format: Format) -> Result<Reply, Failure> {
    let words = words_of(verb);
    let (file, names) = split(line, words)?;
    let mut cluster = open(line, &file)?;
    let given = Invocation { file: &file, yes: line.yes, format, revision: None };
    if let (false, Some(extra)) = (takes_names(verb), names.first()) {
        let message = format!("\"{extra}\" is one word too many");
        let hint = "give one inventory, as a path that ends in .yaml or .yml or holds a \"/\"";
        return Err(Failure::usage(message, hint));
    }
    if let Some(task) = verb.not_for_pods() {
        must_be_ours(&cluster, &names, task)?;
    }
    match verb {
        ClusterVerb::Check(_) => check(&cluster, format),
        ClusterVerb::Plan(_) => show_plan(&cluster, None, &MemberArgs::default()),
        ClusterVerb::Deploy { dry_run: true, limit, members, .. } => {
            show_plan(&cluster, limit.as_deref(), members)
        }
        ClusterVerb::Deploy { limit, members, .. } => {
            deploy(&cluster, given, limit.as_deref(), members)
        }
        ClusterVerb::Upgrade { binary: Some(binary), .. } => upgrade(&mut cluster, given, binary),
        ClusterVerb::Upgrade { binary: None, .. } => raise(&cluster, given, None),
        ClusterVerb::Rollback(_) => rollback(&mut cluster, given),
        ClusterVerb::Scale(_) => scale(&cluster, given, &names),
        ClusterVerb::Resume(_) => resume(&mut cluster, given, &names),
        ClusterVerb::Exec { limit, sudo, command, .. } => {
            exec(&cluster, limit.as_deref(), *sudo, command, format)
        }
        ClusterVerb::Status(_) => status(&cluster),
        ClusterVerb::Verify { passive, .. } => verify(&cluster, *passive),
        ClusterVerb::Bench(args) => bench(&cluster, &names, args, given),
        ClusterVerb::Start(_) => start(&cluster, &names, format),
        ClusterVerb::Stop(_) => halt(&cluster, &names, Halt::Gently),
        ClusterVerb::Kill { leader, .. } => kill(&cluster, names, *leader),
        ClusterVerb::Restart { force, .. } => restart(&cluster, &names, *force, format),
        ClusterVerb::Logs { args, .. } => {
            let names = [names, args.node.clone()].concat();
            logs::logs(&cluster, &names, args, format)
        }
        ClusterVerb::SshConfig { person, files_in, .. } => {
            ssh_config(&cluster, person, files_in.as_deref())
        }
        ClusterVerb::Audit(_) => audit(&cluster, &names),
        ClusterVerb::Keys(verb) => keys(&cluster, verb, &names, format),
        ClusterVerb::K8s(verb) => k8s(&cluster, verb),
        ClusterVerb::Backup { words, local } => backup(&cluster, words, *local),
        ClusterVerb::Restore(RestoreArgs { words, revision }) => {
            restore(&mut cluster, words.file()?, Invocation { revision: *revision, ..given })
        }
        ClusterVerb::Recover(args) => recover(&cluster, &file, args, format),
        ClusterVerb::Destroy { confirm, .. } => destroy(&cluster, confirm.as_deref(), format),
    }
}

fn completions(shell: clap_complete::Shell) -> Reply {
    let mut text = Vec::new();
    clap_complete::generate(shell, &mut Arguments::command(), "paxos-ctl", &mut text);
    let text = String::from_utf8_lossy(&text).into_owned();
    let json = json!({"ok": true, "completions": text});
    Reply { exit: exit::DONE, text, json }
}

/// Tells the inventory from the names of nodes: what looks like a path is the inventory, and where
/// none is given otherwise, what is the name of a file.
fn split(line: &Arguments, words: &[String]) -> Result<(PathBuf, Vec<String>), Failure> {
    let is_path =
        |word: &String| word.contains('/') || word.ends_with(".yaml") || word.ends_with(".yml");
    let is_file = |word: &String| line.inventory.is_none() && Path::new(word).is_file();
    let mut names = words.to_vec();
    let place = names.iter().position(is_path).or_else(|| names.iter().position(is_file));
    let named = place.map(|place| PathBuf::from(names.remove(place)));
    match named.or_else(|| line.inventory.clone()) {
        Some(file) => Ok((file, names)),
        None => {
            let message = match names.first() {
                None => "no inventory was given".to_owned(),
                Some(name) => format!("no inventory was given, and \"{name}\" is no file here"),
            };
            let hint = "name it, such as paxos-ctl status inventory/local.yaml; \
                        or -i FILE, or PAXOS_INVENTORY";
            Err(Failure::usage(message, hint))
        }
    }
}

fn open(line: &Arguments, file: &Path) -> Result<Cluster, Failure> {
    let inventory = Inventory::load(file)
        .map_err(|error| other_forms::refusal(file).unwrap_or_else(|| Failure::from(error)))?;
    let bad = |what: &str, path: &Path, error: std::io::Error| {
        let message = format!("cannot find {what} {}: {error}", path.display());
        Failure::new(Code::BadSettings, message, "give a path that exists")
    };
    let typed = file;
    let file = std::fs::canonicalize(file).map_err(|error| bad("the inventory", file, error))?;
    let absolute = |path: &Path| plain(path).map_err(|error| bad("the keys", path, error));
    let usual = absolute(&default_directory(&file, &inventory.cluster))?;
    let keys_dir = line.keys_dir.as_deref().map_or_else(|| Ok(usual.clone()), absolute)?;
    advice::is_about(typed, &file, (keys_dir != usual).then_some(keys_dir.as_path()));
    let tool = std::env::current_exe();
    let tool = tool.map_err(|error| bad("the program itself", Path::new("paxos-ctl"), error))?;
    let host = Arc::new(HostPool::watched(Watched::by(Arc::new(Onlooker))));
    let ask = passphrase::ask;
    Ok(Cluster { inventory, file, keys_dir, tool, binary: None, backup: None, host, ask })
}

/// The path absolute and without "..", though it may not exist yet.
fn plain(path: &Path) -> std::io::Result<PathBuf> {
    use std::path::Component;
    let mut plain = PathBuf::new();
    for part in std::path::absolute(path)?.components() {
        match part {
            Component::ParentDir => _ = plain.pop(),
            part => plain.push(part),
        }
    }
    Ok(plain)
}
