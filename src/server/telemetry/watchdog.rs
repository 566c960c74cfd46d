//! Detects stalled loops in this process.
//!
//! Each critical loop registers under a name and calls [`Beat::busy`] at the start of every
//! iteration. The loop is stalled if an iteration exceeds its time limit. Before waiting
//! indefinitely for work, a loop calls [`Beat::idle`], so that the wait does not count as a stall.
//! Each call costs one clock read and one atomic store, which is cheap enough for the node's event
//! loop.
//!
//! A dedicated thread checks all loops every [`LOOK_EVERY`], so detection works even if the async
//! runtime or the event loop is blocked. Logging may be blocked too, so each stall is published
//! through [`Watchdog::stalls`] before it is logged.
//!
//! The watchdog only reports stalls and never exits the process. A stalled loop may recover, for
//! example after a disk hang, and exiting would turn a slow node into a dead node. An external
//! supervisor can see the stall in the node's health and decide to restart the node.

use super::metrics::LoopMetrics;
use paxos_ssh_interface::advice::rounded;
use paxos_ssh_interface::log::{error, warn};
use std::fmt;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The interval between checks. It is short enough to report stalls promptly, and long enough that
/// the checks cost almost nothing.
pub const LOOK_EVERY: Duration = Duration::from_millis(250);

/// If the watchdog thread itself wakes up at least this late, it assumes that the whole process was
/// paused. The process may have been stopped or suspended, or the machine may be overloaded. Such a
/// pause does not count as a stall of any loop.
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// The interval at which a continuing stall is logged again, as an error, so that it is not buried
/// among old log lines.
pub const STUCK_LONG: Duration = Duration::from_secs(60);

/// The number of bits in `Loop::iteration` that hold the `Work`. The remaining bits hold a time in
/// microseconds, with a range of two thousand years.
const WORK_BITS: u32 = 8;

/// The current activity of a loop. It is an enum so that it fits in eight bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Work {
    /// Waits indefinitely for work. An idle loop never counts as stalled.
    Idle,
    /// Waits for the next event, with a timeout.
    Waiting,
    /// Handles events from the node's disk, clock and connections.
    News,
    /// Handles a peer's message.
    Message,
    /// Handles a client's request.
    Request,
    /// Runs a tick of the protocol.
    Ticking,
    /// Sends the messages and responses produced by a batch of events.
    Answering,
    /// Publishes the node's status and log lines.
    Publishing,
    /// Writes a block of the log.
    Writing,
    /// Makes the log durable.
    Syncing,
    /// Begins a new segment of the log.
    NewSegment,
    /// Reads the log for a peer.
    Reading,
    /// Writes or reads a chunk of a snapshot.
    Snapshot,
    /// Waits for free disk space.
    NoRoom,
    /// Connects to a peer.
    Dialling,
    /// Sends frames to a peer.
    Sending,
    /// Accepts a connection.
    Admitting,
    /// Waits for a connection to close, because the connection limit has been reached.
    Crowded,
    /// Backs off after failing to accept a connection.
    Pausing,
    /// Panicked. The loop does not run again.
    Panicked,
}

impl Work {
    const ALL: [Work; 20] = [
        Work::Idle,
        Work::Waiting,
        Work::News,
        Work::Message,
        Work::Request,
        Work::Ticking,
        Work::Answering,
        Work::Publishing,
        Work::Writing,
        Work::Syncing,
        Work::NewSegment,
        Work::Reading,
        Work::Snapshot,
        Work::NoRoom,
        Work::Dialling,
        Work::Sending,
        Work::Admitting,
        Work::Crowded,
        Work::Pausing,
        Work::Panicked,
    ];

