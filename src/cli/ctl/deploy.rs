//! `paxos-ctl deploy`, and what comes down to it: `upgrade`, `rollback`, `resume`. Each shows the
//! plan, asks, carries it out, and says what to type next.

use super::Reply;
use super::advice;
use super::audit::{journaled, told};
use super::backup::{RESTORE, restore};
use super::life::restart;
use super::member_args::MemberArgs;
use super::plan::{make_plan, plan_json, plan_text};
use super::progress::Speaker;
use super::recover::resume as resume_recovery;
use super::scale::{SCALE, scale};
use crate::cli::keys::rotate::resume as resume_keys;
use crate::cli::{exit, output};
use crate::controller::cluster::{Cluster, Progress};
use crate::controller::deploy::apply_at;
use crate::controller::deploy::program::Program;
use crate::controller::deploy::raise::{raise_version, version};
use crate::controller::deploy::restore::is_begun;
use crate::controller::deploy::resume::{is_chosen, left_to_restart, unfinished};
use crate::controller::deploy::revisions::from_words;
use crate::controller::deploy::upgrade::{can_go_back, choose, previous, upgradable_to};
use crate::controller::nodes::wait_until_it_serves;
use crate::controller::plan::gather::facts;
use crate::controller::plan::{Facts, Plan, plan};
use crate::wire::failure::{Code, Failure};
use crate::wire::words::request::Format;
use serde_json::json;
use std::io::{BufRead, IsTerminal};
use std::path::Path;

/// The verb that takes a cluster back to the program of before.
const ROLLBACK: &str = "rollback";

/// What to do about a run that cannot be gone on with.
const AGAIN: &str = "give the same command again";

/// How a command that changes the cluster was given.
#[derive(Clone, Copy)]
pub(crate) struct Invocation<'a> {
    /// The inventory's path.
    pub(crate) file: &'a Path,
    /// Without asking.
    pub(crate) yes: bool,
    /// For people or programs.
    pub(crate) format: Format,
    /// At which revision a restored cluster continues, if the operator said so.
    pub(crate) revision: Option<u64>,
}

pub(crate) fn deploy(
    cluster: &Cluster,
    given: Invocation<'_>,
    limit: Option<&str>,
    members: &MemberArgs,
) -> Result<Reply, Failure> {
    let (plan, facts) = make_plan(cluster, limit, members)?;
    show(cluster, &plan, given, "")?;
    let mut words = members.words();
    words.extend(limit.map(|pattern| format!("--limit {pattern}")));
    carry_out(cluster, given, ("deploy", &words), &plan, &facts)
}

/// Takes the cluster to another program, one node at a time.
pub(super) fn upgrade(
    cluster: &mut Cluster,
    given: Invocation<'_>,
    binary: &Path,
) -> Result<Reply, Failure> {
    let binary = std::fs::canonicalize(binary).map_err(|error| {
        let message = format!("cannot find the program {}: {error}", binary.display());
        Failure::new(Code::NotFound, message, "give the path of a paxos program: --binary FILE")
    })?;
    let program = upgradable_to(cluster, &binary)?;
    take_up(cluster, given, "upgrade", &program, &binary)
}

/// Takes the cluster back to the program that it ran before, or to the end of the way back.
pub(crate) fn rollback(cluster: &mut Cluster, given: Invocation<'_>) -> Result<Reply, Failure> {
    let program = previous(cluster)?;
    let binary = program.path(&cluster.keys_dir);
    take_up(cluster, given, ROLLBACK, &program, &binary)
}

fn take_up(
    cluster: &mut Cluster,
    given: Invocation<'_>,
    verb: &str,
    program: &Program,
    binary: &Path,
) -> Result<Reply, Failure> {
    let before = facts(cluster)?;
    cluster.binary = Some(binary.to_owned());
    let wanted = plan(&cluster.inventory, &facts(cluster)?);
    cluster.binary = None;
    let mut heading = format!("{verb} to {}\n", program.name());
    if !wanted.is_empty() && !can_go_back(cluster, &before)? {
        heading.push_str(
            "rollback will not be possible: there is no copy of the program that the nodes run. To \
             keep one, upgrade with the paxos-ctl that deployed it\n",
        );
    }
    show(cluster, &wanted, given, &heading)?;
    // From here on every deployment comes to the same end.
    choose(cluster, program, binary, verb == ROLLBACK, &before)?;
    let facts = facts(cluster)?;
    let plan = plan(&cluster.inventory, &facts);
    let words = [program.name(), binary.display().to_string()];
    let mut reply = carry_out(cluster, given, (verb, &words), &plan, &facts)?;
    reply.json["program"] = json!(program.name());
    Ok(reply)
}

