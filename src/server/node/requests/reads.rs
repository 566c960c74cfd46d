//! Executes reads against the store, and shares the node's CPU time fairly among the users who send
//! them.
//!
//! The *driver* is the node's event loop, and a *turn* is one iteration of that loop. *Work* is
//! measured in units of roughly one row visited (see `store::cost`).
//!
//! Each read is first tried on the driver's thread, with a small work limit. A read that exceeds
//! the limit is *large*. A large read starts again on another thread, with its own *view* (an
//! immutable snapshot of the store). It is cancelled if its deadline passes or its client
//! disconnects.
//!
//! A read that has to wait in a queue gets its view only when it starts to run. The queues are
//! served round-robin by tenant.

use super::job::Job;
use super::waiting::READS_WAITING_MAX;
use crate::disk::engine::old_views::{OldView, VIEW_REVOKED};
use crate::node::state::applied::StoreView;
use crate::node::state::caller::Caller;
use crate::node::state::events::RequestError;
use crate::node::state::node::Node;
use crate::node::state::world::World;
use crate::tenants::Resource;
use crate::tenants::fair_queue::FairQueue;
use paxos_ssh_core::paxos::depths::Depth;
use paxos_ssh_core::store::cost::Meter;
use paxos_ssh_core::store::request::Request;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// The work limit for a read on the driver's thread. This much work takes a few tenths of a
/// millisecond.
const SMALL_WORK_MAX: u64 = 2048;

/// Once the reads of one turn have done this much work, further reads wait for a later turn.
const ITERATION_WORK_MAX: u64 = 32 * 1024;

/// The maximum number of concurrent large reads. Each occupies a thread and pins a view of the
/// store.
const RUNNING_MAX: usize = 8;

/// The limit on concurrent large reads for all users who share one client certificate. The next two
/// constants are the limits per user and per connection.
const RUNNING_OF_CERTIFICATE_MAX: usize = RUNNING_MAX / 4 * 3;
const RUNNING_OF_USER_MAX: usize = RUNNING_MAX / 2;
const RUNNING_OF_CONNECTION_MAX: usize = RUNNING_OF_USER_MAX / 2;

/// When the store compacts its history, the discarded changes stay in memory as long as a large
/// read's view refers to them. To free that memory, such a read is restarted on a new view, but
/// only after it has run for at least this long.
const COMPACTED_KEPT: Duration = Duration::from_secs(1);

/// The driver's record of a large read that is running on another thread.
struct Running {
    caller: Caller,
    began: Duration,
    deadline: Duration,
    /// The revision of the oldest change that the read's view keeps in memory, or `None` if the
    /// view includes no history.
    first_revision: Option<u64>,
    control: Arc<Control>,
}

/// The state shared between the driver and the thread of a large read.
#[derive(Default)]
struct Control {
    must_stop: AtomicBool,
    /// If the read is interrupted, its thread puts the unfinished job here for the driver to
    /// collect.
    stopped: Mutex<Option<Job>>,
}

/// The queued reads, and the large reads that are running.
#[derive(Default)]
pub(crate) struct Reads {
    /// Reads that have not been tried yet, because the turn had reached its work limit.
    untried: FairQueue<Job>,
    /// Large reads that are waiting for a thread.
    large: FairQueue<Job>,
    running: Vec<Running>,
    /// A counter that gives the queued reads their order of arrival.
    last_number: u64,
    /// The units of work done in the current turn.
    work: u64,
    /// Overrides [`ITERATION_WORK_MAX`] in tests.
    pub(crate) work_max: Option<u64>,
}

impl Reads {
    pub(crate) fn depth(&self) -> Depth {
        Depth::new("queued reads", self.waiting(), READS_WAITING_MAX)
    }

    fn waiting(&self) -> usize {
        self.untried.len() + self.large.len()
    }

    fn has_time(&self) -> bool {
        self.work < self.work_max.unwrap_or(ITERATION_WORK_MAX)
    }

    pub(crate) fn has_work(&self) -> bool {
        !self.untried.is_empty()
    }

    /// Starts a new turn, and returns the work done in the previous turn.
    pub(crate) fn next_iteration(&mut self) -> u64 {
        std::mem::take(&mut self.work)
    }

    /// Runs a read now, or queues it. A queued read sees the store as of the time it runs.
    pub(super) fn push(&mut self, job: Job, view: &StoreView, node: &Node<impl World>) {
        if self.waiting() >= READS_WAITING_MAX {
            let why = format!(
                "{READS_WAITING_MAX} reads are already queued on this node; try again shortly"
            );
            (job.reply)(Err(RequestError::Busy(why)));
        } else if self.has_time() {
            self.try_small(job, view);
            self.start_large(view, node);
        } else {
            self.last_number += 1;
            self.untried.push(job.caller.clone().lane(), self.last_number, job);
        }
    }

    /// Runs a read on the driver's thread. If it exceeds the work limit, queues it as a large read.
    fn try_small(&mut self, job: Job, view: &StoreView) {
        let meter = Meter::new(&|work| work > SMALL_WORK_MAX);
        let response = view.execute(&job.query, &meter);
        let work = meter.work().max(job.query.request.part_count());
        self.work += work;
        job.caller.activity().worked(work.saturating_sub(1));
        match response {
            Some(response) => (job.reply)(Ok(response)),
            None => self.queue_large(job),
        }
    }

    fn queue_large(&mut self, job: Job) {
        if !Reads::may_run(&self.running, &job.caller) {
            Resource::LargeReads.count_full();
        }
        self.last_number += 1;
        self.large.push(job.caller.clone().lane(), self.last_number, job);
    }

