//! Tests how nodes that cannot lead follow the leader and forward requests to it. `P1` is the
//! leader, `A1` and `A2` are acceptors, `L1` is a learner, and `CLIENT` is a member without a role.

use super::{A1, A2, CLIENT, L1, Node, P1, ack, ballot, generation, heartbeat};
use crate::consensus::TIMING;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::{Ballot, NodeId, Slot};
use paxos_ssh_core::paxos::configuration::ConfigurationNumber;
use paxos_ssh_core::paxos::effects::{Note, Rejection, Token};
use paxos_ssh_core::paxos::message::Statement;
use paxos_ssh_core::paxos::quorum::QuorumSystem;

#[test]
fn a_client_fetches_entries_only_to_learn_a_newer_configuration() {
    let mut client = Node::new(CLIENT);
    client.receive(P1, heartbeat(Slot(500), ConfigurationNumber(1)));
    client.tick(TIMING.heartbeat);
    assert_eq!(client.replica.status().leader, Some(P1));
    let fetches = |client: &mut Node| {
        client.take_sent().iter().any(|(_, message)| matches!(message, Statement::Fetch { .. }))
    };
    assert!(!fetches(&mut client), "a client keeps no log");
    client.replica.propose(Token(1), 42, &mut client.effects);
    client.replica.flush(&mut client.effects);
    let forward = Statement::Forward { commands: vec![42], hops: 0 };
    assert!(client.take_sent().contains(&(vec![P1], forward)));
    client.receive(P1, heartbeat(Slot(500), ConfigurationNumber(2)));
    // Clients stagger their fetches by node ID.
    client.tick(CLIENT.0 as u32 + 1);
    assert!(fetches(&mut client), "the client should fetch the new configuration");
}

#[test]
fn a_node_that_cannot_lead_relays_requests_through_a_peer_that_hears_the_leader() {
    for id in [A1, L1, CLIENT] {
        let mut node = Node::new(id);
        node.replica.propose(Token(1), 42, &mut node.effects);
        assert_eq!(node.effects.take_rejected(), [(Token(1), Rejection::NoLeader)]);
        node.tick(2 * TIMING.election);
        let pre_vote = node.take_sent().into_iter().find_map(|(_, statement)| match statement {
            Statement::PreVoteRequest { round } => Some(round),
            _ => None,
        });
        let round = pre_vote.unwrap_or_else(|| panic!("{id} did not poll its peers for a leader"));
        let response = |hears| Statement::PreVoteAnswer {
            round,
            generation: Some(generation(A2)),
            promised: ballot(1),
            hears,
            chosen: Slot(0),
        };
        node.receive(A2, response(Some(ballot(1))));
        node.replica.propose(Token(2), 43, &mut node.effects);
        node.replica.flush(&mut node.effects);
        let forward = Statement::Forward { commands: vec![43], hops: 0 };
        assert!(node.take_sent().contains(&(vec![A2], forward)), "{id} does not use the relay");
        assert_eq!(node.replica.status().leading, None);
        let campaigns = |note: &Note| matches!(note, Note::Campaigning(_));
        assert!(!node.effects.take_notes().iter().any(campaigns), "{id} campaigns");
    }
}

#[test]
fn the_response_to_a_relayed_read_returns_through_the_relay() {
    let mut leader = Node::new(P1);
    leader.become_leader();
    leader.take_sent();
    let (origin, token) = (CLIENT, 9);
    leader.receive(A1, Statement::ReadIndexRequest { origin, token, hops: 1 });
    let round = leader.take_heartbeat_round();
    for acceptor in [A1, A2] {
        leader.receive(acceptor, ack(Some(acceptor), round, Ballot::ZERO));
    }
    let response = Statement::ReadIndex { origin, token, index: Slot(1) };
    assert!(
        leader.take_sent().contains(&(vec![A1], response.clone())),
        "the response should go to the relay"
    );

    let mut relay = Node::new(A1);
    relay.receive(P1, response.clone());
    assert_eq!(relay.take_sent(), [(vec![CLIENT], response)]);
}

/// Twenty commands of 300 KB would not fit in one message.
#[test]
fn forwarded_commands_are_split_into_messages_of_bounded_size() {
    const COMMAND_BYTES: usize = 300_000;
    const MESSAGE_BYTES_MAX: usize = 1 << 20;
    let mut client: Node<Bytes> = Node::with_quorums(CLIENT, QuorumSystem::majority(3).unwrap());
    let (ballot, configuration) = (ballot(1), ConfigurationNumber(1));
    let heartbeat = Statement::Heartbeat { ballot, round: 1, chosen: Slot(0), configuration };
    client.receive(P1, heartbeat);
    client.take_sent();
    let commands: Vec<Bytes> = (0..20).map(|n| Bytes::from(vec![n; COMMAND_BYTES])).collect();
    for (token, command) in (0..).zip(&commands) {
        client.replica.propose(Token(token), command.clone(), &mut client.effects);
    }
    client.replica.flush(&mut client.effects);
    let mut arrived = Vec::new();
    for (to, statement) in client.take_sent() {
        let Statement::Forward { commands, hops: 0 } = statement else { panic!("{statement:?}") };
        assert_eq!(to, [P1]);
        assert!(commands.iter().map(Bytes::len).sum::<usize>() <= MESSAGE_BYTES_MAX);
        arrived.extend(commands);
    }
    assert_eq!(arrived, commands);
}

/// The node would reject that peer's heartbeats, because its own log has an outdated membership.
#[test]
fn a_node_fetches_from_an_unknown_peer_that_reports_a_newer_configuration() {
    let stranger = NodeId(99);
    let mut client = Node::new(CLIENT);
    // The peer reports that it has slots up to 500, and configuration 2.
    client.replica.on_peer_progress(stranger, Slot(500), ConfigurationNumber(2));
    client.tick(TIMING.request);
    assert!(client.take_sent().contains(&(vec![stranger], Statement::Fetch { first: Slot(1) })));
}
