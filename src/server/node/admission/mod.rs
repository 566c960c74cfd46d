//! Admission control: refuses writes when there is no space for more data. `Driver::admit` lists
//! all reasons for which a write is delayed or refused.
//!
//! Every node with a store keeps all data in memory and applies every chosen slot. A store that
//! refused a chosen write because of a local limit would diverge from the others. Limits are
//! therefore enforced before a write is proposed, by the node that receives it from the client.
//! Only writes that add data are refused. Deletions are admitted because they free space. Sessions
//! and trust bundles are admitted because they are small and have their own limits.
//!
//! * **Memory.** Each node limits its store to `store_bytes_max`. All stores hold the same data, so
//!   the smallest limit applies to the whole cluster. Overwriting a value does not count as adding
//!   data unless the new value is larger. The request ids that deduplicate retries have a separate
//!   budget (see `id_budget`). Locks may use a small reserve above the limit, so that they work in
//!   a full store. No [tenant](crate::tenants) gets more than half of that reserve.
//! * **Disk.** New values are refused unless a quorum of acceptors has disk space for another log
//!   file. This reserves the rest of the current log files for deletions. Deleting keys frees disk
//!   space, because it makes the next snapshot smaller.
//!
//! A node that is low on space reports this to all other nodes. A node that is down sends no
//! reports, so its limits do not block writes.
//!
//! **Tenants.** `ledger` tracks how much of the shared space each tenant uses. `quotas` and `rates`
//! enforce the limits that an operator sets, and `gate` queues the writes that these limits delay.
//! `leases` refuses new leases to the tenants whose leases would otherwise fill the store.
//!
//! **Upgrades.** After an upgrade, an existing store may already be larger than the default limit.
//! If so, and no limit is configured, the node sets the limit one eighth above the size of the
//! loaded store. Writes therefore keep working, and the node shows a warning until the operator
//! configures a limit.
//!
//! **How far a limit can be exceeded.** A node compares the limit with its store's size plus the
//! pending writes of its own clients. It cannot see the writes that other nodes admitted in the
//! last few milliseconds. These are usually few, and total at most 64 MiB per node.
//!
//! As a safeguard, a node also checks the writes that other nodes forward to it. Once the store
//! exceeds the limit by one eighth, the node drops forwarded writes that add data. The default
//! limit is low enough that the machine has memory for this excess. The client of a dropped write
//! is told that the outcome is unknown, because the forwarding node may have sent the write more
//! than once, and another copy may have reached the log.
//!
//! **Request ids of forwarded writes.** A node without a store cannot check the budget for request
//! ids. When it forwards a write, the receiving node does that check. If the budget is used up, the
//! receiving node proposes a `RefuseId` command in place of the write. Any later copy of the write
//! then counts as a duplicate of that command, and is not applied. The client can therefore be
//! given the definite error `busy`.

pub(crate) mod gate;
mod id_budget;
mod leases;
mod ledger;
mod quotas;
mod rates;
mod tenants;

use crate::config::StoreLimit;
use crate::disk::engine::MemoryEngine;
use crate::formats::peer::envelope::PeerMessage;
use crate::formats::peer::member_call::{MemberMessage, MemberSpace};
use crate::node::requests::waiting::Requests;
use crate::node::state::caller::Caller;
use crate::node::state::events::{RequestError, Write};
use crate::node::state::network::Network;
use crate::node::state::node::Node;
use crate::node::state::peer_health::PeerTable;
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use crate::tenants::Resource;
use crate::tenants::activity::Activity;
use bytes::Bytes;
use id_budget::IdBudget;
use ledger::Ledger;
use paxos_ssh_core::codec::command::{decode_command, encode_command};
use paxos_ssh_core::codec::marks::split_time_left;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::message::DiskHealth;
use paxos_ssh_core::store::Store;
use paxos_ssh_core::store::leases::scope::Requester;
use paxos_ssh_core::store::leases::{ATTACHED_MEMORY, LEASE_MEMORY, holders};
use paxos_ssh_core::store::locks::lock_of;
use paxos_ssh_core::store::operation::{Command, Operation};
use paxos_ssh_core::store::request::{Part, Request};
use paxos_ssh_interface::command::show::report::mebibytes;
use paxos_ssh_interface::log::{info, warn};
use quotas::Quotas;
use std::time::Duration;

