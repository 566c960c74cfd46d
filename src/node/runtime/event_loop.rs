//! The driver's task: takes events in batches, keeps the clock ticking, publishes what others read.

use super::gauges::Gauges;
use super::inbox::Inbox;
use super::runner::log_note;
use crate::disk::Log;
use crate::node::driver::Driver;
use crate::node::observe::node_status::StatusCell;
use crate::node::observe::report::Identity;
use crate::node::observe::story::step_down_reason;
use crate::node::state::events::Event;
use crate::node::state::peers::Peers;
use crate::node::state::world::{TICK, World};
use crate::paxos::effects::Note;
use crate::paxos::message::{Message, Statement};
use crate::telemetry::metrics::Metrics;
use crate::telemetry::watchdog::{Beat, Work};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// Ticks made up for when the thread was held up. Enough for a busy machine; after a long pause (a
/// suspended process) time starts anew rather than all timeouts at once.
const LATE_TICKS_MAX: u32 = 4;

/// The status lists every member, and takes the longer to make the more there are. With fewer than
/// this it is published at each tick, with fewer than twice as many at every second one, and so on:
/// hundreds of members cost the thread no more than these. Of as many as there can be it is still
/// less than a second old.
const MEMBERS_PER_TICK: usize = 64;

/// While only heartbeats come, the status is published after so many ticks.
const IDLE_TICKS: usize = 10;

/// With so many requests under way, more usually reach the sockets after the driver is woken.
/// Unless a tick is due they are read first, and share the turn and its messages.
const BUSY_REQUESTS: usize = 4;

/// What the thread does with an event.
fn work(event: &Event) -> Work {
    match event {
        Event::Persisted(..)
        | Event::DiskFull(_)
        | Event::ReadBack(_)
        | Event::Snapshot(_)
        | Event::LinkUp(_)
        | Event::LinkDown { .. }
        | Event::Timeouts(_)
        | Event::StoreLimit(_)
        | Event::HistoryLimit(_)
        | Event::HistoryKeep(_)
        | Event::TenantLimits(_)
        | Event::Autopilot(_)
        | Event::Leader(_)
        | Event::Resume
        | Event::Tick => Work::News,
        Event::Peer(..)
        | Event::RollbackCheck(..)
        | Event::StoreCall(..)
        | Event::StoreAnswer(..)
        | Event::TraceMessage(..)
        | Event::SnapshotMessage(..)
        | Event::Condition(..)
        | Event::Sites(..)
        | Event::Members(..) => Work::Message,
        Event::Write(_)
        | Event::Ask(_)
        | Event::View(_)
        | Event::Read(_)
        | Event::Lookup(_)
        | Event::Leave(_)
        | Event::TakeSnapshot(_)
        | Event::Recall(_)
        | Event::Trace(_)
        | Event::FindSlot(..)
        | Event::ChangeMembers(_)
        | Event::Transfer(_) => Work::Request,
    }
}

fn is_heartbeat(event: &Event) -> bool {
    let Event::Peer(_, Message::Statement(statement)) = event else { return false };
    matches!(statement, Statement::Heartbeat { .. } | Statement::HeartbeatAck { .. })
}

/// Runs a driver until its inbox is closed.
pub struct Runner<L, P, W> {
    /// Does the work.
    pub driver: Driver<L, P, W>,
    /// Brings it.
    pub inbox: Arc<Inbox>,
    /// The node's name, id and cluster.
    pub identity: Identity,
    /// Where the status is read.
    pub status: Arc<dyn StatusCell>,
    /// Where the numbers go.
    pub metrics: Arc<Metrics>,
    /// Says that it turns.
    pub beat: Beat,
}

