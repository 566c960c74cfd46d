//! Low-priority threads for large client requests, so that these requests do not starve the node of
//! CPU.

/// The `nice` increment of a low-priority thread. It gives the thread one ninth of the CPU share of
/// a normal thread. A node limits the number of these threads, so all of them together get about as
/// much CPU as one normal thread.
#[cfg(target_os = "linux")]
const NICE_INCREMENT: i32 = 10;

/// Runs `work` on a new low-priority thread. A pooled thread is unsuitable, because an unprivileged
/// thread cannot raise its priority again after lowering it.
pub(crate) fn spawn_low_priority(name: &str, work: impl FnOnce() + Send + 'static) {
    let run = move || {
        // On Linux, `nice` affects only the calling thread. If it fails, the priority stays normal.
        #[cfg(target_os = "linux")]
        let _ = rustix::process::nice(NICE_INCREMENT);
        work();
    };
    // If the thread cannot be spawned, `work` is dropped without running, and so is the reply
    // callback that it owns. The client's request then fails or times out.
    let _thread = std::thread::Builder::new().name(name.into()).spawn(run);
}
