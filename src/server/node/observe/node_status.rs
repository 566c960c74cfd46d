//! A node's status. The driver (the node's event loop) publishes it as a single value, which other
//! threads read without waiting for the driver.
//!
//! The driver does not set the fields marked "Filled in when the status is read". The reading
//! thread adds them to its copy.
//!
//! The status uses only local knowledge, so it is available even without a quorum, a leader or any
//! reachable peer.

use super::status::{
    AutopilotStatus, Gossiped, Health, HttpStatus, MemberStatus, NODE_LOOP, NodeState, PeerState,
    RoleName, SnapshotStatus, StoreStatus,
};
use crate::config::{QuorumSizes, live};
use crate::disk::LOG_WRITER_LOOP;
use crate::network::keyring::Standing;
use crate::node::health::readiness::Unready;
use crate::telemetry::watchdog::Stall;
use arc_swap::ArcSwap;
use paxos_ssh_core::paxos::ballot::{Ballot, ClusterId, ClusterTime, NodeId, Slot};
use paxos_ssh_core::paxos::message::DiskHealth;
use paxos_ssh_interface::command::show::margin::MarginReport;
use paxos_ssh_interface::command::show::placement::PlacementReport;
use paxos_ssh_interface::command::show::report::VoteWait;
use paxos_ssh_interface::wire::build::Build;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Everything that `paxos status` shows.
#[derive(Debug, Clone)]
pub struct NodeStatus {
    /// The cluster's name.
    pub cluster: String,
    /// The cluster's id, or `None` if this node never joined a cluster.
    pub cluster_id: Option<ClusterId>,
    /// This node's name.
    pub node: String,
    /// This node's id.
    pub id: NodeId,
    /// This node's roles.
    pub roles: Vec<RoleName>,
    /// This node's current state, such as leader or follower.
    pub state: NodeState,
    /// The id and name of the leader, if this node knows one.
    pub leader: Option<(NodeId, String)>,
    /// The peer that forwards this node's messages to the leader. Set only if the direct link
    /// between this node and the leader does not work.
    pub relay: Option<String>,
    /// The highest ballot that this node has promised, or is using as leader.
    pub ballot: Ballot,
    /// All slots up to this one are known to be chosen.
    pub chosen: Slot,
    /// The last slot applied to the store.
    pub applied: Slot,
    /// All slots up to this one are chosen and durable in the log.
    pub durable: Slot,
    /// The store's revision, or `None` if this node has no store.
    pub revision: Option<u64>,
    /// The replicated time, or `None` if this node's knowledge of it may be outdated.
    pub time: Option<ClusterTime>,
    /// Phase-1 quorum size.
    pub phase1: usize,
    /// Phase-2 quorum size.
    pub phase2: usize,
    /// How many acceptors there are.
    pub acceptors: usize,
    /// How many acceptors are reachable and able to vote, including this node.
    pub reachable: usize,
    /// How many more node failures the cluster can tolerate, or `None` if this node does not know
    /// the membership.
    pub margin: Option<MarginReport>,
    /// The names of the acceptors that cannot vote because their logs are lost or outdated.
    pub voteless: Vec<String>,
    /// Why this node's acceptor waits to check its log with the other acceptors, if it does.
    pub vote_wait: Option<VoteWait>,
    /// The first slot at which this node's history differs from another node's.
    pub differing_history: Option<Slot>,
    /// All members, including this node, ordered by id.
    pub members: Vec<MemberStatus>,
    /// The gossiped state of the non-voting members. Filled in when the status is read.
    pub gossip: Arc<BTreeMap<NodeId, Gossiped>>,
    /// Whether writes to the log on this node's disk succeed.
    pub disk: DiskHealth,
    /// The state of this node's snapshots.
    pub snapshots: SnapshotStatus,
    /// The store's memory usage, or `None` if this node has no store.
    pub store: Option<StoreStatus>,
    /// Why writes that add data are refused, or `None` if they are accepted.
    pub no_space: Option<String>,
    /// The state of the autopilot, which replaces dead acceptors automatically. `None` if it is
    /// off.
    pub autopilot: Option<AutopilotStatus>,
    /// Whether the node is shutting down. Filled in when the status is read.
    pub stopping: bool,
    /// The HTTP endpoint for health and metrics, if configured. Filled in when the status is read.
    pub http: Option<HttpStatus>,
    /// Set if this node knows a leader but still cannot serve reads. Holds the reason.
    pub unready: Option<Unready>,
    /// Why leadership was transferred to the current leader: an operator's request, a preferred
    /// zone, or lower latency. `None` after an ordinary election.
    pub placement: Option<PlacementReport>,
    /// The overall health.
    pub health: Health,
    /// Whether the health is `NoQuorum` only because requests fail, although there is a leader.
    pub fails_with_leader: bool,
    /// Whether this node itself has a problem, as opposed to only reporting other nodes' problems.
    pub is_ailing: bool,
    /// The reason for an unhealthy status. Empty if the status is healthy.
    pub why: String,
    /// What the operator should do. Empty if no action is needed.
    pub next: String,
    /// The time since this process started.
    pub uptime: Duration,
    /// How long ago the driver published this status. It is usually a tick or two, and longer if
    /// there are hundreds of members or the driver is stuck.
    pub age: Duration,
    /// The processing loops, such as the log writer, that have stopped making progress. Filled in
    /// when the status is read.
    pub stalled: Vec<Stall>,
    /// The node's certificates and its active trust bundle (trusted CAs and revocations). Filled in
    /// when the status is read.
    pub keys: Option<Standing>,
    /// The version of the running binary.
    pub version: &'static str,
    /// The cluster version, which determines the features and formats that nodes may use. `None` if
    /// this node has no store.
    pub cluster_version: Option<u16>,
}

