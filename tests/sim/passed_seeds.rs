//! The file that records which seeds have passed, so that `--resume` can skip them.
//!
//! Each line has the form `BUILD SCENARIO FIRST END`, and means that every seed in `FIRST..END`
//! passed. The suffix `whole` means that the checks on the totals of the range's statistics passed
//! too. `BUILD` is a hash of the executable, because the same seed may behave differently in
//! another build.

use sha2::{Digest as _, Sha256};
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

/// The seeds that have passed in one build and one scenario.
#[derive(Clone)]
pub struct PassedSeeds {
    file: Arc<File>,
    /// The `BUILD SCENARIO` prefix of the relevant lines.
    key: String,
    /// The seed ranges of earlier runs, sorted by first seed. The flag is set if the checks
    /// on the totals passed too.
    earlier: Vec<(Range<u64>, bool)>,
}

impl PassedSeeds {
    /// Opens the file `finished` in the executable's directory. Earlier runs are loaded only if
    /// `resume` is set.
    pub fn open_next_to_executable(scenario: &str, resume: bool) -> Result<PassedSeeds, String> {
        let unreadable = |error| format!("cannot read this program to identify its build: {error}");
        let program = std::env::current_exe().map_err(unreadable)?;
        let hash = Sha256::digest(std::fs::read(&program).map_err(unreadable)?);
        let build: String = hash[..8].iter().map(|byte| format!("{byte:02x}")).collect();
        let path = program.with_file_name("finished");
        PassedSeeds::open(&path, format!("{build} {scenario} "), resume).map_err(|error| {
            format!("cannot open {}: {error}; run a copy in a folder of yours", path.display())
        })
    }

    fn open(path: &Path, key: String, resume: bool) -> io::Result<PassedSeeds> {
        let mut file = File::options().create(true).read(true).append(true).open(path)?;
        let mut text = String::new();
        if resume {
            file.read_to_string(&mut text)?;
        }
        let parse = |line: &str| {
            let mut fields = line.strip_prefix(&key)?.split(' ');
            let range = fields.next()?.parse().ok()?..fields.next()?.parse().ok()?;
            Some((range, fields.next() == Some("whole")))
        };
        let mut earlier: Vec<(Range<u64>, bool)> = text.lines().filter_map(parse).collect();
        earlier.sort_by_key(|(range, _)| range.start);
        Ok(PassedSeeds { file: Arc::new(file), key, earlier })
    }

    /// Returns whether each of these seeds passed in an earlier run.
    pub fn has_each_passed(&self, seeds: &Range<u64>) -> bool {
        covers(self.earlier.iter().map(|(range, _)| range), seeds)
    }

    /// Returns whether all these seeds belong to earlier runs that also passed the checks
    /// on their totals.
    pub fn has_passed_with_totals(&self, seeds: &Range<u64>) -> bool {
        let with_totals = self.earlier.iter().filter(|(_, with_totals)| *with_totals);
        covers(with_totals.map(|(range, _)| range), seeds)
    }

    pub fn record_each_passed(&self, seeds: &Range<u64>) {
        self.add(seeds, "");
    }

    pub fn record_passed_with_totals(&self, seeds: &Range<u64>) {
        self.add(seeds, " whole");
    }

    fn add(&self, seeds: &Range<u64>, suffix: &str) {
        let line = format!("{}{} {}{suffix}\n", self.key, seeds.start, seeds.end);
        if let Err(error) = (&*self.file).write_all(line.as_bytes()) {
            eprintln!("cannot record seeds {seeds:?}, so --resume will repeat them: {error}");
        }
    }
}

/// Returns whether the ranges, which are sorted by their start, together contain all `seeds`.
fn covers<'a>(sorted: impl Iterator<Item = &'a Range<u64>>, seeds: &Range<u64>) -> bool {
    let extend = |next_seed: u64, range: &Range<u64>| {
        if range.contains(&next_seed) { range.end } else { next_seed }
    };
    sorted.fold(seeds.start, extend) >= seeds.end
}

/// Tests that are registered in `catalog.rs`, because this binary has its own test harness.
pub mod tests {
    use super::*;

    pub fn ranges_count_only_for_their_build_and_scenario() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("finished");
        let open = |key: &str, resume| PassedSeeds::open(&path, key.to_owned(), resume).unwrap();
        // The keys stand for the builds `a` and `b`, and the scenarios `x` and `y`.
        let first = open("a x ", false);
        first.record_each_passed(&(30..40));
        first.record_each_passed(&(10..20));
        first.record_passed_with_totals(&(0..10));
        let resumed = open("a x ", true);
        assert!(resumed.has_each_passed(&(5..20)) && !resumed.has_each_passed(&(5..35)));
        assert!(resumed.has_passed_with_totals(&(0..10)));
        assert!(!resumed.has_passed_with_totals(&(0..11)));
        for other in [open("b x ", true), open("a y ", true), open("a x ", false)] {
            assert!(!other.has_each_passed(&(0..1)));
        }
    }
}
