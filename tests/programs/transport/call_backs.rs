//! Tests call-backs, which let a node link to a peer that accepts no incoming connections.
//!
//! Here the unreachable peer is "the office", and the reachable node is "the cloud". A call-back
//! works like this:
//!
//! 1. The office dials the cloud as usual, and offers call-backs on that link.
//! 2. For each link that it needs, the cloud sends the office a one-time ticket.
//! 3. The office opens a TCP connection to the cloud, and sends the ticket as a line of text.
//! 4. The cloud runs SSH as the client over that connection, with the usual authentication.

use crate::fixtures::wait::{EVENT_TIMEOUT, wait_for};
use crate::transport::fixtures::node::{
    LINKS_PER_PEER, TestNode, open_link_as_node3, start_linked_pair,
};
use crate::transport::fixtures::peer_events::ReceivedFrame;
use crate::transport::fixtures::pki::TestPki;
use bytes::{Bytes, BytesMut};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_interface::transport::client::{ChannelEvent, ExecChannel};
use paxos_ssh_interface::transport::settings::Settings;
use paxos_ssh_interface::wire::frame::{FrameDecoder, FrameKind, put_frame};
use paxos_ssh_server::formats::peer::call_back::{
    LINE_BYTES, Offer, Ticket, decode_offer, encode_offer,
};
use paxos_ssh_server::network::Lane;
use paxos_ssh_server::network::peers::PeerAddress;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::task::JoinHandle;

const OFFICE: NodeId = NodeId(3);

/// A port that refuses connections while this socket holds it.
fn closed_port() -> TcpSocket {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    socket
}

fn office_at(address: SocketAddr) -> PeerAddress {
    PeerAddress { id: OFFICE, name: "node3".to_owned(), address: address.to_string() }
}

/// Starts the cloud and the office, and waits until the cloud has its links by call-back. The cloud
/// is given `address` for the office, which must be an address at which the office cannot be
/// reached.
async fn link_by_call_back(pki: &TestPki, address: SocketAddr) -> (TestNode, TestNode) {
    let cloud = TestNode::start(pki, 1, Settings::default()).await;
    let office = TestNode::start(pki, OFFICE.0, Settings::default()).await;
    office.peers.set_dials_out(true);
    cloud.peers.set_members(vec![office_at(address)]);
    office.set_peers(&[&cloud]);
    cloud.wait_linked_to(OFFICE).await;
    (cloud, office)
}

/// Checks a condition every 5 ms until it holds.
async fn poll_until_true(what: &str, holds: impl Fn() -> bool) {
    let polling = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    wait_for(&format!("the condition: {what}"), polling).await;
}

/// A fixture in which the test offers call-backs on the office's behalf. So the test receives the
/// tickets, and decides when and how to use them.
struct ManualCallBacks {
    pki: TestPki,
    cloud: TestNode,
    office: TestNode,
    /// The link on which the test made the offer, and on which the tickets arrive.
    link: ExecChannel,
    unread: VecDeque<Ticket>,
    /// The closed port that the cloud takes for the office's address.
    _port: TcpSocket,
}

impl ManualCallBacks {
    /// `dial_timeout` also limits how long the cloud waits for a ticket to be used.
    async fn start(dial_timeout: Duration) -> ManualCallBacks {
        let (pki, port) = (TestPki::new(), closed_port());
        let cloud =
            TestNode::start(&pki, 1, Settings { dial_timeout, ..Settings::default() }).await;
        let office = TestNode::start(&pki, OFFICE.0, Settings::default()).await;
        let link = open_link_as_node3(&pki, &cloud, Lane::Consensus.subsystem()).await;
        let (offer, mut frame) = (Offer { calls_back: true, dialled: Vec::new() }, BytesMut::new());
        put_frame(&mut frame, FrameKind::Message, &encode_offer(&offer));
        link.send(frame.freeze()).await.unwrap();
        cloud.peers.set_members(vec![office_at(port.local_addr().unwrap())]);
        ManualCallBacks { pki, cloud, office, link, unread: VecDeque::new(), _port: port }
    }