/// When its store reaches this percentage of the limit, a node logs a warning and notifies the
/// other nodes. If data grows by ten percent a month, the warning comes two months before the store
/// is full.
const LOW_PERCENT: u64 = 80;

/// `LOW_PERCENT` in terms of free space: the store is nearly full when at most
/// `limit / AMPLE_DIVISOR` is free.
const AMPLE_DIVISOR: u64 = 100 / (100 - LOW_PERCENT);

/// How often a node that is low on space repeats its report. Peers may have missed the last report,
/// or restarted since.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// A node also repeats its report when the size of its store has changed by `limit / REPORT_STEPS`.
/// Nodes without a store learn the size only from these reports.
const REPORT_STEPS: u64 = 64;

/// The store may exceed its limit by `limit / EXCESS_DIVISOR`, because several nodes can admit
/// writes at the same time.
const EXCESS_DIVISOR: u64 = 8;

/// If leases use more than `1 / LEASES_DIVISOR` of the store's memory, the error for a full store
/// suggests revoking the leases that have no keys.
const LEASES_DIVISOR: u64 = 16;

/// This node's space limits, and the last report about them that it sent to its peers.
pub(crate) struct Admission {
    /// The configured store limit, or `None` until the settings arrive.
    limit: Option<StoreLimit>,
    /// The size of the store when it was loaded, either at startup or from a peer's snapshot.
    loaded_bytes: u64,
    /// Whether the disk has space for the next log file.
    has_disk: bool,
    /// The last report sent to peers, and when it was sent. `None` unless this node is low on
    /// space.
    reported: Option<(MemberSpace, Duration)>,
    ledger: Ledger,
    /// While memory is short, the smallest store limit in the cluster, and otherwise `None`. Memory
    /// is short if the store is nearly full. It is also short if the store is keeping many write
    /// results in case their clients retry. Updated on each tick.
    pressure_limit: Option<u64>,
    pub(crate) quotas: Quotas,
}

/// The store with the least free memory in the cluster.
#[derive(Debug, Clone, Copy)]
struct FullestStore {
    id: NodeId,
    bytes: u64,
    bytes_max: u64,
}

impl FullestStore {
    fn free(&self) -> u64 {
        self.bytes_max.saturating_sub(self.bytes)
    }
}

/// Why no data can be added.
enum Shortage {
    /// This store has reached its memory limit.
    Memory(FullestStore),
    /// The disks of these acceptors are nearly full.
    Disks(Vec<NodeId>),
}

impl Shortage {
    fn describe(&self, node: &Node<impl World>) -> String {
        match self {
            Shortage::Memory(FullestStore { id, bytes, bytes_max }) => format!(
                "the store of {} uses {} of its {} limit (store_bytes_max)",
                node.name(*id),
                mebibytes(*bytes),
                mebibytes(*bytes_max)
            ),
            Shortage::Disks(nodes) => {
                let names: Vec<String> = nodes.iter().map(|id| node.name(*id)).collect();
                format!("not enough disk space for the next log file on {}", names.join(", "))
            }
        }
    }

    /// Returns a hint to prune leases that have no keys, if leases use much of the memory.
    fn lease_hint(&self, store: &Store<MemoryEngine>) -> Option<String> {
        let is_much = store.leases().count * LEASE_MEMORY > store.memory() / LEASES_DIVISOR;
        if !is_much || !matches!(self, Shortage::Memory(_)) {
            return None;
        }
        let seconds = store.ttl_of_empty_leases()?;
        Some(format!(
            ", or ask an admin to revoke the leases without keys, which may be idle client \
             sessions: `paxos lease prune {seconds}s --yes`"
        ))
    }