    /// Returns a description of the activity, worded to follow "while" in a message.
    pub fn describe(self) -> &'static str {
        match self {
            Work::Idle => "waiting for work",
            Work::Waiting => "waiting for the next event",
            Work::News => "handling disk, clock and link events",
            Work::Message => "handling a peer's message",
            Work::Request => "handling a client's request",
            Work::Ticking => "running the protocol's timers",
            Work::Answering => "sending the messages and responses of a batch",
            Work::Publishing => "publishing its status",
            Work::Writing => "writing a block of the log",
            Work::Syncing => "syncing the log to disk",
            Work::NewSegment => "starting a new log segment",
            Work::Reading => "reading the log for a peer",
            Work::Snapshot => "writing or reading a part of a snapshot",
            Work::NoRoom => "waiting for free disk space",
            Work::Dialling => "connecting to the peer",
            Work::Sending => "sending to a peer that is not reading",
            Work::Admitting => "accepting a connection",
            Work::Crowded => {
                "waiting for a connection to close, because the connection limit is reached"
            }
            Work::Pausing => "pausing after failing to accept a connection",
            Work::Panicked => "unwinding from a panic; the loop will not run again",
        }
    }
}

/// The parameters of a monitored loop.
#[derive(Debug, Clone)]
pub struct Watched {
    /// The loop's name in `paxos status`, metrics and log lines.
    pub name: String,
    /// The time limit for one iteration.
    pub limit: Duration,
    /// What an operator should do when the loop stalls.
    pub next: &'static str,
}

/// A stalled loop.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stall {
    /// The loop's name.
    pub name: String,
    /// How long the current iteration has been running.
    pub lasts: Duration,
    /// The loop's current activity.
    pub work: Work,
    /// Advice for the operator.
    pub next: &'static str,
}

#[derive(Debug)]
struct Loop {
    watched: Watched,
    /// The start time of the current iteration in microseconds, and the current `Work`. They are
    /// packed into one integer so that they can be read together atomically.
    iteration: AtomicU64,
}

impl Loop {
    fn iteration(&self) -> (Duration, Work) {
        let iteration = self.iteration.load(Ordering::Relaxed);
        let work = usize::try_from(iteration & ((1 << WORK_BITS) - 1)).unwrap_or(0);
        (Duration::from_micros(iteration >> WORK_BITS), Work::ALL[work])
    }

    fn set(&self, now: Duration, work: Work) {
        let micros = u64::try_from(now.as_micros()).unwrap_or(u64::MAX);
        self.iteration.store((micros << WORK_BITS) | work as u64, Ordering::Relaxed);
    }
}

/// A loop that was stalled at the last check.
struct StalledLoop {
    looped: Arc<Loop>,
    /// The start time of the stalled iteration.
    since: Duration,
    work: Work,
    /// The length of the stall when it was last logged.
    last_logged: Duration,
}

/// An event that a check detected.
#[derive(Debug, PartialEq, Eq)]
enum StallEvent {
    /// The whole process was paused for the given duration.
    Paused(Duration),
    /// A loop has stalled.
    Stalled(Stall),
    /// A loop has remained stalled for another [`STUCK_LONG`].
    Stuck(Stall),
    /// A stalled loop has recovered or exited. `stood` is how long the stall lasted.
    Recovered { name: String, stood: Duration },
}

#[derive(Default)]
struct WatchdogState {
    loops: Vec<Arc<Loop>>,
    stalled: Vec<StalledLoop>,
    last_check: Option<Duration>,
    /// When the last process-wide pause ended (see [`PAUSE_MIN`]). For an iteration that started
    /// earlier, the time limit is counted from this moment.
    awake_since: Duration,
}

struct Shared {
    clock: Box<dyn Fn() -> Duration + Send + Sync>,
    state: Mutex<WatchdogState>,
    metrics: LoopMetrics,
}

/// Tracks the progress of a node's loops. Clones share the same state.
#[derive(Clone)]
pub struct Watchdog {
    shared: Arc<Shared>,
}

impl fmt::Debug for Watchdog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watchdog").finish_non_exhaustive()
    }
}

impl Default for Watchdog {
    /// Creates a watchdog whose metrics are not exported.
    fn default() -> Watchdog {
        Watchdog::new(LoopMetrics::default())
    }
}

