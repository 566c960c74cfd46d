//! The russh handler for an outgoing connection. It verifies the host certificate and routes
//! incoming data to the inbox of its channel.
//!
//! russh calls the handler from the connection's single event loop, so the callbacks must never
//! wait.

use super::HostCheck;
use super::channel::{ChannelEvent, Inbox};
use super::revoked_hosts::RevokedHosts;
use crate::transport::pki::identity;
use crate::transport::pki::live::DialledHost;
use crate::transport::pki::refusal::Refusal;
use crate::transport::socket::Meter;
use bytes::Bytes;
use russh::client::{ChannelOpenHandle, DisconnectReason, Handler, Msg, Session};
use russh::keys::PublicKeyOrCertificate;
use russh::{ChannelId, ChannelOpenFailure, Names};
use std::collections::HashMap;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::{Duration, SystemTime};
use tokio_util::sync::CancellationToken;

/// How long to wait for russh's task to finish after its connection has closed.
const DISCONNECT_WAIT: Duration = Duration::from_millis(200);

/// The state shared between the callbacks and the `Connection`.
#[derive(Default)]
pub(crate) struct Shared {
    /// The channels own their inboxes. russh does not report the end of a channel that this side
    /// has closed first, so the entry of such a channel is removed when another channel opens.
    inboxes: Mutex<HashMap<ChannelId, Weak<Inbox>>>,
    /// The host certificate that was accepted, the principal that it had to contain, and the time
    /// of the check.
    pub(crate) host: OnceLock<DialledHost>,
    /// Why the host was refused.
    host_rejection: Mutex<Option<String>>,
    /// The text of the host's SSH disconnect message.
    disconnect_message: OnceLock<String>,
    /// Counts the key exchanges after the login.
    pub(crate) meter: OnceLock<Arc<dyn Meter>>,
    /// Why the connection closed. It is set before `closed` is cancelled.
    close_reason: Mutex<Option<String>>,
    pub(crate) closed: CancellationToken,
}

impl Shared {
    fn inbox(&self, id: ChannelId) -> Option<Arc<Inbox>> {
        self.inboxes.lock().expect("no holder of this lock panics").get(&id)?.upgrade()
    }

    pub(crate) fn register(&self, id: ChannelId) -> Arc<Inbox> {
        let inbox = Arc::new(Inbox::default());
        let mut inboxes = self.inboxes.lock().expect("no holder of this lock panics");
        inboxes.retain(|_, inbox| inbox.strong_count() > 0);
        inboxes.insert(id, Arc::downgrade(&inbox));
        drop(inboxes);
        if self.closed.is_cancelled() {
            inbox.close(&self.reason());
        }
        inbox
    }

    /// Removes and returns the reason why the host failed verification, or `None` if it did not
    /// fail.
    pub(super) fn host_rejection(&self) -> Option<String> {
        self.host_rejection.lock().expect("no holder of this lock panics").take()
    }

    /// Returns the host's disconnect message, if it sent one. Waits briefly, because russh reports
    /// the closed connection before it delivers the message.
    pub(super) async fn disconnect_message(&self) -> Option<String> {
        let _ = tokio::time::timeout(DISCONNECT_WAIT, self.closed.cancelled()).await;
        self.disconnect_message.get().cloned()
    }

    fn forget(&self, id: ChannelId) -> Option<Arc<Inbox>> {
        self.inboxes.lock().expect("no holder of this lock panics").remove(&id)?.upgrade()
    }

    pub(crate) fn reason(&self) -> String {
        let end = self.close_reason.lock().expect("no holder of this lock panics");
        end.clone().unwrap_or_else(|| "it was closed".to_string())
    }

    /// Marks the connection and all its channels as closed. The first reason given is kept.
    fn finish(&self, reason: Option<String>) {
        if let Some(reason) = reason {
            self.close_reason.lock().expect("no holder of this lock panics").get_or_insert(reason);
        }
        self.closed.cancel();
        let reason = self.reason();
        let mut inboxes = self.inboxes.lock().expect("no holder of this lock panics");
        for inbox in inboxes.drain().filter_map(|(_, inbox)| inbox.upgrade()) {
            inbox.close(&reason);
        }
    }
}

/// The russh handler for one outgoing connection. Its callbacks never wait.
pub(crate) struct Callbacks {
    pub(crate) shared: Arc<Shared>,
    /// The principal that the host certificate must have.
    pub(crate) expected: String,
    pub(crate) check: HostCheck,
    pub(crate) revoked: RevokedHosts,
}

impl Drop for Callbacks {
    fn drop(&mut self) {
        self.shared.finish(None);
    }
}

