//! Tests the limit on the old data that stalled readers can pin through their views of the store.

use super::{Chosen, ME, Node, WITNESS};
use bytes::Bytes;
use paxos_ssh::internal::node::Event;
use paxos_ssh::internal::store::Operation;
use paxos_ssh::internal::wire::PeerMessage;
use paxos_ssh::node::state::world::TICK;
use paxos_ssh::store::command::Condition;
use paxos_ssh::wire::peer::store_call::{Query, StoreAnswer, StoreCall};

/// The number of 1 MiB values. Views may pin two versions of such a store, but not three.
const KEYS: usize = 20;

fn overwrite(node: &mut Node, chosen: &mut Chosen) {
    for key in 0..KEYS {
        let (key, value) = (Bytes::from(format!("k{key:02}")), Bytes::from(vec![7; 1 << 20]));
        chosen.run(Operation::put(key, value, Condition::Always));
    }
    node.learn(chosen, 1);
    node.pass(TICK);
}

/// Requests a page of a list as a node without a store. Returns the error, if there is one.
fn refusal(node: &mut Node, token: u64, page: u64) -> Option<String> {
    let query = Query::List { prefix: Bytes::new(), after: None, limit: 1, keys_only: true };
    let call = StoreCall::Read { token, page, linearizable: false, patience: TICK, query };
    node.hear(Event::StoreCall(WITNESS, call));
    match node.sent().pop() {
        Some((_, PeerMessage::Answer(StoreAnswer::Found { .. }))) => None,
        Some((_, PeerMessage::Answer(StoreAnswer::Unreadable { why, .. }))) => Some(why),
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_oldest_list_ends_when_views_keep_too_much() {
    let (mut node, mut chosen) = (Node::start(ME), Chosen::default());
    overwrite(&mut node, &mut chosen);
    for token in 0..3 {
        assert_eq!((0..token).find_map(|earlier| refusal(&mut node, earlier, 1)), None);
        assert_eq!(refusal(&mut node, token, 0), None);
        overwrite(&mut node, &mut chosen);
    }
    let why = refusal(&mut node, 0, 2).expect("the oldest goes on");
    assert!(why.contains("kept too much old data in memory"), "{why}");
    assert_eq!([1, 2].map(|token| refusal(&mut node, token, 2)), [None, None]);
}
