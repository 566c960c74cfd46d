//! The table of all node settings, with the type, default and description of each.
//!
//! Some values are deliberately not configurable:
//!
//! * Values that all nodes must agree on: how many log slots may be in flight, and the lifetime of
//!   sessions and request ids.
//! * Values for which any change would risk data loss or reduce performance. These are the policy
//!   for syncing log records to disk, and the sizes of frames, windows and batches.
//! * Values that are derived from measured latency.

use super::definitions::{Definition, Otherwise};
use super::kind::{Bounds, Kind};
use std::time::Duration;

const fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}

const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

const fn bounds<T: Copy>(least: T, most: T, why: &'static str) -> Bounds<T> {
    Bounds { least, most, why }
}

/// The upper bound for size settings: 1 TiB, or 1 GiB on 32-bit targets.
const SIZE_MAX: usize = 1 << (30 + (usize::BITS / 32 - 1) * 10);

/// Every setting, in the order in which they are shown.
pub static DEFINITIONS: &[Definition] = &[
    Definition {
        key: "cluster",
        kind: Kind::Name(|s| &mut s.cluster),
        otherwise: Otherwise::Needed,
        reloads: false,
        meaning: "The cluster's name, which is part of all its certificates.",
    },
    Definition {
        key: "node",
        kind: Kind::Name(|s| &mut s.node),
        otherwise: Otherwise::Follows("with members: the host's name"),
        reloads: false,
        meaning: "This node's name.",
    },
    Definition {
        key: "id",
        kind: Kind::Id(|s| &mut s.id),
        otherwise: Otherwise::Follows("with members: as listed there"),
        reloads: false,
        meaning: "This node's id, which must never be reused for another node of the cluster.",
    },
    Definition {
        key: "members",
        kind: Kind::Nodes(|s| &mut s.members),
        otherwise: Otherwise::Follows("none"),
        reloads: false,
        meaning: "All nodes, including this one, so that they can share one file; once the \
            cluster is formed, its log determines the members.",
    },
    Definition {
        key: "peers",
        kind: Kind::Nodes(|s| &mut s.peers),
        otherwise: Otherwise::Follows("the other members"),
        reloads: false,
        meaning: "The other nodes, used until the log lists the members; if a member does not \
            respond at its address in the log, the address given here is tried too.",
    },
    Definition {
        key: "listen",
        kind: Kind::Addresses(|s| &mut s.listen),
        otherwise: Otherwise::Needed,
        reloads: false,
        meaning: "Where the SSH server listens, for clients and peers.",
    },
    Definition {
        key: "dials_out",
        kind: Kind::Switch(|s| &mut s.dials_out),
        otherwise: Otherwise::Is("false"),
        reloads: true,
        meaning: "Set this if some peers cannot connect to this node, for example behind NAT; the \
            node then connects to them on request.",
    },
    Definition {
        key: "http",
        kind: Kind::Http(|s| &mut s.http),
        otherwise: Otherwise::Follows(
            "127.0.0.1:7023; if listen has only loopback addresses, the listen port + 1000 (or - \
             1000 if it is above 64535); if a node of the cluster uses that port for SSH, the \
             next port",
        ),
        reloads: false,
        meaning: "Where health and metrics are served over HTTP, to anyone who can connect.",
    },
    Definition {
        key: "data_dir",
        kind: Kind::Path(|s| &mut s.data_dir),
        otherwise: Otherwise::Needed,
        reloads: false,
        meaning: "The directory with the node's log, socket and genesis.",
    },
    Definition {
        key: "keys_dir",
        kind: Kind::Path(|s| &mut s.keys_dir),
        otherwise: Otherwise::Follows("keys in data_dir"),
        reloads: false,
        meaning: "The directory with the node's key, its certificates and the trust bundle.",
    },
    Definition {
        key: "quorum.phase1",
        kind: Kind::Count(
            |s| &mut s.quorum.phase1,
            bounds(
                1,
                1000,
                "a quorum needs at least one acceptor, and no cluster exceeds the maximum",
            ),
        ),
        otherwise: Otherwise::Follows("not compared"),
        reloads: true,
        meaning: "The number of acceptors needed to elect a leader, as first deployed; the size \
            in the cluster's log takes precedence, and any difference is reported.",
    },
    Definition {
        key: "quorum.phase2",
        kind: Kind::Count(
            |s| &mut s.quorum.phase2,
            bounds(
                1,
                1000,
                "a quorum needs at least one acceptor, and no cluster exceeds the maximum",
            ),
        ),
        otherwise: Otherwise::Follows("not compared"),
        reloads: true,
        meaning: "The number of acceptors needed to commit a write, as first deployed; the size \
            in the cluster's log takes precedence, and any difference is reported.",
    },
    Definition {
        key: "log_level",
        kind: Kind::LogLevel(|s| &mut s.log_level),
        otherwise: Otherwise::Is("info"),
        reloads: true,
        meaning: "The log level or filter; PAXOS_LOG overrides it.",
    },
    Definition {
        key: "log_file_bytes_max",
        kind: Kind::Size(
            |s| &mut s.log_file_bytes_max,
            bounds(64 << 10, SIZE_MAX, "one file should hold all messages of a startup"),
        ),
        otherwise: Otherwise::Is("8MiB"),
        reloads: true,
        meaning: "The size at which the node rotates paxos.log; it keeps three older files.",
    },
    Definition {
        key: "election_timeout.min",
        kind: Kind::Time(
            |s| &mut s.election_timeout.min,
            bounds(millis(100), seconds(3600), "a busy machine can pause for a tenth of a second"),
        ),
        otherwise: Otherwise::Is("250ms"),
        reloads: true,
        meaning: "The minimum time without a message from the leader before a failover; the \
            timeout grows with the measured latency.",
    },
    Definition {
        key: "election_timeout.max",
        kind: Kind::Time(
            |s| &mut s.election_timeout.max,
            bounds(millis(100), seconds(3600), "a cluster cannot serve writes without a leader"),
        ),
        otherwise: Otherwise::Is("5s"),
        reloads: true,
        meaning: "The maximum time without a message from the leader before a failover, however \
            slow links and disks are; set min to the same value for a fixed timeout.",
    },
    Definition {
        key: "heartbeat_interval",
        kind: Kind::Time(
            |s| &mut s.heartbeat_interval,
            bounds(millis(10), seconds(1200), "the node's clock ticks every 10 ms"),
        ),
        otherwise: Otherwise::Follows("a fifth of election_timeout.min"),
        reloads: true,
        meaning: "How often the leader sends a heartbeat; at most a third of \
                  election_timeout.min.",
    },
    Definition {
        key: "request_timeout.min",
        kind: Kind::Time(
            |s| &mut s.request_timeout.min,
            bounds(
                millis(20),
                seconds(3600),
                "a response takes a round trip and one or two clock ticks",
            ),
        ),
        otherwise: Otherwise::Is("20ms"),
        reloads: true,
        meaning: "The minimum time to wait for a peer's response before retrying; the timeout is \
            half the election timeout, limited by min and max.",
    },
    Definition {
        key: "request_timeout.max",
        kind: Kind::Time(
            |s| &mut s.request_timeout.max,
            bounds(
                millis(20),
                seconds(3600),
                "a lost message is not detected until the timeout expires",
            ),
        ),
        otherwise: Otherwise::Follows("election_timeout.max"),
        reloads: true,
        meaning: "The maximum time to wait for a peer's response before retrying.",
    },
    Definition {
        key: "connections_max",
        kind: Kind::Count(
            |s| &mut s.connections_max,
            bounds(
                1,
                1_000_000,
                "peers need connections too, and the open file limit also applies",
            ),
        ),
        otherwise: Otherwise::Is("2048"),
        reloads: true,
        meaning: "The maximum number of concurrent SSH connections; further connections are \
            closed with an explanation.",
    },
    Definition {
        key: "local_connections_max",
        kind: Kind::Count(
            |s| &mut s.local_connections_max,
            bounds(1, 10_000, "each connection uses a file descriptor"),
        ),
        otherwise: Otherwise::Is("64"),
        reloads: true,
        meaning: "The maximum number of concurrent connections to the node's local socket; \
            further connections wait.",
    },
    Definition {
        key: "log_segment",
        kind: Kind::Size(
            |s| &mut s.log_segment,
            bounds(
                8 << 20,
                1 << 30,
                "a segment must hold the largest command, and uses 32-bit offsets",
            ),
        ),
        otherwise: Otherwise::Is("16MiB"),
        reloads: false,
        meaning: "The size of new log segment files, whose disk space is preallocated.",
    },
    Definition {
        key: "store_bytes_max",
        kind: Kind::Size(
            |s| &mut s.store_bytes_max,
            bounds(1 << 20, SIZE_MAX, "sessions and recent request ids need several megabytes"),
        ),
        otherwise: Otherwise::Follows(
            "about half of the memory available to the node in its machine, pod or systemd unit",
        ),
        reloads: true,
        meaning: "The memory limit for all keys, values and sessions; once the lowest limit in \
            the cluster is reached, nodes refuse writes that add data.",
    },
    Definition {
        key: "history_bytes_max",
        kind: Kind::Size(
            |s| &mut s.history_bytes_max,
            bounds(64 << 10, SIZE_MAX, "watches and transactions need the most recent changes"),
        ),
        otherwise: Otherwise::Is("256MiB"),
        reloads: true,
        meaning: "The memory limit for the history of changes, capped at a quarter of \
            store_bytes_max; above the limit, the oldest changes are compacted.",
    },
    Definition {
        key: "history_keep",
        kind: Kind::Time(
            |s| &mut s.history_keep,
            bounds(
                seconds(15 * 60),
                seconds(90 * 86_400),
                "watches and Kubernetes rely on the last 15 minutes",
            ),
        ),
        otherwise: Otherwise::Is("15m"),
        reloads: true,
        meaning: "How long changes are kept for history, undo and watches, provided that they fit \
            in history_bytes_max; the lowest value in the cluster applies.",
    },
    Definition {
        key: "probe_slow_after",
        kind: Kind::Time(
            |s| &mut s.probe_slow_after,
            bounds(millis(100), seconds(5), "a probe is timed in 10 ms ticks, and fails after 5 s"),
        ),
        otherwise: Otherwise::Is("1s 500ms"),
        reloads: true,
        meaning: "The time after which a health probe counts as slow; raise it if the sites are \
                  so far apart that normal requests take this long.",
    },
    Definition {
        key: "quotas",
        kind: Kind::Quotas,
        otherwise: Otherwise::Follows("none"),
        reloads: true,
        meaning: "The maximum total size of the keys and values under each prefix; this node \
            refuses writes that add data beyond a quota.",
    },
    Definition {
        key: "quota_metrics_by_prefix",
        kind: Kind::Switch(|s| &mut s.tenants.metrics_by_prefix),
        otherwise: Otherwise::Is("false"),
        reloads: true,
        meaning: "Whether the metrics show each quota with its prefix; reading metrics needs no \
                  permission.",
    },
    Definition {
        key: "limits",
        kind: Kind::Rates,
        otherwise: Otherwise::Follows("none"),
        reloads: true,
        meaning: "The write rate limit of each tenant on this node; writes above the limit are \
            delayed.",
    },
    Definition {
        key: "autopilot.mode",
        kind: Kind::Autopilot(|s| &mut s.autopilot.mode),
        otherwise: Otherwise::Is("off"),
        reloads: true,
        meaning: "Whether the leader replaces a dead acceptor by promoting a learner; with \
            dry_run, it only reports what it would do.",
    },
    Definition {
        key: "autopilot.dead_after",
        kind: Kind::Time(
            |s| &mut s.autopilot.dead_after,
            bounds(seconds(1), seconds(604_800), "a node needs enough time to restart"),
        ),
        otherwise: Otherwise::Is("10m"),
        reloads: true,
        meaning: "How long an acceptor may be unreachable before the autopilot replaces it.",
    },
    Definition {
        key: "autopilot.zones",
        kind: Kind::Zones(|s| &mut s.autopilot.zones),
        otherwise: Otherwise::Follows("none"),
        reloads: true,
        meaning: "The zone of each node, so that the autopilot can spread acceptors over zones; \
            all unlisted nodes count as one zone.",
    },
    Definition {
        key: "leader.moves",
        kind: Kind::Switch(|s| &mut s.leader.moves),
        otherwise: Otherwise::Is("true"),
        reloads: true,
        meaning: "Whether leadership moves automatically to a node that offers lower request \
            latency, or that is in leader.zone.",
    },
    Definition {
        key: "leader.zone",
        kind: Kind::Zone(|s| &mut s.leader.zone),
        otherwise: Otherwise::Follows("none"),
        reloads: true,
        meaning: "The preferred zone for the leader, regardless of latency; see autopilot.zones.",
    },
    Definition {
        key: "ssh.login_timeout",
        kind: Kind::Time(
            |s| &mut s.ssh.login_timeout,
            bounds(
                seconds(1),
                seconds(3600),
                "a user may need time to enter a passphrase or find a token",
            ),
        ),
        otherwise: Otherwise::Is("2m"),
        reloads: true,
        meaning: "How long a login may take, like LoginGraceTime in sshd.",
    },
    Definition {
        key: "ssh.logins_max",
        kind: Kind::Count(
            |s| &mut s.ssh.logins_max,
            bounds(8, 100_000, "all peers log in at once after a restart"),
        ),
        otherwise: Otherwise::Is("256"),
        reloads: true,
        meaning: "The maximum number of unauthenticated connections; a new connection above the \
            limit evicts the oldest.",
    },
    Definition {
        key: "ssh.logins_per_source_max",
        kind: Kind::Count(
            |s| &mut s.ssh.logins_per_source_max,
            bounds(4, 100_000, "several peers can share an address"),
        ),
        otherwise: Otherwise::Is("128"),
        reloads: true,
        meaning: "The maximum number of unauthenticated connections from one IPv4 address or IPv6 \
            /64 network.",
    },
    Definition {
        key: "ssh.keys_per_login_max",
        kind: Kind::Count(
            |s| &mut s.ssh.keys_per_login_max,
            bounds(1, 100, "an ssh-agent offers all its keys in turn"),
        ),
        otherwise: Otherwise::Is("6"),
        reloads: true,
        meaning: "How many keys a client may try before it is disconnected, like MaxAuthTries in \
            sshd.",
    },
    Definition {
        key: "ssh.refusal_delay",
        kind: Kind::Time(
            |s| &mut s.ssh.refusal_delay,
            bounds(
                millis(0),
                seconds(10),
                "an ssh-agent may offer several wrong keys before the correct one",
            ),
        ),
        otherwise: Otherwise::Is("250ms"),
        reloads: true,
        meaning: "The delay before a key is refused, which limits the rate of login attempts.",
    },
    Definition {
        key: "ssh.sessions_max",
        kind: Kind::Count(
            |s| &mut s.ssh.sessions_max,
            bounds(1, 1000, "each session takes memory"),
        ),
        otherwise: Otherwise::Is("32"),
        reloads: true,
        meaning: "The maximum number of concurrent sessions per connection, like MaxSessions in \
            sshd.",
    },
    Definition {
        key: "ssh.client_keepalive",
        kind: Kind::Time(
            |s| &mut s.ssh.client_keepalive,
            bounds(seconds(1), seconds(3600), "the kernel counts whole seconds"),
        ),
        otherwise: Otherwise::Is("15s"),
        reloads: true,
        meaning: "The interval between keepalive probes to an idle client.",
    },
    Definition {
        key: "ssh.client_timeout",
        kind: Kind::Time(
            |s| &mut s.ssh.client_timeout,
            bounds(
                seconds(2),
                seconds(86_400),
                "a client can pause, for example while a laptop sleeps or a pager waits",
            ),
        ),
        otherwise: Otherwise::Is("2m"),
        reloads: true,
        meaning: "How long a client may be unresponsive before it is disconnected; at least twice \
            ssh.client_keepalive.",
    },
    Definition {
        key: "ssh.peer_keepalive",
        kind: Kind::Time(
            |s| &mut s.ssh.peer_keepalive,
            bounds(millis(100), seconds(300), "a probe takes a round trip"),
        ),
        otherwise: Otherwise::Is("2s"),
        reloads: true,
        meaning: "The interval between keepalive probes to an idle peer.",
    },
    Definition {
        key: "ssh.peer_keepalives_max",
        kind: Kind::Count(
            |s| &mut s.ssh.peer_keepalives_max,
            bounds(1, 100, "a single lost probe does not prove that a link is down"),
        ),
        otherwise: Otherwise::Is("3"),
        reloads: true,
        meaning: "How many keepalive probes a peer may miss before the node reconnects.",
    },
    Definition {
        key: "ssh.dial_timeout",
        kind: Kind::Time(
            |s| &mut s.ssh.dial_timeout,
            bounds(
                millis(100),
                seconds(7),
                "two attempts must fit in the 15 s after which a link counts as stalled",
            ),
        ),
        otherwise: Otherwise::Is("5s"),
        reloads: true,
        meaning: "The total timeout for resolving a peer's address, connecting and logging in.",
    },
    Definition {
        key: "ssh.redial_pause.min",
        kind: Kind::Time(
            |s| &mut s.ssh.redial_pause.min,
            bounds(
                millis(10),
                seconds(60),
                "faster retries do not help if a peer refuses connections",
            ),
        ),
        otherwise: Otherwise::Is("50ms"),
        reloads: true,
        meaning: "The initial delay before reconnecting to a peer; it doubles with each attempt, \
            with jitter.",
    },
    Definition {
        key: "ssh.redial_pause.max",
        kind: Kind::Time(
            |s| &mut s.ssh.redial_pause.max,
            bounds(
                millis(10),
                seconds(300),
                "a peer that has recovered should be reconnected soon",
            ),
        ),
        otherwise: Otherwise::Is("2s"),
        reloads: true,
        meaning: "The maximum delay between attempts to reconnect to a peer.",
    },
    Definition {
        key: "ssh.send_timeout",
        kind: Kind::Time(
            |s| &mut s.ssh.send_timeout,
            bounds(seconds(1), seconds(600), "a large message takes seconds on a slow link"),
        ),
        otherwise: Otherwise::Is("30s"),
        reloads: true,
        meaning: "How long sending to a peer may make no progress before the node reconnects.",
    },
    Definition {
        key: "ssh.send_queue",
        kind: Kind::Size(
            |s| &mut s.ssh.send_queue,
            bounds(1 << 20, 1 << 30, "each lane to each peer can use this much memory"),
        ),
        otherwise: Otherwise::Is("32MiB"),
        reloads: true,
        meaning: "The size of the queue of outgoing messages for a peer; when it is full, new \
            messages are dropped and resent later.",
    },
];
