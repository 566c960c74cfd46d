//! Authenticates the client of one accepted connection, and handles the requests on its channels.
//!
//! russh calls the methods of [`SshHandler`] from the connection's event loop, so a method that
//! waited would stall every channel. The methods copy incoming data into a bounded buffer.
//!
//! Using russh's own per-channel queue could deadlock, because a full queue stalls the connection.
//! For example, `paxos batch` stops reading input while it sends a long response. The input would
//! fill the queue, and the SSH window adjustment needed to finish the response would never arrive.
//!
//! If the server closes a channel first, russh keeps the channel's state until the connection
//! closes. To bound that memory, a connection may open only a limited number of channels in total.

use super::channel::{EXIT_OVERFLOW, Purpose, ServerChannel, TRICKLE_WINDOW};
use super::context::ServerContext;
use super::dismissal::OpenSessions;
use super::limits::ConnectionPermit;
use super::login::{CurrentLogin, describe};
use super::outbound::{shortcut_to, write_output};
use super::probe::{Pings, Probe};
use super::session::{ExecRequest, ExecSession, TransportEnds};
use super::terminal::{Terminal, to_screen};
use super::window_reserve::{WindowReserve, is_needed_for};
use crate::network::peers::gossip::GOSSIP_SUBSYSTEM;
use crate::network::peers::inbound::{Link, loggable};
use crate::network::{Lane, SAMPLE_SUBSYSTEM};
use crate::telemetry::throttle::throttled;
use crate::tenants::buffers::ConnectionBudget;
use crate::tenants::memory::Charge;
use crate::tenants::person_name;
use paxos_ssh_interface::log::{debug, warn};
use paxos_ssh_interface::transport::pki::delegation::Delegation;
use paxos_ssh_interface::transport::pki::identity::{Principal, Refusal};
use paxos_ssh_interface::transport::pki::key_types::check_offer;
use paxos_ssh_interface::transport::pki::live::{ClientLogin, Credential};
use paxos_ssh_interface::transport::settings::WINDOW_BYTES;
use paxos_ssh_interface::transport::socket::{Meter, SocketControl};
use paxos_ssh_interface::transport::{RENEWAL_SUBSYSTEM, RPC_SUBSYSTEM};
use russh::keys::ssh_key::{Certificate, HashAlg};
use russh::server::{
    Auth, ChannelOpenHandle, Handler, Msg, PublicKeyOffer, Session, VerifiedPublicKey,
};
use russh::{Channel, ChannelId, ChannelOpenFailure, Disconnect, Sig};
use std::collections::HashMap;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

/// Charges the write buffer of a user's socket to the connection's memory budget.
#[derive(Debug)]
struct WriteBuffer(Mutex<Charge>);

impl Meter for WriteBuffer {
    fn buffered(&self, bytes: usize) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).set(bytes);
    }
}

pub(crate) struct SshHandler {
    context: Arc<ServerContext>,
    source: SocketAddr,
    permit: ConnectionPermit,
    control: SocketControl,
    /// The memory budget of the connection, which applies once a user has logged in.
    budget: ConnectionBudget,
    /// The completed login, shared with the task that closes the connection if trust is lost.
    known: CurrentLogin,
    principal: Option<Principal>,
    /// The accepted login. It is moved to `known` when russh completes the authentication.
    login: Option<ClientLogin>,
    /// The time from accepting the connection to the end of its authentication.
    login_period: Range<Instant>,
    refusals: u32,
    channels: HashMap<ChannelId, ServerChannel>,
    channels_opened: u64,
    pings: Pings,
    pub(super) sessions: Arc<OpenSessions>,
}

impl SshHandler {
    pub(crate) fn new(
        context: Arc<ServerContext>,
        source: SocketAddr,
        permit: ConnectionPermit,
        control: SocketControl,
        known: CurrentLogin,
    ) -> SshHandler {
        SshHandler {
            context,
            source,
            permit,
            control,
            budget: ConnectionBudget::default(),
            known,
            principal: None,
            login: None,
            login_period: Instant::now()..Instant::now(),
            refusals: 0,
            channels: HashMap::new(),
            channels_opened: 0,
            pings: Pings::new(),
            sessions: Arc::default(),
        }
    }

    /// Accepts or rejects a login according to `decision`. The client is never told the reason.
    fn decide(
        &mut self,
        user: &str,
        proof: Credential,
        decision: Result<Principal, Refusal>,
        presented: &str,
        now: SystemTime,
    ) -> Auth {
        match decision {
            Ok(principal) => {
                let source = self.source;
                debug!(%source, %presented, principal = principal.label(), "authenticated");
                self.principal = Some(principal.clone());
                self.login = Some(ClientLogin::new(proof, self.source.ip(), now, principal));
                Auth::Accept
            }
            Err(reason) => self.refuse_login(user, presented, &reason),
        }
    }