impl Callbacks {
    fn verify_host(&self, proof: &PublicKeyOrCertificate) -> Result<(), String> {
        let PublicKeyOrCertificate::Certificate(certificate) = proof else {
            return Err("it presented a bare key instead of a host certificate".to_string());
        };
        if let Some(path) = self.revoked.revoked_by(certificate) {
            return Err(format!("its host key is revoked by RevokedHostKeys {}", path.display()));
        }
        let now = SystemTime::now();
        let verified = match &self.check {
            HostCheck::Trust(trust) => trust.load().accept_host(certificate, &self.expected, now),
            HostCheck::Authorities { believed, revoked } => {
                if revoked.iter().any(|key| key.key_data() == certificate.public_key()) {
                    return Err(Refusal::Revoked("its host key".to_owned()).to_string());
                }
                identity::accept_host(certificate, believed, &self.expected, now)
            }
        };
        verified.map_err(|refusal| refusal.to_string())?;
        let certificate = certificate.clone();
        let expected = self.expected.clone();
        // Recording the first certificate is enough: russh requires the same certificate at each
        // re-key.
        let _ = self.shared.host.set(DialledHost { certificate, expected, at: now });
        Ok(())
    }

    /// Passes an event to its channel's inbox, and closes the channel if the inbox overflows.
    fn arrived(
        &self,
        id: ChannelId,
        event: ChannelEvent,
        bytes: usize,
        session: &mut Session,
    ) -> Result<(), russh::Error> {
        let Some(inbox) = self.shared.inbox(id) else { return Ok(()) };
        if inbox.push(event, bytes) {
            return Ok(());
        }
        self.shared.forget(id);
        session.close(id)
    }
}

impl Handler for Callbacks {
    type Error = russh::Error;

    async fn check_server_key(
        &mut self,
        proof: &PublicKeyOrCertificate,
    ) -> Result<bool, russh::Error> {
        let Err(reason) = self.verify_host(proof) else { return Ok(true) };
        *self.shared.host_rejection.lock().expect("no holder of this lock panics") = Some(reason);
        Ok(false)
    }

    async fn kex_done(
        &mut self,
        _secret: Option<&[u8]>,
        _names: &Names,
        _session: &mut Session,
    ) -> Result<(), russh::Error> {
        // `meter` is only set after the login, so the initial key exchange is not counted.
        if let Some(meter) = self.shared.meter.get() {
            meter.rekeyed();
        }
        Ok(())
    }

    async fn channel_success(
        &mut self,
        id: ChannelId,
        _session: &mut Session,
    ) -> Result<(), russh::Error> {
        if let Some(inbox) = self.shared.inbox(id) {
            inbox.set_accepted(true);
        }
        Ok(())
    }

    async fn channel_failure(
        &mut self,
        id: ChannelId,
        _session: &mut Session,
    ) -> Result<(), russh::Error> {
        if let Some(inbox) = self.shared.inbox(id) {
            inbox.set_accepted(false);
        }
        Ok(())
    }

    async fn data(
        &mut self,
        id: ChannelId,
        data: &[u8],
        session: &mut Session,
    ) -> Result<(), russh::Error> {
        let event = ChannelEvent::Stdout(Bytes::copy_from_slice(data));
        self.arrived(id, event, data.len(), session)
    }

    async fn extended_data(
        &mut self,
        id: ChannelId,
        _kind: u32,
        data: &[u8],
        session: &mut Session,
    ) -> Result<(), russh::Error> {
        let event = ChannelEvent::Stderr(Bytes::copy_from_slice(data));
        self.arrived(id, event, data.len(), session)
    }

    async fn exit_status(
        &mut self,
        id: ChannelId,
        status: u32,
        session: &mut Session,
    ) -> Result<(), russh::Error> {
        self.arrived(id, ChannelEvent::Exit(status), 0, session)
    }

    async fn channel_close(
        &mut self,
        id: ChannelId,
        _session: &mut Session,
    ) -> Result<(), russh::Error> {
        if let Some(inbox) = self.shared.forget(id) {
            inbox.close("the channel was closed");
        }
        Ok(())
    }

    async fn disconnected(
        &mut self,
        reason: DisconnectReason<russh::Error>,
    ) -> Result<(), russh::Error> {
        let text = match reason {
            DisconnectReason::ReceivedDisconnect(info) => {
                let _ = self.shared.disconnect_message.set(info.message.clone());
                info.message
            }
            DisconnectReason::Error(error) => error.to_string(),
        };
        self.shared.finish(Some(text));
        Ok(())
    }

    // A node never opens a session channel to a client, so reject the request.

    async fn server_channel_open_session(
        &mut self,
        _channel: russh::Channel<Msg>,
        reply: ChannelOpenHandle,
        _session: &mut Session,
    ) -> Result<(), russh::Error> {
        reply.reject(ChannelOpenFailure::AdministrativelyProhibited).await;
        Ok(())
    }
}
