//! Maintains one outgoing link: the connection to one peer for one lane (class of traffic).
//!
//! Messages are dropped while the link is down. Old votes and heartbeats would be outdated by the
//! time the peer returns, and the protocol sends new ones. The snapshot lane is an exception: it is
//! dialled on demand, and its chunks stay queued during the dial.
//!
//! **Detecting a dead peer.** When a process dies, the kernel closes its connections and refuses
//! new connections to its port. A broken link is therefore redialled immediately. If the connection
//! is refused, this task tells the node's event loop that the peer is dead. The cluster can then
//! elect a new leader without waiting for a timeout.
//!
//! The peer's kernel may close the listening socket slightly later than the connections. During
//! that time, a dial fails with an error other than "connection refused", which proves nothing. The
//! dial is then repeated on the schedule in [`PROBES`].
//!
//! A peer that cannot be dialled can *offer* to open the TCP connection itself. Such a connection
//! is a *call-back*. If the broken link was a call-back, a refused dial does not show that the peer
//! has died, because the peer's address may never have been reachable from this node.

use super::PeerAddress;
use super::call_back::{Caller, DialMode};
use super::dial::{LinkContext, LinkFailure, OpenLink, until_untrusted};
use super::outbox::Outbox;
use super::presence::{Exchange, find_replacement};
use super::routes::{at_source, until_at_source};
use super::writer::{UNUSED, Writer};
use crate::formats::peer::call_back::{Offer, encode_offer};
use crate::formats::peer::presence::DialFault;
use crate::network::Lane;
use crate::network::server::LinkDown;
use crate::telemetry::watchdog::{Beat, Watched, Work};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_interface::advice::rounded;
use paxos_ssh_interface::log::{debug, info, warn};
use paxos_ssh_interface::transport::when_woken::when_woken;
use russh::keys::Certificate;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

/// The pause before each redial after a link breaks. The total is shorter than any election
/// timeout, but long enough for the kernel to close all sockets of a dead process.
const PROBES: [Duration; 7] = [
    Duration::ZERO,
    Duration::from_millis(1),
    Duration::from_millis(2),
    Duration::from_millis(5),
    Duration::from_millis(10),
    Duration::from_millis(20),
    Duration::from_millis(40),
];

/// A link that stays up this long counts as stable, and resets the redial backoff.
const STEADY: Duration = Duration::from_secs(5);

/// Backoff applies once this many consecutive links have broken before becoming stable.
const UNSTEADY_MAX: u32 = 3;

/// The watchdog reports a link's task as stalled if one operation takes longer than this.
///
/// The limit is longer than the timeouts for opening a link, so a slow dial is not reported. It is
/// shorter than `send_timeout`, so if a peer stops reading, the stall is reported before the link
/// is closed.
const LINK_STEP_MAX: Duration = Duration::from_secs(15);

/// The minimum interval between call-back offers on a link. An offer also lists the peers that this
/// node has dialled, and is resent whenever that list changes. The pause combines many changes into
/// one message.
const OFFER_PAUSE: Duration = Duration::from_millis(100);

/// Returns the watchdog settings for a link's task.
pub(crate) fn watched(peer: &str, lane: Lane) -> Watched {
    let lane = match lane {
        Lane::Consensus => "consensus",
        Lane::Bulk => "bulk",
        Lane::Snapshots => "snapshots",
    };
    Watched {
        name: format!("link {peer} {lane}"),
        limit: LINK_STEP_MAX,
        next: "check that peer (`paxos status` there) and the network to it; the link reconnects \
            automatically",
    }
}

/// The task that maintains one link.
pub(crate) struct LinkTask {
    pub(crate) peer: NodeId,
    pub(crate) lane: Lane,
    pub(crate) address: watch::Receiver<PeerAddress>,
    /// Two addresses for the most recent link: the peer's configured address at that time, and the
    /// address that the link actually used.
    pub(crate) last: Option<(String, String)>,
    /// A link that is already open, and that `open` returns next instead of dialling.
    ///
    /// This is set if the current link turns out to lead to a copy of the peer, such as a cloned
    /// virtual machine. The replacement is a link to the real peer.
    pub(super) replacement: Option<OpenLink>,
    pub(super) outbox: Arc<Outbox>,
    /// Triggers an immediate redial when another connection shows that the peer is alive.
    pub(crate) nudge: Arc<Notify>,
    pub(crate) context: Arc<LinkContext>,
    pub(crate) stop: CancellationToken,
    /// Reports this task's progress to the watchdog.
    pub(crate) beat: Beat,
    /// Makes the call-backs that the peer requests.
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
    /// The link has just broken, and the dial tests whether the peer is still alive.
    Probe,
}

