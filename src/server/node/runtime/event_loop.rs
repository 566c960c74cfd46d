//! The driver's event loop. It processes events in batches, generates ticks, and publishes the
//! status and metrics.

use super::gauges::Gauges;
use super::inbox::Inbox;
use super::runner::{PreVotes, log_note};
use crate::disk::Log;
use crate::node::driver::Driver;
use crate::node::observe::node_status::StatusCell;
use crate::node::observe::report::Identity;
use crate::node::observe::story::step_down_reason;
use crate::node::state::events::Event;
use crate::node::state::peers::Peers;
use crate::node::state::world::{TICK, World};
use crate::telemetry::metrics::Metrics;
use crate::telemetry::watchdog::{Beat, Work};
use paxos_ssh_core::paxos::effects::Note;
use paxos_ssh_core::paxos::message::{Message, Statement};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of missed ticks that are replayed after a delay. This is enough for a busy
/// machine. After a long pause, such as a suspended process, the other ticks are skipped so that
/// the timeouts do not all fire at once.
const LATE_TICKS_MAX: u32 = 4;

/// The minimum interval between status updates grows by one tick for every this many members. The
/// status takes longer to build in a larger cluster, so this keeps the average cost per tick
/// constant. Even in the largest cluster, the status is less than a second old.
const MEMBERS_PER_TICK: usize = 64;

/// While only heartbeats arrive, the status is published once per this many ticks.
const IDLE_TICKS: usize = 10;

/// The node counts as busy when this many requests are pending.
///
/// On a busy node, more requests usually arrive just after the event loop wakes. The loop therefore
/// yields once to other tasks before it takes a batch of events. The batch is then larger, and more
/// requests share each message to the peers. The loop does not yield if a tick is due.
const BUSY_REQUESTS: usize = 4;

/// Classifies an event for the watchdog, which reports what a stalled loop was doing.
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
        | Event::ProbeSlowAfter(_)
        | Event::HealthRequested
        | Event::Resume
        | Event::Tick => Work::News,
        Event::Peer(..)
        | Event::RollbackCheck(..)
        | Event::History(..)
        | Event::StoreCall(..)
        | Event::StoreResponse(..)
        | Event::TraceMessage(..)
        | Event::SnapshotMessage(..)
        | Event::Condition(..)
        | Event::LinkTest(..)
        | Event::Sites(..)
        | Event::Members(..) => Work::Message,
        Event::Write(_)
        | Event::Request(_)
        | Event::View(_)
        | Event::Read(_)
        | Event::Lookup(_)
        | Event::Leave(_)
        | Event::TakeSnapshot(_)
        | Event::Recall(_)
        | Event::Trace(_)
        | Event::FindSlot(..)
        | Event::ChangeMembers(_)
        | Event::AcceptLog(_)
        | Event::Transfer(_) => Work::Request,
    }
}

fn is_heartbeat(event: &Event) -> bool {
    let Event::Peer(_, Message::Statement(statement)) = event else { return false };
    matches!(statement, Statement::Heartbeat { .. } | Statement::HeartbeatAck { .. })
}

/// Runs a driver until its inbox is closed.
pub struct Runner<L, P, W> {
    /// The driver that handles the events.
    pub driver: Driver<L, P, W>,
    /// The queue of incoming events.
    pub inbox: Arc<Inbox>,
    /// The node's name, id and cluster.
    pub identity: Identity,
    /// The cell in which the status is published.
    pub status: Arc<dyn StatusCell>,
    /// The metrics to update.
    pub metrics: Arc<Metrics>,
    /// Reports the loop's progress to the watchdog.
    pub beat: Beat,
}

impl<L: Log, P: Peers, W: World> Runner<L, P, W> {
    /// Runs until the inbox is closed. Returns the driver instead of dropping it, because dropping
    /// it blocks on the disk.
    pub async fn run(mut self) -> Driver<L, P, W> {
        let mut batch: Vec<Event> = Vec::new();
        let mut gauges = Gauges::new(Arc::clone(&self.metrics));
        let mut pre_votes = PreVotes::default();
        let mut next_tick = self.driver.now() + TICK;
        // Since the status was last published: how many ticks have passed, and whether all events
        // were heartbeats.
        let mut ticks_since_status = 0;
        let mut is_idle = false;
        let mut timer = pin!(tokio::time::sleep(TICK));
        let inbox = Arc::clone(&self.inbox);
        self.driver.set_waker(Arc::new(move || inbox.push_news(Event::Resume)));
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

            let is_open = self.inbox.take_batch(&mut batch);
            // Tick before handling the events. A tick treats unsent messages as a sign of a
            // congested link. In the opposite order, the tick would see the messages that the
            // events had only just queued, and would wrongly detect congestion.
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
            let has_logged = self.log_notes(&notes, &mut pre_votes);
            ticks_since_status += usize::from(ticked);
            if has_logged || (ticked && self.is_status_due(ticks_since_status, is_idle)) {
                ticks_since_status = 0;
                is_idle = true;
                self.publish(&mut gauges);
            }
            if !is_open {
                return self.driver;
            }
        }
    }

    fn is_status_due(&self, ticks: usize, is_idle: bool) -> bool {
        let status = self.status.latest();
        let is_same = is_idle && self.driver.is_shown_by(&status);
        ticks > status.members.len() / MEMBERS_PER_TICK && (ticks >= IDLE_TICKS || !is_same)
    }

    // Runs the ticks that are due, and returns whether there were any. This and `publish` are not
    // inlined, so that `benches/instructions.rs` can exclude them by name.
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
        self.driver.update_readiness();
        let status = self.driver.node_status(&self.identity);
        gauges.set(&self.driver, &status);
        self.status.publish(status);
        self.driver.status_published();
    }

    /// Formats a protocol event for `paxos top`, if it concerns a change of leader.
    fn leadership_event(&self, note: &Note) -> Option<String> {
        let own = &self.identity.node;
        Some(match note {
            Note::Leading(ballot) => format!("{own} is elected leader, ballot {ballot}"),
            Note::Following(leader, ballot) => {
                format!("{} is elected leader, ballot {ballot}", self.driver.name(*leader))
            }
            Note::LeaderLost(leader) => format!("leader {} is lost", self.driver.name(*leader)),
            Note::SteppedDown(_, why) => format!("{own} steps down: {}", step_down_reason(*why)),
            Note::CampaignLost(_) => format!("{own} lost the election"),
            _ => return None,
        })
    }

    /// Logs the protocol events, and returns whether there were any.
    fn log_notes(&self, notes: &[Note], pre_votes: &mut PreVotes) -> bool {
        for note in notes {
            if pre_votes.is_repeated(note) {
                continue;
            }
            if let Some(event) = self.leadership_event(note) {
                self.metrics.recent.add("", event);
            }
            log_note(note, &|id| self.driver.name(id));
        }
        !notes.is_empty()
    }
}
