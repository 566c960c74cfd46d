//! `paxos-ctl exec`: runs a command on the hosts and shows each result.

use super::reply::Reply;
use crate::{exit, output};
use paxos_ssh_controller::facts::cluster::Cluster;
use paxos_ssh_controller::host::reach::run::{CommandOutput, run};
use paxos_ssh_controller::host::wait::in_parallel;
use paxos_ssh_interface::command::words::request::Format;
use paxos_ssh_interface::wire::error::{Code, Failure};
use serde_json::{Value, json};

pub(super) fn exec(
    cluster: &Cluster,
    limit: Option<&str>,
    sudo: bool,
    command: &[String],
    format: Format,
) -> Result<Reply, Failure> {
    let only = limit.map(|pattern| cluster.topology.hosts_matching(&[], pattern)).transpose()?;
    let wanted = |name: &String| only.as_ref().is_none_or(|only| only.contains(name));
    let nodes = cluster.topology.nodes.iter().filter(|node| wanted(&node.name));
    let nodes: Vec<_> = nodes.collect();
    let words = match command {
        // If there is only one argument, pass it unquoted, as `ssh` does. The host's shell then
        // interprets it as a whole command line, such as `ls | wc -l`.
        [line] => line.clone(),
        words => shell_words::join(words),
    };
    let results = in_parallel(&nodes, |node| {
        let ran = run(&node.connection, sudo, &words);
        if format == Format::Table {
            show(&node.name, &ran);
        }
        ran
    });
    let all = results.iter().all(|ran| matches!(ran, Ok(CommandOutput { exit: Some(0), .. })));
    let exit = if all { exit::DONE } else { Code::Internal.exit() };
    let hosts: Vec<Value> =
        nodes.iter().zip(&results).map(|(n, ran)| host_json(&n.name, ran)).collect();
    Ok(Reply { exit, text: String::new(), json: json!({"ok": all, "hosts": hosts}) })
}

/// Prints one host's output, prefixing each line with the node name. Each stream is printed in a
/// single write, so that the lines of different hosts do not interleave.
fn show(node: &str, ran: &Result<CommandOutput, String>) {
    let named = |bytes: &[u8]| -> Vec<u8> {
        let lines = bytes.split_inclusive(|byte| *byte == b'\n');
        lines.flat_map(|line| [format!("{node}: ").as_bytes(), line].concat()).collect()
    };
    match ran {
        Err(why) => output::stderr(format!("{node}: {why}\n").as_bytes()),
        Ok(ran) => {
            output::stdout(&named(&ran.stdout));
            output::stderr(&named(&ran.stderr));
            match ran.exit {
                Some(0) => {}
                Some(status) => output::stderr(format!("{node}: exit {status}\n").as_bytes()),
                None => output::stderr(format!("{node}: killed by a signal\n").as_bytes()),
            }
        }
    }
}

fn host_json(node: &str, ran: &Result<CommandOutput, String>) -> Value {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    match ran {
        Ok(ran) => json!({
            "name": node,
            "exit": ran.exit,
            "stdout": text(&ran.stdout),
            "stderr": text(&ran.stderr),
            "error": null,
        }),
        Err(why) => json!({
            "name": node, "exit": null, "stdout": "", "stderr": "", "error": why,
        }),
    }
}
