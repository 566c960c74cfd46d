//! The *build marker*: a string in the executable that holds the release version and the supported
//! cluster versions. It lets the controller (`paxos-ctl`) check a binary without running it, even a
//! binary for another architecture.
//!
//! The marker is found by searching the file's bytes. This means reading the whole file, but avoids
//! parsing any executable format.

use memchr::memmem;
pub use paxos_ssh_core::store::versions::COORDINATION_VERSION;
pub use paxos_ssh_core::store::versions::SERVING_VERSION;
pub use paxos_ssh_core::store::versions::SNAPSHOTS_VERSION;
use std::hint::black_box;
use std::io::{self, Read};
use std::sync::LazyLock;

/// The build marker. No fields can be added to it, because existing releases of `paxos-ctl` would
/// reject the marker. A test checks that its cluster versions match [`CLUSTER_VERSIONS`].
static BUILD_MARKER: &str =
    concat!("paxos-build/1 version=", env!("CARGO_PKG_VERSION"), " cluster-versions=1-9;");

/// The oldest release whose nodes, sidecars and controller work together with this release.
pub const OLDEST_RELEASE: &str = "0.7.0";

/// The prefix of the build marker.
const MARKER_PREFIX: &str = "paxos-build/1 version=";

/// The maximum length of a build marker.
const MARKER_BYTES_MAX: usize = 128;

/// How much of an executable is searched at a time. A chunk fits in the CPU's cache.
const CHUNK_BYTES: usize = 64 << 10;

/// The oldest and the newest cluster version that this build supports.
///
/// The cluster version is stored in the replicated log, and determines which formats nodes may
/// write. A new format is used only after all members have been upgraded and the cluster version
/// has been raised.
pub const CLUSTER_VERSIONS: (u16, u16) = (1, paxos_ssh_core::store::versions::NEWEST);

/// Returns whether `version`, such as `0.5.0`, is a release before [`OLDEST_RELEASE`].
pub fn is_too_old(version: &str) -> bool {
    let series = |version: &str| {
        let mut numbers = version.split('.').map(str::parse::<u32>);
        Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
    };
    series(version).is_some_and(|found| Some(found) < series(OLDEST_RELEASE))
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
    // Use the string at run time, so that the compiler cannot optimise it out of the binary.
    Build::read(black_box(BUILD_MARKER).as_bytes()).expect("this binary's build marker is valid")
});

impl Build {
    /// Returns the build marker of this binary.
    #[inline]
    pub fn own() -> &'static Build {
        &OWN
    }

    /// Reads an executable to its end, and returns its build marker. Returns `None` if there is no
    /// valid marker, or if there are two different markers. Every byte is also passed to `visit`.
    pub fn of(
        mut executable: impl Read,
        mut visit: impl FnMut(&[u8]),
    ) -> io::Result<Option<Build>> {
        let mut found = None;
        let mut is_ambiguous = false;
        let mut window = vec![0; MARKER_BYTES_MAX + CHUNK_BYTES];
        // The window starts with the end of the previous chunk, where a marker may have begun.
        let mut kept = 0;
        loop {
            let end = kept + executable.read(&mut window[kept..])?;
            if end == kept {
                break;
            }
            visit(&window[kept..end]);
            for offset in memmem::find_iter(&window[..end], MARKER_PREFIX) {
                let Some(build) = Build::read(&window[offset..end]) else { continue };
                if found.as_ref().is_some_and(|earlier| *earlier != build) {
                    is_ambiguous = true;
                }
                found = Some(build);
            }
            kept = end.min(MARKER_BYTES_MAX);
            window.copy_within(end - kept..end, 0);
        }
        if is_ambiguous {
            return Ok(None);
        }
        Ok(found)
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

    fn build_of(executable: &[u8]) -> Option<Build> {
        Build::of(executable, |_| {}).unwrap()
    }

    #[test]
    fn a_marker_is_found_wherever_a_read_ends() {
        let bytes = [&[0; 200], BUILD_MARKER.as_bytes(), &[0; 200]].concat();
        for cut in 0..bytes.len() {
            let (first, second) = bytes.split_at(cut);
            let mut visited = Vec::new();
            let found = Build::of(first.chain(second), |chunk| visited.extend_from_slice(chunk));
            assert_eq!(found.unwrap().as_ref(), Some(Build::own()), "cut at byte {cut}");
            assert_eq!(visited, bytes, "cut at byte {cut}");
        }
    }

    #[test]
    fn this_executable_describes_itself() {
        assert_eq!(Build::own().version, env!("CARGO_PKG_VERSION"));
        assert_eq!(Build::own().cluster_versions, CLUSTER_VERSIONS);
        let executable = std::fs::read(std::env::current_exe().unwrap()).unwrap();
        assert_eq!(build_of(&executable).as_ref(), Some(Build::own()));
    }

    #[test]
    fn releases_are_compared_by_their_numbers() {
        for old in ["0.1.0", "0.6.0", "0.6.12-rc1"] {
            assert!(is_too_old(old), "{old}");
        }
        for supported in [OLDEST_RELEASE, "0.7.1", "0.10.0", "1.0.0", env!("CARGO_PKG_VERSION")] {
            assert!(!is_too_old(supported), "{supported}");
        }
    }

    #[test]
    fn a_missing_malformed_or_ambiguous_build_marker_is_refused() {
        let mark = |version: &str, versions: &str| {
            // Built at run time, so that the test binary has no extra marker in it.
            format!("{MARKER_PREFIX}{version} cluster-versions={versions};")
        };
        let both = [mark("0.2.0", "1-2"), "\0".to_owned(), mark("0.2.0", "1-2")].concat();
        let build = Build { version: "0.2.0".to_owned(), cluster_versions: (1, 2) };
        assert_eq!(build_of(both.as_bytes()), Some(build));
        let two = [mark("0.2.0", "1-2"), mark("0.3.0", "1-2")];
        let cut = mark("0.2.0", "1-2").replace(';', "");
        for other in [
            "",
            "\u{7f}ELF",
            MARKER_PREFIX,
            &two.concat(),
            &two.join(&"\0".repeat(2 * CHUNK_BYTES)),
            &cut,
            &mark("", "1-2"),
            &mark("0.2.0", "2-1"),
            &mark("0.2.0", "1"),
            &mark("../../x", "1-2"),
        ] {
            assert_eq!(build_of(other.as_bytes()), None, "{other:?}");
        }
    }

    #[test]
    fn only_cluster_versions_in_the_range_are_supported() {
        let build = Build { version: "0.2.0".to_owned(), cluster_versions: (2, 3) };
        let runs: Vec<u16> = (0..6).filter(|version| build.runs(*version)).collect();
        assert_eq!(runs, [2, 3]);
    }
}
