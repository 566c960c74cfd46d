//! The gossip state machine of one node.
//!
//! Each non-voting node publishes a record of its own status, with a *stamp* (a version number).
//! Every node keeps a table of these records, divided into buckets. To compare its table with that
//! of another node, its *partner*, a node sends a *digest*: one hash per bucket. The *age* of a
//! record is the time since the node that published it was last known to be alive.

use super::ROUND_SECONDS;
use super::message::{
    AGES_MAX, AgedRecord, Ages, Buckets, Digest, GossipMessage, RECORDS_MAX, VERSIONS_MAX, Version,
};
use super::partners::Partners;
use super::record::{FailureTimeouts, Health, Record, Report, Stamp, State};
use super::table::{BUCKETS, Table, TableEntry};
use crate::paxos::ballot::NodeId;
use crate::paxos::timing::Jitter;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The initial value of this node's clock. The clock is unsigned, so it starts high enough that
/// subtracting a record's age cannot underflow.
const CLOCK_START: u64 = 1 << 40;

/// A changed status is published only after it has lasted this many seconds. The delay hides the
/// brief loss of quorum that every node sees during an election.
const DEBOUNCE_SECONDS: u64 = 10;

/// The minimum interval, in seconds, between a node's *progress reports*. A progress report is a
/// record in which only the applied slot has changed.
const PROGRESS_INTERVAL: u64 = 30;

/// Scales the interval between a node's progress reports with the size of the cluster. The interval
/// is this many seconds per data-storing node in the table, but at least `PROGRESS_INTERVAL`. For
/// example, 100 such nodes each report every 400 seconds, so the cluster as a whole produces one
/// report every 4 seconds.
const PROGRESS_INTERVAL_PER_STORE: u64 = 4;

/// This node's view of a non-voting node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Seen {
    /// The node's newest record.
    pub record: Arc<Record>,
    /// Whether the node is up.
    pub state: State,
    /// Seconds since this non-voting node was last seen alive by any member.
    pub age: u64,
}

/// The gossip state of one node.
#[derive(Debug, Clone)]
pub struct Gossip {
    id: NodeId,
    /// The stamp of this node's newest record.
    stamp: Stamp,
    /// This node's clock, in seconds.
    now: u64,
    /// When the newest record was published.
    published: u64,
    /// A changed status that has not been published yet, and the time of the change. It is
    /// published once it has lasted for `DEBOUNCE_SECONDS` seconds.
    next: Option<(Report, u64)>,
    /// All members, and whether they vote.
    members: BTreeMap<NodeId, bool>,
    table: Table,
    partners: Partners,
    jitter: Jitter,
}

impl Gossip {
    /// Creates the gossip state. `started` is the start time of this process in milliseconds since
    /// 1970, and `seed` is a random number.
    pub fn new(id: NodeId, started: u64, seed: u64) -> Gossip {
        Gossip {
            id,
            stamp: Stamp { incarnation: started, version: 0 },
            now: CLOCK_START,
            published: CLOCK_START,
            next: None,
            members: BTreeMap::new(),
            table: Table::default(),
            partners: Partners::new(seed),
            jitter: Jitter::new(!seed),
        }
    }

    /// Sets the cluster's members, and whether each of them votes. Only the records of non-voting
    /// members are kept.
    pub fn set_members(&mut self, members: BTreeMap<NodeId, bool>) {
        if members == self.members {
            return;
        }
        self.table.retain(|id| members.get(&id) == Some(&false));
        self.partners.retain(|id| members.contains_key(&id));
        self.members = members;
    }

    /// Records that this node is connected to the peer `id`. Returns false if the peer is not a
    /// member yet; the caller must then try again later.
    pub fn linked(&mut self, id: NodeId) -> bool {
        let is_member = self.members.contains_key(&id);
        if is_member {
            self.partners.linked(id);
        }
        is_member
    }

