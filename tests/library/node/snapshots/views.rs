//! Tests the memory limit for views. A view is a frozen state of the store, which a node keeps
//! until a paginated listing is finished. It keeps old values in memory after they are overwritten.

use super::{ClusterLog, ME, Node, WITNESS};
use bytes::Bytes;
use paxos_ssh_core::store::command::Condition;
use paxos_ssh_core::store::operation::Operation;
use paxos_ssh_server::formats::peer::envelope::PeerMessage;
use paxos_ssh_server::formats::peer::store_call::{Query, StoreAnswer, StoreCall};
use paxos_ssh_server::node::state::events::Event;
use paxos_ssh_server::node::state::world::TICK;

/// The number of 1 MiB values. Views may pin two versions of such a store, but not three.
const KEYS: usize = 20;

/// Replaces every value in the store.
fn overwrite(node: &mut Node, cluster_log: &mut ClusterLog) {
    for key in 0..KEYS {
        let (key, value) = (Bytes::from(format!("k{key:02}")), Bytes::from(vec![7; 1 << 20]));
        cluster_log.append_operation(Operation::put(key, value, Condition::Always));
    }
    node.catch_up(cluster_log);
    node.advance(TICK);
}

/// Requests a page of the listing `token`, as a node without a store would. Returns the error, if
/// there is one.
fn page_error(node: &mut Node, token: u64, page: u64) -> Option<String> {
    let query = Query::List { prefix: Bytes::new(), after: None, limit: 1, keys_only: true };
    let call = StoreCall::Read { token, page, linearizable: false, patience: TICK, query };
    node.handle(Event::StoreCall(WITNESS, call));
    match node.take_sent().pop() {
        Some((_, PeerMessage::Answer(StoreAnswer::Found { .. }))) => None,
        Some((_, PeerMessage::Answer(StoreAnswer::Unreadable { why, .. }))) => Some(why),
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_oldest_listing_is_aborted_when_views_keep_too_much_old_data() {
    let (mut node, mut cluster_log) = (Node::start(ME), ClusterLog::default());
    overwrite(&mut node, &mut cluster_log);
    // Start three listings, each on a different version of the data. The earlier ones still work
    // when the next one starts.
    for token in 0..3 {
        assert_eq!((0..token).find_map(|earlier| page_error(&mut node, earlier, 1)), None);
        assert_eq!(page_error(&mut node, token, 0), None);
        overwrite(&mut node, &mut cluster_log);
    }
    let why = page_error(&mut node, 0, 2).expect("the oldest listing should be aborted");
    assert!(why.contains("kept too much old data in memory"), "{why}");
    assert_eq!([1, 2].map(|token| page_error(&mut node, token, 2)), [None, None]);
}
