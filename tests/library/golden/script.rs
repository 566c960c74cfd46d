//! Interprets the commands of a protocol scenario.
//!
//! | command | effect |
//! |---|---|
//! | `nodes N [clients C] [quorums Q1 Q2] [window W]` | N nodes with all roles, C without |
//! | `campaign NODE` | starts an election, without a pre-vote |
//! | `put NODE NUMBER` | proposes the number through this node |
//! | `read NODE NUMBER` | starts a read on this node |
//! | `deliver FROM TO` | delivers the messages in flight from one node to the other |
//! | `lose FROM TO` | drops those messages instead |
//! | `sync NODE` | makes the node's appended records durable |
//! | `settle` | delivers messages and syncs disks until nothing is left to do |
//! | `run TICKS` | ticks all nodes, settling after each tick; heartbeats are not traced |
//! | `tick NODE TICKS` | ticks only this node |
//! | `cut FROM TO`, `mend` | drops all messages in this direction until `mend` |
//! | `stall NODE`, `free NODE` | stops `settle` from syncing this node's disk until `free` |
//! | `crash NODE`, `start NODE` | cuts the power; restarts from the durable records |
//! | `wipe NODE` | restarts with an empty disk and a new voter generation, used by later changes |
//! | `truncate NODE SLOT` | truncates the log as if a snapshot covered it up to the slot |
//! | `twin NODE NEW` | starts a second process with the node's identity and a copy of its disk |
//! | `suspect NODE PEER` | gives the node evidence that the peer is dead |
//! | `transfer NODE TO` | transfers leadership |
//! | `change LEADER NODE …` | proposes that exactly these nodes have all roles |
//! | `status` | prints one line per node |

use super::replicas::TracedReplicas;
use paxos_ssh_core::paxos::quorum::QuorumSystem;
use std::fmt::Write as _;

/// The default maximum number of open slots.
const WINDOW: u32 = 16;

/// Runs a scenario and returns its text with the actual output filled in.
pub fn run(scenario: &str) -> String {
    let mut text = String::new();
    let mut replicas = None;
    for line in scenario.lines() {
        if let Some(command) = line.strip_prefix("> ") {
            let _ = writeln!(text, "{line}");
            let args: Vec<&str> = command.split_whitespace().collect();
            for trace_line in run_command(&mut replicas, &args) {
                let _ = writeln!(text, "{trace_line}");
            }
        } else if line.starts_with('#') || line.is_empty() {
            let _ = writeln!(text, "{line}");
        }
    }
    text
}

/// Runs one command, and returns the lines that it adds to the trace.
fn run_command(replicas: &mut Option<TracedReplicas>, args: &[&str]) -> Vec<String> {
    if let ["nodes", count, options @ ..] = args {
        *replicas = Some(create_replicas(number(count), options));
        return Vec::new();
    }
    let replicas = replicas.as_mut().expect("a scenario must begin with `nodes`");
    match args {
        ["campaign", node] => replicas.campaign(node),
        ["put", node, command] => replicas.propose(node, number(command)),
        ["read", node, token] => replicas.read(node, number(token)),
        ["deliver", from, to] => replicas.deliver(from, to),
        ["lose", from, to] => replicas.drop_messages(from, to),
        ["sync", node] => replicas.sync(node),
        ["settle"] => replicas.settle(),
        ["run", ticks] => replicas.run(number(ticks) as u32),
        ["tick", node, ticks] => replicas.tick(node, number(ticks) as u32),
        ["cut", from, to] => replicas.cut_link(from, to),
        ["mend"] => replicas.restore_links(),
        ["stall", node] => replicas.stall_disk(node),
        ["free", node] => replicas.resume_disk(node),
        ["crash", node] => replicas.crash(node),
        ["start", node] => replicas.start(node),
        ["twin", node, new] => replicas.clone_node(node, new),
        ["suspect", node, peer] => replicas.suspect(node, peer),
        ["transfer", node, to] => replicas.transfer_leadership(node, to),
        ["change", leader, nodes @ ..] => replicas.change_members(leader, nodes),
        ["wipe", node] => replicas.wipe(node),
        ["truncate", node, slot] => replicas.truncate(node, number(slot)),
        ["status"] => replicas.trace_status(),
        _ => panic!("unknown command: {}", args.join(" ")),
    }
    replicas.take_trace()
}

fn number(text: &str) -> u64 {
    text.parse().unwrap_or_else(|_| panic!("{text} is not a number"))
}

/// Creates the replicas for the command `nodes`, from its count and options.
fn create_replicas(count: u64, mut options: &[&str]) -> TracedReplicas {
    let acceptors = u16::try_from(count).expect("too many nodes");
    let (mut quorums, mut window) = (QuorumSystem::majority(acceptors).unwrap(), WINDOW);
    let mut clients = 0;
    loop {
        match options {
            [] => return TracedReplicas::new(count, clients, quorums, window),
            ["clients", nodes, rest @ ..] => {
                clients = number(nodes);
                options = rest;
            }
            ["quorums", phase1, phase2, rest @ ..] => {
                let size = |text| u16::try_from(number(text)).expect("too many nodes");
                let (phase1, phase2) = (size(phase1), size(phase2));
                quorums = QuorumSystem::flexible(acceptors, phase1, phase2).unwrap();
                options = rest;
            }
            ["window", slots, rest @ ..] => {
                window = u32::try_from(number(slots)).expect("too many slots");
                options = rest;
            }
            _ => panic!("unknown options: {}", options.join(" ")),
        }
    }
}