    /// Sets this node's current state, which is published if it changed.
    pub fn report(&mut self, report: Report) {
        // Voters publish no record, because their peer connections already show their status.
        if !self.tracks(self.id) {
            return;
        }
        let last = self.table.get(self.id).map(|known| &known.record.report);
        if let Some(last) = last.filter(|last| !report.status_differs(last)) {
            let has_moved = last.applied != report.applied;
            self.next = None;
            if has_moved && self.now - self.published >= self.progress_interval() {
                self.publish(report);
            }
            return;
        }
        // A node that has just started has no record yet. If it is healthy, it publishes its first
        // record without the `DEBOUNCE_SECONDS` delay.
        let is_first = last.is_none() && report.health == Health::Healthy;
        let since = match &self.next {
            Some((next, since)) if !report.status_differs(next) => *since,
            _ => self.now,
        };
        if is_first || self.now - since >= DEBOUNCE_SECONDS {
            self.next = None;
            self.publish(report);
        } else {
            self.next = Some((report, since));
        }
    }

    /// Advances one round of [`ROUND_SECONDS`]. Returns the message to send and its receiver.
    pub fn tick(&mut self) -> Option<(NodeId, GossipMessage)> {
        self.now += ROUND_SECONDS;
        // A cluster in which every node votes needs no gossip.
        if self.members.values().all(|votes| *votes) {
            return None;
        }
        self.table.mark_alive(self.id, self.now);
        let partner = self.partners.next(self.now)?;
        Some((partner, GossipMessage::Digest(self.table.digest())))
    }

    /// Handles a message from another node, identified by its certificate. Returns the reply.
    pub fn step(&mut self, from: NodeId, message: GossipMessage) -> Option<GossipMessage> {
        if from == self.id || !self.members.contains_key(&from) {
            return None;
        }
        self.partners.add(from);
        self.table.mark_alive(from, self.now);
        match message {
            GossipMessage::Digest(theirs) => Some(self.compare(&theirs)),
            GossipMessage::Versions { buckets, versions, ages } => {
                // The seconds since this node sent its digest. An unrequested response is ignored.
                let waited = self.now - self.partners.on_response(from)?;
                self.merge_ages(&ages, waited);
                self.reconcile(buckets, &versions, waited)
            }
            GossipMessage::Records { records, wanted } => {
                records.into_iter().for_each(|aged| self.learn(aged));
                let found = wanted.iter().filter_map(|id| self.table.get(*id));
                let records: Vec<_> = found.take(RECORDS_MAX).map(|k| self.aged(k)).collect();
                let wanted = Vec::new();
                (!records.is_empty()).then_some(GossipMessage::Records { records, wanted })
            }
        }
    }

    /// Returns the known state of all non-voting nodes, including this node if it does not vote.
    pub fn seen(&self) -> impl Iterator<Item = Seen> {
        let timeouts = self.timeouts();
        self.table.all().map(move |known| {
            let age = self.now - known.last_alive;
            Seen { record: Arc::clone(&known.record), state: timeouts.judge(age), age }
        })
    }

    /// Returns whether the table accepts records of node `id`. This is true only for non-voting
    /// members.
    fn tracks(&self, id: NodeId) -> bool {
        self.members.get(&id) == Some(&false)
    }

    fn timeouts(&self) -> FailureTimeouts {
        FailureTimeouts::with(self.members.values().filter(|votes| !**votes).count())
    }

    fn progress_interval(&self) -> u64 {
        let has_store = |known: &&TableEntry| known.record.report.applied.is_some();
        let stores = self.table.all().filter(has_store).count() as u64;
        PROGRESS_INTERVAL.max(stores * PROGRESS_INTERVAL_PER_STORE)
    }

    fn publish(&mut self, report: Report) {
        self.stamp.version = self.stamp.version.saturating_add(1);
        self.published = self.now;
        let record = Record { id: self.id, stamp: self.stamp, report };
        self.table.learn(Arc::new(record), self.now);
    }

    fn age(&self, known: &TableEntry) -> u32 {
        u32::try_from(self.now - known.last_alive).unwrap_or(u32::MAX)
    }

