//! Version markers embedded in the executable. They let the controller (`paxos-ctl`) check a binary
//! without running it, even a binary for another architecture. There are two markers:
//!
//! * The *build marker* holds the release version and the supported cluster versions. A *cluster
//!   version* is a cluster-wide number that determines which formats nodes may write.
//! * The *capability marker* lists the optional settings that the binary accepts.
//!
//! Both are found by searching the file's bytes. This means reading the whole file, but avoids
//! parsing any executable format.

pub use crate::store::versions::SNAPSHOTS_VERSION;
pub use crate::store::versions::{COORDINATION_VERSION, REVOKED_NAMES_VERSION};
use memchr::memmem;
use std::hint::black_box;
use std::sync::LazyLock;

/// The build marker. No fields can be added to it, because existing releases of `paxos-ctl` would
/// reject the marker. A test checks that its cluster versions match [`CLUSTER_VERSIONS`].
static BUILD_MARKER: &str =
    concat!("paxos-build/1 version=", env!("CARGO_PKG_VERSION"), " cluster-versions=1-8;");

/// The capability marker, with the name of each [`Capability`]. Readers ignore unknown names.
static CAPABILITIES: &str = "paxos-supports/1 live-settings store-limit autopilot history \
                             log-file history-keep leader limits dials-out probes \
                             tenant-names quota-metrics;";

/// The length of the capability marker's prefix, including the trailing space.
const CAPABILITIES_PREFIX_BYTES: usize = 17;

/// The maximum length of a capability marker.
const CAPABILITIES_BYTES_MAX: usize = 4096;

/// The string that indicates [`Capability::LiveSettings`] in old binaries, which have no capability
/// marker. Old controllers search for this string, so every newer binary must contain it too.
static OLD_LIVE_SETTINGS: &str = "paxos-settings/1 http;";

/// The string that indicates [`Capability::StoreLimit`] and [`Capability::Autopilot`] in old
/// binaries. It is simply the name of one of their settings. Old controllers search for this
/// string, so every newer binary must contain it too.
static OLD_AUTOPILOT: &str = "autopilot.dead_after";

/// The prefix of the build marker.
const MARKER_PREFIX: &str = "paxos-build/1 version=";

/// The maximum length of a build marker.
const MARKER_BYTES_MAX: usize = 128;

/// The oldest and the newest cluster version that this build supports.
///
/// The cluster version is stored in the replicated log, and determines which formats nodes may
/// write. A new format is used only after all members have been upgraded and the cluster version
/// has been raised.
pub const CLUSTER_VERSIONS: (u16, u16) = (1, crate::store::versions::NEWEST);

/// A feature of a binary that does not depend on the cluster version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Capability {
    /// Accepts settings that the first release lacked, such as `http`, and can reload settings.
    LiveSettings,
    /// Accepts the setting `store_bytes_max`.
    StoreLimit,
    /// Accepts the settings under `autopilot`.
    Autopilot,
    /// Accepts the setting `history_bytes_max`.
    History,
    /// Accepts the setting `log_file_bytes_max`.
    LogFile,
    /// Accepts the setting `history_keep`.
    HistoryKeep,
    /// Accepts the settings under `leader`.
    Leader,
    /// Accepts the settings `quotas` and `limits`.
    Limits,
    /// Accepts the setting `dials_out`, and supports call-backs: if a node with that setting cannot
    /// be dialled, its peers ask it to connect to them instead.
    DialsOut,
    /// Accepts the setting `probe_slow_after`.
    Probes,
    /// Accepts users of an external SSH CA, such as `ca:company/bob`, in the setting `limits`.
    TenantNames,
    /// Accepts the setting `quota_metrics_by_prefix`.
    QuotaMetrics,
}

impl Capability {
    const ALL: [Capability; 12] = [
        Self::LiveSettings,
        Self::StoreLimit,
        Self::Autopilot,
        Self::History,
        Self::LogFile,
        Self::HistoryKeep,
        Self::Leader,
        Self::Limits,
        Self::DialsOut,
        Self::Probes,
        Self::TenantNames,
        Self::QuotaMetrics,
    ];

