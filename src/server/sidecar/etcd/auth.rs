//! Authenticates clients on the TCP ports of the etcd API.
//!
//! A client calls `Authenticate` to exchange its password for a login token (`login` in the code),
//! and sends that token with each call. A client that sends no token can be identified by the
//! common name in its TLS certificate. A call with an invalid token is always rejected, even if the
//! client has a valid certificate.

use super::Etcd;
use super::login_limit::LoginRateLimiter;
use super::server::Connection;
use super::tcp_port::TcpPort;
use super::tokens::{Password, TokenIssuer, unsalted_token};
use super::users::Login;
use super::users::Users;
use crate::api::http::Listener;
use crate::api::socket::Socket;
use crate::etcd::messages::{AuthenticateRequest, AuthenticateResponse};
use crate::etcd::status::Status;
use crate::network::server::source_of;
use crate::sidecar::token;
use crate::telemetry::throttle::throttled;
use crate::tenants::Tenant;
use crate::tenants::activity::Activity;
use arc_swap::ArcSwapOption;
use futures::future::BoxFuture;
use hyper::HeaderMap;
use paxos_ssh_interface::command::show::escape::printable;
use paxos_ssh_interface::wire::error::Failure;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use subtle::ConstantTimeEq;
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

/// The address and identity of a connected client.
#[derive(Default)]
pub(super) struct ClientInfo {
    pub(super) source: Option<IpAddr>,
    /// The host (in URL syntax) and port that the client connected to.
    pub(super) reached: Option<(String, u16)>,
    /// The common name in the client's certificate.
    pub(super) name: Option<String>,
    pub(super) has_certificate: bool,
    /// The last valid login token on this connection. After failed logins, the sidecar delays
    /// further attempts from the same IP address. Calls with this token are exempt. An attacker who
    /// guesses passwords from the same address therefore does not slow this client down.
    pub(super) login: ArcSwapOption<Vec<u8>>,
}

impl ClientInfo {
    fn log_refusal(&self, tenant: &str, why: &str) {
        let source = self.source.map(|it| format!(" from {it}")).unwrap_or_default();
        Activity::of(&Tenant::named(tenant))
            .refused_by("login", &format_args!("refused a client{source}: {why}"));
    }
}

/// A listener that can identify its clients.
pub(super) trait IdentifyingListener: Listener {
    /// Whether a client may close its sending side and still receive the response.
    const MAY_HALF_CLOSE: bool = true;

    /// Resolves when the client's certificate stops being trusted, for example because it has
    /// expired or was revoked. Shortly before an expiry, the future cancels `drain`.
    fn distrusted(
        &self,
        _stream: &Self::Stream,
        _drain: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        Box::pin(std::future::pending())
    }

    fn client_info(_stream: &Self::Stream) -> ClientInfo {
        ClientInfo::default()
    }
}

impl IdentifyingListener for Socket {}

impl IdentifyingListener for TcpPort {
    fn client_info(stream: &TcpStream) -> ClientInfo {
        let source = stream.peer_addr().ok().map(|address| source_of(address.ip()));
        let host = |address: IpAddr| match address.to_canonical() {
            IpAddr::V6(address) => format!("[{address}]"),
            address => address.to_string(),
        };
        let reached = stream.local_addr().ok().map(|it| (host(it.ip()), it.port()));
        ClientInfo { source, reached, ..ClientInfo::default() }
    }
}

/// The authentication method of a port: one shared secret, or a list of users.
pub(super) enum AuthMethod {
    Token(Token),
    Users(Arc<Users>),
}

/// Authenticates the calls on a port.
pub(super) struct Authenticator {
    method: AuthMethod,
    /// Whether a client certificate whose common name matches a user is accepted instead of a
    /// password.
    trusts_names: bool,
    limiter: LoginRateLimiter,
    tokens: TokenIssuer,
}

impl Authenticator {
    pub(super) fn new(method: AuthMethod, trusts_names: bool) -> Authenticator {
        let limiter = LoginRateLimiter::default();
        Authenticator { method, trusts_names, limiter, tokens: TokenIssuer::default() }
    }

    /// Looks up the user that owns the token `login`. Returns `None` if the token is invalid.
    async fn user(&self, at: &Connection, login: &[u8]) -> Result<Option<Login>, Status> {
        let user = match &self.method {
            AuthMethod::Token(token) => token.with_login(login).await?,
            AuthMethod::Users(users) => users.with_login(login).await?,
        };
        let client_info = &at.client_info;
        let is_valid = user.is_some();
        // Rate-limit the attempt, unless it repeats this connection's last valid token.
        let is_repeated =
            is_valid && client_info.login.load().as_ref().is_some_and(|it| it.ct_eq(login).into());
        if !is_repeated {
            let _waiting = at.charge_anonymous()?;
            self.limiter.admit(client_info.source, (!is_valid).then_some(login)).await?;
            if is_valid {
                client_info.login.store(Some(Arc::new(login.to_vec())));
            }
        }
        Ok(user)
    }