    fn aged(&self, known: &TableEntry) -> AgedRecord {
        AgedRecord { record: Arc::clone(&known.record), age: self.age(known) }
    }

    /// Given the `age` that a partner reported for a node, returns the local time at which that
    /// node was last alive.
    ///
    /// `now - age` would be too recent, so two corrections are subtracted:
    ///
    /// * `waited`, the number of seconds that the partner's response took to arrive;
    /// * the length of one gossip round, because the nodes' clocks advance in steps of that size.
    ///
    /// Without them, a record would look slightly younger each time its age is passed on, and a
    /// dead node could keep looking alive.
    fn last_alive_at(&self, age: u32, waited: u64) -> u64 {
        self.now - u64::from(age) - waited - ROUND_SECONDS
    }

    /// Compares a partner's digest with the local table, and returns the response.
    fn compare(&mut self, theirs: &Digest) -> GossipMessage {
        let ours = self.table.digest();
        // The response has a size limit, so it may not cover all buckets. Start at a random bucket,
        // so that it does not always omit the same ones.
        let first = self.jitter.up_to(BUCKETS as u32 - 1) as usize;
        let differs = |bucket: usize| ours.0[bucket] != theirs.0[bucket];
        let buckets = self.table.select_buckets(first, VERSIONS_MAX, differs);
        let version = |known: &TableEntry| {
            let Record { id, stamp, .. } = *known.record;
            Version { id, stamp, age: self.age(known) }
        };
        let versions = self.table.within(buckets).map(version).collect();
        // For the buckets that match, send only the records' ages.
        let alike = self.table.select_buckets(first, AGES_MAX, |bucket| !differs(bucket));
        GossipMessage::Versions { buckets, versions, ages: self.ages(alike) }
    }

    /// Encodes the age of each record in `buckets` as one byte, in multiples of `unit` seconds.
    /// `u8::MAX` means that the age is too large to encode.
    fn ages(&self, buckets: Buckets) -> Ages {
        let unit = self.timeouts().unit();
        let units = |known: &TableEntry| {
            let units = (self.now - known.last_alive).div_ceil(unit);
            u8::try_from(units).unwrap_or(u8::MAX)
        };
        let ages = self.table.within(buckets).map(units).collect();
        Ages { buckets, unit: u32::try_from(unit).unwrap_or(u32::MAX), ages }
    }

    fn merge_ages(&mut self, ages: &Ages, waited: u64) {
        let Ages { buckets, unit, ages } = ages;
        let ids: Vec<NodeId> = self.table.within(*buckets).map(|known| known.record.id).collect();
        // The ages carry no node IDs, and are matched to the records by position. That is
        // impossible if the number of records has changed since this node sent its digest.
        if ids.len() != ages.len() {
            return;
        }
        for (id, age) in ids.into_iter().zip(ages).filter(|(_, age)| **age < u8::MAX) {
            let then = self.last_alive_at(unit.saturating_mul(u32::from(*age)), waited);
            self.table.mark_alive(id, then);
        }
    }

    /// Compares the partner's versions in `buckets` with the local table. Returns a message that
    /// sends the records that the partner lacks, and requests the records that this node lacks.
    fn reconcile(
        &mut self,
        buckets: Buckets,
        versions: &[Version],
        waited: u64,
    ) -> Option<GossipMessage> {
        let mut theirs = BTreeMap::new();
        let mut wanted = Vec::new();
        for Version { id, stamp, age } in versions {
            theirs.insert(*id, *stamp);
            if *id == self.id {
                self.supersede_own_record(*stamp);
            } else if self.tracks(*id) {
                match self.table.get(*id).map(|known| known.record.stamp) {
                    Some(ours) if ours == *stamp => {
                        let then = self.last_alive_at(*age, waited);
                        self.table.mark_alive(*id, then);
                    }
                    Some(ours) if ours > *stamp => {}
                    _ => wanted.push(*id),
                }
            }
        }
        wanted.truncate(RECORDS_MAX);
        let is_newer = |known: &&TableEntry| {
            theirs.get(&known.record.id).is_none_or(|theirs| known.record.stamp > *theirs)
        };
        let newer = self.table.within(buckets).filter(is_newer);
        let records: Vec<_> = newer.take(RECORDS_MAX).map(|known| self.aged(known)).collect();
        let is_needed = !records.is_empty() || !wanted.is_empty();
        is_needed.then_some(GossipMessage::Records { records, wanted })
    }