    fn hint(&self) -> &'static str {
        match self {
            Shortage::Memory(_) => {
                "`paxos usage` shows what uses the space: delete keys, or raise store_bytes_max \
                 on nodes that have enough memory"
            }
            Shortage::Disks(_) => "free space on these disks (reads and deletions still work)",
        }
    }
}

/// Returns an upper bound on the memory that a request adds. If `store` is `None`, assumes that all
/// keys are new.
fn growth(request: &Request, client: &Requester, store: Option<&Store<MemoryEngine>>) -> u64 {
    let mut bytes = 0;
    let mut last_key = None;
    // The memory for attaching a key to a lease. It is 0 if the key already has a lease.
    let attached = |key: Option<&[u8]>| {
        let key = key.filter(|key| store.is_none_or(|store| !store.has_lease(key)));
        key.map_or(0, |key| ATTACHED_MEMORY + key.len() as u64)
    };
    request.parts(&mut |part| match part {
        Part::Adds(key, value) => {
            let whole = || Store::<MemoryEngine>::memory_of(key, value);
            bytes += store.map_or_else(whole, |store| store.growth(key, value));
            last_key = Some(key);
        }
        Part::UsesLease(_) => bytes += attached(last_key.take()),
        Part::Grants(_) => {
            let has_note = !request.note().is_empty() || last_key.and_then(lock_of).is_some();
            bytes += LEASE_MEMORY + holders::memory_of(client) + attached(last_key.take());
            if has_note {
                bytes += holders::NOTE_MEMORY;
            }
        }
        _ => {}
    });
    bytes
}

/// Counts a refusal in the client's statistics, and returns `error` unchanged.
fn record(caller: &Caller, cause: Resource, error: RequestError) -> RequestError {
    caller.activity().refused(cause);
    error
}

fn is_nearly_full(bytes: u64, bytes_max: u64) -> bool {
    bytes.saturating_mul(100) / bytes_max.max(1) >= LOW_PERCENT
}

/// Returns whether the state has changed enough since the last report to send a new one at once.
fn differs(reported: &MemberSpace, current: &MemberSpace) -> bool {
    let moved = reported.store_bytes.abs_diff(current.store_bytes);
    let has_moved = moved > current.store_bytes_max / REPORT_STEPS;
    has_moved
        || (reported.has_disk, reported.store_bytes_max)
            != (current.has_disk, current.store_bytes_max)
}

impl Admission {
    /// Creates the state with no limit set.
    pub(crate) fn new() -> Admission {
        Admission {
            limit: None,
            loaded_bytes: 0,
            has_disk: true,
            reported: None,
            ledger: Ledger::default(),
            pressure_limit: None,
            quotas: Quotas::default(),
        }
    }

    /// Applies the configured limit. The first call, at startup, also records the store's size.
    pub(crate) fn set_limit(&mut self, limit: StoreLimit, node: &Node<impl World>) {
        if self.limit.replace(limit).is_none() {
            self.loaded(node);
        }
    }

    /// Records the size of a store that was just loaded.
    pub(crate) fn loaded(&mut self, node: &Node<impl World>) {
        self.loaded_bytes = node.applied.store().map_or(0, Store::memory);
    }

    /// Returns the effective memory limit of the store, in bytes.
    fn store_bytes_max(&self) -> Option<u64> {
        let StoreLimit { bytes, is_default } = self.limit?;
        let loaded = self.loaded_bytes;
        let had_more = is_default && loaded > bytes;
        Some(if had_more { loaded + loaded / EXCESS_DIVISOR } else { bytes })
    }

    /// Returns the memory usage and the limit of this node's store in bytes, or `None` if there is
    /// no store.
    pub(crate) fn store(&self, node: &Node<impl World>) -> Option<(u64, u64)> {
        let limit = self.store_bytes_max()?;
        Some((IdBudget::new(node.applied.store()?, limit).counted(), limit))
    }

