//! One outgoing link: a connection to one peer for one lane, kept up.
//!
//! While there is no link, messages are dropped: by the time the peer is back, old votes and
//! heartbeats are outdated, and the core sends new ones. The lane of snapshots is the exception: it
//! is dialled when there is something to send, and the pieces wait for the connection.
//!
//! **Evidence of death.** When a process dies, its kernel closes its connections and refuses new
//! ones. So a link that breaks is dialled again at once, and a refusal is reported: the cluster
//! need not wait for a timeout to elect anew. Connections may be closed a little before the
//! listening socket, so a dial that breaks is repeated a few times within [`PROBES`]. After a link
//! by call-back no refusal is evidence: the peer was never reached at its address.

use super::PeerAddress;
use super::call_back::{Caller, Ways};
use super::dial::{Failure, LinkContext, OpenLink, disowned};
use super::outbox::Outbox;
use super::routes::{at_source, until_at_source};
use super::writer::{UNUSED, Writer};
use crate::paxos::ballot::NodeId;
use crate::telemetry::watchdog::{Beat, Watched, Work};
use crate::transport::Lane;
use crate::transport::server::LinkDown;
use crate::wire::peer::call_back::{Offer, encode_offer};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

/// Pauses before each of the dials that follow a broken link. Together shorter than any election
/// timeout, long enough for a kernel to finish closing what a dead process had open.
const PROBES: [Duration; 7] = [
    Duration::ZERO,
    Duration::from_millis(1),
    Duration::from_millis(2),
    Duration::from_millis(5),
    Duration::from_millis(10),
    Duration::from_millis(20),
    Duration::from_millis(40),
];

/// A link that held this long was a good one: the next failure starts again with the shortest
/// pause.
const STEADY: Duration = Duration::from_secs(5);

/// Links in a row that may break before they were steady and still be replaced without a pause.
const UNSTEADY_MAX: u32 = 3;

/// The longest time that a link's task may spend on one step. More than a dial and a greeting may
/// take together, and less than a write may, so that a peer that does not read is reported before
/// it is given up.
const LINK_TURN_MAX: Duration = Duration::from_secs(15);

/// Between two offers on a link, so that many links that come up together cause few of them.
const OFFER_PAUSE: Duration = Duration::from_millis(100);

/// How a link's task is watched.
pub(crate) fn watched(peer: &str, lane: Lane) -> Watched {
    let lane = match lane {
        Lane::Consensus => "consensus",
        Lane::Bulk => "bulk",
        Lane::Snapshots => "snapshots",
    };
    Watched {
        name: format!("link {peer} {lane}"),
        limit: LINK_TURN_MAX,
        next: "look at that peer (`paxos status` there) and at the network to it; the link is \
               dialled anew by itself",
    }
}

/// One link's task.
pub(crate) struct LinkTask {
    pub(crate) peer: NodeId,
    pub(crate) lane: Lane,
    pub(crate) address: watch::Receiver<PeerAddress>,
    /// The peer's configured address when the last link was made, and the address that the link
    /// used.
    pub(crate) last: Option<(String, String)>,
    pub(super) outbox: Arc<Outbox>,
    /// Another connection showed that the peer is alive: dial now.
    pub(crate) nudge: Arc<Notify>,
    pub(crate) context: Arc<LinkContext>,
    pub(crate) stop: CancellationToken,
    pub(crate) beat: Beat,
    pub(super) caller: Caller,
}

/// How the wait before the next dial ended.
#[derive(PartialEq)]
enum Woken {
    Nudged,
    TimeIsUp,
}

/// Why a peer is dialled.
#[derive(Clone, Copy, PartialEq)]
enum Dial {
    /// There is no link.
    First,
    /// Its link just broke.
    Probe,
}

impl LinkTask {
    pub(crate) async fn run(mut self) {
        let stop = self.stop.clone();
        tokio::select! {
            () = stop.cancelled() => {}
            () = async {
                match self.lane {
                    Lane::Consensus | Lane::Bulk => self.keep_up().await,
                    Lane::Snapshots => self.dial_on_demand().await,
                }
            } => {}
        }
        self.outbox.set_up(false);
        self.note_linked(false);
    }

    fn note_linked(&self, is_dialled: bool) {
        if self.lane == Lane::Consensus {
            let used = self.last.as_ref().filter(|_| is_dialled).map(|(_, used)| used.as_str());
            self.context.routes.set_linked(self.peer, used);
        }
    }

    /// Dials when there is something to send. Queued pieces are dropped if the dial fails or the
    /// link breaks; the peer asks for them again.
    async fn dial_on_demand(&mut self) {
        loop {
            self.outbox.set_up(true);
            self.beat.idle();
            self.outbox.until_busy().await;
            let error = match self.open(Dial::First).await {
                Ok(link) => self.pump(link).await,
                Err(failure) => {
                    self.context.counters.dials_failed.increment();
                    self.outbox.set_up(false);
                    self.pause(0).await;
                    failure.text
                }
            };
            info!(peer = %self.name(), lane = ?self.lane, error, "link down");
        }
    }

