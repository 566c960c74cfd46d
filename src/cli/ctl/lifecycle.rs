//! Commands for a deployed cluster: status, verify, stop, kill, restart, destroy.

use super::audit::{journaled, resumable, try_journaled, with_progress};
use super::deploy::{Invocation, confirm};
use super::reply::Reply;
use super::start::{start, started_reply};
use crate::{exit, output};
use paxos_ssh_controller::apply::deploy::destroy;
use paxos_ssh_controller::apply::deploy::sidecar_control;
use paxos_ssh_controller::apply::left_to_kubernetes::{UnsupportedTask, reject_for_pods};
use paxos_ssh_controller::apply::nodes::guard::check_before_stop;
use paxos_ssh_controller::apply::nodes::stop::{StoppedNode, stop};
use paxos_ssh_controller::apply::nodes::{self, NodeManager, stop};
use paxos_ssh_controller::apply::rotation::sidecars;
use paxos_ssh_controller::apply::runs::operation::Operation;
use paxos_ssh_controller::facts::cluster::{Cluster, StepCallback};
use paxos_ssh_controller::facts::observe::client::access_reports;
use paxos_ssh_controller::facts::sidecars::{Sidecar, warn_about_unknown};
use paxos_ssh_controller::host::Halt;
use paxos_ssh_controller::tools::status::{self, is_known};
use paxos_ssh_controller::tools::verify::streams::verify_running;
use paxos_ssh_controller::tools::verify::verdict::report;
use paxos_ssh_interface::command::show::escape::harmless;
use paxos_ssh_interface::command::show::last_backup::LastBackupReport;
use paxos_ssh_interface::command::words::request::Format;
use paxos_ssh_interface::wire::error::{Code, Failure};
use serde_json::{Value, json};

pub(crate) fn status(cluster: &Cluster) -> Result<Reply, Failure> {
    let status::Status { overview, differences, responses } = status::gather(cluster)?;
    let mut json = json!(overview);
    json["ok"] = json!(true);
    json["differences"] = json!(differences);
    let mut text = overview.to_table()
        + &paxos_ssh_controller::facts::observe::differences::to_table(&differences);

    let statuses = || responses.values().flatten();
    let last_backup = LastBackupReport::newest(statuses().filter_map(|status| status.last_backup));
    json["last_backup"] = json!(last_backup);
    let leader = statuses().find(|status| overview.leader.as_ref() == Some(&status.node));
    if let Some(margin) = leader.and_then(|status| status.margin.as_ref()) {
        text.extend(margin.row().map(|(name, value)| format!("\n{name} {value}\n")));
        json["margin"] = json!(margin);
    }
    if let Some(placement) = statuses().find_map(|status| status.placement.as_ref()) {
        text.push_str(&format!("\n{}\n", harmless(&placement.to_string())));
        json["placement"] = json!(placement);
    }
    text.extend(last_backup.map(|backup| format!("\n{backup}\n")));

    // The state of the sidecars does not affect the exit status.
    match status::sidecars::status(cluster) {
        Ok(all) if all.is_empty() => {}
        Ok(all) => {
            text.push_str(&format!("\n{}", status::sidecars::to_table(&all)));
            json["sidecars"] = json!(all);
        }
        Err(failure) => {
            text.push_str(&format!("\nsidecars: {}\n  next: {}\n", failure.message, failure.hint));
            json["sidecars_error"] = json!(failure);
        }
    }

    let mut warnings = Vec::new();
    if let Ok(keys) = cluster.existing_keys() {
        warnings.extend(warn_about_unknown(cluster, &keys, &access_reports(&responses)));
    }
    let epoch = statuses().filter_map(|status| Some(status.bundle.as_ref()?.epoch)).max();
    warnings.extend(status::unfinished_rotation(cluster, epoch));
    if !warnings.is_empty() {
        text.push_str(&format!("\n{}\n", warnings.join("\n")));
        json["warnings"] = json!(warnings);
    }
    Ok(Reply { exit: overview.exit(), text, json })
}

pub(super) fn verify(cluster: &Cluster, passive: bool) -> Result<Reply, Failure> {
    let results = verify_running(cluster, passive)?;
    let exit =
        if results.iter().all(|result| result.pass) { exit::DONE } else { Code::Internal.exit() };
    Ok(Reply { exit, text: report(&results), json: json!(results) })
}