    /// Returns whether old request ids should be dropped to free memory for new ids.
    pub(crate) fn needs_memory_of_ids(&self, node: &Node<impl World>) -> bool {
        let own = node.applied.store().zip(self.store_bytes_max());
        own.is_some_and(|(store, limit)| IdBudget::new(store, limit).is_half_used())
    }

    /// Checks the free space, and reports a shortage to the peers.
    pub(crate) fn tick(
        &mut self,
        has_disk: bool,
        node: &Node<impl World>,
        network: &mut Network<impl Peers>,
    ) {
        self.has_disk = has_disk;
        self.tick_tenants(node, &network.peers);
        let (store_bytes, store_bytes_max) = self.store(node).unwrap_or_default();

        let space = MemberSpace { store_bytes, store_bytes_max, has_disk };
        let now = node.now();
        let is_due = self.reported.is_none_or(|(reported, when)| {
            now.saturating_sub(when) >= REPORT_INTERVAL || differs(&reported, &space)
        });
        let is_low = !has_disk || is_nearly_full(store_bytes, store_bytes_max);
        let was_low = self.reported.is_some();
        if !is_due || !(was_low || is_low) {
            return;
        }
        match (was_low, is_low) {
            (false, true) => {
                warn!(store_bytes, store_bytes_max, has_disk, "running low on space for new data")
            }
            (true, false) => {
                info!(store_bytes, store_bytes_max, has_disk, "no longer low on space for new data")
            }
            _ => {}
        }
        self.reported = is_low.then_some((space, now));
        let members = node.newest().into_iter().flat_map(|newest| newest.members().keys());
        let others: Vec<NodeId> = members.copied().filter(|id| *id != node.id()).collect();
        if !others.is_empty() {
            network.send(&others, PeerMessage::Members(MemberMessage::Space(space)));
        }
    }

    /// Checks that there is space for a client's write, given the writes already pending in
    /// `waiting`. Returns the most memory that the write can add to the store.
    pub(crate) fn check(
        &self,
        write: &Write,
        waiting: &Requests,
        node: &Node<impl World>,
        peers: &PeerTable,
    ) -> Result<u64, RequestError> {
        let Some(request) = write.operation.request() else { return Ok(0) };
        let caller = &write.caller;
        let store = node.applied.store();
        // A retry of a write that has already been applied adds nothing, so it is never refused.
        let is_retry =
            || store.zip(write.scoped_id()).is_some_and(|(store, id)| store.was_used(&id));
        let growth =
            match self.check_data(request, caller.requester(), waiting.growth(), node, peers) {
                Err(_) if is_retry() => return Ok(0),
                checked => checked.map_err(|(cause, error)| record(caller, cause, error))?,
            };

        let Some(store) = store else { return Ok(growth) };
        if write.request_id.is_some()
            && let Some(fullest) = self.fullest(node, peers)
        {
            let budget = IdBudget::new(store, fullest.bytes_max);
            let pending = waiting.writes.len();
            if (budget.is_short(pending) || store.is_short_of_sessions())
                && let Some(id) = write.scoped_id()
            {
                let candidate = (caller.tenant(), request, &*id);
                if let Some(cause) = budget.exhausted(candidate, pending, &self.ledger) {
                    let error = match cause {
                        Resource::Outcomes => IdBudget::too_far_ahead(),
                        _ => budget.refusal(),
                    };
                    return Err(record(caller, cause, error));
                }
                // The store itself will refuse to open the session, so only count the refusal here.
                if store.denies_session(&id) {
                    caller.activity().refused(Resource::Sessions);
                }
            }
        }

        if self.quotas.cover(request) && !is_retry() {
            self.quotas.check(request, caller, store)?;
        }
        Ok(growth)
    }

