//! Executes a plan (a cluster, its faults and its load) in the simulator, and records a history of
//! all requests and status reports. Times are in milliseconds since the clients started.

use super::checker::HEALTHY_WITHIN;
use super::history::{Claim, History, Operation, Outcome, Report, Request, Sample, Source};
use super::plan::{END, Plan, STEP};
use crate::scenarios::health::clients::{NodeClients, TTL};
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::{LARGE_VALUE_SEGMENT_BYTES, Params};
use crate::world::requests::{Pending, TIMEOUT, put};
use crate::world::tcp::{Backlog, links};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::message::DiskHealth;
use paxos_ssh_server::formats::peer::store_call::Query;
use paxos_ssh_server::node::observe::node_status::NodeStatus;
use paxos_ssh_server::node::observe::status::Health;
use paxos_ssh_server::node::state::events::{Event, Lookup, Read, RequestError};
use std::time::Duration;

/// A generous deadline for the first election and for raising the cluster version.
const FORMED_WITHIN: Duration = Duration::from_secs(60);

/// The size of a log segment if values are small. Filling larger segments would slow a run down.
const SEGMENT_BYTES: u64 = 1 << 20;

/// Returns a request's result once it has arrived.
type Poll = Box<dyn Fn() -> Option<Result<(), RequestError>>>;

/// Sends one kind of request to one node at a fixed interval. A client with small requests does
/// not wait for earlier responses, so it notices quickly when the service resumes.
struct Client {
    node: NodeId,
    operation: Operation,
    value: Bytes,
    interval: u64,
    due: u64,
    /// The pending requests, each with the time at which it was sent.
    pending: Vec<(u64, Poll)>,
}

fn poll<T: Send + 'static>(pending: Pending<T>) -> Poll {
    Box::new(move || pending.take().map(|result| result.map(drop)))
}

impl Client {
    /// Moves completed and timed-out requests to `finished`, and sends the next request if it is
    /// due.
    fn step(&mut self, world: &mut World, now: u64, finished: &mut Vec<Request>) {
        let Client { node, operation, .. } = *self;
        self.pending.retain(|(sent, poll)| {
            let outcome = match poll() {
                Some(Ok(())) => Outcome::Succeeded,
                Some(Err(RequestError::Busy(why))) => Outcome::Refused(why),
                Some(Err(error)) => Outcome::Failed(error.to_string()),
                None if now - sent <= TIMEOUT.as_millis() as u64 => return true,
                None => Outcome::Failed("no response".to_owned()),
            };
            finished.push(Request {
                node,
                operation,
                sent: *sent,
                ended: now,
                outcome,
                revision: None,
            });
            false
        });
        if now >= self.due && world.is_awake(node) {
            // Advance to the first multiple of the interval after now, skipping any missed ones.
            self.due += (now + 1 - self.due).next_multiple_of(self.interval);
            // A writer of the load has one write in flight at most, and stops when the faults end.
            if operation != Operation::Load || (self.pending.is_empty() && now < END) {
                self.pending.push((now, self.send(world)));
            }
        }
    }

    fn send(&self, world: &mut World) -> Poll {
        let (node, deadline) = (self.node, world.deadline_in(self.node, TIMEOUT));
        if self.operation != Operation::Read {
            let key = if self.operation == Operation::Load { "load" } else { "small" };
            return poll(world.send_write(node, put(key, self.value.clone()), None, TIMEOUT));
        }
        if world.params.roles[node.0 as usize - 1].learns {
            let (pending, reply) = Pending::new();
            world.deliver_event(node, Event::Read(Read { deadline, reply }));
            return poll(pending);
        }
        // A node without a store forwards the read to a learner.
        let ((pending, reply), token) = (Pending::new(), world.next_lookup_token(node));
        let query = Query::Get { key: "small".into() };
        let lookup = Lookup { token, page: 0, linearizable: true, query, deadline, reply };
        world.deliver_event(node, Event::Lookup(lookup));
        poll(pending)
    }
}