    /// Returns the name used in the capability marker. A released name must never change.
    fn name(self) -> &'static str {
        match self {
            Self::LiveSettings => "live-settings",
            Self::StoreLimit => "store-limit",
            Self::Autopilot => "autopilot",
            Self::History => "history",
            Self::LogFile => "log-file",
            Self::HistoryKeep => "history-keep",
            Self::Leader => "leader",
            Self::Limits => "limits",
            Self::DialsOut => "dials-out",
            Self::Probes => "probes",
            Self::TenantNames => "tenant-names",
            Self::QuotaMetrics => "quota-metrics",
        }
    }

    /// Returns the string that indicates this capability in a binary without a capability marker.
    fn old_text(self) -> Option<&'static str> {
        black_box(match self {
            Self::LiveSettings => Some(OLD_LIVE_SETTINGS),
            Self::StoreLimit | Self::Autopilot => Some(OLD_AUTOPILOT),
            Self::History
            | Self::LogFile
            | Self::HistoryKeep
            | Self::Leader
            | Self::Limits
            | Self::DialsOut
            | Self::Probes
            | Self::TenantNames
            | Self::QuotaMetrics => None,
        })
    }
}

/// The capabilities of a binary. The default is the empty set, which describes the first release.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Capabilities(Vec<Capability>);

impl Capabilities {
    /// Returns the capabilities of this binary.
    pub fn own() -> Capabilities {
        Capabilities(Capability::ALL.to_vec())
    }

    /// Reads the capabilities of an executable from its capability marker. If it has no such
    /// marker, searches for the `OLD_*` strings instead.
    pub fn of(executable: &[u8]) -> Capabilities {
        let listed = Self::names(executable);
        let is_supported = |capability: &Capability| match listed {
            Some(names) => names.split(' ').any(|word| word == capability.name()),
            None => {
                let text = capability.old_text();
                text.is_some_and(|text| memmem::find(executable, text.as_bytes()).is_some())
            }
        };
        Capabilities(Capability::ALL.into_iter().filter(is_supported).collect())
    }

    pub fn has(&self, capability: Capability) -> bool {
        self.0.contains(&capability)
    }

    /// Returns the space-separated names in the capability marker, if there is a valid marker.
    fn names(executable: &[u8]) -> Option<&str> {
        // Take the search prefix from `CAPABILITIES` instead of defining a separate constant.
        // Referring to the marker keeps the compiler from removing it from the binary. It also
        // avoids a second copy of the prefix in the binary, which a search could mistake for the
        // marker.
        let prefix = &black_box(CAPABILITIES).as_bytes()[..CAPABILITIES_PREFIX_BYTES];
        let is_plain = |byte: &&u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b' ');
        memmem::find_iter(executable, prefix).find_map(|offset| {
            let rest = &executable[offset + prefix.len()..];
            let end = rest.iter().take(CAPABILITIES_BYTES_MAX).take_while(is_plain).count();
            std::str::from_utf8(&rest[..end]).ok().filter(|_| rest.get(end) == Some(&b';'))
        })
    }
}

/// Returns whether the executable accepts settings that were added after the first release.
pub fn knows_new_settings(executable: &[u8]) -> bool {
    Capabilities::of(executable).has(Capability::LiveSettings)
}

/// Returns whether the executable accepts `store_bytes_max` and the `autopilot` settings.
pub fn knows_newest_settings(executable: &[u8]) -> bool {
    let capabilities = Capabilities::of(executable);
    capabilities.has(Capability::StoreLimit) && capabilities.has(Capability::Autopilot)
}

/// A parsed build marker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Build {
    /// The release version, such as `0.2.0`.
    pub version: String,
    /// The oldest and the newest cluster version that the binary supports.
    pub cluster_versions: (u16, u16),
}

static OWN: LazyLock<Build> = LazyLock::new(|| {
    // Parse the marker at run time, so that the compiler cannot optimise it out of the binary.
    Build::read(black_box(BUILD_MARKER).as_bytes()).expect("this binary's build marker is valid")
});