    /// Checks that disks and memory have room for the request's data, and returns the most memory
    /// that it can add. `pending` is the most that the writes in progress can add, in bytes.
    fn check_data(
        &self,
        request: &Request,
        client: &Requester,
        pending: u64,
        node: &Node<impl World>,
        peers: &PeerTable,
    ) -> Result<u64, (Resource, RequestError)> {
        // Begin with an upper bound, which assumes that every key is new.
        let growth_max = growth(request, client, None);
        if growth_max == 0 {
            return Ok(0);
        }
        let refused = |shortage: Shortage| {
            let what = shortage.describe(node);
            let next = shortage.hint();
            let leases = node.applied.store().and_then(|store| shortage.lease_hint(store));
            let next = format!("{next}{}", leases.unwrap_or_default());
            Err(RequestError::no_space(&what, &next))
        };

        if let Some(disks) = self.nearly_full_disks(node, peers) {
            return refused(Shortage::Disks(disks)).map_err(|error| (Resource::Store, error));
        }
        let Some(fullest) = self.fullest(node, peers) else { return Ok(growth_max) };
        let free = fullest.free();
        if growth_max + pending + fullest.bytes_max / AMPLE_DIVISOR <= free {
            // The common case, which needs no lookup in the store.
            return Ok(growth_max);
        }
        let store = node.applied.store();
        self.check_leases((request, client), (growth_max, pending), fullest, store)
            .map_err(|error| (Resource::Leases, error))?;
        if growth_max + pending <= free {
            return Ok(growth_max);
        }

        // Space is tight, so compute the growth again, this time allowing for the keys that exist.
        let checked = match growth(request, client, store) {
            0 => Ok(0),
            growth if self.lock_fits(request, client, growth + 2 * pending, fullest, store) => {
                Ok(growth)
            }
            growth if growth > free && self.lock_fits(request, client, growth, fullest, store) => {
                let why = "the store is full, and other lock requests are in progress; nothing \
                    was written: try again shortly";
                Err(RequestError::Busy(why.to_owned()))
            }
            growth if growth > free => match store.map(|s| IdBudget::new(s, fullest.bytes_max)) {
                Some(ids) if ids.blocks_growth(growth) => Err(ids.refusal()),
                _ => refused(Shortage::Memory(fullest)),
            },
            growth if growth + pending > free => Err(RequestError::Busy(format!(
                "{} are free in the store, and this node has {} of writes in progress; nothing \
                 was written: try again shortly",
                mebibytes(free),
                mebibytes(pending)
            ))),
            growth => Ok(growth),
        };
        checked.map_err(|error| (Resource::Store, error))
    }

    /// Filters the commands that another node has forwarded.
    ///
    /// If the store is far over its limit, commands that add data are dropped. If there is no
    /// memory for a command's request id, the command is replaced with `RefuseId`.
    pub(crate) fn filter_forwarded(
        &self,
        commands: &mut Vec<Bytes>,
        node: &Node<impl World>,
        peers: &PeerTable,
    ) {
        let (Some(store), Some(fullest)) = (node.applied.store(), self.fullest(node, peers)) else {
            return;
        };
        let excess = fullest.bytes.saturating_sub(fullest.bytes_max);
        let has_too_much = excess > fullest.bytes_max / EXCESS_DIVISOR;
        let budget = IdBudget::new(store, fullest.bytes_max);
        if !has_too_much && !budget.is_short(0) {
            return;
        }
        commands.retain_mut(|command| {
            let Ok(proposal) = decode_command(command) else { return true };
            let Some(request) = proposal.operation.request() else { return true };
            let tenant = proposal.tenant();
            let lacks = |id| budget.exhausted((&tenant, request, id), 0, &self.ledger);
            if let Some(resource) = proposal.request_id.as_deref().and_then(lacks) {
                Activity::of(&tenant).refused(resource);
                let requester = None;
                let request_id = None;
                let operation = Operation::RefuseId;
                let refusal = Command { requester, request_id, operation, ..proposal };
                // Keep the deadline, so that the leader drops the refusal once it is too late.
                *command = encode_command(&refusal, split_time_left(command).0);
                return true;
            }
            !(has_too_much && growth(request, &Requester::default(), Some(store)) > 0)
        });
    }