/// Creates a reader and a writer of small values for each node, and the writers of the load. Their
/// first requests are spread evenly over one interval.
fn create_clients(plan: &Plan) -> Vec<Client> {
    let mut clients = Vec::new();
    let mut add = |nodes: &[NodeId], operation, bytes: u64, interval: u64| {
        let value = Bytes::from(vec![7; bytes as usize]);
        for (index, &node) in (0..).zip(nodes) {
            let (due, value) = (interval * index / nodes.len() as u64, value.clone());
            clients.push(Client { node, operation, value, interval, due, pending: Vec::new() });
        }
    };
    let nodes: Vec<NodeId> = plan.cluster.nodes().collect();
    for operation in Operation::SMALL {
        add(&nodes, operation, 1, operation.interval());
    }
    add(&plan.load.writers, Operation::Load, plan.load.value_bytes, plan.load.interval);
    clients
}

/// Starts the cluster, and waits until it has a leader and the planned cluster version.
fn start_cluster(seed: u64, plan: &Plan) -> World {
    let cluster = &plan.cluster;
    let params = Params {
        roles: cluster.nodes().map(|node| cluster.roles(node)).collect(),
        phase1: cluster.phase1 as u16,
        phase2: cluster.phase2 as u16,
        version: cluster.version,
        segment_bytes: if plan.load.value_bytes < SEGMENT_BYTES / 16 {
            SEGMENT_BYTES
        } else {
            LARGE_VALUE_SEGMENT_BYTES
        },
        uses_tcp: true,
        ..Params::fault_free(cluster.size())
    };
    let mut world = World::new(seed, params, &Trace::off());
    // Disable the simulator's own random faults. Only the plan's faults apply.
    world.faults_enabled = false;
    apply_faults(&mut world, plan, 0);
    loop {
        world.run_for(Duration::from_secs(1));
        let is_formed = |status: NodeStatus| {
            is_ready(&status)
                && status.cluster_version.is_none_or(|version| version == cluster.version)
        };
        if world.common_leader().is_some()
            && cluster.nodes().all(|node| world.status_at(node).is_some_and(is_formed))
        {
            return world;
        }
        assert!(world.now() < FORMED_WITHIN, "[liveness] no cluster forms: {:?}", world.statuses());
    }
}

/// Puts the links, disks and processes into the state that the plan prescribes for `now`.
fn apply_faults(world: &mut World, plan: &Plan, now: u64) {
    for link in links(plan.cluster.size()) {
        world.tcp.paths.set(link, plan.link_conditions(link, now));
    }
    for node in plan.cluster.nodes() {
        let conditions = plan.node_conditions(node, now);
        world.params.slow_disks.insert(node.0, conditions.sync_millis * 1_000);
        if let Some(until) = conditions.syncs_hang_until {
            world.disk_hangs_until.insert(node, world.now_micros() + (until - now) * 1_000);
        }
        if conditions.is_log_deleted && !world.damage.stays_down(node) {
            world.delete_log(node);
        }
        // The TCP model cannot restart a process, so crashes and restarts are simulated as pauses.
        if conditions.is_paused || conditions.is_killed || conditions.is_restarting {
            world.pause(node);
        } else {
            world.resume(node);
        }
    }
}

/// Returns whether `/readyz` would succeed. It mirrors the checks in `src/server/api/health.rs`
/// that can fail in these runs.
fn is_ready(status: &NodeStatus) -> bool {
    status.unready.is_none()
        && status.leader.is_some()
        && status.health != Health::NoQuorum
        && status.disk == DiskHealth::Healthy
        && status.snapshots.transfer.is_none()
        && !status.voteless.contains(&status.node)
}

