//! `import --from-etcd`: copies the keys of an etcd cluster, with their revisions and leases.
//!
//! The import makes three paginated passes over etcd. The first validates the keys before anything
//! is written, the second copies them, and the third compares the copy with etcd. The comparison
//! tolerates differences only for keys with a lease, because leases can expire during the import.
//!
//! * [`source`] reads from etcd, and [`parts`] splits the keys into batches and verifies the copy.
//! * [`empty_store`] writes the keys to an empty store, and [`add`] writes them to a store that is
//!   in use.
//! * [`users`] converts etcd's users to users of a *sidecar*, the proxy that serves etcd's API.
//! * In a dry run, [`installation`] detects how etcd is configured, [`obstacles`] reports what
//!   would hinder the migration, and [`inventory`] generates the deployment configuration for the
//!   sidecars.
//! * [`to_etcd`] implements the opposite direction, `export --to-etcd`.

mod add;
mod empty_store;
mod installation;
mod inventory;
mod obstacles;
mod parts;
mod reach;
mod source;
mod to_etcd;
mod users;

pub(crate) use to_etcd::export;

use parts::Compared;
use paxos_ssh_interface::command::show::answer::CommandResult;
use paxos_ssh_interface::command::show::escape::printable;
use paxos_ssh_interface::command::show::fields::Fields;
use paxos_ssh_interface::command::words::join_for_hint;
use paxos_ssh_interface::command::words::recipe::EtcdSource;
use paxos_ssh_interface::recipes::paced::Paced;
use paxos_ssh_interface::recipes::{KvClient, txn};
use paxos_ssh_interface::wire::client_request::{
    ClientRequest, Detail, ImportSize, ImportStep, Imported, KeyRange, LeaseId, Op, OpResult,
    RangeRead, Request, Response, Txn,
};
use paxos_ssh_interface::wire::error::{Code, Failure};
use paxos_ssh_interface::wire::rpc::mismatch;
use source::Source;
use std::collections::BTreeSet;

const AFTER_ADDING: &str =
    "the keys have new revisions: watchers must list them again, and locks must be taken again";

/// A summary of etcd's data at one revision.
#[derive(Default)]
struct Survey {
    revision: u64,
    size: ImportSize,
    leases: BTreeSet<LeaseId>,
}

/// Measures etcd's data. Fails if a key or value exceeds the store's limits.
async fn survey(source: &Source<'_>) -> Result<Survey, Failure> {
    let mut reader = source.reader(0);
    let mut survey = Survey::default();
    if source.plan.prefix.is_empty() {
        // etcd requires a separate permission for listing leases. Try it now, so that a missing
        // permission fails the import before anything is written.
        source.other_leases().await?;
    }
    while let Some(item) = source.next(&mut reader).await? {
        survey.size.add(&item, item.lease.is_some_and(|id| survey.leases.insert(id)));
        let start = printable(&item.key);
        // Build a request with just this key, only to check it against the store's limits.
        let part = Imported::new(0, false, Vec::new(), vec![item]);
        ClientRequest::from(Request::Import(part.into())).check().map_err(|failure| {
            let message = format!("nothing was written: \"{start}\": {}", failure.message);
            Failure::new(failure.code, message, "delete it in etcd, or import only a prefix")
        })?;
    }
    Ok(Survey { revision: reader.revision.cast_unsigned(), ..survey })
}

/// Sends a write request and returns the store's new revision.
async fn write(cluster: &dyn KvClient, request: Request) -> Result<u64, Failure> {
    match cluster.send(request, cluster.timeout()).await? {
        Response::Written { revision } => Ok(revision),
        _ => Err(mismatch()),
    }
}

async fn count_keys(cluster: &dyn KvClient, keys: KeyRange) -> Result<u64, Failure> {
    let all = RangeRead::new(keys).with_detail(Detail::Count);
    match txn(cluster, Txn::of(vec![Op::Get(all)])).await?.results.as_deref() {
        Some([OpResult::Get(found)]) => Ok(found.count),
        _ => Err(mismatch()),
    }
}

/// Fails unless the store is empty. With `--add`, only the imported prefix must be empty.
async fn check_empty(cluster: &dyn KvClient, plan: &EtcdSource) -> Result<(), Failure> {
    let (what, prefix, hint) = if plan.adds {
        let hint = "if an interrupted import left them, and no client uses them";
        ("prefix", &plan.prefix[..], format!("{hint}, {}", delete_command(plan)))
    } else {
        let hint = "check that this is the right cluster. Delete any keys left by a rehearsal, an \
            earlier migration or an interrupted import; to import a second application, specify \
            its prefix and --add";
        ("store", &[][..], hint.to_owned())
    };
    match count_keys(cluster, KeyRange::prefix(prefix)).await? {
        0 => Ok(()),
        keys => {
            let why = format!("nothing was written: the {what} must be empty, but has {keys} keys");
            Err(Failure::new(Code::ConditionFailed, why, hint))
        }
    }
}