    async fn keep_up(&mut self) {
        let mut failures = 0_u32;
        let mut last_text = String::new();
        loop {
            match self.open(Dial::First).await {
                Ok(link) => {
                    last_text.clear();
                    if self.use_link(link).await >= STEADY {
                        failures = 0;
                    }
                }
                Err(failure) => {
                    self.context.counters.dials_failed.increment();
                    let (peer, lane, name) = (self.peer, self.lane, self.name());
                    if failure.text == last_text {
                        let error = &failure.text;
                        debug!(peer = %name, ?lane, error, "still no link to the peer");
                    } else {
                        let error = &failure.text;
                        warn!(peer = %name, ?lane, error, "no link to the peer");
                        last_text = failure.text.clone();
                        // Not evidence of death: no link was up before.
                        let down = LinkDown { refused: false, error: failure.text };
                        self.context.events.link_down(peer, lane, down);
                    }
                }
            }
            match self.pause(failures).await {
                Woken::Nudged => failures = 0,
                Woken::TimeIsUp => failures = failures.saturating_add(1),
            }
        }
    }

    /// Uses links until a quick redial fails or they keep breaking. Returns how long the last one
    /// held.
    async fn use_link(&mut self, mut link: OpenLink) -> Duration {
        let mut unsteady = 0;
        loop {
            let (since, address) = (tokio::time::Instant::now(), link.connection.address);
            let why = self.pump(link).await;
            let held = since.elapsed();
            unsteady = if held < STEADY { unsteady + 1 } else { 0 };
            match self.probe(why, held, address).await {
                Some(next) if unsteady < UNSTEADY_MAX => link = next,
                _ => return held,
            }
        }
    }

    /// Sends queued messages until the link breaks. Returns why it broke.
    async fn pump(&mut self, link: OpenLink) -> String {
        let (peer, lane) = (self.peer, self.lane);
        let call_back = link.is_call_back();
        self.note_linked(!call_back);
        let settings = self.context.settings.load_full();
        self.outbox.set_bytes_max(settings.outbox_bytes_max);
        self.outbox.set_up(true);
        self.context.counters.links_up.increment();
        info!(peer = %self.name(), ?lane, call_back, "link up");
        self.context.events.link_up(peer, lane);
        let OpenLink { connection, channel, changes, takes_offers } = link;
        let may_offer = takes_offers && lane == Lane::Consensus;
        let call_at = connection.address.filter(|_| may_offer);
        let (beat, limit) = (&self.beat, settings.send_timeout);
        let writer = Writer::new(lane, &connection, &channel, &self.outbox);
        let why = tokio::select! {
            why = writer.run(limit, beat) => why,
            why = self.caller.listen(&channel, call_at, settings.dial_timeout) => why,
            why = keep_offering(&self.context, &self.outbox, !call_back), if may_offer => why,
            why = disowned(&self.context, &connection, changes) => why,
            _changed = self.address.changed() => "the peer's address changed".to_string(),
        };
        // The connection may be stuck, so it is cut without a clean shutdown.
        connection.cut();
        self.outbox.set_up(false);
        self.note_linked(false);
        if why != UNUSED {
            self.context.counters.links_down.increment();
        }
        why
    }

    /// Dials a peer whose link just broke, and reports what that shows.
    async fn probe(
        &mut self,
        why: String,
        held: Duration,
        address: Option<SocketAddr>,
    ) -> Option<OpenLink> {
        let (peer, lane) = (self.peer, self.lane);
        info!(peer = %self.name(), ?lane, ?held, error = why, "link down");
        let down = LinkDown { refused: false, error: why };
        self.context.events.link_down(peer, lane, down);
        for pause in PROBES {
            tokio::time::sleep(pause).await;
            match self.open(Dial::Probe).await {
                Ok(link) => {
                    self.outbox.note_break();
                    return Some(link);
                }
                Err(failure) if failure.shows_death(address) => {
                    let down = LinkDown { refused: true, error: failure.text };
                    let (peer_name, error) = (self.name(), &down.error);
                    info!(peer = %peer_name, ?lane, error, "the peer no longer listens");
                    self.context.events.link_down(peer, lane, down);
                    return None;
                }
                Err(failure) => {
                    debug!(peer = %self.name(), ?lane, error = failure.text, "probe failed")
                }
            }
        }
        None
    }

    /// The peer's name.
    fn name(&self) -> String {
        self.address.borrow().name.clone()
    }

