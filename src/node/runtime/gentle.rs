//! Threads for the large requests of clients, which leave the processors to the rest of the node.

/// A thread with this much more `nice` gets a ninth of the time that others get. So all that a
/// node runs at once count about as much as the one that applies a large slot.
#[cfg(target_os = "linux")]
const GENTLE_NICE: i32 = 10;

/// Does the work on a thread of its own, for a thread cannot take its priority back.
pub(crate) fn spawn_gently(name: &str, work: impl FnOnce() + Send + 'static) {
    let gently = move || {
        // On Linux this concerns the calling thread alone.
        #[cfg(target_os = "linux")]
        let _refused = rustix::process::nice(GENTLE_NICE);
        work();
    };
    // Without a thread the work is dropped, and with it the reply that its client waits for.
    let _thread = std::thread::Builder::new().name(name.into()).spawn(gently);
}