    /// Counts and logs a rejected key or certificate.
    fn refuse_login(&mut self, user: &str, presented: &str, reason: &Refusal) -> Auth {
        self.refusals += 1;
        self.context.counters.refuse_login(reason);
        let user = loggable(user);
        throttled!(warn, source = %self.source, user, %presented, %reason, "refused");
        Auth::reject()
    }

    /// Counts and logs a rejected request.
    fn not_offered(&self, what: &str) {
        self.context.counters.refused_requests.increment();
        let principal = self.principal.as_ref().map(Principal::tenant_name);
        throttled!(info, source = %self.source, principal, "refused: {what}");
    }

    /// Rejects a request on the channel `id`.
    fn refuse(&self, id: ChannelId, what: &str, session: &mut Session) -> Result<(), russh::Error> {
        self.not_offered(what);
        session.channel_failure(id)
    }

    /// Accepts an exec, shell or subsystem request, and passes it to the node's session handler.
    fn start_session(
        &mut self,
        id: ChannelId,
        request: ExecRequest,
        session: &mut Session,
    ) -> Result<(), russh::Error> {
        let Some(principal) = self.principal.clone() else {
            return session.channel_failure(id);
        };
        let is_sample =
            matches!(&request, ExecRequest::Subsystem(name) if name == SAMPLE_SUBSYSTEM);
        if matches!(principal, Principal::Node { .. }) && !is_sample {
            let what = "a node's certificate may only open links between nodes";
            return self.refuse(id, what, session);
        }
        let channel = self.channels.get_mut(&id);
        let Some((channel, write)) = channel.and_then(|c| c.write.take().map(|w| (c, w))) else {
            return self.refuse(id, "a second request on one channel", session);
        };
        // Subsystems carry binary frames, so they bypass the terminal even if there is one.
        let is_text = !matches!(request, ExecRequest::Subsystem(_));
        let terminal = if is_text { channel.terminal.as_ref() } else { None };
        let pty = terminal.map(|terminal| terminal.pty.clone());
        let write = Arc::new(write);
        // Keep back part of an OpenSSH client's window, to detect that its reader has exited.
        let has_reserve = is_text && is_needed_for(session.remote_sshid());
        let shortcut = terminal.is_none().then(|| shortcut_to(&write, has_reserve));

        let (mut opened, transport) =
            ExecSession::open(principal, self.source, request, pty, self.budget.clone());
        opened.output.variables = channel.variables;
        opened.output.login_period = Some(self.login_period.clone());
        opened.output.set_shortcut(shortcut.clone());
        opened.output.set_probe(Probe(session.handle()));
        let TransportEnds { stdin, output, life } = transport;
        if !self.sessions.enter(id, &life, stdin.raw_mode(), session.handle()) {
            return session.channel_failure(id);
        }

        let keyboard = terminal.map(|terminal| terminal.keyboard(opened.output.echo()));
        let show = if keyboard.is_some() { to_screen } else { std::convert::identity };
        channel.purpose = Purpose::Session { stdin, life: life.clone(), keyboard };
        session.channel_success(id)?;
        channel.granted = has_reserve.then(Arc::default);
        let reserve = channel.granted.clone().map(WindowReserve::new);
        tokio::spawn(write_output(write, shortcut, reserve, output, life, show));
        self.context.sessions.start(opened);
        Ok(())
    }

    fn start_link(
        &mut self,
        id: ChannelId,
        lane: Option<Lane>,
        session: &mut Session,
    ) -> Result<(), russh::Error> {
        let Some(Principal::Node { id: from }) = self.principal else {
            return self.refuse(id, "only nodes may open links between nodes", session);
        };
        let idle = |c: &&mut ServerChannel| matches!(c.purpose, Purpose::Idle);
        let Some(channel) = self.channels.get_mut(&id).filter(idle) else {
            return self.refuse(id, "a second request on one channel", session);
        };
        if lane == Some(Lane::Consensus) {
            self.context.peers.came_from(from, self.source.ip());
        }
        let link = Link::new(from, self.source.ip(), lane, channel.write.take());
        channel.purpose = Purpose::Link(link);
        session.channel_success(id)
    }

    /// Returns how long to pause socket reads for backpressure: the longest that any channel needs.
    fn pause(&self) -> Duration {
        self.channels.values().map(ServerChannel::pause).max().unwrap_or_default()
    }