    async fn next_ticket(&mut self) -> Ticket {
        while self.unread.is_empty() {
            let event = wait_for("a ticket", self.link.next()).await;
            let ChannelEvent::Stdout(bytes) = event else { panic!("{event:?}") };
            let (mut decoder, mut bytes) = (FrameDecoder::new(), &bytes[..]);
            while let Some(frame) = decoder.next(&mut bytes).unwrap() {
                self.unread.push_back(Ticket::from_line(&frame.body).unwrap());
            }
        }
        self.unread.pop_front().unwrap()
    }

    /// Connects to the cloud node, sends the ticket, and relays the connection to the server of
    /// `node`. The task finishes when the connection closes.
    fn call_back(&self, ticket: Ticket, node: &TestNode) -> JoinHandle<()> {
        let (cloud, node) = (self.cloud.address, node.address);
        tokio::spawn(async move {
            let mut to_cloud = TcpStream::connect(cloud).await.unwrap();
            to_cloud.write_all(ticket.line().as_bytes()).await.unwrap();
            let mut to_node = TcpStream::connect(node).await.unwrap();
            let _closed = copy_bidirectional(&mut to_node, &mut to_cloud).await;
        })
    }

    /// Makes a call-back, and asserts that it is closed without a login or a new link.
    async fn assert_refused(&self, ticket: Ticket, node: &TestNode) {
        let counts = || (self.cloud.counters.links_up.value(), node.counters.authenticated.value());
        let before = counts();
        wait_for("the end of the call-back", self.call_back(ticket, node)).await.unwrap();
        assert_eq!(counts(), before);
    }
}

#[test]
fn the_encodings_of_offers_and_tickets_are_stable() {
    let offer = Offer { calls_back: true, dialled: vec![(NodeId(2), "h:1".to_owned())] };
    let bytes = Bytes::from_static(b"\x01\x64\x92\xc3\x91\x92\x02\xa3h:1");
    assert_eq!(encode_offer(&offer), bytes);
    assert_eq!(decode_offer(&bytes), Ok(offer));
    assert_eq!(Ticket(255).line(), "paxos-call-back/1 000000000000000000000000000000ff\r\n");
}

#[tokio::test]
async fn all_lanes_and_gossip_reach_the_office_by_call_back() {
    let (pki, closed) = (TestPki::new(), closed_port());
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let other = TestNode::start(&pki, 2, Settings::default()).await;
    // The office's address refuses connections, never responds, or leads to another node.
    for address in [closed.local_addr().unwrap(), silent.local_addr().unwrap(), other.address] {
        let (cloud, office) = link_by_call_back(&pki, address).await;
        for (index, lane) in Lane::ALL.into_iter().enumerate() {
            cloud.peers.send(OFFICE, lane, "message".into());
            let frames = wait_for("a frame", office.events.wait_frames(index + 1)).await;
            assert_eq!(
                frames[index],
                ReceivedFrame { from: NodeId(1), lane, body: "message".into() }
            );
        }
        let mut gossip = cloud.peers.gossip_links();
        gossip.send(office_at(address), "news".into());
        assert_eq!(wait_for("gossip", office.events.take_gossip(1)).await[0].body, "news");
        assert_eq!(cloud.events.frames(), [], "the offer was delivered as a message");
    }
    assert_eq!(other.counters.authenticated.value(), 0);
}

/// Dials to the office are refused even while it is running, so a refusal proves nothing.
#[tokio::test]
async fn a_refused_dial_does_not_mark_a_peer_as_dead_if_it_was_linked_by_call_back() {
    let (pki, closed) = (TestPki::new(), closed_port());
    let (cloud, office) = link_by_call_back(&pki, closed.local_addr().unwrap()).await;
    let before = cloud.events.links_down().len();
    office.kill();
    // Each of the two links goes down twice: when it breaks, and at the first failed dial after the
    // probes.
    wait_for("failed dials", cloud.events.wait_links_down(OFFICE, before + 2 * LINKS_PER_PEER))
        .await;
    assert!(cloud.events.links_down().iter().all(|(_, down)| !down.refused));
}

