//! Checks that text output shows every key and value of a response. The responses are generated
//! from their variants, and each key and value in them is a unique marker.

use super::answer::{CommandResult, Page, Record};
use super::coordination::event_row;
use super::history::HistoryTable;
use crate::command::words::request::Format;
use crate::wire::client_request::{
    Attach, Change, Changes, Detail, Event, Events, Item, Items, KeyRange, LeaseHolder, LeaseId,
    LeaseInfo, Op, OpResult, Position, RangeRead, Request, Response, Txn, TxnResult,
};
use bytes::Bytes;
use paxos_ssh_core::store::range::KeyValue;
use paxos_ssh_core::store::usage::{Usage, UsagePart};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

fn marker() -> String {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    format!("<{}>", NEXT.fetch_add(1, Relaxed))
}

fn item(key: &str) -> Item {
    Item::new(key.to_owned().into(), marker().into(), 7, 7, 1, None)
}

fn stored() -> KeyValue {
    KeyValue { value: marker().into(), create_revision: 7, mod_revision: 7, version: 1 }
}

fn lease(keys: Vec<Bytes>) -> LeaseInfo {
    let holder =
        LeaseHolder { age_seconds: 1, user: Some(marker()), note: Some(marker()), login: None };
    LeaseInfo { keys, holder: Some(holder), ..LeaseInfo::fresh(LeaseId(1), 60) }
}

/// Returns each kind of operation that returns data, with its result.
fn steps() -> Vec<(Op, OpResult)> {
    let keys = KeyRange::prefix("");
    let items = || vec![item(&marker()), item(&marker())];
    let put = Op::Put { key: "k".into(), value: None, lease: Attach::None, previous: true };
    let delete = Op::Delete { keys: keys.clone(), previous: true };
    let mut steps = vec![
        (put, OpResult::Put { previous: Some(item(&marker())) }),
        (delete, OpResult::Delete { count: 2, previous: items() }),
    ];
    for detail in [Detail::Values, Detail::Keys] {
        let mut items = items();
        if detail == Detail::Keys {
            items.iter_mut().for_each(|item| item.value.clear());
        }
        let read = RangeRead::new(keys.clone()).with_detail(detail);
        steps.push((Op::Get(read), OpResult::Get(Items { items, count: 2, more: false })));
    }
    steps
}

/// Returns transactions that run each operation in each branch, alone and nested.
fn transactions() -> Vec<(Request, Response)> {
    let in_branch = |op, succeeded| match succeeded {
        true => Txn::of(vec![op]),
        false => Txn { otherwise: vec![op], ..Txn::default() },
    };
    let mut all = steps();
    for succeeded in [true, false] {
        all.extend(steps().into_iter().map(|(op, result)| {
            (Op::Txn(in_branch(op, succeeded)), OpResult::Txn { succeeded, results: vec![result] })
        }));
    }
    let variants = all.iter().map(|(_, result)| match result {
        OpResult::Put { .. } => 0,
        OpResult::Delete { .. } => 1,
        OpResult::Get(_) => 2,
        OpResult::Txn { .. } => 3,
    });
    assert_eq!(BTreeSet::from_iter(variants), (0..4).collect());
    let exchange = |(op, result): (Op, OpResult), succeeded| {
        let result = TxnResult { succeeded, revision: 8, results: Some(vec![result]) };
        (Request::txn(in_branch(op, succeeded)), Response::Txn(result))
    };
    all.into_iter().flat_map(|step| [true, false].map(|it| exchange(step.clone(), it))).collect()
}

/// Returns a watch's events and the history's changes for a creation, an update and a deletion.
fn streams() -> [Response; 2] {
    let mut events = Vec::new();
    let mut changes = Vec::new();
    for (exists, existed) in [(true, false), (true, true), (false, true)] {
        let key = marker();
        let [item, previous] = [exists, existed].map(|is_there| is_there.then(|| item(&key)));
        let event = Event { key: key.into(), revision: 8, item, previous, user: "".into() };
        let Event { key, revision, item, previous, user } = event.clone();
        events.push(event);
        changes.push(Change { key, revision, age_millis: 0, user, login: None, item, previous });
    }
    let page = Changes {
        changes,
        next: None,
        last: 8,
        first: 1,
        first_age_millis: 0,
        room: 0,
        store_room: 0,
    };
    [Response::Events(Events { events, next: Position::at(9) }), Response::Changes(page)]
}

fn exchanges() -> Vec<(Request, Response)> {
    let records =
        vec![Record::new(marker().into(), stored()), Record::new(marker().into(), stored())];
    let parts = vec![UsagePart { name: marker().into(), keys: 1, bytes: 1 }];
    let others = [
        Response::Value(stored()),
        Response::Listed(Page { revision: 7, items: records, more: false }),
        Response::Lease(lease(vec![marker().into(), marker().into()])),
        Response::Leases { leases: vec![lease(Vec::new()), lease(Vec::new())], count: 2 },
        Response::Usage(Box::new(Usage { parts, ..Usage::default() })),
    ];
    // Only the text of a transaction depends on its request.
    let others = others.into_iter().chain(streams()).map(|it| (Request::ListLeases, it));
    transactions().into_iter().chain(others).collect()
}

/// Returns the number of the response's variant, or `None` if the variant has no keys or values. A
/// new variant needs an arm here, and a sample in `exchanges`.
fn variant(response: &Response) -> Option<usize> {
    match response {
        Response::Value(_) => Some(0),
        Response::Listed(_) => Some(1),
        Response::Txn(_) => Some(2),
        Response::Events(_) => Some(3),
        Response::Changes(_) => Some(4),
        Response::Usage(_) => Some(5),
        Response::Lease(_) => Some(6),
        Response::Leases { .. } => Some(7),
        Response::Written { .. }
        | Response::Missing
        | Response::Counted { .. }
        | Response::Deleted { .. }
        | Response::LeaseCounts(_)
        | Response::ImportRoom { .. }
        | Response::ImportSources { .. }
        | Response::ImportFound { .. } => None,
    }
}

fn text(request: Request, response: Response) -> String {
    match response {
        Response::Events(page) => page.events.iter().map(event_row).collect(),
        Response::Changes(page) => {
            let mut table = HistoryTable::new(true);
            page.changes.iter().for_each(|change| table.push(change.clone()));
            table.finish(&page, false)
        }
        _ => {
            let rendered = CommandResult::of(request, response, false).render(Format::Table);
            String::from_utf8(rendered.to_vec()).unwrap()
        }
    }
}

fn markers(text: &str) -> BTreeSet<&str> {
    text.split('<').filter_map(|rest| Some(rest.split_once('>')?.0)).collect()
}

#[test]
fn text_shows_every_key_and_value_of_a_response() {
    let exchanges = exchanges();
    let variants = exchanges.iter().filter_map(|(_, response)| variant(response));
    assert_eq!(BTreeSet::from_iter(variants), (0..8).collect());
    for (request, response) in exchanges {
        let whole = format!("{response:?}");
        let text = text(request, response);
        assert!(!markers(&whole).is_empty(), "{whole}");
        assert_eq!(markers(&text), markers(&whole), "{whole} is shown as:\n{text}");
    }
}
