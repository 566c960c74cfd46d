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

use super::cluster::Cluster;
use paxos_ssh::paxos::quorum::QuorumSystem;
use std::fmt::Write as _;

/// The default maximum number of open slots.
const WINDOW: u32 = 16;

/// Runs a scenario and returns its text with the actual output filled in.
pub fn play(scenario: &str) -> String {
    let mut text = String::new();
    let mut cluster = None;
    for line in scenario.lines() {
        if let Some(command) = line.strip_prefix("> ") {
            let _ = writeln!(text, "{line}");
            let words: Vec<&str> = command.split_whitespace().collect();
            for told in obey(&mut cluster, &words) {
                let _ = writeln!(text, "{told}");
            }
        } else if line.starts_with('#') || line.is_empty() {
            let _ = writeln!(text, "{line}");
        }
    }
    text
}

fn obey(cluster: &mut Option<Cluster>, words: &[&str]) -> Vec<String> {
    if let ["nodes", count, rest @ ..] = words {
        *cluster = Some(founded(number(count), rest));
        return Vec::new();
    }
    let cluster = cluster.as_mut().expect("a scenario begins with `nodes`");
    match words {
        ["campaign", node] => cluster.campaign(node),
        ["put", node, command] => cluster.propose(node, number(command)),
        ["read", node, token] => cluster.read(node, number(token)),
        ["deliver", from, to] => cluster.deliver(from, to),
        ["lose", from, to] => cluster.lose(from, to),
        ["sync", node] => cluster.sync(node),
        ["settle"] => cluster.settle(),
        ["run", ticks] => cluster.run(number(ticks) as u32),
        ["tick", node, ticks] => cluster.tick(node, number(ticks) as u32),
        ["cut", from, to] => cluster.cut(from, to),
        ["mend"] => cluster.mend(),
        ["stall", node] => cluster.stall(node, true),
        ["free", node] => cluster.stall(node, false),
        ["crash", node] => cluster.crash(node),
        ["start", node] => cluster.start(node),
        ["twin", node, new] => cluster.clone_node(node, new),
        ["suspect", node, peer] => cluster.suspect(node, peer),
        ["transfer", node, to] => cluster.transfer_leadership(node, to),
        ["change", leader, nodes @ ..] => cluster.change(leader, nodes),
        ["wipe", node] => cluster.wipe(node),
        ["truncate", node, slot] => cluster.truncate(node, number(slot)),
        ["status"] => cluster.status(),
        _ => panic!("no such command: {}", words.join(" ")),
    }
    cluster.told()
}

fn number(text: &str) -> u64 {
    text.parse().unwrap_or_else(|_| panic!("{text} is no number"))
}

fn founded(count: u64, mut rest: &[&str]) -> Cluster {
    let acceptors = u16::try_from(count).expect("a few nodes");
    let (mut quorums, mut window) = (QuorumSystem::majority(acceptors).unwrap(), WINDOW);
    let mut clients = 0;
    loop {
        match rest {
            [] => return Cluster::new(count, clients, quorums, window),
            ["clients", nodes, more @ ..] => {
                clients = number(nodes);
                rest = more;
            }
            ["quorums", phase1, phase2, more @ ..] => {
                let size = |text| u16::try_from(number(text)).expect("a few nodes");
                let (phase1, phase2) = (size(phase1), size(phase2));
                quorums = QuorumSystem::flexible(acceptors, phase1, phase2).unwrap();
                rest = more;
            }
            ["window", slots, more @ ..] => {
                window = u32::try_from(number(slots)).expect("a few slots");
                rest = more;
            }
            _ => panic!("no such words: {}", rest.join(" ")),
        }
    }
}
