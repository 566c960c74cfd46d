//! The table of all node settings, with the type, default and description of each.
//!
//! Some values are deliberately not configurable:
//!
//! * Values that all nodes must agree on: how many log slots may be in flight, and the lifetime of
//!   sessions and request ids.
//! * Values for which any change would risk data loss or reduce performance. These are the policy
//!   for syncing log records to disk, and the sizes of frames, windows and batches.
//! * Values that are derived from measured latency.

use super::kind::{Bounds, Kind};
use std::time::Duration;

/// The default of a setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Otherwise {
    /// A fixed default, in the syntax of the settings file.
    Is(&'static str),
    /// A default that is derived from other settings. The string describes it for users.
    Follows(&'static str),
    /// No default: the setting is required.
    Needed,
}

/// The definition of one setting.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Definition {
    /// The setting's name, prefixed with its section, such as `ssh.dial_timeout`.
    pub key: &'static str,
    /// The setting's type and bounds, and the field of `Settings` that holds its value.
    pub kind: Kind,
    /// The default.
    pub otherwise: Otherwise,
    /// Whether a running node applies a new value. If false, a change needs a restart.
    pub reloads: bool,
    /// A one-sentence description for users.
    pub meaning: &'static str,
}

/// The prefix of the environment variables that override settings.
pub const VARIABLE_PREFIX: &str = "PAXOS_CFG__";

impl Definition {
    /// Returns the name of the environment variable that overrides this setting.
    pub fn variable(&self) -> String {
        format!("{VARIABLE_PREFIX}{}", self.key.replace('.', "__").to_uppercase())
    }

    /// Returns whether a reloaded value affects only new connections.
    pub fn is_for_new_connections(&self) -> bool {
        self.reloads && self.key.starts_with("ssh.")
    }

    /// Returns whether this setting states an expected value without changing the node's behaviour.
    /// This is true only for the quorum sizes. A node always uses the sizes in the replicated log,
    /// and reports a mismatch if its settings specify different sizes.
    pub fn is_only_compared(&self) -> bool {
        self.key.starts_with("quorum.")
    }
}