    fn take_input(
        &mut self,
        id: ChannelId,
        data: &[u8],
        session: &mut Session,
    ) -> Result<(), russh::Error> {
        let Some(channel) = self.channels.get_mut(&id) else { return Ok(()) };
        match &mut channel.purpose {
            Purpose::Idle => Ok(()),
            Purpose::Session { life, .. } if life.is_closed() => Ok(()),
            Purpose::Session { stdin, life, keyboard } => {
                let taken = match keyboard {
                    Some(keyboard) => keyboard.typed(data, stdin, life),
                    None => stdin.push(data),
                };
                if taken.is_ok() {
                    return Ok(());
                }
                life.close();
                self.context.counters.stdin_overflows.increment();
                warn!(source = %self.source, "channel closed: its client ignores flow control");
                self.channels.remove(&id);
                session.exit_status_request(id, EXIT_OVERFLOW)?;
                session.close(id)
            }
            Purpose::Link(link) => match link.receive(data, &self.context) {
                Ok(()) => Ok(()),
                Err(reason) => {
                    self.context.counters.peer_protocol_errors.increment();
                    let from = link.from;
                    let link = link.subsystem();
                    warn!(%from, link, source = %self.source, %reason, "closed a peer's link");
                    session.disconnect(Disconnect::ProtocolError, &reason, "")
                }
            },
        }
    }

    fn end_channel(&mut self, id: ChannelId) {
        if let Some(channel) = self.channels.remove(&id)
            && let Purpose::Session { life, .. } = channel.purpose
        {
            life.close();
        }
    }
}

impl Drop for SshHandler {
    fn drop(&mut self) {
        self.sessions.close();
        if self.principal.is_none() {
            self.context.counters.unauthenticated_ended.increment();
            let refusals = self.refusals;
            // russh rejects expired certificates and bad signatures without telling this handler.
            throttled!(
                info,
                source = %self.source,
                refusals,
                "connection closed before authentication; unless a refusal is logged for it, \
                 the client offered no key, or a certificate that is expired, not yet valid or \
                 has a bad signature"
            );
        }
    }
}

impl Handler for SshHandler {
    type Error = russh::Error;

    /// russh calls this for every key and certificate, before it checks the client's signature. It
    /// is the only callback that shows the algorithm with which a certificate's key signs.
    async fn auth_publickey_offered(
        &mut self,
        user: &str,
        offer: PublicKeyOffer<'_>,
    ) -> Result<Auth, russh::Error> {
        let Err(reason) = check_offer(offer.public_key.key_data(), offer.algorithm) else {
            return Ok(Auth::Accept);
        };
        let presented = format!("key {}", offer.public_key.fingerprint(HashAlg::Sha256));
        Ok(self.refuse_login(user, &presented, &reason))
    }

    async fn auth_publickey(
        &mut self,
        user: &str,
        key: VerifiedPublicKey<'_>,
    ) -> Result<Auth, russh::Error> {
        let trust = self.context.trust.load();
        let now = SystemTime::now();
        let proof = Credential::Key(key.public_key.clone());
        let decision = proof.verify(&trust, self.source.ip(), now);
        if let Ok(Principal::Node { id }) = decision {
            self.context.warn_if_overdue(&trust, id, self.source, now);
        }
        let presented = format!("key {}", key.public_key.fingerprint(HashAlg::Sha256));
        Ok(self.decide(user, proof, decision, &presented, now))
    }

    async fn auth_openssh_certificate(
        &mut self,
        user: &str,
        certificate: &Certificate,
    ) -> Result<Auth, russh::Error> {
        let trust = self.context.trust.load();
        let now = SystemTime::now();
        let proof = Credential::Certificate(Box::new(certificate.clone()));
        let decision = proof.verify(&trust, self.source.ip(), now);
        if decision.is_ok() {
            self.context.counters.login_faults.certificate_accepted(certificate.valid_after());
        }
        Ok(self.decide(user, proof, decision, &describe(certificate), now))
    }

    async fn auth_succeeded(&mut self, session: &mut Session) -> Result<(), russh::Error> {
        let user = match &self.principal {
            Some(Principal::Person { name, .. }) => Some(person_name(name)),
            _ => None,
        };
        if let Err(reason) = self.permit.authenticated(user, &self.control) {
            self.context.counters.connections_refused.increment();
            return session.disconnect(Disconnect::TooManyConnections, &reason, "");
        }
        if let Some(user) = user {
            self.budget = self.context.holdings.register(user, self.control.abort_token());
            self.control.report_to(Arc::new(WriteBuffer(Mutex::new(self.budget.hold(0)))));
        }
        if let Some(login) = self.login.take() {
            if let Some(name) = self.context.trust.load().member(&login.principal) {
                self.control.report_to(self.context.counters.meter(name));
            }
            self.known.set(login);
        }
        self.login_period.end = Instant::now();
        self.context.counters.authenticated.increment();
        Ok(())
    }

