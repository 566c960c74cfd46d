//! Splits etcd's keys into batches ("parts") that each fit in one request, and verifies the
//! imported copy against etcd.

use super::source::{Reader, Source};
use paxos_ssh_interface::command::show::escape::printable;
use paxos_ssh_interface::recipes::KvClient;
use paxos_ssh_interface::recipes::watch::Pages;
use paxos_ssh_interface::wire::client_request::{Item, KeyRange, LeaseId};
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::collections::{BTreeMap, VecDeque};

/// The size limit of a part. An item that exceeds the limit is sent in a part of its own.
const PART_BYTES: usize = 384 << 10;

/// A batch of sorted keys, and the TTLs of their leases in seconds.
#[derive(Default)]
pub(super) struct Part {
    pub(super) items: Vec<Item>,
    pub(super) leases: BTreeMap<LeaseId, u64>,
}

/// Reads etcd's keys as of one revision, and returns them one part at a time. Skips a key if its
/// lease has expired since that revision.
pub(super) struct Parts {
    reader: Reader,
    revision: u64,
    keys_max: usize,
    /// An item that has been read but did not fit in the previous part.
    ahead: Option<Item>,
}

pub(super) fn changed(key: &[u8]) -> Failure {
    let message = format!("\"{}\" was changed during the import", printable(key));
    Failure::new(Code::ConditionFailed, message, "stop all writers")
}

impl Parts {
    pub(super) fn new(source: &Source<'_>, revision: u64, keys_max: usize) -> Parts {
        Parts { reader: source.reader(revision.cast_signed()), revision, keys_max, ahead: None }
    }

    pub(super) async fn next(&mut self, source: &mut Source<'_>) -> Result<Option<Part>, Failure> {
        let mut part = Part::default();
        let mut bytes = 0;
        while part.items.len() < self.keys_max {
            if self.ahead.is_none() {
                self.ahead = source.next(&mut self.reader).await?;
            }
            let fits = |item: &mut Item| bytes == 0 || bytes + item.bytes() <= PART_BYTES;
            let Some(item) = self.ahead.take_if(fits) else { break };
            if item.revision > self.revision {
                return Err(changed(&item.key));
            }
            if let Some(id) = item.lease {
                let Some(seconds) = source.lease(id).await? else { continue };
                part.leases.insert(id, seconds);
            }
            bytes += item.bytes();
            part.items.push(item);
        }
        Ok(Some(part).filter(|part| !part.items.is_empty()))
    }
}

/// The result of verifying the copy.
#[derive(Default)]
pub(super) struct Compared {
    pub(super) equal: u64,
    /// The number of leased keys that exist on only one side, either in etcd or in the cluster.
    /// They do not count as differences, because the lease has presumably expired on the other
    /// side.
    pub(super) expired: u64,
}

/// Compares the current contents of etcd with the range `keys` in the cluster. Fails in any of
/// these cases:
///
/// * The contents differ.
/// * A key in etcd was modified after `revision`.
/// * A key in the cluster was not written by the import, according to `is_copy`.
pub(super) async fn compare(
    (source, revision): (&Source<'_>, u64),
    (cluster, keys): (&dyn KvClient, KeyRange),
    is_copy: impl Fn(&Item) -> bool,
    are_equal: impl Fn(&Item, &Item) -> bool,
) -> Result<Compared, Failure> {
    let mut reader = source.reader(0);
    let mut pages = Pages::new(keys, None);
    let mut next_in_etcd = source.next(&mut reader).await?;
    let mut cluster_page = VecDeque::new();
    let mut compared = Compared::default();
    // Both sides are sorted by key. Each iteration takes the smallest key from either or both.
    loop {
        if cluster_page.is_empty() {
            cluster_page = pages.next(cluster).await?.unwrap_or_default().into();
        }
        let keys = next_in_etcd.iter().chain(cluster_page.front()).map(|item| &item.key);
        let Some(key) = keys.min().cloned() else { return Ok(compared) };
        let in_etcd = next_in_etcd.take_if(|item| item.key == key);
        if in_etcd.is_some() {
            next_in_etcd = source.next(&mut reader).await?;
        }
        match (in_etcd, cluster_page.pop_front_if(|item| item.key == key)) {
            (Some(in_etcd), _) if in_etcd.revision > revision => return Err(changed(&key)),
            (_, Some(in_cluster)) if !is_copy(&in_cluster) => return Err(changed(&key)),
            (Some(in_etcd), Some(in_cluster)) if are_equal(&in_etcd, &in_cluster) => {
                compared.equal += 1
            }
            (Some(only), None) | (None, Some(only)) if only.lease.is_some() => {
                compared.expired += 1
            }
            _ => return Err(changed(&key)),
        }
    }
}
