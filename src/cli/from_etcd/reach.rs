//! Finds the addresses at which etcd still serves clients after its data has been imported. If etcd
//! still serves clients, the import may be only a trial, and not the real migration. The addresses
//! are stored with the import, so that the proxies (sidecars) that replace etcd can detect that
//! case. See [`paxos_ssh_server::etcd::serving`].

use super::source::{Source, files};
use futures::future::join_all;
use paxos_ssh_server::etcd::client::{Client, TlsFiles};
use paxos_ssh_server::etcd::members::{MEMBERS_MAX, member_url};
use paxos_ssh_server::etcd::messages::{Empty, MemberListResponse};
use paxos_ssh_server::etcd::methods::Method;
use paxos_ssh_server::etcd::serving::{format_entry, new_id};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::timeout;

/// The timeout for probing an address. A probe may get no response at all, for example because of a
/// firewall. The timeout is short because clients cannot write until the migration has finished.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The maximum size of the stored address list. It equals the maximum key size, and is enough for
/// dozens of members.
const LIST_BYTES_MAX: usize = 4096;

/// Returns etcd's member list, or an empty list if the request fails.
pub(super) async fn members(source: &Source<'_>) -> MemberListResponse {
    source.request(Method::MemberList.grpc_path(), &Empty {}).await.unwrap_or_default()
}

fn cluster_id(list: &MemberListResponse) -> Option<u64> {
    list.header.as_ref().map(|header| header.cluster_id)
}

/// Returns the socket address of `url` if the etcd cluster with ID `id` responds there.
async fn probe(source: &Source<'_>, url: &str, id: Option<u64>) -> Option<SocketAddr> {
    let configured_tls = files(source.plan);
    let probe_tls =
        if url.starts_with("http://") { TlsFiles::default() } else { configured_tls.clone() };
    let mut client = Client::connect(url, &probe_tls).await.ok()?;
    let token = source.client().await.token;
    // Never send a token that was obtained over TLS on an unencrypted connection.
    client.token = if probe_tls == configured_tls { token } else { None };
    let list = client.call(Method::MemberList, &Empty {}).await.ok()?;
    if cluster_id(&list) == id { client.peer } else { None }
}

/// Returns the space-separated list of addresses to store with the import, and whether etcd still
/// responds at an advertised URL.
pub(super) async fn serving(source: &Source<'_>) -> (String, bool) {
    let list = members(source).await;
    let urls = list.members.iter().flat_map(|member| &member.client_urls);
    let urls: Vec<_> = urls.filter_map(|url| member_url(url)).take(MEMBERS_MAX).collect();
    let probes =
        urls.iter().map(|url| timeout(PROBE_TIMEOUT, probe(source, url, cluster_id(&list))));
    let mut live: Vec<_> = join_all(probes).await.into_iter().flatten().flatten().collect();

    let import_source = source.client().await.peer;
    let has_port = |url: &str, address: &SocketAddr| url.ends_with(&format!(":{}", address.port()));
    // Count the address from which the data was imported as live if any member advertises its port,
    // even if all probes failed. A probe can fail while etcd is serving, for example if we lack a
    // certificate for the URL or can reach etcd only through a tunnel.
    live.extend(
        import_source.filter(|import_source| urls.iter().any(|url| has_port(url, import_source))),
    );

    // The first entry is not an address, but an ID that identifies this import.
    let mut entries = vec![new_id()];
    entries.extend(import_source.iter().chain(&live).copied().map(format_entry));
    // If one member responds on a port, assume that all members that advertise this port are still
    // serving, even those that we could not reach.
    for url in urls {
        if live.iter().any(|it| has_port(&url, it)) {
            entries.extend(url.rsplit('/').next().and_then(|it| it.parse().ok()).map(format_entry));
            entries.push(url);
        }
    }

    let mut bytes = 0;
    entries.retain(|word| {
        bytes += word.len() + 1;
        bytes <= LIST_BYTES_MAX
    });
    (entries.join(" "), !live.is_empty())
}