/// Raises the cluster version by one.
pub(super) fn raise(
    cluster: &Cluster,
    given: Invocation<'_>,
    to: Option<u16>,
) -> Result<Reply, Failure> {
    let version = match to {
        Some(version) => version,
        None => match version(cluster)? {
            (version, true) => {
                let text = format!(
                    "the cluster is at version {version}, the newest that its nodes support; \
                     nothing to do\n"
                );
                let json = json!({"ok": true, "cluster_version": version});
                return Ok(Reply { exit: exit::DONE, text, json });
            }
            (version, false) => version.saturating_add(1),
        },
    };
    if !given.yes {
        let warning = format!(
            "programs that do not support cluster version {version} will no longer run in this \
             cluster, and rollback to them will not be possible\n"
        );
        output::stderr(warning.as_bytes());
        confirm()?;
    }
    let mut say = speaker(given.format);
    // A run that is resumed raises to the same version, and no further.
    let words = [version.to_string()];
    journaled(cluster, "raise", &words, &mut say, |say: Progress<'_>| {
        say(&format!("raise the cluster version to {version}"))?;
        raise_version(cluster, version)
    })?;
    let text = format!("the cluster is at version {version}; rollback is no longer possible\n");
    Ok(Reply { exit: exit::DONE, text, json: json!({"ok": true, "cluster_version": version}) })
}

/// Goes on with a run that did not come to its end: the one that is named, or the last.
pub(crate) fn resume(
    cluster: &mut Cluster,
    given: Invocation<'_>,
    runs: &[String],
) -> Result<Reply, Failure> {
    let run = unfinished(cluster, runs)?;
    match run.verb.as_str() {
        "upgrade" | "rollback" => match (is_chosen(cluster, &run), run.words.get(1)) {
            (false, Some(binary)) if run.verb == "upgrade" => {
                upgrade(cluster, given, Path::new(binary))
            }
            (false, _) if run.verb == "rollback" => {
                let previous = previous(cluster)?.name();
                if run.words.first() == Some(&previous) {
                    rollback(cluster, given)
                } else {
                    Err(Failure::new(
                        Code::BadSettings,
                        format!("run {} was to go back, and not to {previous}", run.id),
                        "the cluster was upgraded since; look at paxos-ctl audit",
                    ))
                }
            }
            _ => go_on(cluster, given, &[]),
        },
        "restart" => {
            let left = left_to_restart(cluster, &run)?;
            // No name would stand for all.
            if left.is_empty() {
                let text = "all were restarted already\n".to_owned();
                let json = json!({"ok": true, "restarted": []});
                return Ok(Reply { exit: exit::DONE, text, json });
            }
            restart(cluster, &left, false, given.format)
        }
        SCALE => scale(cluster, given, &run.words),
        "raise" => raise(cluster, given, run.words.first().and_then(|word| word.parse().ok())),
        RESTORE if !is_begun(cluster)? => match run.words.first() {
            Some(file) => {
                let given = Invocation { revision: from_words(&run.words).0, ..given };
                restore(cluster, Path::new(file), given)
            }
            None => Err(Failure::usage(format!("run {} names no backup", run.id), AGAIN)),
        },
        // The words of a restore are none of a deployment.
        "deploy" | RESTORE => go_on(cluster, given, &run.words),
        "recover" => resume_recovery(cluster, &run, given.format),
        keys if keys.starts_with("keys ") => resume_keys(cluster, &run, given.format),
        other => Err(Failure::new(
            Code::Usage,
            format!("run {} is of {other}, which is not resumed", run.id),
            AGAIN,
        )),
    }
}

