//! Temporary files for parsers that take a path. Each thread has its own directory, which is in
//! memory if possible and is removed when the thread exits.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

/// An in-memory file system, on systems that have it.
const IN_MEMORY: &str = "/dev/shm";

struct Scratch(PathBuf);

impl Scratch {
    fn new() -> Scratch {
        static MADE: AtomicU64 = AtomicU64::new(0);
        let place = match Path::new(IN_MEMORY).is_dir() {
            true => PathBuf::from(IN_MEMORY),
            false => std::env::temp_dir(),
        };
        let number = MADE.fetch_add(1, Ordering::Relaxed);
        let directory = place.join(format!("paxos-fuzz-{}-{number}", std::process::id()));
        std::fs::create_dir_all(&directory).expect("the scratch directory can be made");
        Scratch(directory)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // A crash leaves only a few kilobytes behind, in a directory named after the PID.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// Writes `text` to the file `name`, and calls `use_it` with the file's directory.
pub fn with_file<T>(name: &str, text: &[u8], use_it: impl FnOnce(&Path) -> T) -> T {
    thread_local! {
        static SCRATCH: Scratch = Scratch::new();
    }
    SCRATCH.with(|scratch| {
        std::fs::write(scratch.0.join(name), text).expect("the scratch file can be written");
        use_it(&scratch.0)
    })
}