    /// Runs queued reads. The driver calls this once per turn. If this node has no store, returns
    /// the queued reads instead, so that the caller can forward them to another node.
    pub(crate) fn serve(&mut self, node: &Node<impl World>) -> Vec<Job> {
        if self.waiting() + self.running.len() == 0 {
            return Vec::new();
        }
        let view = node.applied.view();
        self.poll_running(view.as_ref(), node.now());
        let Some(view) = view else {
            return [&mut self.untried, &mut self.large]
                .into_iter()
                .flat_map(|it| it.extract(|_| true))
                .collect();
        };
        while self.has_time()
            && let Some(job) = self.untried.pop_if(|_| true)
        {
            self.try_small(job, &view);
        }
        self.start_large(&view, node);
        Vec::new()
    }

    /// Interrupts each large read that has passed its deadline or keeps compacted history in
    /// memory, and cleans up finished reads. If an interrupted read has not reached its deadline,
    /// it is queued again to run on a newer view.
    fn poll_running(&mut self, view: Option<&StoreView>, now: Duration) {
        let first_kept = view.map_or(u64::MAX, |view| view.history().first());
        for running in &self.running {
            let keeps_garbage = running.first_revision.is_some_and(|first| first < first_kept);
            if running.deadline <= now || (keeps_garbage && now >= running.began + COMPACTED_KEPT) {
                running.control.must_stop.store(true, Relaxed);
            }
        }
        // A read's thread holds the only other reference to `control`, and drops it when it ends.
        let has_ended = |running: &mut Running| Arc::strong_count(&running.control) == 1;
        let ended: Vec<Running> = self.running.extract_if(.., has_ended).collect();
        for Running { control, .. } in ended {
            match control.stopped.lock().unwrap_or_else(PoisonError::into_inner).take() {
                Some(job) if job.is_expired(now) => (job.reply)(Err(too_late(&job.caller))),
                Some(job) => self.queue_large(job),
                None => {}
            }
        }
    }

    /// Returns whether the caller is within its limits on concurrent large reads. `Caller::user`
    /// identifies the certificate, and `Caller::tenant` one of the users who share it.
    fn may_run(running: &[Running], caller: &Caller) -> bool {
        let of_certificate = running.iter().filter(|it| it.caller.user() == caller.user());
        let of_user = of_certificate.clone().filter(|it| it.caller.tenant() == caller.tenant());
        let of_connection =
            of_user.clone().filter(|it| it.caller.connection() == caller.connection());
        of_certificate.count() < RUNNING_OF_CERTIFICATE_MAX
            && of_user.count() < RUNNING_OF_USER_MAX
            && of_connection.count() < RUNNING_OF_CONNECTION_MAX
    }

    fn start_large(&mut self, view: &StoreView, node: &Node<impl World>) {
        while self.running.len() < RUNNING_MAX
            && !self.large.is_empty()
            && let Some(job) = self.large.pop_if(|job| Reads::may_run(&self.running, &job.caller))
        {
            // The view keeps only the part of the history that the read needs.
            let lowest = match job.query.request {
                // This read needs the whole history, because its response reports where the history
                // begins.
                Request::History(_) => Some(0),
                _ => job.query.revisions().map(|(lowest, _)| lowest),
            };
            let read_view =
                lowest.map_or_else(|| view.without_history(), |lowest| view.since(lowest));
            let control = Arc::new(Control::default());
            self.running.push(Running {
                caller: job.caller.clone(),
                began: node.now(),
                deadline: job.deadline,
                first_revision: read_view.history().get(0).map(|change| change.revision),
                control: Arc::clone(&control),
            });
            let read_view = OldView::new(read_view, Some(view.rows().origin()));
            node.offload_gently(Box::new(move || run(job, read_view, control)));
        }
    }

    /// Fails the queued reads whose deadline has passed or whose client has disconnected.
    pub(crate) fn expire(&mut self, now: Duration) {
        for queue in [&mut self.untried, &mut self.large] {
            for job in queue.extract(|job| job.is_expired(now)) {
                (job.reply)(Err(too_late(&job.caller)));
            }
        }
    }
}

/// Executes a large read. Runs on the read's own thread.
fn run(job: Job, view: OldView<StoreView>, control: Arc<Control>) {
    let must_stop =
        |_| control.must_stop.load(Relaxed) || job.caller.is_gone() || view.is_revoked();
    let meter = Meter::new(&must_stop);
    let response = view.with(|view| view.execute(&job.query, &meter)).flatten();
    job.caller.activity().worked(meter.work());
    let has_lost_view = view.is_revoked();
    drop(view);
    match response {
        Some(response) => (job.reply)(Ok(response)),
        None if has_lost_view => (job.reply)(Err(RequestError::Busy(VIEW_REVOKED.to_owned()))),
        None => *control.stopped.lock().unwrap_or_else(PoisonError::into_inner) = Some(job),
    }
}

fn too_late(caller: &Caller) -> RequestError {
    if !caller.is_gone() {
        caller.activity().refused(Resource::LargeReads);
    }
    let why = "the read timed out because it, or a read queued before it, scans many keys; read \
        fewer keys at once, or raise --timeout";
    RequestError::Busy(why.to_owned())
}

impl Drop for Reads {
    /// Interrupts the large reads, so that shutdown does not wait for them.
    fn drop(&mut self) {
        self.running.iter().for_each(|running| running.control.must_stop.store(true, Relaxed));
    }
}