impl Watchdog {
    /// Creates a watchdog that uses the system's monotonic clock.
    pub fn new(metrics: LoopMetrics) -> Watchdog {
        let started = Instant::now();
        Watchdog::with_clock(metrics, move || started.elapsed())
    }

    /// Creates a watchdog that uses `clock`, which must not go backwards.
    pub fn with_clock(
        metrics: LoopMetrics,
        clock: impl Fn() -> Duration + Send + Sync + 'static,
    ) -> Watchdog {
        let shared = Shared { clock: Box::new(clock), state: Mutex::default(), metrics };
        Watchdog { shared: Arc::new(shared) }
    }

    /// Registers a loop, initially idle. The loop is monitored until the returned `Beat` is
    /// dropped.
    pub fn watch(&self, watched: Watched) -> Beat {
        self.shared.metrics.init_series(&watched.name);
        let looped = Arc::new(Loop { watched, iteration: AtomicU64::new(0) });
        looped.set(self.now(), Work::Idle);
        self.state().loops.push(Arc::clone(&looped));
        Beat { looped, watchdog: self.clone() }
    }

    /// Returns the loops that were stalled at the last check, longest stall first.
    pub fn stalls(&self) -> Vec<Stall> {
        let now = self.now();
        self.state().stalled.iter().map(|stalled| stalled.stall(now)).collect()
    }

    /// Starts the thread that checks the loops. It runs until the returned `Watcher` is dropped.
    ///
    /// # Errors
    /// Fails if the thread cannot be started.
    pub fn start(&self) -> io::Result<Watcher> {
        self.begin();
        let stop = Arc::new((Mutex::new(false), Condvar::new()));
        let watchdog = self.clone();
        let stopping = Arc::clone(&stop);
        let thread = std::thread::Builder::new().name("watchdog".to_owned());
        let thread = thread.spawn(move || {
            while !wait_for_stop(&stopping) {
                watchdog.check();
            }
        })?;
        Ok(Watcher { stop, thread: Some(thread) })
    }

    /// Initialises `last_check`. A pause of the whole process is detected as a long gap since
    /// `last_check`, so without this call the first check could not detect a pause.
    fn begin(&self) {
        let now = self.now();
        self.state().last_check = Some(now);
    }

    fn now(&self) -> Duration {
        (self.shared.clock)()
    }

    fn state(&self) -> MutexGuard<'_, WatchdogState> {
        // Ignore poisoning, because the watchdog must keep working after a panic elsewhere.
        self.shared.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Checks every loop once. Updates the list of stalls and the metrics before logging anything.
    fn check(&self) {
        for change in self.changes() {
            log(&change);
        }
    }

    fn changes(&self) -> Vec<StallEvent> {
        let now = self.now();
        let mut state = self.state();
        let mut changes = Vec::new();
        let slept =
            state.last_check.map_or(Duration::ZERO, |last_check| now.saturating_sub(last_check));
        state.last_check = Some(now);
        if slept >= LOOK_EVERY + PAUSE_MIN {
            state.awake_since = now;
            changes.push(StallEvent::Paused(slept));
        }

        // A stall is over once the loop is idle or has started another iteration.
        state.stalled.retain_mut(|stalled| {
            let (since, work) = stalled.looped.iteration();
            stalled.work = work;
            if work == Work::Panicked || (since == stalled.since && work != Work::Idle) {
                return true;
            }
            let name = stalled.looped.watched.name.clone();
            changes.push(StallEvent::Recovered { name, stood: now.saturating_sub(stalled.since) });
            false
        });

        let WatchdogState { loops, stalled, awake_since, .. } = &mut *state;
        // Find the loops that have stalled since the last check.
        for looped in loops {
            let (since, work) = looped.iteration();
            let known = stalled.iter().any(|stalled| Arc::ptr_eq(&stalled.looped, looped));
            let took = now.saturating_sub(since.max(*awake_since));
            let is_late = took > looped.watched.limit || work == Work::Panicked;
            if known || work == Work::Idle || !is_late {
                continue;
            }
            let found = StalledLoop {
                looped: Arc::clone(looped),
                since,
                work,
                last_logged: Duration::ZERO,
            };
            changes.push(StallEvent::Stalled(found.stall(now)));
            self.shared.metrics.stalls(&looped.watched.name).inc();
            stalled.push(found);
        }

        // Report each long stall again every `STUCK_LONG`.
        for stalled in &mut *stalled {
            let stall = stalled.stall(now);
            if stall.lasts >= stalled.last_logged + STUCK_LONG {
                stalled.last_logged = stall.lasts;
                changes.push(StallEvent::Stuck(stall));
            }
        }
        stalled.sort_by_key(|stalled| stalled.since);
        let count = i64::try_from(stalled.len()).unwrap_or(i64::MAX);
        self.shared.metrics.stalled.set(count);
        changes
    }
}

