//! Deletes a range of keys, and tells the user whether the deletion can be undone. An undo is
//! possible only if the deleted values fit in the store's size-limited change history.

use super::history::page;
use super::{KvClient, txn};
use crate::command::show::answer::CommandResult;
use crate::command::show::fields::Fields;
use crate::command::words::join_for_hint;
use crate::wire::client_request::{
    CHANGE_OVERHEAD, Item, KeyRange, Lookback, Op, OpResult, Position, RangeRead, Request,
    Response, Txn,
};
use crate::wire::error::{Code, Failure};
use crate::wire::rpc::mismatch;

/// The number of keys sampled to estimate the size of the whole range.
const SAMPLE_KEYS: u64 = 1024;

/// Returns the command that undoes `revision`. The command has a `--prefix` option that restricts
/// it to the deleted range. Without that option, the user would need permission to read all keys.
fn undo_command(revision: u64, keys: &KeyRange) -> String {
    match join_for_hint([&keys.start()[..]]) {
        _ if keys.start().is_empty() => paxos_hint!("{}", "undo {revision}"),
        prefix => paxos_hint!("{}", "undo {revision} --prefix {prefix}"),
    }
}

/// Deletes the keys, then prints the undo command or warns that no undo is possible.
pub(super) async fn delete(
    cluster: &dyn KvClient,
    keys: &KeyRange,
) -> Result<CommandResult, Failure> {
    let request = Request::DeleteRange(keys.clone());
    let response = cluster.send(request.clone(), cluster.timeout()).await?;
    if let Response::Deleted { count: None | Some(1..), revision } = response {
        // An undo is possible if the history still has this revision, and is not about to compact
        // it. `room` is the number of bytes by which the history can grow until then.
        let mut query = Lookback::new(keys.clone());
        query.from = Some(Position::at(revision));
        query.last = Some(revision);
        match page(cluster, &query).await {
            Ok(found) if found.room > 0 => {
                let command = undo_command(revision, keys);
                cluster.notify(&format!("to bring them back: {command}")).await;
            }
            // The node is unreachable, or its release does not support history queries. It is
            // unknown whether an undo is possible, so print nothing.
            Err(failure) if failure.code != Code::Compacted => {}
            _ => {
                cluster
                    .warn("the deleted keys do not fit into the history, so this cannot be undone")
                    .await
            }
        }
    }
    Ok(CommandResult::of(request, response, false))
}

/// Performs a dry run: counts the keys, and estimates whether they would fit in the history.
pub(super) async fn dry_run(
    cluster: &dyn KvClient,
    keys: &KeyRange,
) -> Result<CommandResult, Failure> {
    let read = RangeRead { limit: Some(SAMPLE_KEYS), ..RangeRead::new(keys.clone()) };
    let result = txn(cluster, Txn::of(vec![Op::Get(read)])).await?;
    let Some(OpResult::Get(found)) = result.results.and_then(|mut all| all.pop()) else {
        return Err(mismatch());
    };
    let sample_bytes = found.items.iter().map(Item::bytes).sum::<usize>() as u64;
    // The average memory that the deletion of one key takes in the history.
    let bytes_per_key = sample_bytes / found.items.len().max(1) as u64 + CHANGE_OVERHEAD;
    let mut newest = Lookback::new(keys.clone());
    // Query the newest end of the history, only to learn its free capacity (`room`).
    newest.since_millis = Some(0);
    let fits = bytes_per_key * found.count <= page(cluster, &newest).await?.room;
    let line = match (found.count, fits) {
        (0, _) => "would delete 0".to_owned(),
        (count, true) => paxos_hint!("would delete {count}; {} could bring them back", "undo"),
        (count, false) => paxos_hint!(
            "would delete {count}; warning: they will probably not fit into the history, so keep a \
             copy: {}",
            "export"
        ),
    };
    let fields = Fields::default().with("would_delete", found.count).with("fits_history", fits);
    Ok(CommandResult::Short(fields, line))
}