impl<L: Log, P: Peers, W: World> Runner<L, P, W> {
    /// Runs until the inbox is closed. Returns the driver, for dropping it waits for the disk.
    pub async fn run(mut self) -> Driver<L, P, W> {
        let mut batch: Vec<Event> = Vec::new();
        let mut gauges = Gauges::new(Arc::clone(&self.metrics));
        let mut next_tick = self.driver.now() + TICK;
        let (mut unpublished, mut is_idle) = (0, false);
        let mut timer = pin!(tokio::time::sleep(TICK));
        let inbox = Arc::clone(&self.inbox);
        self.driver.wake_by(Arc::new(move || inbox.push_news(Event::Resume)));
        loop {
            self.beat.busy(Work::Waiting);
            if self.driver.has_work() {
                self.inbox.push_news(Event::Resume);
            }
            tokio::select! {
                biased;
                () = self.inbox.arrived() => {}
                () = &mut timer => {}
            }
            if self.driver.pending() >= BUSY_REQUESTS && self.driver.now() < next_tick {
                tokio::task::yield_now().await;
            }
            let open = self.inbox.take_batch(&mut batch);
            // Before the events: a tick looks which links are backlogged, and links cannot send
            // what this batch gives them until it ends.
            self.beat.busy(Work::Ticking);
            let ticked = self.tick(&mut next_tick);
            if ticked || timer.is_elapsed() {
                let left = next_tick.saturating_sub(self.driver.now());
                timer.as_mut().reset(tokio::time::Instant::now() + left);
            }
            for event in batch.drain(..) {
                self.beat.goes_on(work(&event));
                is_idle &= is_heartbeat(&event);
                self.driver.step(event);
            }
            self.beat.goes_on(Work::Answering);
            self.driver.finish();
            self.beat.goes_on(Work::Publishing);
            let notes = self.driver.take_notes();
            let noted = self.note(&notes);
            unpublished += usize::from(ticked);
            if noted || (ticked && self.is_status_due(unpublished, is_idle)) {
                (unpublished, is_idle) = (0, true);
                self.publish(&mut gauges);
            }
            if !open {
                return self.driver;
            }
        }
    }

    fn is_status_due(&self, ticks: usize, is_idle: bool) -> bool {
        let status = self.status.latest();
        let is_same = is_idle && self.driver.is_shown_by(&status);
        ticks > status.members.len() / MEMBERS_PER_TICK && (ticks >= IDLE_TICKS || !is_same)
    }

    // Not inlined, like `publish`: `benches/instructions.rs` leaves both out by their names.
    #[inline(never)]
    fn tick(&mut self, next_tick: &mut Duration) -> bool {
        let now = self.driver.now();
        let mut ticked = false;
        for _ in 0..LATE_TICKS_MAX {
            if *next_tick > now {
                return ticked;
            }
            self.driver.step(Event::Tick);
            *next_tick += TICK;
            ticked = true;
        }
        *next_tick = now + TICK;
        ticked
    }

    #[inline(never)]
    fn publish(&mut self, gauges: &mut Gauges) {
        self.driver.judge_readiness();
        let status = self.driver.node_status(&self.identity);
        gauges.set(&self.driver, &status);
        self.status.publish(status);
        self.driver.status_published();
    }

    /// The note as `paxos top` shows it, if it is about a change of the leader.
    fn leadership_event(&self, note: &Note) -> Option<String> {
        let own = &self.identity.node;
        Some(match note {
            Note::Leading(ballot) => format!("{own} is elected leader, ballot {ballot}"),
            Note::Following(leader, ballot) => {
                format!("{} is elected leader, ballot {ballot}", self.driver.name(*leader))
            }
            Note::LeaderLost(leader) => format!("leader {} is lost", self.driver.name(*leader)),
            Note::SteppedDown(_, why) => format!("{own} steps down: {}", step_down_reason(*why)),
            Note::CampaignLost(_) => format!("{own} tried to lead, and was not elected"),
            _ => return None,
        })
    }

    /// Writes what happened to the program's log; says whether anything did.
    fn note(&self, notes: &[Note]) -> bool {
        for note in notes {
            if let Some(event) = self.leadership_event(note) {
                self.metrics.recent.add("", event);
            }
            log_note(note, &|id| self.driver.name(id));
        }
        !notes.is_empty()
    }
}
