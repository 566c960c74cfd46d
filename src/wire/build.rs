//! The lines of text by which an executable describes itself, so that a controller can judge a
//! program for another architecture without running it.
//!
//! The first line has the version and the cluster versions; the second lists capabilities. Both are
//! found by searching the file's bytes, so no executable format has to be parsed. The cost: the
//! whole file is read.

pub(crate) use crate::store::versions::COORDINATION_VERSION;
pub use crate::store::versions::SNAPSHOTS_VERSION;
use memchr::memmem;
use std::hint::black_box;
use std::sync::LazyLock;

/// The first line. Its form is fixed: released controllers refuse a longer one. A test compares the
/// cluster versions with [`CLUSTER_VERSIONS`].
static MARK: &str =
    concat!("paxos-build/1 version=", env!("CARGO_PKG_VERSION"), " cluster-versions=1-6;");

/// The second line: a word for each [`Capability`]. Readers ignore words that they do not know.
static CAPABILITIES: &str = "paxos-supports/1 live-settings store-limit autopilot history \
                             log-file history-keep leader limits dials-out;";

/// The length of the second line's prefix, with its space.
const CAPABILITIES_PREFIX_BYTES: usize = 17;

/// No second line is longer.
const CAPABILITIES_BYTES_MAX: usize = 4096;

/// Stands for [`Capability::LiveSettings`] in programs without the second line. Their controllers
/// search for it, so every later program must contain it too.
static OLD_LIVE_SETTINGS: &str = "paxos-settings/1 http;";

/// The same for [`Capability::StoreLimit`] and [`Capability::Autopilot`]: the name of a setting.
static OLD_AUTOPILOT: &str = "autopilot.dead_after";

/// The prefix of the first line.
const BEGINNING: &str = "paxos-build/1 version=";

/// No first line is longer.
const MARK_BYTES_MAX: usize = 128;

/// The oldest and the newest cluster version that this source can run. The cluster version stands
/// in the log, and what an older program would not understand is written only once all members run
/// programs that do, and the cluster version was raised.
pub const CLUSTER_VERSIONS: (u16, u16) = (1, crate::store::versions::NEWEST);

/// Something that a program supports, whatever the cluster version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Capability {
    /// It accepts more settings than the first release, such as `http`, and reloads them.
    LiveSettings,
    /// It accepts the setting `store_bytes_max`.
    StoreLimit,
    /// It accepts the settings under `autopilot`.
    Autopilot,
    /// It accepts the setting `history_bytes_max`.
    History,
    /// It accepts the setting `log_file_bytes_max`.
    LogFile,
    /// It accepts the setting `history_keep`.
    HistoryKeep,
    /// It accepts the settings under `leader`.
    Leader,
    /// It accepts the settings `quotas` and `limits`.
    Limits,
    /// It accepts the setting `dials_out`, and asks such nodes to call back.
    DialsOut,
}

impl Capability {
    const ALL: [Capability; 9] = [
        Self::LiveSettings,
        Self::StoreLimit,
        Self::Autopilot,
        Self::History,
        Self::LogFile,
        Self::HistoryKeep,
        Self::Leader,
        Self::Limits,
        Self::DialsOut,
    ];

    /// Its word in the second line. A released word never changes.
    fn word(self) -> &'static str {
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
        }
    }

    /// The text that shows it in a program without the second line.
    fn old_text(self) -> Option<&'static str> {
        black_box(match self {
            Self::LiveSettings => Some(OLD_LIVE_SETTINGS),
            Self::StoreLimit | Self::Autopilot => Some(OLD_AUTOPILOT),
            Self::History
            | Self::LogFile
            | Self::HistoryKeep
            | Self::Leader
            | Self::Limits
            | Self::DialsOut => None,
        })
    }
}

/// What a program supports; by default nothing, like the first release.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Capabilities(Vec<Capability>);

impl Capabilities {
    /// Those of this program.
    pub(crate) fn own() -> Capabilities {
        Capabilities(Capability::ALL.to_vec())
    }

    /// Those of an executable: from its second line, or from the old texts if it has none.
    pub(crate) fn of(executable: &[u8]) -> Capabilities {
        let listed = Self::words(executable);
        let is_supported = |capability: &Capability| match listed {
            Some(words) => words.split(' ').any(|word| word == capability.word()),
            None => {
                let text = capability.old_text();
                text.is_some_and(|text| memmem::find(executable, text.as_bytes()).is_some())
            }
        };
        Capabilities(Capability::ALL.into_iter().filter(is_supported).collect())
    }

    pub(crate) fn has(&self, capability: Capability) -> bool {
        self.0.contains(&capability)
    }

    /// The words of the second line, if there is a well-formed one.
    fn words(executable: &[u8]) -> Option<&str> {
        // Taken from the line itself. That keeps the line in the executable, and avoids a second
        // copy of the prefix, which other strings would follow.
        let prefix = &black_box(CAPABILITIES).as_bytes()[..CAPABILITIES_PREFIX_BYTES];
        let is_plain = |byte: &&u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b' ');
        memmem::find_iter(executable, prefix).find_map(|place| {
            let rest = &executable[place + prefix.len()..];
            let end = rest.iter().take(CAPABILITIES_BYTES_MAX).take_while(is_plain).count();
            std::str::from_utf8(&rest[..end]).ok().filter(|_| rest.get(end) == Some(&b';'))
        })
    }
}

