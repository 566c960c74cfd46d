//! `paxos-ctl`: parses a command, calls the controller, and prints the result.
//!
//! Every command takes the inventory as an argument, as `-i FILE` or from `PAXOS_INVENTORY`. By
//! default, results go to standard output and errors to standard error. With `-o json`, standard
//! output always gets exactly one result. Commands that change the cluster print progress events,
//! one per line, before that result.
//!
//! * `arguments`, `positional` and `member_args` define the commands and their arguments. `open`
//!   loads the inventory, and this file dispatches the command. `foreign` and `playbook` give
//!   hints to users who try the commands or files of other tools.
//! * Each command or group of commands has its own file: `backup`, `bench`, `check`, `deploy`,
//!   `exec`, `k8s`, `lifecycle`, `local_inventory` (`init`), `logs`, `plan`, `recover`, `resume`,
//!   `scale`, `start`.
//! * While a command runs, `audit` writes its journal, `progress` reports its steps, and
//!   `interrupt` handles signals. `reply` prints the result.

mod arguments;
pub(crate) mod audit;
mod backup;
mod bench;
mod check;
pub(crate) mod deploy;
mod exec;
mod foreign;
pub(crate) mod interrupt;
mod k8s;
mod lifecycle;
mod local_inventory;
mod logs;
mod member_args;
mod open;
pub(crate) mod plan;
mod playbook;
pub(crate) mod positional;
pub(crate) mod progress;
mod recover;
pub(crate) mod reply;
mod resume;
mod scale;
mod start;

use super::{exit, output};
use crate::keys::{keys, ssh_config};
use arguments::{
    Arguments, ClusterVerb, Verb, completions, parse, positional_args, takes_names, usage_failure,
    wanted_format,
};
use audit::audit;
use backup::{RestoreArgs, backup, restore};
use bench::bench;
use check::check;
use deploy::{Invocation, deploy, raise, rollback, upgrade};
use exec::exec;
use k8s::k8s;
use lifecycle::{
    destroy, kill, restart, start_with_sidecars, status, stop_nodes, stop_with_sidecars, verify,
};
use open::{open, split};
use paxos_ssh_controller::apply::deploy::sidecar_control::is_sidecar;
use paxos_ssh_controller::apply::kubernetes::keys_secret::KeysSecret;
use paxos_ssh_controller::apply::left_to_kubernetes::reject_for_pods;
use paxos_ssh_controller::apply::runs::operation::DeployOptions;
use paxos_ssh_controller::facts::cluster::Cluster;
use paxos_ssh_interface::advice::with_invocation;
use paxos_ssh_interface::command::words::request::Format;
use paxos_ssh_interface::command::words::top::TopQuery;
use paxos_ssh_interface::wire::error::Failure;
use plan::show_plan;
use recover::recover;
use reply::{Reply, fail, print, redacted};
use resume::resume;
use scale::scale;
use start::start;
use std::ffi::OsString;

pub use arguments::grammar;

/// Runs `paxos-ctl` and returns its exit status.
pub fn run(args: Vec<OsString>) -> u8 {
    let format = wanted_format(&args);
    // If `paxos-ctl` was started by its path, the commands in hints use that path too.
    let path = args.first().map(|name| name.to_string_lossy()).filter(|name| name.contains('/'));
    let path = path.map(|path| shell_words::quote(&path).into_owned());
    with_invocation(|invocation| invocation.ctl_path = path);
    match parse(&args) {
        Ok(parsed) => match dispatch(&parsed, format) {
            Ok(reply) => print(&reply, format),
            Err(failure) => fail(&failure, format),
        },
        // clap reports `--help` and `--version` as errors.
        Err(error) if !error.use_stderr() => {
            output::stdout(error.render().to_string().as_bytes());
            exit::DONE
        }
        Err(error) => fail(&usage_failure(&error, &args), format),
    }
}

fn dispatch(parsed: &Arguments, format: Format) -> Result<Reply, Failure> {
    match &parsed.verb {
        Verb::Init { hosts, local, cluster } => local_inventory::init(cluster, hosts, *local),
        Verb::Completions { shell } => Ok(completions(*shell)),
        Verb::OfCluster(verb) => {
            if !verb.handles_ctrl_c() {
                interrupt::listen(format)?;
            }
            let reply = run_on_cluster(parsed, verb, format)?;
            Ok(if verb.is_redacted() { redacted(reply) } else { reply })
        }
    }
}