/// Looks up a setting by its name.
pub fn named(key: &str) -> Option<&'static Definition> {
    DEFINITIONS.iter().find(|definition| definition.key == key)
}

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
        meaning: "This node's id, which no other node of the cluster ever has.",
    },
    Definition {
        key: "members",
        kind: Kind::Nodes(|s| &mut s.members),
        otherwise: Otherwise::Follows("none"),
        reloads: false,
        meaning: "All nodes, this one included, so that one file serves them all; in a cluster \
                  that is formed, its log says which nodes are members.",
    },
    Definition {
        key: "peers",
        kind: Kind::Nodes(|s| &mut s.peers),
        otherwise: Otherwise::Follows("the other members"),
        reloads: false,
        meaning: "The other nodes, for as long as the log names no members; a member that does not \
                  answer at its address in the log is also dialled at the one given here.",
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
        meaning: "Some peers cannot dial this node, as behind NAT; it connects to them whenever \
                  they ask.",
    },
    Definition {
        key: "http",
        kind: Kind::Http(|s| &mut s.http),
        otherwise: Otherwise::Follows(
            "127.0.0.1:7023; where all of listen is on loopback addresses, its port + 1000, or \
             - 1000 above 64535; the next port if a node of the cluster has that one for SSH",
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
            bounds(1, 1000, "a quorum has a member, and no cluster has more acceptors"),
        ),
        otherwise: Otherwise::Follows("not compared"),
        reloads: true,
        meaning: "Promises that make a leader, as of the first deployment; the sizes in the \
                  cluster's log are in force, and a difference is reported.",
    },
    Definition {
        key: "quorum.phase2",
        kind: Kind::Count(
            |s| &mut s.quorum.phase2,
            bounds(1, 1000, "a quorum has a member, and no cluster has more acceptors"),
        ),
        otherwise: Otherwise::Follows("not compared"),
        reloads: true,
        meaning: "Votes that choose a value, as of the first deployment; the sizes in the \
                  cluster's log are in force, and a difference is reported.",
    },
    Definition {
        key: "log_level",
        kind: Kind::LogLevel(|s| &mut s.log_level),
        otherwise: Otherwise::Is("info"),
        reloads: true,
        meaning: "What the node logs; PAXOS_LOG wins where it is set.",
    },
    Definition {
        key: "log_file_bytes_max",
        kind: Kind::Size(
            |s| &mut s.log_file_bytes_max,
            bounds(64 << 10, SIZE_MAX, "a file should hold the lines of a whole start"),
        ),
        otherwise: Otherwise::Is("8MiB"),
        reloads: true,
        meaning: "The size at which the node rotates paxos.log; it keeps three older files.",
    },
    Definition {
        key: "election_timeout.min",
        kind: Kind::Time(
            |s| &mut s.election_timeout.min,
            bounds(
                millis(100),
                seconds(3600),
                "a busy machine may be silent for a tenth of a second",
            ),
        ),
        otherwise: Otherwise::Is("250ms"),
        reloads: true,
        meaning: "The shortest silence after which a leader is replaced; measured delays make it \
                  longer.",
    },
    Definition {
        key: "election_timeout.max",
        kind: Kind::Time(
            |s| &mut s.election_timeout.max,
            bounds(millis(100), seconds(3600), "a cluster without a leader serves no write"),
        ),
        otherwise: Otherwise::Is("5s"),
        reloads: true,
        meaning: "The longest silence after which a leader is replaced, however slow links and \
                  disks are; with the same min the timeout is fixed.",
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
            bounds(millis(20), seconds(3600), "an answer takes a round trip and a tick or two"),
        ),
        otherwise: Otherwise::Is("20ms"),
        reloads: true,
        meaning: "The shortest wait for answers of peers before a request is repeated; it is half \
                  of the election timeout within these bounds.",
    },
    Definition {
        key: "request_timeout.max",
        kind: Kind::Time(
            |s| &mut s.request_timeout.max,
            bounds(millis(20), seconds(3600), "a lost message is noticed no earlier"),
        ),
        otherwise: Otherwise::Follows("election_timeout.max"),
        reloads: true,
        meaning: "The longest wait for answers of peers before a request is repeated.",
    },
    Definition {
        key: "connections_max",
        kind: Kind::Count(
            |s| &mut s.connections_max,
            bounds(1, 1_000_000, "peers need connections too; the limit of open files also holds"),
        ),
        otherwise: Otherwise::Is("2048"),
        reloads: true,
        meaning: "SSH connections at a time; one more is closed with that reason.",
    },
    Definition {
        key: "local_connections_max",
        kind: Kind::Count(
            |s| &mut s.local_connections_max,
            bounds(1, 10_000, "each takes an open file"),
        ),
        otherwise: Otherwise::Is("64"),
        reloads: true,
        meaning: "Programs at a time on the node's own socket; one more waits.",
    },
    Definition {
        key: "log_segment",
        kind: Kind::Size(
            |s| &mut s.log_segment,
            bounds(
                8 << 20,
                1 << 30,
                "a file of the log holds the largest command, and offsets in it have 32 bits",
            ),
        ),
        otherwise: Otherwise::Is("16MiB"),
        reloads: false,
        meaning: "The size of new files of the log, which is taken from the disk at once.",
    },
    Definition {
        key: "store_bytes_max",
        kind: Kind::Size(
            |s| &mut s.store_bytes_max,
            bounds(
                1 << 20,
                SIZE_MAX,
                "sessions and the request ids of the last minutes take some megabytes of it",
            ),
        ),
        otherwise: Otherwise::Follows(
            "about half of the memory that the machine, the pod or the unit has for the node",
        ),
        reloads: true,
        meaning: "Memory that all keys, values and sessions may take; once the smallest value in \
                  the cluster is reached, nodes refuse writes that add data.",
    },
    Definition {
        key: "history_bytes_max",
        kind: Kind::Size(
            |s| &mut s.history_bytes_max,
            bounds(64 << 10, SIZE_MAX, "watchers and transactions need the last changes"),
        ),
        otherwise: Otherwise::Is("256MiB"),
        reloads: true,
        meaning: "Memory that the history of changes may take, and no more than a quarter of \
                  store_bytes_max; beyond it, the oldest changes are compacted.",
    },
    Definition {
        key: "history_keep",
        kind: Kind::Time(
            |s| &mut s.history_keep,
            bounds(
                seconds(15 * 60),
                seconds(90 * 86_400),
                "watchers and Kubernetes count on the last 15 minutes",
            ),
        ),
        otherwise: Otherwise::Is("15m"),
        reloads: true,
        meaning: "How long changes are kept for history, undo and watches, as far as \
                  history_bytes_max lets them; the shortest value among the nodes counts.",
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
        meaning: "The bytes of keys and values that each of these prefixes may have; beyond them \
                  this node refuses writes that add data there.",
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
        meaning: "How much each of these tenants may write in a second at this node; further \
                  writes wait.",
    },
    Definition {
        key: "autopilot.mode",
        kind: Kind::Autopilot(|s| &mut s.autopilot.mode),
        otherwise: Otherwise::Is("off"),
        reloads: true,
        meaning: "Whether a leader has a learner take the place of a dead acceptor; with dry_run \
                  it only reports what it would do.",
    },
    Definition {
        key: "autopilot.dead_after",
        kind: Kind::Time(
            |s| &mut s.autopilot.dead_after,
            bounds(seconds(1), seconds(604_800), "a node that restarts should be back before"),
        ),
        otherwise: Otherwise::Is("10m"),
        reloads: true,
        meaning: "How long an acceptor may be silent before the autopilot replaces it.",
    },
    Definition {
        key: "autopilot.zones",
        kind: Kind::Zones(|s| &mut s.autopilot.zones),
        otherwise: Otherwise::Follows("none"),
        reloads: true,
        meaning: "Where nodes are, so that the autopilot spreads acceptors over zones; nodes that \
                  are not listed count as one zone.",
    },
    Definition {
        key: "leader.moves",
        kind: Kind::Switch(|s| &mut s.leader.moves),
        otherwise: Otherwise::Is("true"),
        reloads: true,
        meaning: "Whether a leader hands over to a node at which requests are answered sooner, or \
                  which is in leader.zone.",
    },
    Definition {
        key: "leader.zone",
        kind: Kind::Zone(|s| &mut s.leader.zone),
        otherwise: Otherwise::Follows("none"),
        reloads: true,
        meaning: "The zone that leadership prefers, whatever the latency; see autopilot.zones.",
    },
    Definition {
        key: "ssh.login_timeout",
        kind: Kind::Time(
            |s| &mut s.ssh.login_timeout,
            bounds(seconds(1), seconds(3600), "a person may look for a passphrase or a token"),
        ),
        otherwise: Otherwise::Is("2m"),
        reloads: true,
        meaning: "How long a login may take, as LoginGraceTime of sshd.",
    },
    Definition {
        key: "ssh.logins_max",
        kind: Kind::Count(
            |s| &mut s.ssh.logins_max,
            bounds(8, 100_000, "all peers log in at once after a restart"),
        ),
        otherwise: Otherwise::Is("256"),
        reloads: true,
        meaning: "Connections at a time that have not logged in yet; one more ends the oldest.",
    },
    Definition {
        key: "ssh.logins_per_source_max",
        kind: Kind::Count(
            |s| &mut s.ssh.logins_per_source_max,
            bounds(4, 100_000, "several peers can share an address"),
        ),
        otherwise: Otherwise::Is("128"),
        reloads: true,
        meaning: "The same for one source: an IPv4 address, or a /64 network of IPv6.",
    },
    Definition {
        key: "ssh.keys_per_login_max",
        kind: Kind::Count(
            |s| &mut s.ssh.keys_per_login_max,
            bounds(1, 100, "an ssh-agent offers all its keys in turn"),
        ),
        otherwise: Otherwise::Is("6"),
        reloads: true,
        meaning: "Keys that a client may try before it is disconnected, as MaxAuthTries of sshd.",
    },
    Definition {
        key: "ssh.refusal_delay",
        kind: Kind::Time(
            |s| &mut s.ssh.refusal_delay,
            bounds(millis(0), seconds(10), "an agent's right key may come after several others"),
        ),
        otherwise: Otherwise::Is("250ms"),
        reloads: true,
        meaning: "The pause before a key is refused, which bounds the rate of attempts.",
    },
    Definition {
        key: "ssh.sessions_max",
        kind: Kind::Count(
            |s| &mut s.ssh.sessions_max,
            bounds(1, 1000, "each session takes memory"),
        ),
        otherwise: Otherwise::Is("32"),
        reloads: true,
        meaning: "Sessions at a time on one connection, as MaxSessions of sshd.",
    },
    Definition {
        key: "ssh.client_keepalive",
        kind: Kind::Time(
            |s| &mut s.ssh.client_keepalive,
            bounds(seconds(1), seconds(3600), "the kernel counts whole seconds"),
        ),
        otherwise: Otherwise::Is("15s"),
        reloads: true,
        meaning: "How often a silent client is probed.",
    },
    Definition {
        key: "ssh.client_timeout",
        kind: Kind::Time(
            |s| &mut s.ssh.client_timeout,
            bounds(seconds(2), seconds(86_400), "a laptop may sleep, and a pager wait"),
        ),
        otherwise: Otherwise::Is("2m"),
        reloads: true,
        meaning: "After this long without an answer a client counts as gone; at least twice \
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
        meaning: "How often a silent peer is probed.",
    },
    Definition {
        key: "ssh.peer_keepalives_max",
        kind: Kind::Count(
            |s| &mut s.ssh.peer_keepalives_max,
            bounds(1, 100, "a single lost probe is no proof of a dead link"),
        ),
        otherwise: Otherwise::Is("3"),
        reloads: true,
        meaning: "Probes that a peer may leave unanswered before its link is dialled again.",
    },
    Definition {
        key: "ssh.dial_timeout",
        kind: Kind::Time(
            |s| &mut s.ssh.dial_timeout,
            bounds(millis(100), seconds(7), "a link counts as stalled after 15 s, and dials twice"),
        ),
        otherwise: Otherwise::Is("5s"),
        reloads: true,
        meaning: "How long looking a peer up, connecting and logging in may take together.",
    },
    Definition {
        key: "ssh.redial_pause.min",
        kind: Kind::Time(
            |s| &mut s.ssh.redial_pause.min,
            bounds(millis(10), seconds(60), "a peer that refuses is not helped by more dials"),
        ),
        otherwise: Otherwise::Is("50ms"),
        reloads: true,
        meaning: "The first pause before a lost peer is dialled again; it doubles, with jitter.",
    },
    Definition {
        key: "ssh.redial_pause.max",
        kind: Kind::Time(
            |s| &mut s.ssh.redial_pause.max,
            bounds(millis(10), seconds(300), "a peer that is back should not wait for long"),
        ),
        otherwise: Otherwise::Is("2s"),
        reloads: true,
        meaning: "The longest pause between two dials of a lost peer.",
    },
    Definition {
        key: "ssh.send_timeout",
        kind: Kind::Time(
            |s| &mut s.ssh.send_timeout,
            bounds(seconds(1), seconds(600), "a large message takes seconds on a slow link"),
        ),
        otherwise: Otherwise::Is("30s"),
        reloads: true,
        meaning: "How long a peer may take nothing of what is sent before its link is dialled \
                  again.",
    },
    Definition {
        key: "ssh.send_queue",
        kind: Kind::Size(
            |s| &mut s.ssh.send_queue,
            bounds(1 << 20, 1 << 30, "it is memory, for each peer and lane"),
        ),
        otherwise: Otherwise::Is("32MiB"),
        reloads: true,
        meaning: "Messages that may wait for a peer; what comes when it is full is dropped, and \
                  sent again later.",
    },
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Settings;
    use std::collections::BTreeSet;

    #[test]
    fn every_default_parses_and_is_shown_as_written() {
        let mut settings = Settings::default();
        for definition in DEFINITIONS {
            if let Otherwise::Is(text) = definition.otherwise {
                assert_eq!(definition.kind.show(&mut settings), text, "{}", definition.key);
            }
        }
    }

    #[test]
    fn keys_are_plain_and_unique() {
        let keys: BTreeSet<&str> = DEFINITIONS.iter().map(|definition| definition.key).collect();
        assert_eq!(keys.len(), DEFINITIONS.len());
        for definition in DEFINITIONS {
            let key = definition.key;
            assert!(key.chars().all(|c| matches!(c, 'a'..='z' | '0'..='9' | '_' | '.')), "{key}");
            assert!(!key.contains("__"), "{key} could not be told from a section");
            assert!(
                keys.range(&*format!("{key}.")..)
                    .next()
                    .is_none_or(|k| !k.starts_with(&format!("{key}.")))
            );
            assert!(
                definition.meaning.ends_with('.') && !definition.meaning.contains(". "),
                "{key}"
            );
        }
        assert_eq!(named("ssh.dial_timeout").unwrap().variable(), "PAXOS_CFG__SSH__DIAL_TIMEOUT");
    }
}
