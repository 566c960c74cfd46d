//! Answers reads from the store, and shares the node's time for that among its users.
//!
//! Each read is tried on the driver's thread, with a meter that stops it early. One that needs more
//! is *large*: it begins again on another thread, with a view of its own, and ends with its
//! deadline or its client. Reads that must wait hold no view, and take turns.

use super::job::Job;
use super::waiting::READS_WAITING_MAX;
use crate::disk::engine::old_views::{OldView, VIEW_ENDED};
use crate::node::state::applied::StoreView;
use crate::node::state::caller::Caller;
use crate::node::state::events::RequestError;
use crate::node::state::node::Node;
use crate::node::state::world::World;
use crate::paxos::depths::Depth;
use crate::store::cost::Meter;
use crate::store::request::Request;
use crate::tenants::Resource;
use crate::tenants::turns::Turns;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// The most work of a read on the driver's thread: a few tenths of a millisecond.
const SMALL_WORK_MAX: u64 = 2048;

/// Work after which a turn tries no further read.
const TURN_WORK_MAX: u64 = 32 * 1024;

/// Large reads at once. Each takes a thread, and keeps a view of the store.
const RUNNING_MAX: usize = 8;

/// Of one certificate with all its users, of one tenant, and of one connection.
const RUNNING_OF_CERTIFICATE_MAX: usize = RUNNING_MAX / 4 * 3;
const RUNNING_OF_USER_MAX: usize = RUNNING_MAX / 2;
const RUNNING_OF_CONNECTION_MAX: usize = RUNNING_OF_USER_MAX / 2;

/// A large read may keep history alive that is compacted, for this long after it began.
const COMPACTED_KEPT: Duration = Duration::from_secs(1);

/// A large read as the driver sees it.
struct Running {
    caller: Caller,
    began: Duration,
    deadline: Duration,
    /// The first revision whose changes it keeps alive.
    first_revision: Option<u64>,
    control: Arc<Control>,
}

/// What the driver and the thread of a large read share.
#[derive(Default)]
struct Control {
    must_stop: AtomicBool,
    /// The job, if it was stopped.
    stopped: Mutex<Option<Job>>,
}

/// The reads that wait for their turn, and the large ones that run.
#[derive(Default)]
pub(crate) struct Reads {
    /// Not tried yet, for the turn had done enough.
    untried: Turns<Job>,
    large: Turns<Job>,
    running: Vec<Running>,
    last_number: u64,
    /// Done in this turn.
    work: u64,
    /// Tests set one in place of [`TURN_WORK_MAX`].
    pub(crate) turn_work_max: Option<u64>,
}

impl Reads {
    pub(crate) fn depth(&self) -> Depth {
        Depth::new("reads waiting for their turn", self.waiting(), READS_WAITING_MAX)
    }

    fn waiting(&self) -> usize {
        self.untried.len() + self.large.len()
    }

    fn has_time(&self) -> bool {
        self.work < self.turn_work_max.unwrap_or(TURN_WORK_MAX)
    }

    pub(crate) fn has_work(&self) -> bool {
        !self.untried.is_empty()
    }

    /// Gives the work of the turn that has ended.
    pub(crate) fn next_turn(&mut self) -> u64 {
        std::mem::take(&mut self.work)
    }

    /// Answers now or later, from the store as it is then.
    pub(super) fn push(&mut self, job: Job, view: &StoreView, node: &Node<impl World>) {
        if self.waiting() >= READS_WAITING_MAX {
            let why = format!("{READS_WAITING_MAX} reads wait at this node; try again shortly");
            (job.reply)(Err(RequestError::Busy(why)));
        } else if self.has_time() {
            self.try_small(job, view);
            self.start_large(view, node);
        } else {
            self.last_number += 1;
            self.untried.push(job.caller.clone().lane(), self.last_number, job);
        }
    }

