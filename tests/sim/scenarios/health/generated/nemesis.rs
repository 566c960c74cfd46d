//! The interface for `scripts/nemesis --generated`, which executes plans with real processes. The
//! script reads a plan as JSON, and writes the history as JSON for the checker. A *plan* is the
//! cluster, the faults and the load that a seed generates, and a *history* is what clients and
//! nodes observed during the run.

use super::checker::{HEALTHY_WITHIN, check};
use super::history::{History, Operation};
use super::plan::{CLIENT_HOST, END, Plan, STEP};
use super::{describe, print_timeline, print_totals};
use crate::world::network::Link;
use crate::world::tcp::links;
use crate::world::tcp::paths::Path;
use serde::Deserialize;
use serde_json::{Value, json};
use std::ops::Range;
use std::path::PathBuf;

/// The record of a run with real processes.
#[derive(Deserialize)]
struct Recording {
    seed: u64,
    #[serde(flatten)]
    history: History,
}

/// Prints one line of JSON for each seed.
pub fn print_plans(seeds: Range<u64>) {
    for seed in seeds {
        println!("{}", to_json(seed, &Plan::draw(seed)));
    }
}

/// Converts a plan to JSON. Its `schedule` lists the conditions of the nodes and links at each time
/// at which they change.
fn to_json(seed: u64, plan: &Plan) -> Value {
    let Plan { cluster, load, clients, .. } = plan;
    let roles = cluster.nodes().map(|node| {
        let roles = cluster.roles(node);
        json!({"proposer": roles.proposes, "acceptor": roles.accepts, "learner": roles.learns})
    });
    let mut schedule = Vec::from_iter((0..=END).step_by(STEP as usize).map(|now| {
        let nodes = Vec::from_iter(cluster.nodes().map(|node| plan.node_conditions(node, now)));
        let client_links =
            cluster.nodes().flat_map(|node| [(CLIENT_HOST, node), (node, CLIENT_HOST)]);
        let links = links(cluster.size()).chain(client_links);
        let links = links.filter_map(|link| link_to_json(plan, link, now));
        json!({"at": now, "nodes": nodes, "links": Vec::from_iter(links)})
    }));
    // Keep only the times at which something changes.
    schedule.dedup_by(|a, b| (&a["nodes"], &a["links"]) == (&b["nodes"], &b["links"]));
    json!({
        "seed": seed,
        "description": format!("{plan}; {clients}"),
        "roles": Vec::from_iter(roles),
        "phase1": cluster.phase1,
        "phase2": cluster.phase2,
        "version": cluster.version,
        "writers": Vec::from_iter(load.writers.iter().map(|node| node.0)),
        "value_bytes": load.value_bytes,
        "first_node": clients.first_node.0,
        "sidecar_restart": clients.sidecar_restart,
        "idle_watches": clients.idle_watches,
        "intervals": {
            "sample": STEP,
            "read": Operation::Read.interval(),
            "write": Operation::Write.interval(),
            "load": load.interval,
        },
        "end": END,
        "healthy_within": HEALTHY_WITHIN,
        "schedule": schedule,
    })
}

/// Returns `None` for a link that is as good as a local network.
fn link_to_json(plan: &Plan, link: Link, now: u64) -> Option<Value> {
    let path = plan.link_conditions(link, now);
    (path != Path::local(link)).then(|| {
        json!({
            "sender": link.0.0,
            "receiver": link.1.0,
            "delay_micros": path.delay_micros,
            "bottleneck": format!("{:?}", path.bottleneck),
            "bytes_per_second": path.bytes_per_second,
            "queue_micros": path.queue_micros,
            "loss_per_mille": path.loss_per_mille,
            "packet_bytes_max": path.packet_bytes_max,
        })
    })
}

/// Checks recorded runs, and prints their violations and the totals. Returns whether all passed.
pub fn check_files(files: &[PathBuf], with_timeline: bool) -> Result<bool, String> {
    let mut runs = Vec::new();
    for file in files {
        let file_error = |error: &dyn std::fmt::Display| format!("{}: {error}", file.display());
        let text = std::fs::read(file).map_err(|error| file_error(&error))?;
        let Recording { seed, history } =
            serde_json::from_slice(&text).map_err(|error| file_error(&error))?;
        let plan = Plan::draw(seed);
        history.validate(&plan).map_err(|error| file_error(&error))?;
        let findings = check(&plan, &history);
        if with_timeline {
            print_timeline(&plan, &history, &findings);
        }
        if !findings.violations.is_empty() {
            println!("seed {seed}: {}", describe(&findings));
        }
        runs.push((seed, findings));
    }
    print_totals(&runs);
    Ok(runs.iter().all(|(_, findings)| findings.violations.is_empty()))
}
