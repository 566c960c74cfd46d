//! Finds out where etcd still serves its clients: see [`crate::etcd::serving`].

use super::source::{Source, files};
use crate::etcd::client::{Client, TlsFiles};
use crate::etcd::members::{MEMBERS_MAX, member_url};
use crate::etcd::messages::{Empty, MemberListResponse};
use crate::etcd::methods::Method;
use crate::etcd::serving::word;
use futures::future::join_all;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::timeout;

/// Where a firewall drops the attempt, this adds to the time without writes.
const PROBE_MAX: Duration = Duration::from_secs(1);

/// The store takes as much as for a key. It is enough for dozens of members.
const WORDS_BYTES_MAX: usize = 4096;

/// Empty if the server does not tell.
pub(super) async fn members(source: &Source<'_>) -> MemberListResponse {
    source.ask(Method::MemberList.grpc_path(), &Empty {}).await.unwrap_or_default()
}

fn cluster_id(list: &MemberListResponse) -> Option<u64> {
    list.header.as_ref().map(|header| header.cluster_id)
}

/// The address of the URL, if the etcd with this id answers there.
async fn probe(source: &Source<'_>, url: &str, id: Option<u64>) -> Option<SocketAddr> {
    let given = files(source.plan);
    let used = if url.starts_with("http://") { TlsFiles::default() } else { given.clone() };
    let mut client = Client::connect(url, &used).await.ok()?;
    // A token that came over TLS never travels without.
    client.token = source.client().await.token.filter(|_| used == given);
    let list = client.call_at(Method::MemberList.grpc_path(), &Empty {}).await.ok()?;
    client.peer.filter(|_| cluster_id(&list) == id)
}

/// The words for the record of the import, and whether etcd answers at a URL that it advertises.
pub(super) async fn serving(source: &Source<'_>) -> (String, bool) {
    let list = members(source).await;
    let urls = list.members.iter().flat_map(|member| &member.client_urls);
    let urls: Vec<_> = urls.filter_map(|url| member_url(url)).take(MEMBERS_MAX).collect();
    let probes = urls.iter().map(|url| timeout(PROBE_MAX, probe(source, url, cluster_id(&list))));
    let mut live: Vec<_> = join_all(probes).await.into_iter().flatten().flatten().collect();
    let (own, has_port) = (source.client().await.peer, |url: &str, of: &SocketAddr| {
        url.ends_with(&format!(":{}", of.port()))
    });
    // Probes also fail for want of a certificate, or from behind a tunnel.
    live.extend(own.filter(|own| urls.iter().any(|url| has_port(url, own))));
    let mut words: Vec<_> = own.iter().chain(&live).copied().map(word).collect();
    // A member that is down or out of reach has not moved either.
    for url in urls {
        if live.iter().any(|it| has_port(&url, it)) {
            words.extend(url.rsplit('/').next().and_then(|it| it.parse().ok()).map(word));
            words.push(url);
        }
    }
    let mut bytes = 0;
    words.retain(|word| {
        bytes += word.len() + 1;
        bytes <= WORDS_BYTES_MAX
    });
    (words.join(" "), !live.is_empty())
}