    /// Waits before the next dial: up to twice as long after each failure, at a random point of
    /// that time, so that nodes that lost one another do not meet in step.
    async fn pause(&mut self, failures: u32) -> Woken {
        self.beat.idle();
        let settings = self.context.settings.load_full();
        let ceiling = settings.redial_min.saturating_mul(1 << failures.min(16));
        let pause = ceiling.min(settings.redial_max).mul_f64(rand::random::<f64>());
        tokio::select! {
            () = tokio::time::sleep(pause) => Woken::TimeIsUp,
            () = self.nudge.notified() => Woken::Nudged,
            changed = self.address.changed() => match changed {
                Ok(()) => Woken::Nudged,
                // The sender of addresses is gone: the link is about to be stopped.
                Err(_) => std::future::pending().await,
            },
        }
    }

    /// Dials the peer's known addresses, and where it logged in from if those are slow or fail.
    async fn open(&mut self, dial: Dial) -> Result<OpenLink, Failure> {
        let (context, lane) = (Arc::clone(&self.context), self.lane);
        let peer = self.address.borrow().clone();
        let known = Box::pin(async {
            match dial {
                Dial::First => self.open_known().await,
                Dial::Probe => self.open_again().await,
            }
        });
        let (link, address) = tokio::select! {
            biased;
            outcome = known => match outcome {
                Err(failure) if dial == Dial::First => {
                    Box::pin(at_source(&context, &peer, lane, Ways::Both)).await.ok_or(failure)?
                }
                outcome => return outcome,
            },
            found = Box::pin(until_at_source(&context, &peer, lane)) => found,
        };
        if link.is_call_back() {
            self.last = None;
            return Ok(link);
        }
        info!(peer = %peer.name, ?lane, address, "found the peer where it logged in from");
        self.last = Some((peer.address, address));
        Ok(link)
    }

    /// Dials each address that the peer may have. Returns the failure at its configured address.
    async fn open_known(&mut self) -> Result<OpenLink, Failure> {
        let mut tried = self.likely_addresses();
        let own = self.address.borrow().address.clone();
        tried.extend((!tried.contains(&own)).then(|| own.clone()));
        let mut failure = Failure::other(String::new());
        for address in &tried {
            match self.open_at(address).await {
                Ok(link) => return Ok(link),
                Err(failed) if *address == own => failure = failed,
                Err(_elsewhere) => {}
            }
        }
        for address in self.context.routes.hints(self.peer).await {
            if !tried.contains(&address) {
                if let Ok(link) = self.open_at(&address).await {
                    return Ok(link);
                }
                tried.push(address);
            }
        }
        Err(failure)
    }

    /// Dials a peer whose link just broke. Returns the failure at the link's address: only a
    /// refusal there is evidence of death.
    async fn open_again(&mut self) -> Result<OpenLink, Failure> {
        let mut outcome = Err(Failure::other(String::new()));
        for address in self.likely_addresses() {
            outcome = self.open_at(&address).await;
            if outcome.is_ok() {
                break;
            }
        }
        outcome
    }

    /// The peer's configured address if it is new, then the address of the last link.
    fn likely_addresses(&mut self) -> Vec<String> {
        let own = self.address.borrow_and_update().address.clone();
        match self.last.clone() {
            Some((before, used)) if before == own || used == own => vec![used],
            Some((_, used)) => vec![own, used],
            None => vec![own],
        }
    }

    async fn open_at(&mut self, address: &str) -> Result<OpenLink, Failure> {
        self.beat.busy(Work::Dialling);
        let mut peer = self.address.borrow().clone();
        let own = std::mem::replace(&mut peer.address, address.to_owned());
        let settings = self.context.settings.load_full();
        let link = self.context.open(&peer, Ways::Both, self.lane.subsystem(), &settings).await?;
        if link.is_call_back() {
            self.last = None;
            return Ok(link);
        }
        if own != address && self.lane == Lane::Consensus {
            warn!(peer = %peer.name, own, address, "found the peer at another address");
        }
        self.last = Some((own, peer.address));
        Ok(link)
    }
}

/// Tells the peer of this node's offer while it dials out, and of each change. Resolves when the
/// setting is turned off: the end of the link withdraws the offer.
async fn keep_offering(context: &LinkContext, outbox: &Outbox, calls_back: bool) -> String {
    let mut dials_out = context.call_backs.dials_out.subscribe();
    let _context_lives = dials_out.wait_for(|is_on| *is_on).await.is_ok();
    let (mut offers, mut linked) =
        (context.call_backs.offers.subscribe(), context.routes.linked.subscribe());
    let mut sent = None;
    while *dials_out.borrow_and_update() {
        let offer = Offer { calls_back, dialled: context.dialled() };
        if sent.as_ref() != Some(&offer) {
            outbox.push(encode_offer(&offer));
            sent = Some(offer);
        }
        tokio::time::sleep(OFFER_PAUSE).await;
        tokio::select! {
            _changed = dials_out.changed() => {}
            _changed = offers.changed() => {}
            _changed = linked.changed() => {}
        }
    }
    "dials_out was turned off".to_owned()
}
