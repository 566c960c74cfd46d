//! Tests call-backs, which link to a node that accepts no incoming connections (here "the office").
//! That node receives a one-time ticket, opens the TCP connection itself, and authenticates as
//! usual.

use crate::gossip::greeted;
use crate::transport_fixture::*;
use bytes::{Bytes, BytesMut};
use paxos_ssh::paxos::ballot::NodeId;
use paxos_ssh::transport::Lane;
use paxos_ssh::transport::client::{ChannelEvent, ExecChannel};
use paxos_ssh::transport::peers::PeerAddress;
use paxos_ssh::transport::settings::Settings;
use paxos_ssh::wire::frame::{FrameDecoder, FrameKind, put_frame};
use paxos_ssh::wire::peer::call_back::{LINE_BYTES, Offer, Ticket, decode_offer, encode_offer};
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

/// Starts the office and a cloud node that knows it by `address`, and waits until they are linked.
async fn linked(cluster: &Cluster, address: SocketAddr) -> (TestNode, TestNode) {
    let cloud = cluster.node(1, Settings::default()).await;
    let office = cluster.node(OFFICE.0, Settings::default()).await;
    office.peers.set_dials_out(true);
    cloud.peers.set_members(vec![office_at(address)]);
    office.know(&[&cloud]);
    within("links by call-back", cloud.events.wait_ups(OFFICE, 2)).await;
    (cloud, office)
}

async fn until(what: &str, holds: impl Fn() -> bool) {
    let polling = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    within(what, polling).await;
}

/// A fixture in which the test offers call-backs on the office's behalf, and so receives the
/// tickets.
struct Tickets {
    cluster: Cluster,
    cloud: TestNode,
    office: TestNode,
    link: ExecChannel,
    unread: VecDeque<Ticket>,
    _port: TcpSocket,
}

impl Tickets {
    async fn start(dial_timeout: Duration) -> Tickets {
        let (cluster, port) = (Cluster::new(), closed_port());
        let cloud = cluster.node(1, Settings { dial_timeout, ..Settings::default() }).await;
        let office = cluster.node(OFFICE.0, Settings::default()).await;
        let link = greeted(&cluster, &cloud, Lane::Consensus.subsystem()).await;
        let (offer, mut out) = (Offer { calls_back: true, dialled: Vec::new() }, BytesMut::new());
        put_frame(&mut out, FrameKind::Message, &encode_offer(&offer));
        link.send(out.freeze()).await.unwrap();
        cloud.peers.set_members(vec![office_at(port.local_addr().unwrap())]);
        Tickets { cluster, cloud, office, link, unread: VecDeque::new(), _port: port }
    }