/// The certificates and settings with which a link was opened. A change to any of them, such as a
/// key rotation, can close the link on purpose. A break therefore counts as a fault of the link
/// only if the next link has the same setup.
#[derive(PartialEq)]
struct Setup {
    own_certificate: Certificate,
    peer_certificate: Option<Certificate>,
    peer_address: String,
    dials_out: bool,
}

impl LinkTask {
    pub(crate) async fn run(mut self) {
        let stop = self.stop.clone();
        tokio::select! {
            () = when_woken(stop.cancelled()) => {}
            () = async {
                match self.lane {
                    Lane::Consensus | Lane::Bulk => self.maintain().await,
                    Lane::Snapshots => self.dial_on_demand().await,
                }
            } => {}
        }
        self.outbox.set_up(false);
        self.record_linked(false);
    }

    /// Publishes the consensus link's address if this node dialled it, and otherwise withdraws it.
    fn record_linked(&self, is_dialled: bool) {
        if self.lane == Lane::Consensus {
            let used = match &self.last {
                Some((_, used)) if is_dialled => Some(used.as_str()),
                _ => None,
            };
            self.context.routes.set_linked(self.peer, used);
        }
    }

    fn record_unlinked(&self, fault: DialFault) {
        if self.lane == Lane::Consensus && !self.stop.is_cancelled() {
            self.context.processes.link_down(self.peer, fault);
        }
    }

    /// Dials whenever there is something to send. Queued snapshot chunks are dropped if the dial
    /// fails or the link breaks, and the peer requests them again.
    async fn dial_on_demand(&mut self) {
        loop {
            // Accept chunks although there is no link yet, because the first chunk starts the dial.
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
            // Close the replacement link, if one was opened. The next snapshot transfer may be
            // hours away, so the link would only sit idle.
            if let Some(link) = self.replacement.take() {
                link.connection.cut();
            }
            info!(peer = %self.name(), lane = %self.lane, error, "link down");
        }
    }