/// The status warns about a certificate with less than this time left. Certificates are normally
/// renewed much earlier.
const CERTIFICATE_LEFT_MIN_SECONDS: i64 = 7 * 24 * 3600;

/// A node serves no request while its event loop is blocked. It reports that after this time, which
/// is the default timeout of a request.
const BLOCKED_MAX: Duration = Duration::from_secs(5);

impl NodeStatus {
    /// Creates the status of a node that knows nothing but its own identity.
    pub fn blank(cluster: &str, node: &str, id: NodeId, uptime: Duration) -> NodeStatus {
        NodeStatus {
            cluster: cluster.to_owned(),
            cluster_id: None,
            node: node.to_owned(),
            id,
            roles: Vec::new(),
            state: NodeState::Client,
            leader: None,
            relay: None,
            ballot: Ballot::ZERO,
            chosen: Slot(0),
            applied: Slot(0),
            durable: Slot(0),
            revision: None,
            time: None,
            phase1: 0,
            phase2: 0,
            acceptors: 0,
            reachable: 0,
            margin: None,
            voteless: Vec::new(),
            members: Vec::new(),
            gossip: Arc::default(),
            disk: DiskHealth::Healthy,
            snapshots: SnapshotStatus::default(),
            store: None,
            no_space: None,
            autopilot: None,
            stopping: false,
            http: None,
            unready: None,
            placement: None,
            health: Health::NoQuorum,
            fails_with_leader: false,
            is_ailing: false,
            vote_wait: None,
            differing_history: None,
            why: String::new(),
            next: String::new(),
            uptime,
            age: Duration::ZERO,
            stalled: Vec::new(),
            keys: None,
            version: &Build::own().version,
            cluster_version: None,
        }
    }

    /// Returns whether this node is a member that knows a leader and can reach a learner. This
    /// stays true if the health is `NoQuorum` only because requests fail at this node.
    pub fn has_quorum(&self) -> bool {
        self.health != Health::NoQuorum || self.fails_with_leader
    }

    /// Reports that this node serves no requests, although it may have a leader.
    pub(crate) fn stop_serving(&mut self) {
        if self.health != Health::NoQuorum {
            self.health = Health::NoQuorum;
            self.fails_with_leader = true;
            self.is_ailing = true;
            let causes = std::mem::replace(&mut self.why, "requests fail at this node".to_owned());
            if !causes.is_empty() {
                join(&mut self.why, &causes);
            }
            if self.next.is_empty() {
                self.next = "use another node, and compare them with `paxos-ctl status`".to_owned();
            }
        }
    }

    /// Returns whether a write to the log is hanging. This also checks `stalled`, because `disk`
    /// may report a full disk instead of the hang.
    pub fn disk_hangs(&self) -> bool {
        let is_log = |stall: &Stall| stall.name == LOG_WRITER_LOOP;
        self.disk == DiskHealth::Stalled || self.stalled.iter().any(is_log)
    }

