//! Who gets in at a port of etcd's API, and as which user.
//!
//! What must never happen: a wrong login falls back to the name in the client's certificate.

use super::Etcd;
use super::delays::Delays;
use super::server::Connection;
use super::tcp_port::TcpPort;
use super::users::Users;
use crate::api::http::Listener;
use crate::api::socket::Socket;
use crate::etcd::messages::{AuthenticateRequest, AuthenticateResponse};
use crate::etcd::status::Status;
use crate::sidecar::token;
use crate::telemetry::throttle::throttled;
use crate::tenants::Tenant;
use crate::tenants::activity::Activity;
use crate::transport::server::source_of;
use crate::wire::show::escape::printable;
use arc_swap::ArcSwapOption;
use futures::future::BoxFuture;
use hyper::HeaderMap;
use sha2::{Digest, Sha256};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use subtle::ConstantTimeEq;
use tokio::net::TcpStream;
use tokio::sync::Mutex;

/// What is known of a client when it has connected.
#[derive(Default)]
pub(super) struct Visitor {
    pub(super) source: Option<IpAddr>,
    /// The host, as in a URL, and the port that it has connected to.
    pub(super) reached: Option<(String, u16)>,
    /// The common name of its certificate.
    pub(super) name: Option<String>,
    pub(super) has_certificate: bool,
    /// Its last login that was right. Others at its address who guess do not slow that one.
    pub(super) login: ArcSwapOption<Vec<u8>>,
}

impl Visitor {
    fn log_refusal(&self, tenant: &str, why: &str) {
        let source = self.source.map(|it| format!(" from {it}")).unwrap_or_default();
        Activity::of(&Tenant::named(tenant))
            .refused_by("login", &format_args!("refused a client{source}: {why}"));
    }
}

/// A listener that tells who has connected.
pub(super) trait Entrance: Listener {
    /// Whether a client may close its sending side, and still wait for its answer.
    const MAY_HALF_CLOSE: bool = true;

    /// Resolves when the client's certificate would no longer be let in, except for its dates.
    fn distrusted(&self, _stream: &Self::Stream) -> BoxFuture<'static, ()> {
        Box::pin(std::future::pending())
    }

    fn visitor(_stream: &Self::Stream) -> Visitor {
        Visitor::default()
    }
}

impl Entrance for Socket {}

impl Entrance for TcpPort {
    fn visitor(stream: &TcpStream) -> Visitor {
        let source = stream.peer_addr().ok().map(|address| source_of(address.ip()));
        let host = |address: IpAddr| match address.to_canonical() {
            IpAddr::V6(address) => format!("[{address}]"),
            address => address.to_string(),
        };
        let reached = stream.local_addr().ok().map(|it| (host(it.ip()), it.port()));
        Visitor { source, reached, ..Visitor::default() }
    }
}

/// What a client must know or be.
pub(super) enum Proof {
    Token(Token),
    Users(Arc<Users>),
}

/// Guards a port.
pub(super) struct Guard {
    proof: Proof,
    /// Whether the name in a certificate logs its user in.
    trusts_names: bool,
    delays: Delays,
}

pub(super) fn digest(parts: &[&[u8]]) -> String {
    let start = Sha256::new().chain_update("etcd login\n");
    hex(&parts.iter().fold(start, Sha256::chain_update).finalize())
}

pub(super) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

impl Guard {
    pub(super) fn new(proof: Proof, trusts_names: bool) -> Guard {
        Guard { proof, trusts_names, delays: Delays::default() }
    }

    /// The API as the user of this login sees it; none if the login is wrong.
    async fn user(&self, at: &Connection, login: &[u8]) -> Result<Option<Arc<Etcd>>, Status> {
        let user = match &self.proof {
            Proof::Token(token) => token.is_login(login).await?.then(|| Arc::clone(&at.door.etcd)),
            Proof::Users(users) => users.with_login(login),
        };
        let (visitor, is_right) = (&at.visitor, user.is_some());
        if !is_right || !visitor.login.load().as_ref().is_some_and(|it| it.ct_eq(login).into()) {
            let _waiting = at.charge_stranger()?;
            self.delays.pass(visitor.source, (!is_right).then_some(login)).await?;
            if is_right {
                visitor.login.store(Some(Arc::new(login.to_vec())));
            }
        }
        Ok(user)
    }

    /// The API as the client of a call sees it.
    pub(super) async fn check(
        &self,
        at: &Connection,
        headers: &HeaderMap,
    ) -> Result<Arc<Etcd>, Status> {
        let given = headers.get("token").or_else(|| headers.get("authorization"));
        match (given.map(|it| it.as_bytes()), &self.proof, &at.visitor.name) {
            (Some(given), ..) => {
                let login = given.strip_prefix(b"Bearer ").unwrap_or(given);
                self.user(at, login).await?.ok_or_else(|| {
                    let source = at.visitor.source;
                    throttled!(warn, ?source, "refused a client: its login is wrong, or has ended");
                    Status::INVALID_TOKEN
                })
            }
            (None, Proof::Users(users), Some(name)) if self.trusts_names => {
                users.named(name).ok_or_else(|| {
                    at.visitor
                        .log_refusal(name, "the name in its certificate is not among the users");
                    Status::DENIED
                })
            }
            (None, ..) => Err(Status::NO_USER),
        }
    }
}

pub(super) async fn authenticate(
    at: &Connection,
    AuthenticateRequest { name, password }: AuthenticateRequest,
) -> Result<AuthenticateResponse, Status> {
    let guard = at.door.guard.as_ref().ok_or(Status::NO_AUTHENTICATION)?;
    let token = match &guard.proof {
        Proof::Token(_) => digest(&[password.as_bytes()]),
        Proof::Users(users) => users.login_for(&name, password.as_bytes()),
    };
    if guard.user(at, token.as_bytes()).await?.is_none() {
        // A client chooses names that are not listed, so those share one budget of lines.
        let (tenant, why) = match &guard.proof {
            Proof::Users(users) if users.named(&name).is_some() => (&*name, "has another password"),
            Proof::Users(_) => ("", "is not among the users"),
            Proof::Token(_) => ("", "gave a password that is not the token"),
        };
        at.visitor.log_refusal(tenant, &format!("\"{}\" {why}", printable(name.as_bytes())));
        return Err(Status::WRONG_PASSWORD);
    }
    Ok(AuthenticateResponse { header: at.door.etcd.header(), token })
}

/// A token file is read again after this long.
const READ_EVERY: Duration = Duration::from_secs(1);

/// The token of a port. It is the password of any user name, and `Authenticate` exchanges it for a
/// digest of it, which calls carry. So a login outlasts a restart, and ends with the token.
/// Clones share what was read.
#[derive(Clone)]
pub(in crate::sidecar) struct Token {
    file: PathBuf,
    /// The token's digest, and when the file was read.
    known: Arc<Mutex<Option<(String, Instant)>>>,
}

impl Token {
    pub(super) fn new(file: PathBuf) -> Token {
        Token { file, known: Arc::default() }
    }

    /// Makes the next call read the file.
    pub(in crate::sidecar) async fn forget(&self) {
        *self.known.lock().await = None;
    }

    pub(super) async fn is_login(&self, given: &[u8]) -> Result<bool, Status> {
        let mut known = self.known.lock().await;
        known.take_if(|(_, read)| read.elapsed() >= READ_EVERY);
        if known.is_none() {
            *known = Some((digest(&[&token::read(&self.file).await?]), Instant::now()));
        }
        Ok(known.as_ref().is_some_and(|(digest, _)| digest.as_bytes().ct_eq(given).into()))
    }
}