/// Returns whether the leader has a batch in flight that can reach a quorum only over links that
/// have a backlog, but are making progress.
fn is_replicating(world: &World, leader: NodeId) -> bool {
    let has_quorum = |backlog_max| {
        let peers = world.nodes.keys().filter(|peer| **peer != leader);
        let peers = peers
            .filter(|peer| world.tcp.backlog((leader, **peer), world.now_micros()) <= backlog_max);
        let can_sync = |node: &&NodeId| {
            world.disk_hangs_until.get(node).is_none_or(|until| *until < world.now_micros())
        };
        let voters = peers.chain([&leader]).filter(|node| world.is_awake(**node)).filter(can_sync);
        voters.filter(|node| world.params.roles[node.0 as usize - 1].accepts).count()
            >= world.params.phase2.into()
    };
    let replica = world.nodes[&leader].driver.as_ref().and_then(|driver| driver.replica());
    replica.is_some_and(|replica| replica.status().in_flight > 0)
        && has_quorum(Backlog::Moving)
        && !has_quorum(Backlog::Empty)
}

fn take_sample(world: &World, lease_holders: &[NodeClients], at: u64) -> Sample {
    let report = |node: &NodeId| {
        let status = world.status_at(*node).filter(|_| world.is_awake(*node))?;
        let has_lost_lock = lease_holders
            .iter()
            .any(|holder| holder.node == *node && world.now() > holder.last_renewal + TTL);
        let (is_ready, chosen) = (is_ready(&status), status.chosen.0);
        let has_leader = status.leader.is_some();
        Some(Report {
            health: status.health,
            why: status.why,
            is_ready,
            has_leader,
            chosen,
            has_lost_lock,
        })
    };
    let leader = world.newest_leader();
    let is_replicating = Some(leader.is_some_and(|leader| is_replicating(world, leader)));
    let ballot = leader
        .and_then(|leader| world.status_at(leader))
        .map_or(0, |status| status.ballot.number.value());
    Sample { at, leader, ballot, is_replicating, reports: world.nodes.keys().map(report).collect() }
}

/// Returns the result that `paxos health` would give at a node, for one sample per second.
fn health_claim(sample: &Sample, node: NodeId) -> Option<Claim> {
    let report = sample.report(node).filter(|_| sample.at.is_multiple_of(1_000))?;
    Some(Claim {
        name: format!("paxos health at {node}"),
        source: Source::Node(node),
        began: sample.at,
        ended: sample.at,
        serves: report.health != Health::NoQuorum,
        is_healthy: false,
    })
}

/// Returns whether every node with a log serves again, and is as healthy as it can be.
fn has_recovered(plan: &Plan, history: &History) -> bool {
    let is_damaged = plan.cluster.nodes().any(|node| plan.deletes_log_of(node));
    let last = history.samples.last().expect("the run has begun");
    plan.cluster.nodes().filter(|node| !plan.deletes_log_of(*node)).all(|node| {
        let serves = |operation| {
            let recent = history.requests.iter().rev().take_while(|request| request.ended >= END);
            let mut own =
                recent.filter(|request| request.node == node && request.operation == operation);
            own.any(|request| request.sent >= END && request.outcome == Outcome::Succeeded)
        };
        last.is_ready(node)
            && (is_damaged || last.is_healthy(node))
            && Operation::SMALL.into_iter().all(serves)
    })
}

/// Executes a plan, after adapting its targets to the elected leader.
pub fn run(seed: u64, plan: &mut Plan) -> History {
    let mut world = start_cluster(seed, plan);
    plan.retarget_to_leader(world.newest_leader().expect("the cluster has formed"));
    let mut lease_holders: Vec<NodeClients> =
        plan.cluster.learners().map(|node| NodeClients::start(&mut world, node)).collect();
    let mut clients = create_clients(plan);
    let mut history = History { started: world.now_micros() / 1_000, ..History::default() };
    for now in (0..=END + HEALTHY_WITHIN).step_by(STEP as usize) {
        let sample = take_sample(&world, &lease_holders, now);
        history.claims.extend(plan.cluster.nodes().filter_map(|node| health_claim(&sample, node)));
        history.samples.push(sample);
        for client in &mut clients {
            client.step(&mut world, now, &mut history.requests);
        }
        for holder in &mut lease_holders {
            if world.is_awake(holder.node) && world.now() <= holder.last_renewal + TTL {
                holder.renew(&mut world);
            }
        }
        if now >= END && has_recovered(plan, &history) {
            break;
        }
        apply_faults(&mut world, plan, now);
        world.run_for(Duration::from_millis(STEP));
    }
    history
}