/// A deployment, and the wait that one before it may have been killed in.
fn go_on(cluster: &Cluster, given: Invocation<'_>, words: &[String]) -> Result<Reply, Failure> {
    let limit = words.iter().find_map(|word| word.strip_prefix("--limit "));
    let reply = deploy(cluster, given, limit, &MemberArgs::of(words))?;
    wait_until_it_serves(cluster)?;
    Ok(reply)
}

/// Shows a plan and has it confirmed, unless there is nothing to confirm.
pub(crate) fn show(
    cluster: &Cluster,
    plan: &Plan,
    given: Invocation<'_>,
    heading: &str,
) -> Result<(), Failure> {
    if let Some(blocker) = plan.stopper() {
        return Err(blocker.failure());
    }
    let shown = format!("{heading}{}", plan_text(plan, &cluster.inventory.cluster));
    let asks = !plan.is_empty() && !given.yes;
    match given.format {
        Format::Table => _ = output::stdout(shown.as_bytes()),
        // The user must see what they confirm, and standard output is for the one object.
        Format::Json if asks => output::stderr(shown.as_bytes()),
        Format::Json => {}
    }
    if asks { confirm() } else { Ok(()) }
}

pub(super) fn carry_out(
    cluster: &Cluster,
    given: Invocation<'_>,
    (verb, words): (&str, &[String]),
    plan: &Plan,
    facts: &Facts,
) -> Result<Reply, Failure> {
    let mut say = speaker(given.format);
    let apply = |say: Progress<'_>| apply_at(cluster, verb, plan, facts, given.revision, say);
    let ssh_config = if plan.is_empty() {
        told(cluster, &mut say, None, "deploy again".to_owned(), |_step| {}, apply)?
    } else {
        journaled(cluster, verb, words, &mut say, apply)?
    };
    let name = &cluster.inventory.cluster;
    let next = next_lines(cluster, given.file, &ssh_config);
    let changed = !plan.is_empty();
    let mut text = String::new();
    if changed {
        text.push_str(&format!("cluster {name} runs\n"));
    }
    text.push_str(&format!("\ntry next:\n  {}\n", next.join("\n  ")));
    let mut json = plan_json(plan, name);
    json["changed"] = json!(changed);
    json["ssh_config"] = json!(ssh_config);
    json["next"] = json!(next);
    Ok(Reply { exit: exit::DONE, text, json })
}

/// What to type next, with absolute paths, so that it works in any directory.
fn next_lines(cluster: &Cluster, file: &Path, ssh_config: &Path) -> Vec<String> {
    let quote = |path: &Path| shell_words::quote(&path.to_string_lossy()).into_owned();
    let ssh = format!("ssh -F {}", quote(ssh_config));
    let nodes: Vec<&str> = cluster.inventory.nodes.iter().map(|node| node.name.as_str()).collect();
    let (Some(first), Some(last)) = (nodes.first(), nodes.last()) else { return Vec::new() };
    let file = std::fs::canonicalize(file).unwrap_or_else(|_| file.to_owned());
    let tool = quote(&cluster.tool);
    let keys = advice::keys_flag();
    vec![
        format!("{ssh} {first} paxos status"),
        format!("{ssh} {first} paxos put greeting hello"),
        format!("{ssh} {last} paxos get greeting"),
        format!("{tool} status {}{keys}", quote(&file)),
    ]
}

/// Asks on the terminal.
pub(super) fn confirm() -> Result<(), Failure> {
    if !std::io::stdin().is_terminal() {
        let message =
            "there is no terminal to ask on, and --yes was not given; nothing was changed";
        return Err(Failure::usage(message, "look at the plan, then do this with --yes"));
    }
    output::stderr(b"do this? [y/N] ");
    let mut answer = String::new();
    // A person thinks for as long as it takes.
    let read = std::io::stdin().lock().read_line(&mut answer);
    match answer.trim() {
        "y" | "Y" | "yes" if read.is_ok() => Ok(()),
        _ => Err(Failure::new(
            Code::Interrupted,
            "it was not confirmed; nothing was changed",
            "deploy again and answer y, or give --yes",
        )),
    }
}

/// Reports a run in this form.
pub(crate) fn speaker(format: Format) -> Speaker {
    Speaker::new(format)
}