    /// Keeps the link open, and redials with backoff whenever it is down.
    async fn maintain(&mut self) {
        let mut failures = 0_u32;
        let mut last_text = String::new();
        self.record_unlinked(DialFault::Unreachable);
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
                    self.record_unlinked(failure.fault);
                    let peer = self.peer;
                    let lane = self.lane;
                    let name = self.name();
                    if failure.text == last_text {
                        let error = &failure.text;
                        debug!(peer = %name, %lane, error, "still no link to the peer");
                    } else {
                        let error = &failure.text;
                        warn!(peer = %name, %lane, error, "no link to the peer");
                        last_text = failure.text.clone();
                        // Report `refused: false` even for a refused connection, because `true`
                        // would declare the peer dead. Only `probe` may do so, right after a
                        // working link has broken.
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

    /// Sends on `link`, and reconnects immediately whenever it breaks. Stops when a reconnect fails
    /// or the links keep breaking, and returns how long the last link stayed up.
    async fn use_link(&mut self, mut link: OpenLink) -> Duration {
        let mut unsteady = 0;
        loop {
            let since = tokio::time::Instant::now();
            let address = link.connection.address;
            let setup = self.setup(&link);
            let why = self.pump(link).await;
            let held = since.elapsed();
            let Some(next) = self.probe(why, held, address).await else { return held };
            if self.setup(&next) == setup {
                self.outbox.record_break();
                unsteady += 1;
            }
            if held >= STEADY {
                unsteady = 0;
            }
            if unsteady >= UNSTEADY_MAX {
                return held;
            }
            link = next;
        }
    }

    fn setup(&self, link: &OpenLink) -> Setup {
        Setup {
            own_certificate: link.keys.peer_certificate.clone(),
            peer_certificate: link.connection.host().map(|host| host.certificate.clone()),
            peer_address: self.address.borrow().address.clone(),
            dials_out: *self.context.call_backs.dials_out.borrow(),
        }
    }

    /// Sends queued messages until the link breaks. Returns why it broke.
    async fn pump(&mut self, link: OpenLink) -> String {
        let peer = self.peer;
        let lane = self.lane;
        let call_back = link.is_call_back();
        self.record_linked(!call_back);
        let settings = self.context.settings.load_full();
        self.outbox.set_bytes_max(settings.outbox_bytes_max);
        self.outbox.set_up(true);
        self.context.counters.links_up.increment();
        info!(peer = %self.name(), %lane, call_back, "link up");
        self.context.events.link_up(peer, lane);

        let incarnation = link.incarnation();
        let OpenLink { connection, channel, changes, presence, .. } = link;
        let exchange = Exchange::new(&self.context.processes, peer, connection.address);
        presence.inspect(|presence| exchange.received(*presence));
        let is_consensus = lane == Lane::Consensus;
        if is_consensus {
            self.context.processes.link_up(peer, incarnation);
        }

        let configured = self.address.borrow().clone();
        // A link that was not dialled at the peer's configured address may lead to a clone.
        let is_elsewhere = self.last.as_ref().is_none_or(|(configured, used)| configured != used);
        let replacement = find_replacement(&self.context, &configured, lane, incarnation);
        let call_back_to = if is_consensus { connection.address } else { None };
        let beat = &self.beat;
        let limit = settings.send_timeout;
        let writer = Writer::new(lane, &connection, &channel, &self.outbox);
        let listening =
            self.caller.listen(&channel, &exchange, call_back_to, settings.dial_timeout);
        let offering = keep_offering(&self.context, &self.outbox, !call_back);
        let why = tokio::select! {
            why = writer.run(limit, beat) => why,
            why = when_woken(listening) => why,
            why = when_woken(exchange.keep_sending(&self.outbox)), if is_consensus => why,
            link = replacement, if is_elsewhere && incarnation.is_some() => {
                let address = || configured.address.clone();
                self.last = (!link.is_call_back()).then(|| (address(), address()));
                self.replacement = Some(link);
                "the link was connected to a clone of the peer, and the original is responding \
                 again".to_owned()
            }
            why = when_woken(offering), if is_consensus => why,
            why = when_woken(until_untrusted(&self.context, &connection, changes)) => why,
            _changed = when_woken(self.address.changed()) => "the peer's address changed".into(),
        };

        // The connection may be stuck, so abort it without a clean shutdown.
        connection.cut();
        self.outbox.set_up(false);
        self.record_linked(false);
        self.record_unlinked(DialFault::Unreachable);
        // Closing an idle snapshot link is not a failure.
        if why != UNUSED {
            self.context.counters.links_down.increment();
        }
        why
    }

    /// Reports a broken link and redials the peer. Returns the new link on success. A refused
    /// connection at `address` is reported as evidence that the peer has died.
    async fn probe(
        &mut self,
        why: String,
        held: Duration,
        address: Option<SocketAddr>,
    ) -> Option<OpenLink> {
        let peer = self.peer;
        let lane = self.lane;
        info!(peer = %self.name(), %lane, held = %rounded(held), error = why, "link down");
        let down = LinkDown { refused: false, error: why };
        self.context.events.link_down(peer, lane, down);
        for pause in PROBES {
            tokio::time::sleep(pause).await;
            match self.open(Dial::Probe).await {
                Ok(link) => return Some(link),
                Err(failure) if failure.shows_death(address) => {
                    let down = LinkDown { refused: true, error: failure.text };
                    let peer_name = self.name();
                    let error = &down.error;
                    info!(peer = %peer_name, %lane, error, "the peer is no longer listening");
                    self.context.events.link_down(peer, lane, down);
                    return None;
                }
                Err(failure) => {
                    debug!(peer = %self.name(), %lane, error = failure.text, "probe failed")
                }
            }
        }
        None
    }

    fn name(&self) -> String {
        self.address.borrow().name.clone()
    }

    /// Waits before the next dial, using exponential backoff with jitter so that disconnected nodes
    /// do not redial in lockstep.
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
                // The watch channel's sender was dropped, so this task is about to be stopped.
                Err(_) => std::future::pending().await,
            },
        }
    }

    /// Dials the peer's known addresses. If those dials are slow or fail, also tries the IP address
    /// from which the peer last logged in to this node.
    async fn open(&mut self, dial: Dial) -> Result<OpenLink, LinkFailure> {
        if let Some(link) = self.replacement.take() {
            return Ok(link);
        }
        let context = Arc::clone(&self.context);
        let lane = self.lane;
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
                    Box::pin(at_source(&context, &peer, lane, DialMode::Both)).await.ok_or(failure)?
                }
                outcome => return outcome,
            },
            found = Box::pin(until_at_source(&context, &peer, lane)) => found,
        };
        // A call-back says nothing about the address at which the peer can be dialled.
        if link.is_call_back() {
            self.last = None;
            return Ok(link);
        }
        info!(peer = %peer.name, %lane, address, "found the peer at the address it logged in from");
        self.last = Some((peer.address, address));
        Ok(link)
    }

    /// Dials each known address of the peer. If all fail, returns the error for its configured
    /// address.
    async fn open_known(&mut self) -> Result<OpenLink, LinkFailure> {
        let mut tried = self.likely_addresses();
        let configured = self.address.borrow().address.clone();
        if !tried.contains(&configured) {
            tried.push(configured.clone());
        }
        let mut failure = LinkFailure::other(String::new());
        for address in &tried {
            match self.open_at(address).await {
                Ok(link) => return Ok(link),
                Err(failed) if *address == configured => failure = failed,
                Err(_elsewhere) => {}
            }
        }
        // The fallback addresses are tried last.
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

    /// Redials a peer whose link has just broken. On failure, returns the error for the address of
    /// the broken link, because only a refusal there shows that the peer has died.
    async fn open_again(&mut self) -> Result<OpenLink, LinkFailure> {
        let mut outcome = Err(LinkFailure::other(String::new()));
        for address in self.likely_addresses() {
            outcome = self.open_at(&address).await;
            if outcome.is_ok() {
                break;
            }
        }
        outcome
    }

    /// Returns the addresses to try first. This is normally just the address that the last link
    /// used. If the peer's configured address has changed since then, the list starts with the new
    /// address.
    fn likely_addresses(&mut self) -> Vec<String> {
        let configured = self.address.borrow_and_update().address.clone();
        match self.last.clone() {
            Some((before, used)) if before == configured || used == configured => vec![used],
            Some((_, used)) => vec![configured, used],
            None => vec![configured],
        }
    }

    async fn open_at(&mut self, address: &str) -> Result<OpenLink, LinkFailure> {
        self.beat.busy(Work::Dialling);
        let mut peer = self.address.borrow().clone();
        let configured = std::mem::replace(&mut peer.address, address.to_owned());
        let settings = self.context.settings.load_full();
        let link =
            self.context.open(&peer, DialMode::Both, self.lane.subsystem(), &settings).await?;
        if link.is_call_back() {
            self.last = None;
            return Ok(link);
        }
        if configured != address && self.lane == Lane::Consensus {
            warn!(
                peer = %peer.name, own = configured, address,
                "found the peer at another address"
            );
        }
        self.last = Some((configured, peer.address));
        Ok(link)
    }
}

/// Offers call-backs to the peer while the setting `dials_out` is on.
///
/// This function waits until the setting is on, sends the offer, and sends it again whenever its
/// contents change. It returns when the setting is turned off. The caller then closes the link,
/// which withdraws the offer.
async fn keep_offering(context: &LinkContext, outbox: &Outbox, calls_back: bool) -> String {
    let mut dials_out = context.call_backs.dials_out.subscribe();
    // The wait cannot fail, because `context` owns the sender.
    let _ = dials_out.wait_for(|is_on| *is_on).await.is_ok();
    let mut offers = context.call_backs.offers.subscribe();
    let mut linked = context.routes.linked.subscribe();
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
