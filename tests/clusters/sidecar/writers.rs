//! Keeps writing through a sidecar while a test injects faults.

use super::Sidecar;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use support::poll_until;

/// Writes unique keys under `w/` from several threads until `faults` returns. Every write must
/// succeed. `faults` receives the count of writes so far, for [`wait_for_writes`]. Returns the
/// written keys with their revisions.
pub fn write_during(sidecar: &Sidecar, faults: impl FnOnce(&AtomicU64)) -> Vec<(String, u64)> {
    const WRITERS: usize = 4;
    let (stop, count) = (AtomicBool::new(false), AtomicU64::new(0));
    std::thread::scope(|scope| {
        let writers = (0..WRITERS).map(|writer| {
            let (stop, count) = (&stop, &count);
            scope.spawn(move || {
                let mut acknowledged = Vec::new();
                for number in 0.. {
                    if stop.load(Ordering::Relaxed) {
                        return acknowledged;
                    }
                    let key = format!("w/{writer}/{number}");
                    let target = format!("PUT /v1/kv/{key}?timeout=20s");
                    let id = format!("idempotency-key: {key}\r\n");
                    let written = sidecar.request_with(&target, &id, b"v").expect(200);
                    acknowledged.push((key, written.json()["revision"].as_u64().unwrap()));
                    count.fetch_add(1, Ordering::Relaxed);
                }
                unreachable!("the range is unbounded")
            })
        });
        let writers: Vec<_> = writers.collect();
        faults(&count);
        stop.store(true, Ordering::Relaxed);
        writers.into_iter().flat_map(|writer| writer.join().unwrap()).collect()
    })
}

/// Waits until `more` additional writes have been acknowledged.
pub fn wait_for_writes(count: &AtomicU64, more: u64) {
    let goal = count.load(Ordering::Relaxed) + more;
    poll_until("more writes succeed", || (count.load(Ordering::Relaxed) >= goal).then_some(()));
}