fn halted_line(name: &str, verb: &str, pid: Option<u32>) -> String {
    match pid {
        Some(pid) => format!("{name}: {verb} (pid {pid})\n"),
        None => format!("{name}: was not running\n"),
    }
}

/// Stops the named nodes. Without names, asks first, because an unset shell variable would
/// otherwise stop the whole cluster.
pub(super) fn stop_nodes(
    cluster: &Cluster,
    names: &[String],
    given: Invocation<'_>,
) -> Result<Reply, Failure> {
    if names.is_empty() && !given.yes {
        let name = &cluster.topology.cluster;
        output::stderr(format!("this stops every node of cluster {name}\n").as_bytes());
        let hint = "name the nodes to stop, or pass --yes to stop all of them";
        confirm().map_err(|failure| Failure::new(failure.code, failure.message, hint))?;
    }
    halt(cluster, names, Halt::Gently, given.format)
}

fn halt(cluster: &Cluster, names: &[String], how: Halt, format: Format) -> Result<Reply, Failure> {
    let nodes = cluster.named_nodes(names)?;
    let warnings = check_before_stop(cluster, &nodes, how)?;
    if format != Format::Json {
        output::warn(&warnings);
    }
    let (verb, halted) = match how {
        Halt::Gently => {
            ("stopped", try_journaled(cluster, "stop", names, || stop(cluster, &nodes))?)
        }
        // `kill` skips the lock that serializes `paxos-ctl` operations, so that it works even while
        // a hung `paxos-ctl` holds that lock.
        Halt::AtOnce => {
            ("killed", try_journaled(cluster, "kill", names, || stop::halt(cluster, &nodes, how))?)
        }
    };
    let line = |halting: &StoppedNode| halted_line(&halting.node, verb, halting.pid);
    let nodes: Vec<Value> = halted.iter().map(|h| json!({"name": h.node, "pid": h.pid})).collect();
    let text = halted.iter().map(line).collect();
    let mut json = json!({"ok": true, "nodes": nodes});
    if !warnings.is_empty() {
        json["warnings"] = json!(warnings);
    }
    Ok(Reply { exit: exit::DONE, text, json })
}

pub(crate) fn kill(
    cluster: &Cluster,
    mut names: Vec<String>,
    leader: bool,
    format: Format,
) -> Result<Reply, Failure> {
    match (leader, names.is_empty()) {
        (true, true) => names.push(NodeManager::of(cluster)?.find_leader()?.name.clone()),
        (false, false) => {}
        (true, false) => {
            let hint = "specify only one of them";
            return Err(Failure::usage("--leader cannot be used with a node name", hint));
        }
        (false, true) => {
            let hint = ctl_hint!("{}, or {}", "kill NODE", "kill --leader");
            return Err(Failure::usage("no node was specified", hint));
        }
    }
    halt(cluster, &names, Halt::AtOnce, format)
}

pub(crate) fn restart(
    cluster: &Cluster,
    names: &[String],
    format: Format,
) -> Result<Reply, Failure> {
    let restart = |on_step: StepCallback<'_>| nodes::rolling_restart(cluster, names, on_step);
    let done = resumable(cluster, &Operation::Restart(names.to_vec()), format, restart)?;
    let text = format!("restarted {}\n", done.join(", "));
    Ok(Reply { exit: exit::DONE, text, json: json!({"ok": true, "restarted": done}) })
}

/// Runs `stop` when `names` includes sidecars. A sidecar is a proxy through which the applications
/// on a host reach the cluster. The sidecars are stopped first, followed by any nodes in `names`.
pub(super) fn stop_with_sidecars(
    cluster: &Cluster,
    mut names: Vec<String>,
    format: Format,
) -> Result<Reply, Failure> {
    let sidecars = sidecar_control::take_named(cluster, &mut names)?;
    if !names.is_empty() {
        reject_for_pods(cluster, &names, UnsupportedTask::Stop)?;
        // Check the nodes now, so that the command fails before it has stopped any sidecar. `halt`
        // repeats the check below, and reports its warnings.
        check_before_stop(cluster, &cluster.named_nodes(&names)?, Halt::Gently)?;
    }
    let args = Vec::from_iter(sidecars.iter().map(Sidecar::key_name));
    let pids = try_journaled(cluster, "stop", &args, || sidecar_control::stop(cluster, &sidecars))?;
    let mut reply = if names.is_empty() {
        Reply { exit: exit::DONE, text: String::new(), json: json!({"ok": true, "nodes": []}) }
    } else {
        halt(cluster, &names, Halt::Gently, format)?
    };
    let stopped = args.iter().zip(pids);
    reply.text.extend(stopped.clone().map(|(name, pid)| halted_line(name, "stopped", pid)));
    reply.json["sidecars"] = stopped.map(|(name, pid)| json!({"name": name, "pid": pid})).collect();
    Ok(reply)
}