    /// Returns a member's liveness, based on this node's link to it, or on gossip if there is no
    /// link.
    pub fn state_of(&self, member: &MemberStatus) -> PeerState {
        match (member.state, self.gossip.get(&member.id)) {
            (PeerState::Unknown, Some(gossiped)) => gossiped.state,
            (state, _) => state,
        }
    }

    /// Returns the health of this node alone. Problems of other nodes are ignored as long as this
    /// node can serve requests.
    pub fn own_health(&self) -> Health {
        match self.health {
            Health::NoQuorum => Health::NoQuorum,
            Health::Healthy | Health::Degraded if self.is_ailing => Health::Degraded,
            Health::Healthy | Health::Degraded => Health::Healthy,
        }
    }

    /// Returns how many slots are known to be chosen but have not been applied on this node.
    pub fn lag(&self) -> u64 {
        let known = self.members.iter().filter_map(|member| member.chosen);
        let newest = known.chain([self.chosen]).max().unwrap_or(self.chosen);
        newest.0.saturating_sub(self.applied.0)
    }

    /// Recomputes `age` and `uptime` from `now`, the node's current uptime, and adds the stalled
    /// loops. This runs on the thread that reads the status, because a stalled driver could not
    /// report its own stall.
    pub fn seen(mut self, now: Duration, stalled: Vec<Stall>) -> NodeStatus {
        self.age = now.saturating_sub(self.uptime);
        self.uptime = self.uptime.max(now);
        for stall in &stalled {
            let name = &stall.name;
            let seconds = stall.lasts.as_secs_f64();
            let mut why = format!(
                "the loop {name} has been blocked for {seconds:.1} s, {}",
                stall.work.describe()
            );
            if *name == NODE_LOOP {
                let age = self.age.as_secs_f64();
                why.push_str(&format!("; the data about the cluster is {age:.1} s old"));
            }
            self.add_problem(&why, stall.next);
            if *name == NODE_LOOP && stall.lasts >= BLOCKED_MAX {
                self.stop_serving();
            }
        }
        self.stalled = stalled;
        self
    }

    /// Adds the node's certificates and its active trust bundle.
    pub fn with_keys(mut self, keys: Standing) -> NodeStatus {
        if let Some(problem) = &keys.problem {
            let why = format!("the credentials on disk are not in use: {problem}");
            self.add_problem(
                &why,
                "install the cluster's current credentials: `paxos-ctl keys resume`",
            );
        }
        let left = keys.host.remaining_seconds.min(keys.peer.remaining_seconds);
        if left < CERTIFICATE_LEFT_MIN_SECONDS {
            let hours = left.unsigned_abs() / 3600;
            let why = if left > 0 {
                format!("a certificate of this node expires in {hours} hours")
            } else {
                format!("a certificate of this node expired {hours} hours ago")
            };
            self.add_problem(&why, &format!("renew it: `paxos-ctl keys renew {}`", self.node));
        }
        self.keys = Some(keys);
        self
    }

    /// Adds a problem if the clock is so far behind that a certificate is not valid yet. `own` is
    /// the start of validity of the node's own certificates, and `accepted` is the latest start
    /// among the certificates that the node has accepted. Both are Unix times.
    pub(crate) fn with_clock(mut self, now: SystemTime, own: u64, accepted: u64) -> NodeStatus {
        let now = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let whose = if own > now { "its own certificate" } else { "a client's certificate" };
        if let Some(seconds) = own.max(accepted).checked_sub(now).filter(|it| *it > 0) {
            let why = format!(
                "the clock of this node is {seconds} s before the start of {whose}, so logins fail"
            );
            self.add_problem(&why, "correct the clock of this node's host");
        }
        self
    }

    /// Adds problems with the settings.
    pub(crate) fn with_settings_problems(mut self, settings: &live::Standing) -> NodeStatus {
        if let Some(error) = &settings.refused {
            let why = format!(
                "the new settings were refused, so the previous ones remain in effect: {error}"
            );
            self.add_problem(&why, "fix the settings file; \"paxos config diff\" lists all errors");
        }
        let QuorumSizes { phase1, phase2 } = settings.loaded.settings.quorum;
        let quorums_differ = (phase1, phase2) != (self.phase1, self.phase2);
        if phase1 > 0 && self.acceptors > 0 && quorums_differ {
            let why = format!(
                "the settings specify quorums of {phase1} and {phase2}, but the cluster uses {} \
                 and {} from its log",
                self.phase1, self.phase2
            );
            self.add_problem(&why, "correct or remove `quorum` in the settings file");
        }
        self
    }

