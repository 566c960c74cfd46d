//! `export --to-etcd`: copies the cluster's keys into an empty etcd.
//!
//! The keys cannot keep their revisions, because etcd assigns a new revision to every write. A
//! client may still remember an outdated revision of a key from this cluster. If etcd happened to
//! give the key that same revision, the client's compare-and-swap would wrongly succeed. The export
//! therefore starts only if etcd's revision is higher than the cluster's. The user can
//! raise the revision of an empty etcd with `etcdutl snapshot restore --bump-revision`.

use super::source::{Source, read_error};
use bytes::Bytes;
use paxos_ssh_interface::command::show::answer::CommandResult;
use paxos_ssh_interface::command::show::escape::{one_line, printable, visible};
use paxos_ssh_interface::command::show::fields::Fields;
use paxos_ssh_interface::command::show::usage::size;
use paxos_ssh_interface::command::words::recipe::EtcdSource;
use paxos_ssh_interface::recipes::tracked::Tracked;
use paxos_ssh_interface::recipes::watch::Pages;
use paxos_ssh_interface::recipes::{KvClient, txn};
use paxos_ssh_interface::wire::client_request::{Item, KeyRange, TXN_OPERATIONS_MAX, Txn};
use paxos_ssh_interface::wire::error::{Code, Failure};
use paxos_ssh_server::etcd::messages::{
    Capacity, Done, Empty, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use paxos_ssh_server::etcd::methods::Method;
use paxos_ssh_server::etcd::status::Status;
use std::path::PathBuf;

/// The size limit of a transaction, well below etcd's default limit for a request. A larger item is
/// written in a transaction of its own.
const BATCH_BYTES: usize = 512 << 10;

/// If etcd's revision is too low, the error message tells the user to raise it to the cluster's
/// revision plus this margin. The margin is needed because the cluster's revision may keep growing
/// until the user repeats the export.
const REVISION_MARGIN: u64 = 1_000_000_000;

/// etcd's default for `--quota-backend-bytes`.
const QUOTA_DEFAULT: u64 = 2 << 30;

/// Returns an `etcdctl` command for the target of the export. It always names the endpoint, because
/// `etcdctl`'s default port may be a sidecar's.
fn etcdctl(plan: &EtcdSource, args: &[&str]) -> String {
    // Omit a user name and password before the host.
    let endpoint = match plan.endpoint.rsplit_once('@') {
        Some((login, host)) => {
            let scheme = login.split_inclusive("://").next().filter(|it| it.ends_with('/'));
            scheme.unwrap_or("").to_owned() + host
        }
        None => plan.endpoint.clone(),
    };
    let path = |flag, path: &PathBuf| (flag, path.display().to_string());
    let mut flags = vec![("--endpoints", endpoint)];
    flags.extend(plan.authorities.iter().map(|file| path("--cacert", file)));
    if let Some((certificate, key)) = &plan.identity {
        flags.extend([path("--cert", certificate), path("--key", key)]);
    }
    flags.extend(plan.login.iter().map(|(user, _)| ("--user", user.clone())));
    let flags = flags.iter().flat_map(|(flag, value)| [*flag, value]);
    format!("etcdctl {}", shell_words::join(flags.chain(args.iter().copied())))
}

/// Returns the advice to delete the exported range in etcd.
fn delete_advice(plan: &EtcdSource) -> String {
    let prefix = String::from_utf8_lossy(&plan.prefix);
    format!("run `{}`", etcdctl(plan, &["del", "--prefix", "--", &prefix]))
}

fn still_in_use(change: &str) -> Failure {
    let hint = "stop the sidecars and all other writers first";
    Failure::new(Code::ConditionFailed, format!("{change} during the export"), hint)
}

fn changed(key: &[u8]) -> Failure {
    still_in_use(&format!("\"{}\" was changed", printable(key)))
}

/// Checks that etcd has no keys in the range, and that its history begins after the cluster's
/// `revision`.
async fn check_target(etcd: &Source<'_>, revision: u64) -> Result<(), Failure> {
    let mut reader = etcd.reader(0);
    if let Some(item) = etcd.next(&mut reader).await? {
        let key = printable(&item.key);
        let message = format!("nothing was written: etcd already has keys, such as \"{key}\"");
        let hint = format!(
            "check that this is the new etcd, and not a sidecar. If an earlier export left the \
             keys, and no client uses them, {}",
            delete_advice(etcd.plan)
        );
        return Err(Failure::new(Code::ConditionFailed, message, hint));
    }
    // etcd must be above `revision + 1`, where a client's watch would resume. `check_history`
    // requires that revision to be compacted, and etcd cannot compact away its newest revision.
    if reader.revision.cast_unsigned() <= revision + 1 {
        let message = format!(
            "nothing was written: etcd's revision {} is not well above the cluster's revision \
             {revision}, so a stale compare-and-swap could succeed",
            reader.revision
        );
        let hint = format!(
            "restore every member from a snapshot of an empty etcd: `etcdutl snapshot restore FILE \
             --data-dir DIRECTORY --mark-compacted --bump-revision {}`",
            revision + REVISION_MARGIN
        );
        return Err(Failure::new(Code::ConditionFailed, message, hint));
    }
    check_history(etcd, revision, reader.revision).await
}

/// Checks, before anything is written, that etcd accepts the largest key and has room for all keys.
async fn check_capacity(cluster: &dyn KvClient, etcd: &Source<'_>) -> Result<(), Failure> {
    let mut pages = Pages::new(KeyRange::Prefix(etcd.plan.prefix.clone()), None);
    let mut bytes = 0;
    let mut largest = None;
    while let Some(items) = pages.next(cluster).await? {
        let copied = items.into_iter().filter(|item| item.lease.is_none());
        let copied = copied.inspect(|item| bytes += (item.key.len() + item.value.len()) as u64);
        largest = copied.chain(largest).max_by_key(Item::bytes);
    }

    if let Some(item) = largest.filter(|item| item.bytes() > BATCH_BYTES) {
        let key = printable(&item.key);
        let bytes = item.value.len();
        // Test the size with a request that writes nothing: the put goes into the `failure` branch,
        // which a transaction without comparisons never runs.
        let failure = batches([item].into_iter()).remove(0).success;
        let trial = TxnRequest { failure, ..TxnRequest::default() };
        etcd.request::<Done>(Method::Txn.grpc_path(), &trial).await.map_err(|status| {
            let message = format!(
                "nothing was written: etcd refuses the key \"{key}\", whose value has {bytes} \
                 bytes: {}",
                one_line(&status.message)
            );
            let hint = "if it is too large, raise etcd's --max-request-bytes, or split the value";
            Failure::new(Code::ConditionFailed, message, hint)
        })?;
    }

    // An etcd with authentication may refuse this call to users other than root.
    let capacity: Capacity =
        etcd.request(Method::Status.grpc_path(), &Empty {}).await.unwrap_or_default();
    let needed = bytes + capacity.db_size_in_use.cast_unsigned();
    let needs = format!("etcd needs at least {}", size(needed));
    let hint = "--quota-backend-bytes";
    match u64::try_from(capacity.db_size_quota) {
        Ok(quota @ 1..) if needed > quota => {
            let message = format!("nothing was written: {needs}, but its quota is {}", size(quota));
            return Err(Failure::new(Code::NoSpace, message, format!("raise etcd's {hint}")));
        }
        // etcd did not report its quota.
        Ok(0) if needed > QUOTA_DEFAULT => {
            cluster.warn(&format!("{needs}, which is more than the default of its {hint}")).await;
        }
        _ => {}
    }
    Ok(())
}

/// Fails if a watch that has seen the cluster's `revision` could resume in etcd's own history. Such
/// a watch would miss changes, for example that the keys with a lease are gone. Once etcd is
/// compacted at its `newest` revision, the watch fails instead, and its client lists the keys
/// again.
async fn check_history(etcd: &Source<'_>, revision: u64, newest: i64) -> Result<(), Failure> {
    let key = [&etcd.plan.prefix[..], &[0]].concat().into();
    let next = RangeRequest { key, revision: (revision + 1).cast_signed(), ..Default::default() };
    match etcd.request::<Done>(Method::Range.grpc_path(), &next).await {
        Err(status) if status.code == Status::COMPACTED.code => Ok(()),
        Err(status) => Err(read_error(etcd.plan, &status)),
        Ok(_) => {
            let message = "nothing was written: etcd's history is not compacted, so watches that \
                           resume there could miss changes";
            let command = etcdctl(etcd.plan, &["compact", &newest.to_string()]);
            let hint = format!("discard the history of all keys in etcd: run `{command}`");
            Err(Failure::new(Code::ConditionFailed, message, hint))
        }
    }
}

/// Splits `items` into transactions that fit within etcd's default limits.
fn batches(items: impl Iterator<Item = Item>) -> Vec<TxnRequest> {
    let mut batches = Vec::<TxnRequest>::new();
    let mut bytes = 0;
    for item in items {
        let size = item.bytes();
        let put = PutRequest { key: item.key, value: item.value, ..PutRequest::default() };
        let put = RequestOp { request_put: Some(put.into()), ..RequestOp::default() };
        bytes += size;
        match batches.last_mut() {
            Some(last) if last.success.len() < TXN_OPERATIONS_MAX && bytes <= BATCH_BYTES => {
                last.success.push(put);
            }
            _ => {
                batches.push(TxnRequest { success: vec![put], ..TxnRequest::default() });
                bytes = size;
            }
        }
    }
    batches
}

/// Copies the keys and values as of `revision` to etcd. Keys that have a lease are not copied.
/// Returns the skipped keys.
async fn copy(
    cluster: &dyn KvClient,
    etcd: &Source<'_>,
    revision: u64,
) -> Result<Vec<Bytes>, Failure> {
    let keys = KeyRange::Prefix(etcd.plan.prefix.clone());
    let mut pages = Pages::new(keys, (revision > 0).then_some(revision));
    let mut leased = Vec::new();
    while let Some(items) = pages.next(cluster).await? {
        // Each key shares the buffer of its page. Copy the skipped keys, so that keeping them does
        // not keep the whole page in memory.
        let left_out = items.iter().filter(|item| item.lease.is_some());
        leased.extend(left_out.map(|item| Bytes::copy_from_slice(&item.key)));
        for batch in batches(items.into_iter().filter(|item| item.lease.is_none())) {
            etcd.request::<Done>(Method::Txn.grpc_path(), &batch).await.map_err(|status| {
                let message = format!("cannot write to etcd: {}", one_line(&status.message));
                let hint = "check etcd's health and limits, and its user's permissions";
                Failure::new(read_error(etcd.plan, &status).code, message, hint)
            })?;
        }
    }
    Ok(leased)
}

/// Checks that the cluster and etcd now hold the same keys and values. A difference means that a
/// client wrote to one of them during the export. Returns the number of keys and etcd's revision.
async fn compare(
    cluster: &dyn KvClient,
    etcd: &Source<'_>,
    revision: u64,
) -> Result<(u64, u64), Failure> {
    let mut pages = Pages::new(KeyRange::Prefix(etcd.plan.prefix.clone()), None);
    let mut reader = etcd.reader(0);
    let mut keys = 0;
    while let Some(items) = pages.next(cluster).await? {
        for ours in items.into_iter().filter(|item| item.lease.is_none()) {
            let theirs = etcd.next(&mut reader).await?.ok_or_else(|| changed(&ours.key))?;
            let is_equal = ours.key == theirs.key && ours.value == theirs.value;
            // The export writes each key once, so its version in etcd must be 1.
            if !is_equal || ours.revision > revision || theirs.version != 1 {
                return Err(changed(&ours.key.min(theirs.key)));
            }
            keys += 1;
        }
    }
    match etcd.next(&mut reader).await? {
        Some(extra) => Err(changed(&extra.key)),
        None => Ok((keys, reader.revision.cast_unsigned())),
    }
}

/// Checks that no key in the range was written after `revision`, and that the number of keys
/// without a lease still equals `exported`.
///
/// This catches two cases that [`compare`] misses:
///
/// * Writes made while the comparison was running.
/// * Writes to keys with a lease. These keys are not exported, but a write shows that clients are
///   still using the cluster.
///
/// Keys that disappear because their lease expires are ignored.
async fn check_unchanged(
    cluster: &dyn KvClient,
    plan: &EtcdSource,
    revision: u64,
    exported: u64,
) -> Result<(), Failure> {
    // An empty transaction only returns the store's current revision.
    if txn(cluster, Txn::default()).await?.revision == revision {
        return Ok(());
    }
    let mut pages = Pages::new(KeyRange::Prefix(plan.prefix.clone()), None);
    let mut keys = 0;
    while let Some(items) = pages.next(cluster).await? {
        for item in items {
            if item.revision > revision {
                return Err(changed(&item.key));
            }
            if item.lease.is_none() {
                keys += 1;
            }
        }
    }
    if keys == exported { Ok(()) } else { Err(still_in_use("a key was deleted")) }
}

pub(crate) async fn export(
    cluster: &Tracked<'_>,
    plan: &EtcdSource,
) -> Result<CommandResult, Failure> {
    let etcd = Source::open(cluster, plan).await?;
    // The count is not used. The request checks that the user may read the keys, before anything is
    // written to etcd.
    super::count_keys(cluster, KeyRange::Prefix(plan.prefix.clone())).await?;
    let revision = txn(cluster, Txn::default()).await?.revision;
    check_target(&etcd, revision).await?;
    check_capacity(cluster, &etcd).await?;
    let incomplete = |failure| {
        super::incomplete_copy("export", failure, format!("to start over, {}", delete_advice(plan)))
    };
    cluster.record_write();
    let leased = copy(cluster, &etcd, revision).await.map_err(incomplete)?;
    let (keys, etcd_revision) = compare(cluster, &etcd, revision).await.map_err(incomplete)?;
    check_unchanged(cluster, plan, revision, keys).await.map_err(incomplete)?;

    let mut lines = Vec::from_iter(leased.iter().map(|key| format!("left out: {}", visible(key))));
    lines.push(format!(
        "exported and compared {keys} keys of revision {revision}, and left out {} keys with a \
         lease; etcd is now at revision {etcd_revision}",
        leased.len()
    ));
    let leased = Vec::from_iter(leased.into_iter().map(|key| Fields::default().with("key", key)));
    let fields = Fields::default().with("exported", keys).with("left_out", leased);
    let fields = fields.with("revision", revision).with("etcd_revision", etcd_revision);
    Ok(CommandResult::Short(fields, lines.join("\n")))
}