/// Runs `start` or `restart` when `names` includes sidecars. Any nodes in `names` are started
/// first, because a sidecar is not ready until it has connected to a node.
pub(super) fn start_with_sidecars(
    cluster: &Cluster,
    mut names: Vec<String>,
    restarts: bool,
    format: Format,
) -> Result<Reply, Failure> {
    let sidecars = sidecar_control::take_named(cluster, &mut names)?;
    // Record sidecar operations in the journal under their own verbs. If the verb were `restart`,
    // `paxos-ctl resume` would mistake the sidecar names for node names.
    let (verb, field) =
        if restarts { ("restart-sidecars", "restarted") } else { ("start-sidecars", "started") };
    let mut done: Vec<String> = Vec::new();
    if !names.is_empty() {
        let command = if restarts { restart } else { start };
        let mut reply = command(cluster, &names, format)?;
        done = serde_json::from_value(reply.json[field].take()).unwrap_or_default();
    }
    let args = Vec::from_iter(sidecars.iter().map(Sidecar::key_name));
    let work =
        |on_step: StepCallback<'_>| sidecar_control::start(cluster, &sidecars, restarts, on_step);
    done.extend(journaled(cluster, verb, &args, format, work)?);
    Ok(started_reply(field, &done))
}

pub(super) fn destroy(
    cluster: &Cluster,
    confirm: Option<&str>,
    format: Format,
) -> Result<Reply, Failure> {
    let name = &cluster.topology.cluster;
    let Some(confirm) = confirm else {
        let message = format!("this stops cluster {name} and deletes all its data and credentials");
        return Err(Failure::usage(message, format!("to proceed, add --confirm {name}")));
    };
    let was_known = is_known(cluster) || sidecars::are_deployed(cluster);
    // Read the revocations before the keys are deleted, so that they can be listed afterwards.
    let keys = cluster.current_keys().ok();
    let revoked = keys.and_then(|(keys, _)| keys.revoked_user_keys().ok()).unwrap_or_default();
    let again = ctl_hint!("continue with: {}", "destroy --confirm {name}");
    let destroy =
        |on_step: StepCallback<'_>| destroy::destroy_and_report(cluster, confirm, on_step);
    let left = with_progress(cluster, format, again, destroy)?;

    let mut text = if was_known {
        format!("cluster {name} is gone\n")
    } else {
        // Do not claim that the cluster is gone. It may still exist in another directory, or on
        // hosts that were removed from the inventory.
        format!(
            "there was nothing to delete: cluster {name} has no keys in {} and no data in the \
             node directories of this inventory\n",
            cluster.keys_dir.display()
        )
    };
    for node in &left.nodes {
        text.push_str(&format!(
            "not stopped or deleted, because the inventory does not list it: {node}\n"
        ));
    }
    for path in &left.files {
        text.push_str(&format!(
            "not deleted, because paxos-ctl did not create it: {}\n",
            path.display()
        ));
    }
    let mut json =
        json!({"ok": true, "cluster": name, "left": left.files, "left_nodes": left.nodes});
    if !revoked.is_empty() {
        text.push_str(
            "these revoked keys are forgotten, except in backups. If a new cluster would admit \
             them through paxos_people or paxos_user_cas, revoke them again:\n",
        );
        text.extend(revoked.iter().map(|print| ctl_hint!("  {}\n", "keys revoke {print}")));
        json["revoked_keys"] = json!(revoked);
    }
    for Failure { message, hint, .. } in &left.sidecars {
        text.push_str(&format!("not removed: {message}\n  next: {hint}\n"));
    }
    if !left.sidecars.is_empty() {
        text.push_str(&ctl_hint!("then remove the rest: {}\n", "destroy --confirm {name}"));
        json["left_sidecars"] = json!(left.sidecars);
    }
    Ok(Reply { exit: exit::DONE, text, json })
}