impl StalledLoop {
    fn stall(&self, now: Duration) -> Stall {
        let Watched { name, next, .. } = &self.looped.watched;
        let lasts = now.saturating_sub(self.since);
        Stall { name: name.clone(), lasts, work: self.work, next }
    }
}

fn log(change: &StallEvent) {
    match change {
        StallEvent::Paused(slept) => warn!(
            slept = %rounded(*slept),
            "the whole process stalled: it was stopped or suspended, or the machine is \
             overloaded; check the machine's load"
        ),
        StallEvent::Stalled(Stall { name, lasts, work, next }) => {
            let doing = work.describe();
            warn!(loop_name = name, since = %rounded(*lasts), doing, next, "a loop is blocked");
        }
        StallEvent::Stuck(Stall { name, lasts, work, next }) => {
            let doing = work.describe();
            error!(
                loop_name = name, since = %rounded(*lasts), doing, next,
                "a loop is still blocked; the process keeps running in case it recovers"
            );
        }
        StallEvent::Recovered { name, stood } => {
            warn!(loop_name = name, stood = %rounded(*stood), "a blocked loop is running again");
        }
    }
}

/// Waits for the next check. Returns whether the thread must stop.
fn wait_for_stop(stop: &(Mutex<bool>, Condvar)) -> bool {
    let (stopping, changed) = stop;
    let stopping = stopping.lock().unwrap_or_else(PoisonError::into_inner);
    let waited = changed.wait_timeout_while(stopping, LOOK_EVERY, |stopping| !*stopping);
    *waited.unwrap_or_else(PoisonError::into_inner).0
}

/// A handle to the watchdog thread. Dropping the handle stops the thread.
#[derive(Debug)]
pub struct Watcher {
    stop: Arc<(Mutex<bool>, Condvar)>,
    thread: Option<JoinHandle<()>>,
}

impl Drop for Watcher {
    fn drop(&mut self) {
        let (stopping, changed) = &*self.stop;
        *stopping.lock().unwrap_or_else(PoisonError::into_inner) = true;
        changed.notify_all();
        if let Some(thread) = self.thread.take() {
            // The join is quick, because the thread writes at most one more log line before it
            // exits. Ignore the result: if the thread panicked, the panic has already been
            // reported.
            let _ = thread.join();
        }
    }
}

/// The handle through which a loop reports its progress. Dropping the handle normally unregisters
/// the loop. If the handle is dropped during a panic, the loop is instead reported as stalled until
/// the process exits.
#[derive(Debug)]
pub struct Beat {
    looped: Arc<Loop>,
    watchdog: Watchdog,
}

impl Beat {
    /// Marks the start of an iteration that performs `work`.
    pub fn busy(&self, work: Work) {
        self.looped.set(self.watchdog.now(), work);
    }

    /// Changes the activity within the current iteration. This is cheaper than [`Beat::busy`]
    /// because it does not read the clock. Only the loop itself may call this method.
    #[inline]
    pub fn goes_on(&self, work: Work) {
        let (since, _) = self.looped.iteration();
        self.looped.set(since, work);
    }