#[tokio::test]
async fn a_refused_dial_marks_a_reachable_peer_as_dead_even_if_it_offers_call_backs() {
    let pki = TestPki::new();
    let (node1, node2) = start_linked_pair(&pki, Settings::default()).await;
    node2.peers.set_dials_out(true);
    poll_until_true("the offer was sent", || node2.counters.frames_sent.value() > 0).await;
    node2.kill();
    assert!(wait_for("a refusal", node1.events.wait_refused(NodeId(2))).await.refused);
}

#[tokio::test]
async fn a_wrong_or_used_ticket_makes_no_link() {
    let mut fixture = ManualCallBacks::start(EVENT_TIMEOUT).await;
    let (ticket, _ticket_of_other_lane) =
        (fixture.next_ticket().await, fixture.next_ticket().await);
    fixture.assert_refused(Ticket(ticket.0 ^ 1), &fixture.office).await;
    let _link = fixture.call_back(ticket, &fixture.office);
    wait_for("a link", fixture.cloud.events.wait_links_up(OFFICE, 1)).await;
    fixture.assert_refused(ticket, &fixture.office).await;
}

#[tokio::test]
async fn an_expired_ticket_makes_no_link() {
    let mut fixture = ManualCallBacks::start(Duration::from_secs(1)).await;
    let ticket = fixture.next_ticket().await;
    let is_timeout = |error: &str| error.contains("its call-back failed");
    let timeouts = || {
        fixture.cloud.events.links_down().iter().filter(|(_, down)| is_timeout(&down.error)).count()
    };
    poll_until_true("both lanes have timed out", || timeouts() >= LINKS_PER_PEER).await;
    // Skip the other lane's expired ticket, and wait for a new one. The cloud is then expecting a
    // call-back, but not with the first ticket.
    let _later_tickets = (fixture.next_ticket().await, fixture.next_ticket().await);
    fixture.assert_refused(ticket, &fixture.office).await;
}

#[tokio::test]
async fn a_call_back_with_the_certificate_of_another_node_makes_no_link() {
    let mut fixture = ManualCallBacks::start(EVENT_TIMEOUT).await;
    let (ticket, other) =
        (fixture.next_ticket().await, TestNode::start(&fixture.pki, 2, Settings::default()).await);
    fixture.assert_refused(ticket, &other).await;
    let is_untrusted = || {
        fixture.cloud.events.links_down().iter().any(|(_, down)| down.error.contains("not trusted"))
    };
    poll_until_true("the cloud reports an untrusted host", is_untrusted).await;
    // The failed attempt has used up the ticket.
    fixture.assert_refused(ticket, &fixture.office).await;
}

#[tokio::test]
async fn a_flood_of_incomplete_tickets_does_not_block_call_backs() {
    let mut fixture = ManualCallBacks::start(EVENT_TIMEOUT * 5).await;
    let mut tickets = vec![fixture.next_ticket().await, fixture.next_ticket().await];
    let (line, connections_max) =
        (tickets[0].line(), Settings::default().unauthenticated_per_source_max);
    let mut open = VecDeque::new();
    for count in 1..=10_000 {
        let mut stream = TcpStream::connect(fixture.cloud.address).await.unwrap();
        stream.write_all(&line.as_bytes()[..LINE_BYTES / 2]).await.unwrap();
        open.push_back(stream);
        // Each connection stays open until the node closes it. The real call-back comes from the
        // same source address.
        if open.len() > connections_max {
            let mut oldest = open.pop_front().unwrap();
            let read = wait_for("the oldest connection to be evicted", oldest.read(&mut [0])).await;
            assert_eq!(read.unwrap_or(0), 0);
        }
        // Make one real call-back in the middle of the flood, and one at its end.
        if count % 5000 == 0 {
            drop(fixture.call_back(tickets.pop().unwrap(), &fixture.office));
        }
    }
    fixture.cloud.wait_linked_to(OFFICE).await;
}