    fn try_small(&mut self, job: Job, view: &StoreView) {
        let meter = Meter::new(&|work| work > SMALL_WORK_MAX);
        let answer = view.answer(&job.question, &meter);
        let work = meter.work().max(job.question.request.part_count());
        self.work += work;
        job.caller.activity().worked(work.saturating_sub(1));
        match answer {
            Some(answer) => (job.reply)(Ok(answer)),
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

    /// Once in each turn. Gives the reads back that wait on a node which has lost its store.
    pub(crate) fn serve(&mut self, node: &Node<impl World>) -> Vec<Job> {
        if self.waiting() + self.running.len() == 0 {
            return Vec::new();
        }
        let view = node.applied.view();
        self.follow_running(view.as_ref(), node.now());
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

    /// Stops the large reads that must not go on, and forgets those that have ended. One that was
    /// stopped before its time begins again, on a newer view.
    fn follow_running(&mut self, view: Option<&StoreView>, now: Duration) {
        let first_kept = view.map_or(u64::MAX, |view| view.history().first());
        for running in &self.running {
            let keeps_garbage = running.first_revision.is_some_and(|first| first < first_kept);
            if running.deadline <= now || (keeps_garbage && now >= running.began + COMPACTED_KEPT) {
                running.control.must_stop.store(true, Relaxed);
            }
        }
        let has_ended = |running: &mut Running| Arc::strong_count(&running.control) == 1;
        let ended: Vec<Running> = self.running.extract_if(.., has_ended).collect();
        for Running { control, .. } in ended {
            match control.stopped.lock().unwrap_or_else(PoisonError::into_inner).take() {
                Some(job) if job.is_over(now) => (job.reply)(Err(too_late(&job.caller))),
                Some(job) => self.queue_large(job),
                None => {}
            }
        }
    }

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
            let lowest = match job.question.request {
                // Its answer says where the whole history begins.
                Request::History(_) => Some(0),
                _ => job.question.revisions().map(|(lowest, _)| lowest),
            };
            let own = lowest.map_or_else(|| view.without_history(), |lowest| view.since(lowest));
            let control = Arc::new(Control::default());
            self.running.push(Running {
                caller: job.caller.clone(),
                began: node.now(),
                deadline: job.deadline,
                first_revision: own.history().get(0).map(|change| change.revision),
                control: Arc::clone(&control),
            });
            let own = OldView::new(own, Some(view.rows().origin()));
            node.offload_gently(Box::new(move || run(job, own, control)));
        }
    }

    /// Ends the reads that wait in vain.
    pub(crate) fn expire(&mut self, now: Duration) {
        for queue in [&mut self.untried, &mut self.large] {
            for job in queue.extract(|job| job.is_over(now)) {
                (job.reply)(Err(too_late(&job.caller)));
            }
        }
    }
}

/// The work of a large read's thread.
fn run(job: Job, view: OldView<StoreView>, control: Arc<Control>) {
    let must_stop = |_| control.must_stop.load(Relaxed) || job.caller.is_gone() || view.has_ended();
    let meter = Meter::new(&must_stop);
    let answer = view.with(|view| view.answer(&job.question, &meter)).flatten();
    job.caller.activity().worked(meter.work());
    let has_lost_view = view.has_ended();
    drop(view);
    match answer {
        Some(answer) => (job.reply)(Ok(answer)),
        None if has_lost_view => (job.reply)(Err(RequestError::Busy(VIEW_ENDED.to_owned()))),
        None => *control.stopped.lock().unwrap_or_else(PoisonError::into_inner) = Some(job),
    }
}

fn too_late(caller: &Caller) -> RequestError {
    if !caller.is_gone() {
        caller.activity().refused(Resource::LargeReads);
    }
    let why = "the read did not end before its deadline: it looks at many keys, or waited behind \
               others that do; read fewer keys at once, or raise --timeout";
    RequestError::Busy(why.to_owned())
}

impl Drop for Reads {
    /// A node that stops does not wait for them.
    fn drop(&mut self) {
        self.running.iter().for_each(|running| running.control.must_stop.store(true, Relaxed));
    }
}