    /// Adds a problem of this node: `why` describes it, and `next` tells the operator what to do.
    /// `Healthy` changes to `Degraded`, and any other health value is unchanged.
    pub(crate) fn add_problem(&mut self, why: &str, next: &str) {
        self.is_ailing = true;
        if self.health == Health::Healthy {
            self.health = Health::Degraded;
        }
        join(&mut self.why, why);
        join(&mut self.next, next);
    }
}

/// Where the node's thread publishes its status, and other threads read it without a lock.
pub trait StatusCell: Send + Sync {
    /// Returns the most recently published status.
    fn latest(&self) -> Arc<NodeStatus>;
    /// Replaces the status.
    fn publish(&self, status: NodeStatus);
}

impl StatusCell for ArcSwap<NodeStatus> {
    fn latest(&self) -> Arc<NodeStatus> {
        self.load_full()
    }

    fn publish(&self, status: NodeStatus) {
        self.store(Arc::new(status));
    }
}

/// Appends `more` to `text`, separated by a semicolon.
pub(crate) fn join(text: &mut String, more: &str) {
    if !text.is_empty() {
        text.push_str("; ");
    }
    text.push_str(more);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::watchdog::Work;
    use paxos_ssh_core::gossip::record::{Record, Report, Stamp};

    fn status(health: Health, why: &str, next: &str) -> NodeStatus {
        NodeStatus {
            health,
            why: why.into(),
            next: next.into(),
            ..NodeStatus::blank("local", "node1", NodeId(1), Duration::from_secs(100))
        }
    }

    fn stall(name: &str, work: Work) -> Stall {
        Stall { name: name.into(), lasts: Duration::from_millis(7_250), work, next: "look at it" }
    }

    #[test]
    fn gossip_decides_a_members_state_only_without_a_link() {
        let address = String::new();
        let program = String::new();
        let applied = None;
        let report = Report { health: Health::Healthy, address, program, applied };
        let stamp = Stamp { incarnation: 1, version: 1 };
        let record = Arc::new(Record { id: NodeId(2), stamp, report });
        let gossiped = Gossiped { record, state: PeerState::Suspect, age: Duration::ZERO };
        let mut status = status(Health::Healthy, "", "");
        status.gossip = Arc::new(BTreeMap::from([(NodeId(2), gossiped)]));
        let state = |id, state| {
            status.state_of(&MemberStatus {
                name: String::new(),
                id: NodeId(id),
                roles: Vec::new(),
                address: String::new(),
                state,
                round_trip: None,
                chosen: None,
                applied: None,
                last_heard: None,
                error: None,
            })
        };
        assert_eq!(state(2, PeerState::Unknown), PeerState::Suspect);
        assert_eq!(state(2, PeerState::Up), PeerState::Up);
        assert_eq!(state(3, PeerState::Unknown), PeerState::Unknown);
    }

    #[test]
    fn a_stalled_loop_is_reported_beside_other_problems() {
        let now = Duration::from_millis(100_010);
        let healthy = status(Health::Healthy, "", "").seen(now, Vec::new());
        assert_eq!((healthy.health, healthy.age), (Health::Healthy, Duration::from_millis(10)));
        assert!(healthy.why.is_empty() && healthy.next.is_empty());

        let disk = || vec![stall("log-writer", Work::Syncing)];
        let degraded = status(Health::Healthy, "", "").seen(now, disk());
        assert_eq!((degraded.health, degraded.stalled), (Health::Degraded, disk()));
        assert_eq!(
            degraded.why,
            "the loop log-writer has been blocked for 7.2 s, syncing the log to disk"
        );
        assert_eq!(degraded.next, "look at it");

        let missing = status(Health::Degraded, "node2 is missing", "start node2");
        assert_eq!(
            (healthy.own_health(), missing.own_health()),
            (Health::Healthy, Health::Healthy)
        );
        assert_eq!(missing.seen(now, disk()).own_health(), Health::Degraded);

        let lost = status(Health::NoQuorum, "no leader", "start node2").seen(now, disk());
        assert_eq!((lost.health, lost.own_health()), (Health::NoQuorum, Health::NoQuorum));
        assert!(lost.why.starts_with("no leader; the loop log-writer"), "{}", lost.why);
        assert_eq!(lost.next, "start node2; look at it");
    }

    #[test]
    fn inactive_keys_and_expiring_certificates_are_reported() {
        use crate::network::keyring::CertificateLife;
        let standing = |remaining_seconds, problem: Option<&str>| {
            let life = CertificateLife { serial: 1, remaining_seconds };
            let problem = problem.map(str::to_owned);
            Standing { epoch: 2, revocations: 1, host: life, peer: life, problem, in_log: None }
        };
        let with = |keys| status(Health::Healthy, "", "").with_keys(keys);
        let day = 24 * 3600;
        let healthy = with(standing(80 * day, None));
        assert_eq!((healthy.health, healthy.why.as_str()), (Health::Healthy, ""));
        let late = with(standing(2 * day, None));
        assert_eq!(late.health, Health::Degraded);
        assert_eq!(late.why, "a certificate of this node expires in 48 hours");
        assert_eq!(late.next, "renew it: `paxos-ctl keys renew node1`");
        let over = with(standing(-3 * 3600, None));
        assert_eq!(over.why, "a certificate of this node expired 3 hours ago");
        let old = with(standing(80 * day, Some("it is older")));
        assert_eq!(old.health, Health::Degraded);
        assert_eq!(old.why, "the credentials on disk are not in use: it is older");
        let lost = status(Health::NoQuorum, "no leader", "").with_keys(standing(day, None));
        assert_eq!(lost.health, Health::NoQuorum);
        assert!(lost.why.starts_with("no leader; a certificate"), "{}", lost.why);
    }

    #[test]
    fn a_clock_that_was_set_back_is_reported() {
        let now = UNIX_EPOCH + Duration::from_secs(1_000);
        let with = |own, accepted| status(Health::Healthy, "", "").with_clock(now, own, accepted);
        assert_eq!(with(1_000, 1_000).health, Health::Healthy);
        for (own, accepted, whose) in [(1_060, 0, "its own"), (900, 1_060, "a client's")] {
            let NodeStatus { health, why, .. } = with(own, accepted);
            assert_eq!(health, Health::Degraded);
            assert!(why.contains(&format!("60 s before the start of {whose}")), "{why}");
        }
    }

    #[test]
    fn quorum_sizes_that_differ_from_the_log_are_reported() {
        use crate::config::{Environment, Loaded};
        let with = |quorum: &str| {
            let needed = "cluster: c\nnode: n1\nid: 1\nlisten: ['127.0.0.1:1']\ndata_dir: /d\n";
            let text = format!("{needed}{quorum}");
            let loaded = Loaded::parse(text.as_bytes(), &Environment::default()).unwrap();
            let settings = live::Standing { loaded, waiting: Vec::new(), refused: None };
            let formed = status(Health::Healthy, "", "");
            NodeStatus { acceptors: 3, phase1: 2, phase2: 2, ..formed }
                .with_settings_problems(&settings)
        };
        assert_eq!(with("").health, Health::Healthy);
        assert_eq!(with("quorum: {phase1: 2, phase2: 2}\n").health, Health::Healthy);
        let other = with("quorum: {phase1: 3, phase2: 1}\n");
        assert_eq!(other.health, Health::Degraded);
        assert_eq!(
            other.why,
            "the settings specify quorums of 3 and 1, but the cluster uses 2 and 2 from its log"
        );
    }

    #[test]
    fn a_status_of_a_stuck_node_says_how_old_it_is() {
        let now = Duration::from_secs(107);
        let stuck = vec![stall(NODE_LOOP, Work::Message)];
        let seen = status(Health::Healthy, "", "").seen(now, stuck);
        assert_eq!((seen.age, seen.uptime), (Duration::from_secs(7), now));
        assert_eq!((seen.health, seen.has_quorum()), (Health::NoQuorum, true));
        assert!(seen.why.ends_with("; the data about the cluster is 7.0 s old"), "{}", seen.why);
    }
}
