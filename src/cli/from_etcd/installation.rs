//! Detects the configuration of an etcd cluster during a dry run of `import --from-etcd`.
//!
//! The command-line flags of the contacted member are read from `/debug/vars`. etcd does not expose
//! its environment or configuration file, so the authentication settings are detected with test
//! requests.

use super::reach;
use super::source::{Source, files};
use super::users::Users;
use paxos_ssh_server::etcd::client::{self, TlsFiles};
use paxos_ssh_server::etcd::messages::{
    AlarmResponse, AuthStatusResponse, AuthenticateRequest, Done, Empty, MemberListResponse,
    RangeRequest,
};
use paxos_ssh_server::etcd::methods::Method;
use paxos_ssh_server::etcd::status::Status;
use serde_json::Value;
use std::time::Duration;
use tokio::time::timeout;

/// The timeout for each probe. etcd serves these requests from memory.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// What is known about the etcd cluster's configuration.
pub(super) struct Installation {
    pub(super) list: MemberListResponse,
    pub(super) users: Users,
    /// Whether etcd's user authentication is enabled.
    pub(super) checks_users: bool,
    /// Whether etcd requires client certificates. Also true if that is unknown.
    pub(super) needs_certificates: bool,
    /// True if neither the probes nor the flags reveal whether a TLS port requires client
    /// certificates.
    pub(super) is_tls_unknown: bool,
    /// Whether etcd authenticates users by the common name in their client certificate.
    pub(super) trusts_names: bool,
    /// The value to suggest for the `await_import` setting of the sidecars, the proxies that will
    /// replace etcd. With this setting, a sidecar serves no requests until the import is complete.
    /// If `--add` was given, the value is the prefix being imported. Otherwise it is `true`.
    pub(super) awaited: Value,
    command_line: Vec<String>,
    /// Whether etcd stores API v2 keys, or `None` if this could not be determined.
    pub(super) has_v2_keys: Option<bool>,
    pub(super) has_alarm: bool,
}

async fn get_json(source: &Source<'_>, files: &TlsFiles, path: &str) -> Option<(u16, Value)> {
    let (status, body) =
        timeout(PROBE_TIMEOUT, client::http_get(&source.plan.endpoint, files, path))
            .await
            .ok()??;
    Some((status, serde_json::from_slice(&body).unwrap_or_default()))
}

async fn checks_users(source: &Source<'_>) -> bool {
    if let Ok(AuthStatusResponse { enabled, .. }) =
        source.request(Method::AuthStatus.grpc_path(), &Empty {}).await
    {
        return enabled;
    }
    // etcd 3.4 has no `AuthStatus`, and later versions restrict it to root. Instead, try to log in
    // with empty credentials: the error shows whether authentication is disabled.
    let empty_login = AuthenticateRequest::default();
    source.request::<Done>(Method::Authenticate.grpc_path(), &empty_login).await.err()
        != Some(Status::NO_AUTHENTICATION)
}

/// Sends a read without an auth token, and returns whether etcd still identifies a user. If it
/// does, etcd must have taken the user name from the client certificate.
async fn trusts_name(source: &Source<'_>) -> bool {
    let mut client = source.client().await;
    client.token = None;
    let read = RangeRequest { key: "/".into(), count_only: true, ..RangeRequest::default() };
    let response = timeout(PROBE_TIMEOUT, client.call::<Done>(Method::Range, &read));
    response.await.is_ok_and(|it| it.err().is_none_or(|status| status == Status::DENIED))
}

impl Installation {
    pub(super) async fn of(source: &Source<'_>, users: Users) -> Installation {
        let files = files(source.plan);
        let checks_users = checks_users(source).await;
        let (_, variables) = get_json(source, &files, "/debug/vars").await.unwrap_or_default();
        let has_v2_keys = match get_json(source, &files, "/v2/keys").await {
            Some((200, root)) => Some(root["node"]["nodes"].get(0).is_some()),
            Some((404, _)) => Some(false),
            _ => None,
        };
        let alarms = source.request::<AlarmResponse>(Method::Alarm.grpc_path(), &Empty {}).await;
        // If a request fails without our client certificate, etcd requires certificates.
        let without_certificate = TlsFiles { identity: None, ..files.clone() };
        let mut etcd = Installation {
            list: reach::members(source).await,
            users,
            checks_users,
            needs_certificates: files != without_certificate
                && get_json(source, &without_certificate, "/version").await.is_none(),
            is_tls_unknown: source.plan.endpoint.starts_with("http://"),
            trusts_names: checks_users && trusts_name(source).await,
            command_line: serde_json::from_value(variables["cmdline"].clone()).unwrap_or_default(),
            awaited: match source.plan.adds {
                true => String::from_utf8_lossy(&source.plan.prefix).into(),
                false => true.into(),
            },
            has_v2_keys,
            has_alarm: alarms.is_ok_and(|it| !it.alarms.is_empty()),
        };

        // Refine the results of the probes with etcd's command-line flags.
        etcd.is_tls_unknown &= etcd.flag("trusted-ca-file").is_none();
        etcd.needs_certificates |= etcd.is_tls_unknown || etcd.flag("trusted-ca-file").is_some();
        // If a boolean flag has no value, `flag` returns the next argument, or "" at the end.
        let is_on = |value: &str| matches!(value, "" | "true") || value.starts_with('-');
        etcd.trusts_names |=
            etcd.needs_certificates && etcd.flag("client-cert-auth").is_some_and(is_on);
        etcd
    }

    /// Returns the value of one of etcd's command-line flags. If the flag is repeated, the last
    /// value wins.
    pub(super) fn flag(&self, name: &str) -> Option<&str> {
        self.command_line.iter().enumerate().rev().find_map(|(at, arg)| {
            match arg.strip_prefix('-')?.trim_start_matches('-').strip_prefix(name)? {
                "" => Some(self.command_line.get(at + 1).map_or("", String::as_str)),
                rest => rest.strip_prefix('='),
            }
        })
    }
}
