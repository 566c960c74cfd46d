//! The value types of settings, in their backward-compatible form.

use super::autopilot::AutopilotMode;
use super::{PeerHint, Settings};
use crate::config;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

pub use config::kind::Bounds;

/// Selects a setting's field.
pub type Field<T> = fn(&mut Settings) -> &mut T;

/// A setting's type, and the field that holds its value.
#[derive(Debug, Clone, Copy)]
pub enum Kind {
    /// A name without spaces.
    Name(Field<String>),
    /// A node's id.
    Id(Field<u64>),
    /// A path; `~/` is the home directory.
    Path(Field<PathBuf>),
    /// A duration with a unit.
    Time(Field<Duration>, Bounds<Duration>),
    /// A whole number.
    Count(Field<usize>, Bounds<usize>),
    /// A number of bytes with its unit.
    Size(Field<usize>, Bounds<usize>),
    /// One or more `host:port` addresses.
    Addresses(Field<Vec<String>>),
    /// A list of nodes.
    Nodes(Field<Vec<PeerHint>>),
    /// `IP:PORT` or `off`.
    Http(Field<Option<SocketAddr>>),
    /// A log filter.
    LogLevel(Field<String>),
    /// `off`, `dry_run` or `on`.
    Autopilot(Field<AutopilotMode>),
    /// A list of `NODE=ZONE`.
    Zones(Field<BTreeMap<String, String>>),
}

impl Kind {
    /// Describes the accepted values.
    pub fn wanted(&self) -> &'static str {
        self.current(&mut Settings::default()).0.wanted()
    }

    /// Returns the minimum, the maximum and the reason for these bounds, or `None` if the type is
    /// unbounded.
    pub fn bounds(&self) -> Option<(String, String, &'static str)> {
        self.current(&mut Settings::default()).0.bounds()
    }

    /// Formats the value in the syntax of the settings file, except that lists of nodes are
    /// abbreviated.
    pub fn show(&self, settings: &mut Settings) -> String {
        let (kind, mut holder) = self.current(settings);
        kind.show(&mut holder)
    }

    /// Converts this `Kind` to a `config::kind::Kind`. That type reads its value from a
    /// `config::Settings`, whereas `settings` has the old type. This method therefore also returns
    /// a temporary `config::Settings` that contains a copy of the value.
    fn current(&self, settings: &mut Settings) -> (config::kind::Kind, config::Settings) {
        let mut holder = config::Settings::default();
        macro_rules! convert {
            ($($kind:ident($($bounds:ident)?) in $($place:ident).+;)*) => {
                match *self {
                    $(Kind::$kind(field $(, $bounds)?) => {
                        holder.$($place).+.clone_from(field(settings));
                        config::kind::Kind::$kind(|s| &mut s.$($place).+ $(, $bounds)?)
                    })*
                }
            };
        }
        let kind = convert! {
            Name() in node;
            Id() in id;
            Path() in data_dir;
            Time(bounds) in heartbeat_interval;
            Count(bounds) in connections_max;
            Size(bounds) in log_segment;
            Addresses() in listen;
            Nodes() in peers;
            Http() in http;
            LogLevel() in log_level;
            Autopilot() in autopilot.mode;
            Zones() in autopilot.zones;
        };
        (kind, holder)
    }
}