impl Build {
    /// Returns the build marker of this binary.
    #[inline]
    pub fn own() -> &'static Build {
        &OWN
    }

    /// Finds the build marker in an executable. Returns `None` if there is no valid marker, or if
    /// there are two different markers.
    pub fn of(executable: &[u8]) -> Option<Build> {
        let mut found = None;
        let mut rest = executable;
        while let Some(offset) = memmem::find(rest, MARKER_PREFIX.as_bytes()) {
            let build = Build::read(&rest[offset..]);
            rest = &rest[offset + MARKER_PREFIX.len()..];
            match (&found, build) {
                (None, Some(build)) => found = Some(build),
                (Some(other), Some(build)) if *other != build => return None,
                _ => {}
            }
        }
        found
    }

    /// Parses a build marker at the start of `bytes`.
    fn read(bytes: &[u8]) -> Option<Build> {
        let bytes = bytes.get(..bytes.len().min(MARKER_BYTES_MAX))?;
        let end = bytes.iter().position(|byte| *byte == b';')?;
        let line = std::str::from_utf8(&bytes[..end]).ok()?.strip_prefix(MARKER_PREFIX)?;
        let (version, versions) = line.split_once(" cluster-versions=")?;
        let (oldest, newest) = versions.split_once('-')?;
        let cluster_versions = (oldest.parse().ok()?, newest.parse().ok()?);
        let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '+');
        let is_valid = !version.is_empty()
            && version.chars().all(plain)
            && cluster_versions.0 <= cluster_versions.1;
        is_valid.then(|| Build { version: version.to_owned(), cluster_versions })
    }

    /// Returns whether the binary supports `cluster_version`.
    pub fn runs(&self, cluster_version: u16) -> bool {
        (self.cluster_versions.0..=self.cluster_versions.1).contains(&cluster_version)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_executable_describes_itself() {
        assert_eq!(Build::own().version, env!("CARGO_PKG_VERSION"));
        assert_eq!(Build::own().cluster_versions, CLUSTER_VERSIONS);
        let executable = std::fs::read(std::env::current_exe().unwrap()).unwrap();
        assert_eq!(Build::of(&executable).as_ref(), Some(Build::own()));
        let names = Capability::ALL.map(Capability::name).join(" ");
        assert_eq!(Capabilities::names(&executable), Some(names.as_str()));
        assert_eq!(Capabilities::of(&executable), Capabilities::own());
    }

    /// Builds a capability marker at run time. A string literal would put a second marker into the
    /// test binary. That could break `this_executable_describes_itself`, which searches that binary
    /// for the real marker.
    fn capability_marker(rest: &str) -> String {
        format!("{}{rest}", &black_box(CAPABILITIES)[..CAPABILITIES_PREFIX_BYTES])
    }

    #[test]
    fn the_capability_marker_overrides_old_strings_and_may_have_unknown_names() {
        let of = |rest: &str| {
            let file = format!("{OLD_LIVE_SETTINGS}{OLD_AUTOPILOT}\0{}", capability_marker(rest));
            Capabilities::of(file.as_bytes()).0
        };
        assert_eq!(of(";"), []);
        assert_eq!(of("leases-2 store-limit autopilots;"), [Capability::StoreLimit]);
        assert_eq!(of(&format!("\0{}", capability_marker("autopilot;"))), [Capability::Autopilot]);
        let too_long = format!("{};", "a".repeat(CAPABILITIES_BYTES_MAX + 1));
        for malformed in ["autopilot", "auto\0pilot;", &too_long] {
            let old = [Capability::LiveSettings, Capability::StoreLimit, Capability::Autopilot];
            assert_eq!(of(malformed), old, "the old texts count");
        }
    }

    #[test]
    fn a_binary_without_a_capability_marker_is_searched_for_old_strings() {
        let knows = |file: &str| {
            (knows_new_settings(file.as_bytes()), knows_newest_settings(file.as_bytes()))
        };
        assert_eq!(knows("paxos-build/1 version=0.1.0"), (false, false));
        assert_eq!(knows("paxos-settings/1 http;"), (true, false));
        assert_eq!(knows("paxos-settings/1 http;\0autopilot.dead_after"), (true, true));
    }

    #[test]
    fn a_missing_malformed_or_ambiguous_build_marker_is_refused() {
        let mark = |version: &str, versions: &str| {
            // Built at run time, so that the test binary has no extra marker in it.
            format!("{MARKER_PREFIX}{version} cluster-versions={versions};")
        };
        let both = [mark("0.2.0", "1-2"), "\0".to_owned(), mark("0.2.0", "1-2")].concat();
        let build = Build { version: "0.2.0".to_owned(), cluster_versions: (1, 2) };
        assert_eq!(Build::of(both.as_bytes()), Some(build));
        let two = [mark("0.2.0", "1-2"), mark("0.3.0", "1-2")].concat();
        let cut = mark("0.2.0", "1-2").replace(';', "");
        for other in [
            "",
            "\u{7f}ELF",
            MARKER_PREFIX,
            &two,
            &cut,
            &mark("", "1-2"),
            &mark("0.2.0", "2-1"),
            &mark("0.2.0", "1"),
            &mark("../../x", "1-2"),
        ] {
            assert_eq!(Build::of(other.as_bytes()), None, "{other:?}");
        }
    }

    #[test]
    fn only_cluster_versions_in_the_range_are_supported() {
        let build = Build { version: "0.2.0".to_owned(), cluster_versions: (2, 3) };
        let runs: Vec<u16> = (0..6).filter(|version| build.runs(*version)).collect();
        assert_eq!(runs, [2, 3]);
    }
}