    async fn take(&mut self) -> Ticket {
        while self.unread.is_empty() {
            let event = within("a ticket", self.link.next()).await;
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
    fn call(&self, ticket: Ticket, node: &TestNode) -> JoinHandle<()> {
        let (cloud, node) = (self.cloud.address, node.address);
        tokio::spawn(async move {
            let mut far = TcpStream::connect(cloud).await.unwrap();
            far.write_all(ticket.line().as_bytes()).await.unwrap();
            let mut near = TcpStream::connect(node).await.unwrap();
            let _ended = copy_bidirectional(&mut near, &mut far).await;
        })
    }

    async fn assert_refused(&self, ticket: Ticket, node: &TestNode) {
        let counts = || (self.cloud.counters.links_up.value(), node.counters.authenticated.value());
        let before = counts();
        within("the end of the call-back", self.call(ticket, node)).await.unwrap();
        assert_eq!(counts(), before);
    }
}

#[test]
fn the_offer_and_the_line_keep_their_layouts() {
    let offer = Offer { calls_back: true, dialled: vec![(NodeId(2), "h:1".to_owned())] };
    let bytes = Bytes::from_static(b"\x01\x64\x92\xc3\x91\x92\x02\xa3h:1");
    assert_eq!(encode_offer(&offer), bytes);
    assert_eq!(decode_offer(&bytes), Ok(offer));
    assert_eq!(Ticket(255).line(), "paxos-call-back/1 000000000000000000000000000000ff\r\n");
}

#[tokio::test]
async fn all_lanes_and_gossip_reach_a_node_whose_address_refuses_is_silent_or_is_anothers() {
    let (cluster, closed) = (Cluster::new(), closed_port());
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let other = cluster.node(2, Settings::default()).await;
    for address in [closed.local_addr().unwrap(), silent.local_addr().unwrap(), other.address] {
        let (cloud, office) = linked(&cluster, address).await;
        for (before, lane) in Lane::ALL.into_iter().enumerate() {
            cloud.peers.send(OFFICE, lane, "message".into());
            let frames = within("a frame", office.events.wait_frames(before + 1)).await;
            assert_eq!(frames[before], (NodeId(1), lane, "message".into()));
        }
        let mut gossip = cloud.peers.gossip_links();
        gossip.send(office_at(address), "news".into());
        assert_eq!(within("gossip", office.events.take_gossip(1)).await[0].body, "news");
        assert_eq!(cloud.events.frames(), [], "an offer was taken for a message");
    }
    assert_eq!(other.counters.authenticated.value(), 0);
}

#[tokio::test]
async fn after_a_call_back_a_refusal_is_no_evidence_of_death() {
    let (cluster, closed) = (Cluster::new(), closed_port());
    let (cloud, office) = linked(&cluster, closed.local_addr().unwrap()).await;
    let before = cloud.events.downs().len();
    office.kill();
    // Each of the two links goes down twice: when it breaks, and at the first failed dial after the
    // probes.
    within("failed dials", cloud.events.wait_downs(OFFICE, before + 4)).await;
    assert!(cloud.events.downs().iter().all(|(_, down)| !down.refused));
}

#[tokio::test]
async fn a_node_that_dials_out_and_was_dialled_is_known_to_be_dead() {
    let cluster = Cluster::new();
    let (one, two) = cluster.pair(Settings::default()).await;
    two.peers.set_dials_out(true);
    until("the offer", || two.counters.frames_sent.value() > 0).await;
    two.kill();
    assert!(within("a refusal", one.events.wait_refused(NodeId(2))).await.refused);
}

#[tokio::test]
async fn a_wrong_or_used_ticket_makes_no_link() {
    let mut it = Tickets::start(LONG).await;
    let (ticket, _still_open) = (it.take().await, it.take().await);
    it.assert_refused(Ticket(ticket.0 ^ 1), &it.office).await;
    let _link = it.call(ticket, &it.office);
    within("a link", it.cloud.events.wait_up(OFFICE)).await;
    it.assert_refused(ticket, &it.office).await;
}

#[tokio::test]
async fn a_late_ticket_makes_no_link() {
    let mut it = Tickets::start(Duration::from_secs(1)).await;
    let ticket = it.take().await;
    let is_late = |error: &str| error.contains("its call-back failed");
    let late = || it.cloud.events.downs().iter().filter(|(_, down)| is_late(&down.error)).count();
    until("both lanes to give up", || late() >= 2).await;
    let _of_the_other_lane_and_an_open_one = (it.take().await, it.take().await);
    it.assert_refused(ticket, &it.office).await;
}

#[tokio::test]
async fn a_call_back_with_the_certificate_of_another_node_makes_no_link() {
    let mut it = Tickets::start(LONG).await;
    let (ticket, other) = (it.take().await, it.cluster.node(2, Settings::default()).await);
    it.assert_refused(ticket, &other).await;
    let downs = || it.cloud.events.downs();
    until("the reason", || downs().iter().any(|(_, it)| it.error.contains("not trusted"))).await;
    it.assert_refused(ticket, &it.office).await;
}

#[tokio::test]
async fn ten_thousand_half_lines_keep_no_call_back_out() {
    let mut it = Tickets::start(LONG * 5).await;
    let mut tickets = vec![it.take().await, it.take().await];
    let (line, places) = (tickets[0].line(), Settings::default().unauthenticated_per_source_max);
    let mut open = VecDeque::new();
    for count in 1..=10_000 {
        let mut stream = TcpStream::connect(it.cloud.address).await.unwrap();
        stream.write_all(&line.as_bytes()[..LINE_BYTES / 2]).await.unwrap();
        open.push_back(stream);
        // Each connection stays open until the node closes it. The real call-back comes from the
        // same source address.
        if open.len() > places {
            let mut oldest = open.pop_front().unwrap();
            let read = within("the oldest to be cut", oldest.read(&mut [0])).await;
            assert_eq!(read.unwrap_or(0), 0);
        }
        if count % 5000 == 0 {
            drop(it.call(tickets.pop().unwrap(), &it.office));
        }
    }
    within("both links", it.cloud.events.wait_ups(OFFICE, 2)).await;
}