    /// Registers another loop with the same watchdog.
    pub fn beside(&self, watched: Watched) -> Beat {
        self.watchdog.watch(watched)
    }

    /// Marks the loop as waiting for work, with no time limit.
    pub fn idle(&self) {
        self.looped.set(self.watchdog.now(), Work::Idle);
    }
}

impl Drop for Beat {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.busy(Work::Panicked);
            return;
        }
        self.idle();
        self.watchdog.state().loops.retain(|looped| !Arc::ptr_eq(looped, &self.looped));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(2);

    /// A watchdog with one registered loop and a manual clock that counts milliseconds.
    struct Fixture {
        clock: Arc<AtomicU64>,
        watchdog: Watchdog,
        metrics: LoopMetrics,
        beat: Beat,
    }

    fn fixture() -> Fixture {
        let clock = Arc::new(AtomicU64::new(0));
        let metrics = LoopMetrics::default();
        let time = Arc::clone(&clock);
        let watchdog = Watchdog::with_clock(metrics.clone(), move || {
            Duration::from_millis(time.load(Ordering::SeqCst))
        });
        let beat = watchdog.watch(watched("disk"));
        Fixture { clock, watchdog, metrics, beat }
    }

    fn watched(name: &str) -> Watched {
        Watched { name: name.to_owned(), limit: LIMIT, next: "check the disk" }
    }

    impl Fixture {
        /// Advances the clock to `to_millis`, checking every 250 ms, and returns the detected
        /// events.
        fn run(&self, to_millis: u64) -> Vec<StallEvent> {
            let mut changes = Vec::new();
            let mut now = self.clock.load(Ordering::SeqCst);
            while now < to_millis {
                now = (now + 250).min(to_millis);
                self.clock.store(now, Ordering::SeqCst);
                changes.extend(self.watchdog.changes());
            }
            changes
        }

        fn counted(&self, name: &str) -> (u64, i64) {
            (self.metrics.stalls(name).get(), self.metrics.stalled.get())
        }
    }

    fn stall(lasts: u64, work: Work) -> Stall {
        let name = "disk".to_owned();
        let next = "check the disk";
        Stall { name, lasts: Duration::from_millis(lasts), work, next }
    }

    #[test]
    fn a_stall_and_its_end_are_each_reported_once() {
        let f = fixture();
        f.beat.busy(Work::Syncing);
        assert_eq!(f.run(2_000), [], "the limit is not exceeded yet");
        assert_eq!(f.run(2_250), [StallEvent::Stalled(stall(2_250, Work::Syncing))]);
        assert_eq!(f.run(5_000), [], "the stall was already reported");
        assert_eq!(f.watchdog.stalls(), [stall(5_000, Work::Syncing)]);
        assert_eq!(f.counted("disk"), (1, 1));
        f.beat.busy(Work::Writing);
        let stood = Duration::from_millis(5_250);
        assert_eq!(f.run(5_250), [StallEvent::Recovered { name: "disk".into(), stood }]);
        assert_eq!(f.watchdog.stalls(), []);
        assert_eq!(f.counted("disk"), (1, 0));
        f.run(9_000);
        assert_eq!(f.counted("disk"), (2, 1), "the next stall is counted separately");
    }

    #[test]
    fn a_running_or_idle_loop_is_not_stalled() {
        let f = fixture();
        for second in 1..20 {
            f.beat.busy(Work::Writing);
            assert_eq!(f.run(second * 1_000), []);
        }
        f.beat.idle();
        assert_eq!(f.run(600_000), []);
        f.beat.busy(Work::Writing);
        assert_eq!(f.run(602_000), [], "idle time before an iteration does not count");
        assert_eq!(f.run(602_250).len(), 1, "the iteration has now exceeded the limit");
        f.beat.idle();
        assert!(matches!(f.run(602_500)[..], [StallEvent::Recovered { .. }]));
    }

    #[test]
    fn other_work_is_shown_and_does_not_start_a_new_turn() {
        let f = fixture();
        f.beat.busy(Work::Message);
        f.run(1_500);
        f.beat.goes_on(Work::Ticking);
        assert_eq!(f.run(2_250), [StallEvent::Stalled(stall(2_250, Work::Ticking))]);
        f.beat.goes_on(Work::Answering);
        assert_eq!(f.run(2_500), []);
        assert_eq!(f.watchdog.stalls(), [stall(2_500, Work::Answering)]);
    }

    #[test]
    fn long_stalls_are_reported_again_and_the_longest_comes_first() {
        let f = fixture();
        let other = f.watchdog.watch(watched("other"));
        f.run(1_000);
        f.beat.busy(Work::Syncing);
        f.run(2_000);
        other.busy(Work::Sending);
        f.run(5_000);
        let names: Vec<String> = f.watchdog.stalls().into_iter().map(|stall| stall.name).collect();
        assert_eq!(names, ["disk", "other"]);
        drop(other);
        assert!(
            matches!(&f.run(5_250)[..], [StallEvent::Recovered { name, .. }] if name == "other")
        );
        assert_eq!(f.run(60_750), []);
        assert_eq!(f.run(61_000), [StallEvent::Stuck(stall(60_000, Work::Syncing))]);
        assert_eq!(f.run(120_750), []);
        assert_eq!(f.run(121_000), [StallEvent::Stuck(stall(120_000, Work::Syncing))]);
    }

    #[test]
    fn a_pause_of_the_whole_process_is_blamed_on_no_loop() {
        let f = fixture();
        f.beat.busy(Work::Waiting);
        f.run(1_000);
        f.clock.store(31_000, Ordering::SeqCst);
        assert_eq!(f.watchdog.changes(), [StallEvent::Paused(Duration::from_secs(30))]);
        assert_eq!(f.watchdog.stalls(), []);
        assert_eq!(f.run(33_000), [], "the time limit restarts after the pause");
        assert!(matches!(f.run(33_250)[..], [StallEvent::Stalled(_)]));

        let fresh = fixture();
        fresh.beat.busy(Work::Waiting);
        fresh.watchdog.begin();
        fresh.clock.store(30_000, Ordering::SeqCst);
        assert_eq!(fresh.watchdog.changes(), [StallEvent::Paused(Duration::from_secs(30))]);
    }

    #[test]
    fn a_loop_that_ended_is_forgotten_and_one_that_panicked_is_not() {
        let f = fixture();
        f.beat.busy(Work::Sending);
        let Fixture { clock, watchdog, beat, .. } = f;
        drop(beat);
        let panics = watchdog.watch(watched("accept"));
        let ended = std::thread::spawn(move || {
            panics.idle();
            let _held = panics;
            panic!("for the test");
        });
        assert!(ended.join().is_err());
        clock.store(60_000, Ordering::SeqCst);
        watchdog.changes();
        let stalls = watchdog.stalls();
        assert_eq!(stalls.len(), 1, "{stalls:?}");
        assert_eq!((stalls[0].name.as_str(), stalls[0].work), ("accept", Work::Panicked));
    }

    #[test]
    fn every_kind_of_work_round_trips() {
        let f = fixture();
        for work in Work::ALL {
            f.beat.busy(work);
            assert_eq!(f.beat.looped.iteration().1, work);
        }
    }

    #[test]
    fn the_thread_checks_loops_and_stops() {
        let watchdog = Watchdog::default();
        let limit = Duration::ZERO;
        let beat = watchdog.watch(Watched { limit, ..watched("disk") });
        beat.busy(Work::Syncing);
        let watcher = watchdog.start().unwrap();
        let until = Instant::now() + Duration::from_secs(60);
        while watchdog.stalls().is_empty() {
            assert!(Instant::now() < until, "timed out waiting for the watchdog");
            std::thread::yield_now();
        }
        drop(watcher);
    }
}