    /// Returns whether this node itself is low on memory or disk space.
    pub(crate) fn is_low(&self) -> bool {
        self.reported.is_some()
    }

    /// Returns the reason why no data can be added, or `None` if there is space.
    pub(crate) fn problem(&self, node: &Node<impl World>, peers: &PeerTable) -> Option<String> {
        self.shortage(node, peers).map(|shortage| shortage.describe(node))
    }

    /// Returns the current and imminent shortages, each as a description and a hint for the
    /// operator.
    pub(crate) fn problems(
        &self,
        node: &Node<impl World>,
        peers: &PeerTable,
    ) -> Vec<(String, String)> {
        let mut problems = Vec::new();
        let shortage = self.shortage(node, peers);
        if let Some(shortage) = &shortage {
            let why = format!("no data can be added: {}", shortage.describe(node));
            problems.push((why, shortage.hint().to_owned()));
        } else if let Some(fullest) = self.fullest(node, peers)
            && is_nearly_full(fullest.bytes, fullest.bytes_max)
        {
            let low = Shortage::Memory(fullest);
            problems
                .push((low.describe(node), format!("{}, before the store is full", low.hint())));
        }
        // Warn about this node's disk only if no other warning covers it. A completely full disk
        // has its own warning in the node's status, and `Shortage::Disks` was reported above.
        let disk = node.replica().map(|replica| replica.status().disk);
        let is_reported =
            disk == Some(DiskHealth::Full) || matches!(shortage, Some(Shortage::Disks(_)));
        if !self.has_disk && !is_reported {
            let why = "this node does not have enough disk space for its next log file";
            problems.push((why.to_owned(), "free space in its data directory".to_owned()));
        }
        problems
    }

    fn shortage(&self, node: &Node<impl World>, peers: &PeerTable) -> Option<Shortage> {
        if let Some(disks) = self.nearly_full_disks(node, peers) {
            return Some(Shortage::Disks(disks));
        }
        let smallest = Store::<MemoryEngine>::memory_of(&[0], &[]);
        let fullest = self.fullest(node, peers);
        fullest.filter(|fullest| fullest.free() < smallest).map(Shortage::Memory)
    }

    /// Returns the store with the least free memory, among those that this node knows about.
    fn fullest(&self, node: &Node<impl World>, peers: &PeerTable) -> Option<FullestStore> {
        let own = self.store(node);
        let own = own.map(|(bytes, bytes_max)| FullestStore { id: node.id(), bytes, bytes_max });
        let others = peers.spaces(node.now()).filter(|(_, space)| space.store_bytes_max > 0);
        let others = others.map(|(id, MemberSpace { store_bytes, store_bytes_max, .. })| {
            // Take the limit from the peer's report. Take the size from the local store if this
            // node has one, because all stores hold the same data and the report may be outdated.
            let store = node.applied.store();
            let bytes =
                store.map_or(store_bytes, |store| IdBudget::new(store, store_bytes_max).counted());
            FullestStore { id, bytes, bytes_max: store_bytes_max }
        });
        own.into_iter().chain(others).min_by_key(FullestStore::free)
    }

    /// Returns the acceptors that lack disk space for their next log file, but only if the
    /// remaining acceptors do not form a quorum.
    fn nearly_full_disks(&self, node: &Node<impl World>, peers: &PeerTable) -> Option<Vec<NodeId>> {
        let own = if self.has_disk { None } else { Some(node.id()) };
        let others = peers.spaces(node.now()).filter(|(_, space)| !space.has_disk);
        let full: Vec<NodeId> = own.into_iter().chain(others.map(|(id, _)| id)).collect();
        if full.is_empty() {
            return None;
        }
        let newest = node.newest()?;
        let (full, others): (Vec<NodeId>, Vec<NodeId>) =
            newest.acceptors().partition(|id| full.contains(id));
        (others.len() < newest.quorums().phase2()).then_some(full)
    }
}
