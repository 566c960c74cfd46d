//! Tests sidecars that appear as the members of one etcd cluster. Each gets its own URL with
//! `--etcd-advertise`, and the URLs of all members with `--etcd-members`.

use super::certificates::{self, connect};
use super::{Server, block_on, one_node, wait_until};
use crate::permit;
use paxos_ssh_server::etcd::messages::{Empty, MemberListResponse, StatusResponse};
use paxos_ssh_server::etcd::methods::Method;
use paxos_ssh_server::etcd::status::Status;
use rustix::process::Signal;
use std::io::{Read, Write};
use support::{ALL_ROLES, Cluster, Quorums, WAIT_TIMEOUT, free_port, poll_until};

#[test]
fn all_sidecars_report_the_same_cluster_id_members_and_leader() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    certificates::make(&cluster, "app");
    let urls = [(); 2].map(|()| format!("https://127.0.0.1:{}", free_port()));
    // Each sidecar lists itself first, so the two lists differ in their order.
    let sidecars = [[0, 1], [1, 0]].map(|[own, other]| {
        let (own, other) = (&urls[own], &urls[other]);
        let flags = [format!("--etcd-advertise={own}"), format!("--etcd-members={own},{other}")];
        certificates::start_sidecar(&cluster, "client-ca=ca.pem", &[&flags[0], &flags[1]])
    });
    block_on(async {
        let mut views = Vec::new();
        for (sidecar, url) in sidecars.iter().zip(&urls) {
            let client = connect(&cluster, &sidecar.address, "app").await.unwrap();
            let list =
                async || client.call::<MemberListResponse>(Method::MemberList, &Empty {}).await;
            wait_until("the sidecar knows the cluster", async || {
                list().await != Err(Status::NO_LEADER)
            })
            .await;
            let MemberListResponse { header, members } = list().await.unwrap();
            let header = header.unwrap();
            let own = members.iter().find(|member| member.id == header.member_id).unwrap();
            assert_eq!((&own.client_urls[0], members.len()), (url, 2));
            assert_eq!(own.peer_urls, own.client_urls);
            let status: StatusResponse = client.call(Method::Status, &Empty {}).await.unwrap();
            assert!(members.iter().any(|member| member.id == status.leader));
            views.push((header.cluster_id, members, status.leader));
        }
        assert_eq!(views[0], views[1]);
    });
}

/// A sidecar that advertises itself rejects all calls until it knows the cluster ID.
#[test]
fn a_sidecar_that_advertises_serves_calls_as_soon_as_it_is_ready() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    // Sends a request without a body, and returns whether the status is 200.
    let succeeds = |port: u16, request: &str| {
        let read_status = || {
            let mut stream = std::net::TcpStream::connect(("127.0.0.1", port))?;
            let headers = "HTTP/1.1\r\nhost: localhost\r\ncontent-length: 0\r\n\r\n";
            stream.write_all(format!("{request} {headers}").as_bytes())?;
            stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
            let mut status = [0; "HTTP/1.1 200".len()];
            stream.read_exact(&mut status).map(|()| status)
        };
        read_status().is_ok_and(|status| status.ends_with(b" 200"))
    };
    for _ in 0..20 {
        let (etcd_port, probe_port) = (free_port(), free_port());
        let advertise = format!("--etcd-advertise=http://127.0.0.1:{etcd_port}");
        let flags = ["--etcd-auth=none", &advertise, &format!("--http=127.0.0.1:{probe_port}")];
        // The node is paused, so that the sidecar starts without knowing the cluster ID.
        cluster.signal("node1", Signal::STOP);
        let _sidecar = Server::sidecar_at(&cluster, format!("127.0.0.1:{etcd_port}"), &flags);
        cluster.signal("node1", Signal::CONT);
        // The probes follow each other without a pause, to catch the first moment of readiness.
        let mut is_ready = (0..).map(|_| succeeds(probe_port, "GET /readyz"));
        poll_until("the sidecar is ready", || is_ready.by_ref().take(100).find(|ready| *ready));
        assert!(succeeds(etcd_port, "POST /v3/cluster/member/list"));
    }
}

/// `etcdctl endpoint status` divides by the size.
#[test]
fn the_status_has_the_size_of_the_store_even_at_a_node_that_stores_no_data() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start_with(&[("edge", ""), ("node1", ALL_ROLES)], Quorums::Majority);
    cluster.ssh_input("node1", "paxos put k -", &[b'v'; 10_000]).expect(0);
    let sidecar = Server::sidecar(&cluster);
    block_on(async {
        let client = sidecar.grpc().await;
        wait_until("the status has the size", async || {
            let status = client.call::<StatusResponse>(Method::Status, &Empty {}).await;
            status.is_ok_and(|status| status.db_size > 10_000)
        })
        .await;
    });
}