    /// Authenticates a call by its token, or else by the client's certificate. Returns the API
    /// handle of its user.
    pub(super) async fn check(
        &self,
        at: &Connection,
        headers: &HeaderMap,
    ) -> Result<Arc<Etcd>, Status> {
        let given = headers.get("token").or_else(|| headers.get("authorization"));
        match (given.map(|it| it.as_bytes()), &self.method, &at.client_info.name) {
            (Some(given), ..) => {
                let login = given.strip_prefix(b"Bearer ").unwrap_or(given);
                self.user(at, login).await?.map(|user| user.etcd).ok_or_else(|| {
                    let source = at.client_info.source;
                    throttled!(
                        warn,
                        ?source,
                        "refused a client: its auth token is invalid or has expired"
                    );
                    Status::INVALID_TOKEN
                })
            }
            (None, AuthMethod::Users(users), Some(name)) if self.trusts_names => {
                users.named(name).ok_or_else(|| {
                    at.client_info
                        .log_refusal(name, "the name in its certificate is not a known user");
                    Status::DENIED
                })
            }
            (None, ..) => Err(Status::NO_USER),
        }
    }
}

/// Serves `Authenticate`: checks the password, and returns its login token.
pub(super) async fn authenticate(
    at: &Connection,
    AuthenticateRequest { name, password }: AuthenticateRequest,
) -> Result<AuthenticateResponse, Status> {
    let auth = at.listener.auth.as_ref().ok_or(Status::NO_AUTHENTICATION)?;
    // The password is correct if its unsalted token is valid, which is cheap to find out.
    let unsalted = match &auth.method {
        AuthMethod::Token(_) => unsalted_token(None, password.as_bytes()),
        AuthMethod::Users(_) => unsalted_token(Some(&name), password.as_bytes()),
    };
    let Some(login) = auth.user(at, unsalted.as_bytes()).await? else {
        // Log messages are rate-limited per user. Count all unknown names as one user, because a
        // client could otherwise flood the log by inventing names.
        let (tenant, why) = match &auth.method {
            AuthMethod::Users(users) if users.named(&name).is_some() => {
                (&*name, "sent the wrong password")
            }
            AuthMethod::Users(_) => ("", "is not a known user"),
            AuthMethod::Token(_) => ("", "sent a password that does not match the token"),
        };
        at.client_info.log_refusal(tenant, &format!("\"{}\" {why}", printable(name.as_bytes())));
        return Err(Status::WRONG_PASSWORD);
    };
    let token = Box::pin(auth.tokens.issue(&at.listener.etcd.cluster, &login.password)).await?;
    at.client_info.login.store(Some(Arc::new(token.clone().into_bytes())));
    Ok(AuthenticateResponse { header: at.listener.etcd.header(), token })
}

/// How long the content of the token file is cached.
const CACHE_TTL: Duration = Duration::from_secs(1);

/// A shared secret, read from a file, that is accepted as the password for any user name.
///
/// The secret is not the same as the login token that `Authenticate` derives from it. Clones share
/// the cached secret.
#[derive(Clone)]
pub(in crate::sidecar) struct Token {
    file: PathBuf,
    known: Arc<Mutex<KnownToken>>,
}

/// The secret that was last read from the file.
struct KnownToken {
    /// Its API handle serves the clients that have logged in with this secret.
    login: Login,
    /// When the file was read, or `None` if it must be read again.
    read: Option<Instant>,
}

impl Token {
    /// Fails if the file is unusable.
    pub(super) async fn open(file: PathBuf, etcd: &Etcd) -> Result<Token, Failure> {
        let password = Arc::new(Password::new(None, token::read(&file).await?));
        let known = KnownToken { login: Login { etcd: etcd.for_token(), password }, read: None };
        Ok(Token { file, known: Arc::new(Mutex::new(known)) })
    }

    /// Clears the cache, so that the next call reads the file again.
    pub(in crate::sidecar) async fn clear_cache(&self) {
        self.known.lock().await.read = None;
    }

    /// Returns the current secret. If it has changed, closes the streams of the clients that logged
    /// in with the previous secret.
    async fn current(&self) -> Result<Login, Status> {
        let mut known = self.known.lock().await;
        if known.read.is_none_or(|read| read.elapsed() >= CACHE_TTL) {
            let password = Arc::new(Password::new(None, token::read(&self.file).await?));
            if password != known.login.password {
                known.login.etcd.revoked.cancel();
                known.login = Login { etcd: known.login.etcd.for_token(), password };
            }
            known.read = Some(Instant::now());
        }
        Ok(known.login.clone())
    }

    /// Returns `None` if the login token `given` is invalid.
    async fn with_login(&self, given: &[u8]) -> Result<Option<Login>, Status> {
        let login = self.current().await?;
        let is_valid = login.password.has_token(&login.etcd.cluster, given).await?;
        Ok(is_valid.then_some(login))
    }

    /// Reads the file until `stop`, so that a new secret closes the streams even if no call
    /// arrives.
    pub(super) async fn keep_reloading(self, stop: CancellationToken) {
        while stop.run_until_cancelled(tokio::time::sleep(CACHE_TTL)).await.is_some() {
            // Ignore an error here. The next call reads the file again, and gets the error itself.
            let _ = self.current().await.is_ok();
        }
    }
}
