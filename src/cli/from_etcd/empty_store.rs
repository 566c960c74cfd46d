//! Imports etcd's data into an empty store. Keys keep their etcd revisions. etcd's history is not
//! imported, so the store's history contains only the changes made after the import.

use super::parts::{Compared, Part, Parts, compare};
use super::source::Source;
use super::{delete_command, incomplete, write};
use paxos_ssh_interface::recipes::KvClient;
use paxos_ssh_interface::wire::client_request::{Imported, Item, KeyRange, Request};
use paxos_ssh_interface::wire::error::{Code, Failure};

/// The batch size for importing leases that have no keys.
const PART_LEASES: usize = 1024;

struct InitialImport<'a> {
    cluster: &'a dyn KvClient,
    /// The etcd revision that is being imported.
    revision: u64,
    has_written: bool,
}

impl InitialImport<'_> {
    async fn write(&mut self, Part { items, leases }: Part) -> Result<(), Failure> {
        let revision = self.revision;
        let is_first = !self.has_written;
        let part = Imported::new(revision, is_first, leases.into_iter().collect(), items);
        write(self.cluster, Request::Import(part.into())).await.map_err(|failure| {
            let message = "another client has written to the store during the import";
            match failure.code {
                Code::ConditionFailed => Failure::new(failure.code, message, "stop all writers"),
                _ => failure,
            }
        })?;
        self.has_written = true;
        Ok(())
    }

    async fn run(&mut self, source: &mut Source<'_>) -> Result<(Compared, u64), Failure> {
        let mut parts = Parts::new(source, self.revision, usize::MAX);
        let mut last = None;
        // Hold back the last batch, so that the leases without keys can be added to it below. A
        // separate batch for them would cost an extra request and an extra revision.
        while let Some(next) = parts.next(source).await? {
            if let Some(part) = last.replace(next) {
                self.write(part).await?;
            }
        }
        let mut last = last.unwrap_or_default();
        if source.plan.prefix.is_empty() {
            for id in source.other_leases().await? {
                if last.leases.len() >= PART_LEASES {
                    self.write(std::mem::take(&mut last)).await?;
                }
                last.leases.extend(source.lease(id).await?.map(|seconds| (id, seconds)));
            }
        }
        self.write(last).await?;
        // If nothing was imported, this raises the store's revision from 0 to 1, where etcd starts.
        let revision = write(self.cluster, Request::Begin).await?;
        let theirs = (&*source, self.revision);
        let ours = (self.cluster, KeyRange::prefix(""));
        let is_copy = |item: &Item| item.revision <= self.revision;
        Ok((compare(theirs, ours, is_copy, Item::eq).await?, revision))
    }
}

/// Copies the keys as of etcd's `revision` and verifies the copy. Returns the comparison result and
/// the store's new revision.
pub(super) async fn copy(
    cluster: &dyn KvClient,
    source: &mut Source<'_>,
    revision: u64,
) -> Result<(Compared, u64), Failure> {
    let mut copy = InitialImport { cluster, revision, has_written: false };
    match copy.run(source).await {
        Err(failure) if copy.has_written || failure.code == Code::UnknownOutcome => {
            let hint = "if no other client uses this cluster and you want to start over,";
            Err(incomplete(failure, format!("{hint} {}", delete_command(source.plan))))
        }
        done => done,
    }
}