    fn learn(&mut self, aged: AgedRecord) {
        let AgedRecord { record, age } = aged;
        if record.id == self.id {
            self.supersede_own_record(record.stamp);
        } else if self.tracks(record.id) {
            self.partners.add(record.id);
            // Pass 0 as the message's transit time, although this makes the record look slightly
            // too young. The error does not accumulate, because this node receives each full record
            // only once.
            let then = self.last_alive_at(age, 0);
            self.table.learn(record, then);
        }
    }

    /// Makes sure that this node's current record supersedes a partner's copy, whose stamp is
    /// `theirs`.
    ///
    /// Stamps are based on the wall-clock time at which the process started. If the clock was ahead
    /// before a restart, a stale record can therefore have a higher stamp than the current one.
    /// This node then publishes its status again, with a stamp above `theirs`.
    fn supersede_own_record(&mut self, theirs: Stamp) {
        if theirs <= self.stamp {
            return;
        }
        self.stamp = Stamp { incarnation: theirs.incarnation.saturating_add(1), version: 0 };
        if let Some(known) = self.table.get(self.id) {
            let report = known.record.report.clone();
            self.publish(report);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::ballot::Slot;

    /// Nodes 1 to 3 vote; the others do not.
    fn members(last: u64) -> BTreeMap<NodeId, bool> {
        (1..=last).map(|id| (NodeId(id), id <= 3)).collect()
    }

    fn node(id: u64, started: u64) -> Gossip {
        let mut node = Gossip::new(NodeId(id), started, id);
        node.set_members(members(9));
        for other in (1..=9).filter(|other| *other != id) {
            assert!(node.linked(NodeId(other)));
        }
        assert!(!node.linked(NodeId(10)));
        node
    }

    fn report(health: Health, applied: Option<u64>) -> Report {
        let address = "h:7022".to_owned();
        let program = "0.1.0".to_owned();
        Report { health, address, program, applied: applied.map(Slot) }
    }

    /// Runs a complete exchange between two nodes, bypassing the random choice of a partner.
    fn exchange(one: &mut Gossip, two: &mut Gossip) {
        let digest = GossipMessage::Digest(one.table.digest());
        one.partners = Partners::new(1);
        one.partners.add(two.id);
        one.partners.next(one.now).unwrap();
        let mut here = two;
        let mut there = one;
        let mut next = Some(digest);
        while let Some(message) = next {
            next = here.step(there.id, message);
            std::mem::swap(&mut here, &mut there);
        }
    }

    fn known(of: &Gossip, id: u64) -> Option<(Stamp, Health)> {
        let known = of.table.get(NodeId(id))?;
        Some((known.record.stamp, known.record.report.health))
    }

    #[test]
    fn both_nodes_of_an_exchange_learn_what_they_lack() {
        let mut one = node(4, 10);
        let mut two = node(5, 20);
        one.report(report(Health::Healthy, None));
        two.report(report(Health::Healthy, Some(7)));
        exchange(&mut one, &mut two);
        for id in [4, 5] {
            assert!(known(&one, id).is_some());
            assert_eq!(known(&one, id), known(&two, id));
        }
        let digest = GossipMessage::Digest(one.table.digest());
        let Some(GossipMessage::Versions { buckets, versions, ages }) = two.step(one.id, digest)
        else {
            panic!("expected a response to the digest")
        };
        assert_eq!((buckets, versions), (Buckets::default(), Vec::new()), "the tables are equal");
        assert_eq!(ages.ages.len(), 2);
    }

    #[test]
    fn changes_must_last_and_progress_is_published_rarely() {
        let mut node = node(4, 10);
        let mut at = |seconds: u64, health, applied| {
            node.now = CLOCK_START + seconds;
            node.report(report(health, Some(applied)));
            node.stamp.version
        };
        assert_eq!(at(0, Health::NoQuorum, 0), 0, "a node that starts knows no leader yet");
        assert_eq!(at(2, Health::Healthy, 1), 1);
        assert_eq!(at(4, Health::NoQuorum, 2), 1);
        assert_eq!(at(12, Health::Healthy, 3), 1, "an election");
        assert_eq!(at(14, Health::NoQuorum, 3), 1);
        assert_eq!(at(24, Health::NoQuorum, 3), 2);
        assert_eq!(at(50, Health::NoQuorum, 9), 2);
        assert_eq!(at(54, Health::NoQuorum, 9), 3);
        assert_eq!(at(99, Health::NoQuorum, 9), 3, "nothing happened");
    }

    #[test]
    fn a_restarted_node_overrides_its_records_whatever_its_clock_says() {
        let mut first = node(4, 500);
        let mut other = node(5, 1);
        first.report(report(Health::Healthy, None));
        exchange(&mut first, &mut other);
        for started in [600, 30] {
            let mut again = node(4, started);
            again.report(report(Health::Healthy, Some(started)));
            exchange(&mut again, &mut other);
            exchange(&mut again, &mut other);
            let applied = other.table.get(NodeId(4)).unwrap().record.report.applied;
            assert_eq!(applied, Some(Slot(started)));
        }
    }

    #[test]
    fn records_of_strangers_voters_and_removed_nodes_are_not_kept() {
        let mut one = node(4, 1);
        let mut two = node(5, 1);
        let record = |id| {
            let stamp = Stamp { incarnation: 1, version: 1 };
            let report = report(Health::Healthy, None);
            AgedRecord { record: Arc::new(Record { id: NodeId(id), stamp, report }), age: 0 }
        };
        let records_of = |ids: [u64; 4]| GossipMessage::Records {
            records: ids.map(record).into(),
            wanted: Vec::new(),
        };
        assert_eq!(two.step(NodeId(77), records_of([6, 7, 8, 9])), None, "not a member");
        assert_eq!(two.seen().count(), 0);
        two.step(one.id, records_of([2, 6, 8, 99]));
        let ids = |of: &Gossip| of.seen().map(|seen| seen.record.id.0).collect::<Vec<_>>();
        assert_eq!(ids(&two).len(), 2, "{:?}", ids(&two));
        two.set_members(members(7));
        assert_eq!(ids(&two), [6]);
        one.set_members(members(3));
        one.report(report(Health::Healthy, None));
        assert_eq!((one.seen().count(), one.tick()), (0, None), "all members vote");
    }

    #[test]
    fn a_silent_node_becomes_suspect_and_then_unknown() {
        let mut one = node(4, 1);
        let mut two = node(5, 1);
        let mut three = node(6, 1);
        two.report(report(Health::Healthy, None));
        exchange(&mut one, &mut two);
        exchange(&mut one, &mut three);
        let state = |of: &Gossip| of.seen().find(|seen| seen.record.id == NodeId(5)).unwrap().state;
        let mut states = [Vec::new(), Vec::new()];
        for round in 0..200 {
            one.tick();
            exchange(&mut one, &mut three);
            three.tick();
            exchange(&mut three, &mut one);
            for (states, of) in states.iter_mut().zip([&one, &three]) {
                if states.last().is_none_or(|(_, last)| *last != state(of)) {
                    states.push((round, state(of)));
                }
            }
        }
        for ((one, first), (two, second)) in states[0].iter().zip(&states[1]) {
            assert!(first == second && i32::abs(one - two) <= 2, "views differ: {states:?}");
        }
        let [(0, State::Up), (suspect, State::Suspect), (_, State::Unknown)] = states[0][..] else {
            panic!("{states:?}")
        };
        assert!((30..35).contains(&suspect), "{states:?}");
        two.now = one.now;
        exchange(&mut one, &mut two);
        assert_eq!(state(&one), State::Up, "it is back");
    }
}