fn run_on_cluster(
    parsed: &Arguments,
    verb: &ClusterVerb,
    format: Format,
) -> Result<Reply, Failure> {
    if let ClusterVerb::Keys(verb) = verb {
        verb.check_first_argument()?;
    }
    let words = positional_args(verb);
    let (file, names) = split(parsed, words)?;
    let (mut cluster, ref desired) = open(parsed, &file)?;
    if !takes_names(verb)
        && let Some(extra) = names.first()
    {
        let message = format!("unexpected argument \"{extra}\"");
        let hint =
            "specify one inventory, as a path that ends in .yaml or .yml or contains a \"/\"";
        return Err(Failure::usage(message, hint));
    }
    let secret = KeysSecret::attach(&mut cluster, parsed.keys_secret.as_deref())?;

    let given = Invocation { desired, file: &file, yes: parsed.yes, format, revision: None };
    let has_sidecars = names.iter().any(|name| is_sidecar(name));
    cluster.force = verb.is_forced();
    let reply = match verb {
        ClusterVerb::Stop(_) if has_sidecars => stop_with_sidecars(&cluster, names, format),
        ClusterVerb::Start(_) | ClusterVerb::Restart { .. } if has_sidecars => {
            let restarts = matches!(verb, ClusterVerb::Restart { .. });
            start_with_sidecars(&cluster, names, restarts, format)
        }
        _ => execute(cluster, verb, names, given),
    };
    // Save the keys to their Kubernetes Secret even if the command failed.
    let saved = secret.map_or(Ok(()), |secret| secret.save());
    reply.and_then(|reply| saved.map(|()| reply))
}

fn execute(
    mut cluster: Cluster,
    verb: &ClusterVerb,
    names: Vec<String>,
    given: Invocation<'_>,
) -> Result<Reply, Failure> {
    let format = given.format;
    if let Some(task) = verb.not_for_pods() {
        reject_for_pods(&cluster, &names, task)?;
    }
    match verb {
        ClusterVerb::Check(_) => check(&cluster, format),
        ClusterVerb::Plan(_) => show_plan(&cluster, given.desired, &DeployOptions::default()),
        ClusterVerb::Deploy { dry_run: true, limit, members, .. } => {
            show_plan(&cluster, given.desired, &members.options(limit.as_deref()))
        }
        ClusterVerb::Deploy { limit, members, .. } => {
            deploy(&cluster, given, members.options(limit.as_deref()))
        }
        ClusterVerb::Upgrade { raise: true, .. } => raise(&cluster, given, None),
        ClusterVerb::Upgrade { binary, .. } => {
            let binary = binary.clone().unwrap_or_else(|| cluster.own_binary.clone());
            upgrade(&mut cluster, given, &binary)
        }
        ClusterVerb::Rollback { .. } => rollback(&mut cluster, given),
        ClusterVerb::Scale { .. } => scale(&cluster, given, &names),
        ClusterVerb::Resume { .. } => resume(&mut cluster, given, &names),
        ClusterVerb::Exec { limit, sudo, command, .. } => {
            exec(&cluster, limit.as_deref(), *sudo, command, format)
        }
        ClusterVerb::Status(_) => status(&cluster),
        ClusterVerb::Top { tab, prefix, key, no_color, .. } => {
            let [tab, prefix, key] =
                [tab, prefix, key].map(|word| word.as_deref().map(str::as_bytes));
            let query = TopQuery::new(tab, prefix.unwrap_or_default(), *no_color)?.with_key(key)?;
            let exit = super::top::of_cluster(&cluster, &names, query, format)?;
            Ok(Reply { exit, text: String::new(), json: serde_json::Value::Null })
        }
        ClusterVerb::Verify { passive, .. } => verify(&cluster, *passive),
        ClusterVerb::Bench(args) => bench(&cluster, &names, args, given),
        ClusterVerb::Start(_) => start(&cluster, &names, format),
        ClusterVerb::Stop(_) => stop_nodes(&cluster, &names, given),
        ClusterVerb::Kill { leader, .. } => kill(&cluster, names, *leader, format),
        ClusterVerb::Restart { .. } => restart(&cluster, &names, format),
        ClusterVerb::Logs { args, .. } => {
            let names = [names, args.node.clone()].concat();
            logs::logs(&cluster, &names, args, format)
        }
        ClusterVerb::SshConfig { person, files_in, own_key, .. } => {
            ssh_config(&cluster, person, *own_key, files_in.as_deref())
        }
        ClusterVerb::Audit(_) => audit(&cluster, &names),
        ClusterVerb::Keys(verb) => keys(&cluster, given, verb, &names),
        ClusterVerb::K8s(verb) => k8s(&cluster, verb, given),
        ClusterVerb::Backup(args) => backup(&cluster, args, format),
        ClusterVerb::Restore(RestoreArgs { words, revision, dry_run }) => {
            let given = Invocation { revision: *revision, ..given };
            restore(&mut cluster, words.file()?, given, *dry_run)
        }
        ClusterVerb::Recover(args) => recover(&cluster, given.file, args, format),
        ClusterVerb::Destroy { confirm, .. } => destroy(&cluster, confirm.as_deref(), format),
    }
}
