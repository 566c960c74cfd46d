//! The list of settings in the public API of earlier releases, kept for backward compatibility.
//!
//! The list has only the settings that exist in the old `Settings` type. Their descriptions,
//! defaults and bounds come from the current list in `config::definitions`.

use super::kind::{Field, Kind};
use crate::config::{definitions, kind};
use std::time::Duration;

pub use definitions::{Otherwise, VARIABLE_PREFIX};

/// One setting.
#[derive(Debug, Clone, Copy)]
pub struct Definition {
    /// The setting's name, prefixed with its section, such as `ssh.dial_timeout`.
    pub key: &'static str,
    /// The setting's type, its bounds, and the field that stores its value.
    pub kind: Kind,
    /// The default.
    pub otherwise: Otherwise,
    /// Whether a new value takes effect without a restart.
    pub reloads: bool,
    /// A one-sentence description of the setting.
    pub meaning: &'static str,
}

impl Definition {
    /// Returns the name of the environment variable that overrides the value in the settings file.
    pub fn variable(&self) -> String {
        format!("{VARIABLE_PREFIX}{}", self.key.replace('.', "__").to_uppercase())
    }

    /// Returns whether a reloaded value applies only to new connections.
    pub fn is_for_new_connections(&self) -> bool {
        self.reloads && self.key.starts_with("ssh.")
    }

    /// Returns whether the node only checks this setting instead of applying it. This is true for
    /// the quorum sizes: the node takes them from the replicated log, and merely verifies that the
    /// settings match.
    pub fn is_only_compared(&self) -> bool {
        self.key.starts_with("quorum.")
    }
}

/// Returns the setting called `key`.
pub fn named(key: &str) -> Option<&'static Definition> {
    DEFINITIONS.iter().find(|definition| definition.key == key)
}

/// Returns the current definition of a setting. This runs at compile time, so an unknown key causes
/// a compile error.
const fn current(key: &str) -> &'static definitions::Definition {
    let mut at = 0;
    while !definitions::DEFINITIONS[at].key.eq_ignore_ascii_case(key) {
        at += 1;
    }
    &definitions::DEFINITIONS[at]
}

const fn plain(key: &'static str, kind: Kind) -> Definition {
    let definitions::Definition { otherwise, reloads, meaning, .. } = *current(key);
    Definition { key, kind, otherwise, reloads, meaning }
}

const fn time(key: &'static str, field: Field<Duration>) -> Definition {
    let kind::Kind::Time(_, bounds) = current(key).kind else { panic!("the type has changed") };
    plain(key, Kind::Time(field, bounds))
}

const fn count(key: &'static str, field: Field<usize>) -> Definition {
    let kind::Kind::Count(_, bounds) = current(key).kind else { panic!("the type has changed") };
    plain(key, Kind::Count(field, bounds))
}

const fn size(key: &'static str, field: Field<usize>) -> Definition {
    let kind::Kind::Size(_, bounds) = current(key).kind else { panic!("the type has changed") };
    plain(key, Kind::Size(field, bounds))
}

/// Every setting, in the order in which they are shown.
pub static DEFINITIONS: &[Definition] = &[
    plain("cluster", Kind::Name(|s| &mut s.cluster)),
    plain("node", Kind::Name(|s| &mut s.node)),
    plain("id", Kind::Id(|s| &mut s.id)),
    plain("members", Kind::Nodes(|s| &mut s.members)),
    plain("peers", Kind::Nodes(|s| &mut s.peers)),
    plain("listen", Kind::Addresses(|s| &mut s.listen)),
    plain("http", Kind::Http(|s| &mut s.http)),
    plain("data_dir", Kind::Path(|s| &mut s.data_dir)),
    plain("keys_dir", Kind::Path(|s| &mut s.keys_dir)),
    count("quorum.phase1", |s| &mut s.quorum.phase1),
    count("quorum.phase2", |s| &mut s.quorum.phase2),
    plain("log_level", Kind::LogLevel(|s| &mut s.log_level)),
    time("election_timeout.min", |s| &mut s.election_timeout.min),
    time("election_timeout.max", |s| &mut s.election_timeout.max),
    time("heartbeat_interval", |s| &mut s.heartbeat_interval),
    time("request_timeout.min", |s| &mut s.request_timeout.min),
    time("request_timeout.max", |s| &mut s.request_timeout.max),
    count("connections_max", |s| &mut s.connections_max),
    count("local_connections_max", |s| &mut s.local_connections_max),
    size("log_segment", |s| &mut s.log_segment),
    size("store_bytes_max", |s| &mut s.store_bytes_max),
    plain("autopilot.mode", Kind::Autopilot(|s| &mut s.autopilot.mode)),
    time("autopilot.dead_after", |s| &mut s.autopilot.dead_after),
    plain("autopilot.zones", Kind::Zones(|s| &mut s.autopilot.zones)),
    time("ssh.login_timeout", |s| &mut s.ssh.login_timeout),
    count("ssh.logins_max", |s| &mut s.ssh.logins_max),
    count("ssh.logins_per_source_max", |s| &mut s.ssh.logins_per_source_max),
    count("ssh.keys_per_login_max", |s| &mut s.ssh.keys_per_login_max),
    time("ssh.refusal_delay", |s| &mut s.ssh.refusal_delay),
    count("ssh.sessions_max", |s| &mut s.ssh.sessions_max),
    time("ssh.client_keepalive", |s| &mut s.ssh.client_keepalive),
    time("ssh.client_timeout", |s| &mut s.ssh.client_timeout),
    time("ssh.peer_keepalive", |s| &mut s.ssh.peer_keepalive),
    count("ssh.peer_keepalives_max", |s| &mut s.ssh.peer_keepalives_max),
    time("ssh.dial_timeout", |s| &mut s.ssh.dial_timeout),
    time("ssh.redial_pause.min", |s| &mut s.ssh.redial_pause.min),
    time("ssh.redial_pause.max", |s| &mut s.ssh.redial_pause.max),
    time("ssh.send_timeout", |s| &mut s.ssh.send_timeout),
    size("ssh.send_queue", |s| &mut s.ssh.send_queue),
];