/// Checks that the user may import and that the store has enough space.
async fn check_cluster(cluster: &dyn KvClient, size: ImportSize) -> Result<(), Failure> {
    match cluster.send(Request::ImportStep(ImportStep::Check(size)), cluster.timeout()).await? {
        Response::ImportRoom { needed_bytes, free_bytes, .. } if needed_bytes > free_bytes => {
            let message = format!(
                "nothing was written: the keys need {needed_bytes} bytes of memory, but the store \
                 has only {free_bytes} free"
            );
            let hint = "raise store_bytes_max, or import only a prefix";
            Err(Failure::new(Code::NoSpace, message, hint))
        }
        Response::ImportRoom { .. } => Ok(()),
        _ => Err(mismatch()),
    }
}

fn delete_command(plan: &EtcdSource) -> String {
    let all = if plan.prefix.is_empty() { " --all" } else { "" };
    let prefix = join_for_hint([&plan.prefix[..]]);
    paxos_hint!("run this against the same cluster: {}", "delete --prefix {prefix}{all}")
}

fn incomplete(failure: Failure, advice: String) -> Failure {
    incomplete_copy("import", failure, advice)
}

/// Builds the error for a `command` ("import" or "export") that failed after it had written some
/// keys.
fn incomplete_copy(command: &str, failure: Failure, advice: String) -> Failure {
    let Failure { code, message, hint, .. } = failure;
    Failure::new(code, format!("the {command} is incomplete: {message} ({hint})"), advice)
}

/// Records in the store that the import is complete. Sidecars (the proxies that serve etcd's API)
/// wait for this record if they run with `--etcd-await-import`.
async fn record(cluster: &dyn KvClient, source: &Source<'_>) -> Result<(), Failure> {
    let prefix = source.plan.prefix.clone();
    let (addrs, is_in_use) = reach::serving(source).await;
    // The record includes the addresses at which etcd still serves. Sidecars use them to recognise
    // a *rehearsal*: a trial import while etcd is in use.
    let step = ImportStep::CompleteFrom { prefix, source: addrs.into() };
    let hint = "all keys were imported, but sidecars may keep waiting: start them without \
        --etcd-await-import";
    let written = write(cluster, Request::ImportStep(step)).await;
    written.map_err(|failure| incomplete(failure, hint.to_owned()))?;
    if is_in_use {
        let warning = format!(
            "etcd is still serving at its advertised address, and sidecars waiting for that \
             address treat this import as a rehearsal. Before another import, {}",
            delete_command(source.plan)
        );
        cluster.warn(&warning).await;
    }
    Ok(())
}

/// Runs `import --from-etcd`.
pub(crate) async fn import(
    cluster: &dyn KvClient,
    plan: &EtcdSource,
) -> Result<CommandResult, Failure> {
    let cluster = &Paced::new(cluster);
    check_empty(cluster, plan).await?;
    let mut source = Source::open(cluster, plan).await?;
    let Survey { revision: at, size, leases } = survey(&source).await?;
    check_cluster(cluster, size).await?;
    if plan.adds {
        add::check_leases(cluster, &leases).await?;
    }
    let users = users::report(&source).await?;
    if plan.is_dry_run {
        let keys = size.keys;
        let line = format!("would import {keys} keys of etcd's revision {at}; nothing was written");
        let line = line + &users::check_certificates(plan)?;
        let fields = Fields::default().with("keys", keys).with("etcd_revision", at);
        let found = Box::pin(installation::Installation::of(&source, users)).await;
        return Ok(found.report(fields, line));
    }
    let (Compared { equal: keys, expired: ended }, revision) = match plan.adds {
        true => Box::pin(add::copy(cluster, &mut source, at)).await?,
        false => Box::pin(empty_store::copy(cluster, &mut source, at)).await?,
    };
    record(cluster, &source).await?;
    let leases = source.lease_count();
    let mut line = format!(
        "imported and compared {keys} keys and {leases} leases of etcd's revision {at}; now at \
         revision {revision}"
    );
    if ended > 0 {
        line += &format!("; the leases of {ended} more keys expired during the import");
    }
    if plan.adds {
        line += &format!("\n{AFTER_ADDING}");
    }
    let fields = Fields::default().with("imported", keys).with("leases", leases);
    let fields = fields.with("expired", ended).with("etcd_revision", at).with("revision", revision);
    let fields = fields.with_some("note", plan.adds.then_some(AFTER_ADDING));
    line.extend(users.text.iter().map(|text| format!("\n{text}")));
    Ok(CommandResult::Short(fields.with_some("users", users.text), line))
}