    async fn channel_open_session(
        &mut self,
        channel: Channel<Msg>,
        reply: ChannelOpenHandle,
        _session: &mut Session,
    ) -> Result<(), russh::Error> {
        self.channels.retain(|_, channel| match &channel.purpose {
            Purpose::Session { life, .. } => !life.is_closed(),
            Purpose::Idle | Purpose::Link(_) => true,
        });
        let settings = self.context.settings.load();
        if self.channels.len() >= settings.channels_max
            || self.channels_opened >= settings.channels_lifetime_max
        {
            self.not_offered("too many channels on this connection");
            reply.reject(ChannelOpenFailure::ResourceShortage).await;
            return Ok(());
        }
        self.channels_opened += 1;
        let id = channel.id();
        // Drop the read half, so that russh neither queues data nor waits for a reader.
        let (_unused, write) = channel.split();
        let channel = ServerChannel {
            write: Some(write),
            terminal: None,
            variables: Default::default(),
            granted: None,
            purpose: Purpose::Idle,
        };
        self.channels.insert(id, channel);
        reply.accept().await;
        Ok(())
    }

    async fn channel_close(
        &mut self,
        id: ChannelId,
        _session: &mut Session,
    ) -> Result<(), russh::Error> {
        self.end_channel(id);
        Ok(())
    }

    async fn channel_eof(
        &mut self,
        id: ChannelId,
        session: &mut Session,
    ) -> Result<(), russh::Error> {
        if let Some(channel) = self.channels.get_mut(&id)
            && let Purpose::Session { stdin, life, keyboard } = &mut channel.purpose
        {
            if let Some(keyboard) = keyboard {
                keyboard.flush(stdin);
            }
            stdin.end_unless_closed(self.pings.send(session)?, life.clone());
        }
        Ok(())
    }

    async fn data(
        &mut self,
        id: ChannelId,
        data: &[u8],
        session: &mut Session,
    ) -> Result<(), russh::Error> {
        self.take_input(id, data, session)?;
        self.control.throttle(self.pause());
        Ok(())
    }

    async fn window_adjusted(
        &mut self,
        id: ChannelId,
        _size: u32,
        _session: &mut Session,
    ) -> Result<(), russh::Error> {
        if let Some(granted) = self.channels.get(&id).and_then(|it| it.granted.as_ref()) {
            granted.notify_one();
        }
        Ok(())
    }

    fn adjust_window(&mut self, _channel: ChannelId, _current: u32) -> u32 {
        if self.pause().is_zero() { WINDOW_BYTES } else { TRICKLE_WINDOW }
    }

    async fn pty_request(
        &mut self,
        id: ChannelId,
        term: &str,
        columns: u32,
        rows: u32,
        _pixels_wide: u32,
        _pixels_high: u32,
        modes: &[(russh::Pty, u32)],
        session: &mut Session,
    ) -> Result<(), russh::Error> {
        let Some(channel) = self.channels.get_mut(&id) else { return session.channel_failure(id) };
        channel.terminal = Some(Terminal::new(loggable(term), (columns, rows), modes));
        session.channel_success(id)
    }

    async fn window_change_request(
        &mut self,
        id: ChannelId,
        columns: u32,
        rows: u32,
        _pixels_wide: u32,
        _pixels_high: u32,
        session: &mut Session,
    ) -> Result<(), russh::Error> {
        if let Some(terminal) = self.channels.get(&id).and_then(|c| c.terminal.as_ref()) {
            terminal.resize(columns, rows);
        }
        session.channel_success(id)
    }

    async fn exec_request(
        &mut self,
        id: ChannelId,
        command: &[u8],
        session: &mut Session,
    ) -> Result<(), russh::Error> {
        self.start_session(id, ExecRequest::Exec(command.to_vec()), session)
    }

    async fn shell_request(
        &mut self,
        id: ChannelId,
        session: &mut Session,
    ) -> Result<(), russh::Error> {
        self.start_session(id, ExecRequest::Shell, session)
    }

