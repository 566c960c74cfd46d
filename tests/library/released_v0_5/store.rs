//! The shapes of the items in `store` that `released_v0_4/` does not check.

use super::names::*;
use paxos_ssh::{client, store, wire};

functions! {
    identity(client::Event) -> EventsEvent;
    identity(client::Change) -> LookbackChange;
    identity(client::LeaseInfo) -> LeaseInfo;
    [E] identity(store::Store<E>) -> Store<E>;
    identity(store::request::At) -> At;
    identity(client::Detail) -> RangeDetail;
    identity(client::Item) -> Item;
    identity(client::Items) -> Items;
    [B] identity(client::KeyRange<B>) -> KeyRange<B>;
    identity(store::view::KeyValue) -> KeyValue;
    identity(store::KeyValue) -> KeyValue;
    identity(client::LeaseId) -> LeaseId;
    identity(store::events::Position) -> Position;
    identity(client::RangeRead) -> RangeRead;
    identity(client::SortBy) -> SortBy;
    identity(wire::request::Consistency) -> Consistency;
    identity(wire::verb::Consistency) -> Consistency;
    identity(wire::words::request::Consistency) -> Consistency;
    identity(wire::words::verb::Consistency) -> Consistency;
    identity(wire::answer::Page) -> Page;
    identity(wire::show::answer::Page) -> Page;
    identity(wire::answer::Record) -> RequestRecord;
    identity(wire::show::answer::Record) -> RequestRecord;
    identity(client::Attach) -> Attach;
    identity(client::Compare) -> Compare;
    identity(client::Op) -> Op;
    identity(client::OpResult) -> OpResult;
    identity(client::Relation) -> Relation;
    identity(client::Target) -> Target;
    identity(client::Txn) -> Txn;
    identity(client::TxnResult) -> TxnResult;
    [S] identity(store::View<S>) -> ViewView<S>;
}

opaque_results! {
    [This: ReadEngine] This::range(&This, Space, Bound<&[u8]>) -> [Iterator<Item = (Bytes, Bytes)>];
    [This: ReadEngine] This::keys(&This, Space, Bound<&[u8]>) -> [Iterator<Item = Bytes>];
    [E: Engine] Store::changes_after(&Store<E>, u64) -> [Iterator<Item = EventsEvent>];
}

traits! {
    OutcomeCode: [From<&'static CommandOutcome>];
}

implementations! {
    [This: Engine] This::Snapshot: ['static + Clone + ReadEngine + Send + Sync];
    [This: Engine] This: [ReadEngine];
    [E: Send] Store<E>: [Send];
    [E: Sync] Store<E>: [Sync];
    [E: Debug] Store<E>: [Debug];
    [B: Send] KeyRange<B>: [Send];
    [B: Sync] KeyRange<B>: [Sync];
    [B: Debug] KeyRange<B>: [Debug];
    [B: Clone] KeyRange<B>: [Clone];
    [B: Copy] KeyRange<B>: [Copy];
    [B: PartialEq] KeyRange<B>: [PartialEq];
    [B: Eq] KeyRange<B>: [Eq];
    [S: Send] ViewView<S>: [Send];
    [S: Sync] ViewView<S>: [Sync];
    [S: Debug] ViewView<S>: [Debug];
    [S: Clone] ViewView<S>: [Clone];
}

fn check_row_overhead<This: Engine>() -> u64 {
    This::ROW_OVERHEAD
}

fn check_writes_in_place<This: Engine>() -> bool {
    This::WRITES_IN_PLACE
}