/// Whether a program accepts settings that the first release does not know.
pub fn knows_new_settings(executable: &[u8]) -> bool {
    Capabilities::of(executable).has(Capability::LiveSettings)
}

/// Whether a program accepts the settings of the store's limit and of the autopilot.
pub fn knows_newest_settings(executable: &[u8]) -> bool {
    let capabilities = Capabilities::of(executable);
    capabilities.has(Capability::StoreLimit) && capabilities.has(Capability::Autopilot)
}

/// The content of the first line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Build {
    /// Such as `0.2.0`.
    pub version: String,
    /// The oldest and the newest cluster version that it can run.
    pub cluster_versions: (u16, u16),
}

static OWN: LazyLock<Build> = LazyLock::new(|| {
    // Read from the executable's data, so that the compiler cannot drop the line.
    Build::read(black_box(MARK).as_bytes()).expect("the line is one of ours")
});

impl Build {
    /// This program's.
    pub fn own() -> &'static Build {
        &OWN
    }

    /// Reads the first line of an executable; none if it has no such line, or two that differ.
    pub fn of(executable: &[u8]) -> Option<Build> {
        let mut found = None;
        let mut rest = executable;
        while let Some(place) = memmem::find(rest, BEGINNING.as_bytes()) {
            let build = Build::read(&rest[place..]);
            rest = &rest[place + BEGINNING.len()..];
            match (&found, build) {
                (None, Some(build)) => found = Some(build),
                (Some(other), Some(build)) if *other != build => return None,
                _ => {}
            }
        }
        found
    }

    /// Reads a line at the start of these bytes.
    fn read(bytes: &[u8]) -> Option<Build> {
        let bytes = bytes.get(..bytes.len().min(MARK_BYTES_MAX))?;
        let end = bytes.iter().position(|byte| *byte == b';')?;
        let line = std::str::from_utf8(&bytes[..end]).ok()?.strip_prefix(BEGINNING)?;
        let (version, versions) = line.split_once(" cluster-versions=")?;
        let (oldest, newest) = versions.split_once('-')?;
        let cluster_versions = (oldest.parse().ok()?, newest.parse().ok()?);
        let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '+');
        let sound = !version.is_empty()
            && version.chars().all(plain)
            && cluster_versions.0 <= cluster_versions.1;
        sound.then(|| Build { version: version.to_owned(), cluster_versions })
    }

    /// Whether it can run in a cluster of this version.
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
        let words = Capability::ALL.map(Capability::word).join(" ");
        assert_eq!(Capabilities::words(&executable), Some(words.as_str()));
        assert_eq!(Capabilities::of(&executable), Capabilities::own());
    }

    /// A second line with this rest, assembled so that the test's executable does not contain it.
    fn second_line(rest: &str) -> String {
        format!("{}{rest}", &black_box(CAPABILITIES)[..CAPABILITIES_PREFIX_BYTES])
    }

    #[test]
    fn the_second_line_overrides_the_old_texts_and_may_have_unknown_words() {
        let of = |rest: &str| {
            let file = format!("{OLD_LIVE_SETTINGS}{OLD_AUTOPILOT}\0{}", second_line(rest));
            Capabilities::of(file.as_bytes()).0
        };
        assert_eq!(of(";"), []);
        assert_eq!(of("leases-2 store-limit autopilots;"), [Capability::StoreLimit]);
        assert_eq!(of(&format!("\0{}", second_line("autopilot;"))), [Capability::Autopilot]);
        let too_long = format!("{};", "a".repeat(CAPABILITIES_BYTES_MAX + 1));
        for malformed in ["autopilot", "auto\0pilot;", &too_long] {
            let old = [Capability::LiveSettings, Capability::StoreLimit, Capability::Autopilot];
            assert_eq!(of(malformed), old, "the old texts count");
        }
    }

    #[test]
    fn a_program_without_the_second_line_is_searched_for_the_old_texts() {
        let knows = |file: &str| {
            (knows_new_settings(file.as_bytes()), knows_newest_settings(file.as_bytes()))
        };
        assert_eq!(knows("paxos-build/1 version=0.1.0"), (false, false));
        assert_eq!(knows("paxos-settings/1 http;"), (true, false));
        assert_eq!(knows("paxos-settings/1 http;\0autopilot.dead_after"), (true, true));
    }

    #[test]
    fn a_missing_malformed_or_ambiguous_first_line_is_refused() {
        let mark = |version: &str, versions: &str| {
            // Assembled here, so that the test's executable does not contain it.
            format!("{BEGINNING}{version} cluster-versions={versions};")
        };
        let both = [mark("0.2.0", "1-2"), "\0".to_owned(), mark("0.2.0", "1-2")].concat();
        let build = Build { version: "0.2.0".to_owned(), cluster_versions: (1, 2) };
        assert_eq!(Build::of(both.as_bytes()), Some(build));
        let two = [mark("0.2.0", "1-2"), mark("0.3.0", "1-2")].concat();
        let cut = mark("0.2.0", "1-2").replace(';', "");
        for other in [
            "",
            "\u{7f}ELF",
            BEGINNING,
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