    async fn subsystem_request(
        &mut self,
        id: ChannelId,
        name: &str,
        session: &mut Session,
    ) -> Result<(), russh::Error> {
        let lane = Lane::from_subsystem(name);
        if lane.is_some() || name == GOSSIP_SUBSYSTEM {
            return self.start_link(id, lane, session);
        }
        if [RPC_SUBSYSTEM, SAMPLE_SUBSYSTEM].contains(&name)
            || Delegation::of_subsystem(name).is_some()
        {
            return self.start_session(id, ExecRequest::Subsystem(name.to_string()), session);
        }
        let Some(certificate) = name.strip_prefix(RENEWAL_SUBSYSTEM) else {
            return self.refuse(id, &format!("the subsystem \"{}\"", loggable(name)), session);
        };
        // Use up the channel, so that the limit on channels also limits the signature checks.
        if self.channels.get_mut(&id).and_then(|channel| channel.write.take()).is_none() {
            return self.refuse(id, "a second request on one channel", session);
        }
        match self.known.renew(certificate, &self.context.trust) {
            Ok(principal) => self.principal = Some(principal),
            Err(why) => return self.refuse(id, &format!("a renewed certificate: {why}"), session),
        }
        session.channel_success(id)
    }

    async fn signal(
        &mut self,
        id: ChannelId,
        signal: Sig,
        _session: &mut Session,
    ) -> Result<(), russh::Error> {
        let stops = matches!(signal, Sig::INT | Sig::TERM | Sig::HUP | Sig::QUIT);
        if let Some(channel) = self.channels.get(&id)
            && let Purpose::Session { life, .. } = &channel.purpose
            && stops
        {
            life.interrupt();
        }
        Ok(())
    }

    async fn env_request(
        &mut self,
        id: ChannelId,
        name: &str,
        value: &str,
        session: &mut Session,
    ) -> Result<(), russh::Error> {
        if let Some(flag) = self.channels.get_mut(&id).and_then(|it| it.variables.flag(name)) {
            *flag = !value.is_empty();
            return session.channel_success(id);
        }
        // Do not log this rejection, because OpenSSH clients send their locale with every command.
        self.context.counters.refused_requests.increment();
        session.channel_failure(id)
    }

    async fn x11_request(
        &mut self,
        id: ChannelId,
        _single: bool,
        _protocol: &str,
        _cookie: &str,
        _screen: u32,
        session: &mut Session,
    ) -> Result<(), russh::Error> {
        self.refuse(id, "X11 forwarding", session)
    }

    async fn agent_request(
        &mut self,
        _id: ChannelId,
        _session: &mut Session,
    ) -> Result<bool, russh::Error> {
        self.not_offered("agent forwarding");
        Ok(false)
    }

    async fn channel_open_x11(
        &mut self,
        _channel: Channel<Msg>,
        _address: &str,
        _port: u32,
        reply: ChannelOpenHandle,
        _session: &mut Session,
    ) -> Result<(), russh::Error> {
        self.not_offered("X11 forwarding");
        reply.reject(ChannelOpenFailure::AdministrativelyProhibited).await;
        Ok(())
    }

    async fn channel_open_direct_tcpip(
        &mut self,
        _channel: Channel<Msg>,
        host: &str,
        port: u32,
        _from: &str,
        _from_port: u32,
        reply: ChannelOpenHandle,
        _session: &mut Session,
    ) -> Result<(), russh::Error> {
        self.not_offered(&format!("forwarding to {}:{port}", loggable(host)));
        reply.reject(ChannelOpenFailure::AdministrativelyProhibited).await;
        Ok(())
    }

    async fn channel_open_forwarded_tcpip(
        &mut self,
        _channel: Channel<Msg>,
        _host: &str,
        _port: u32,
        _from: &str,
        _from_port: u32,
        reply: ChannelOpenHandle,
        _session: &mut Session,
    ) -> Result<(), russh::Error> {
        self.not_offered("forwarding");
        reply.reject(ChannelOpenFailure::AdministrativelyProhibited).await;
        Ok(())
    }

    async fn channel_open_direct_streamlocal(
        &mut self,
        _channel: Channel<Msg>,
        path: &str,
        reply: ChannelOpenHandle,
        _session: &mut Session,
    ) -> Result<(), russh::Error> {
        self.not_offered(&format!("forwarding to the socket {}", loggable(path)));
        reply.reject(ChannelOpenFailure::AdministrativelyProhibited).await;
        Ok(())
    }

    async fn tcpip_forward(
        &mut self,
        _address: &str,
        _port: &mut u32,
        _session: &mut Session,
    ) -> Result<bool, russh::Error> {
        self.not_offered("remote port forwarding");
        Ok(false)
    }

    async fn streamlocal_forward(
        &mut self,
        _path: &str,
        _session: &mut Session,
    ) -> Result<bool, russh::Error> {
        self.not_offered("remote socket forwarding");
        Ok(false)
    }
}
