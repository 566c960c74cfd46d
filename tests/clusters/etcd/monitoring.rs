//! Tests the gRPC health service and the Prometheus metrics on a sidecar's etcd port. The test of
//! the gateway's number syntax shares their cluster.

use super::{Gateway, GrpcStream, Server, block_on, one_node, put, wait_until};
use crate::permit;
use paxos_ssh_server::etcd::client::Client;
use paxos_ssh_server::etcd::messages::{Empty, HealthRequest, HealthResponse};
use paxos_ssh_server::etcd::methods::Method;
use paxos_ssh_server::etcd::status::{NOT_FOUND, Status};

/// Statuses of gRPC's health checking protocol.
const SERVING: i32 = 1;
const NOT_SERVING: i32 = 2;

/// Calls the health check. An empty `service` stands for the whole server.
async fn health(client: &Client, service: &str) -> Result<i32, Status> {
    let request = HealthRequest { service: service.to_owned() };
    client.call::<HealthResponse>(Method::HealthCheck, &request).await.map(|health| health.status)
}

async fn metrics_contain(sidecar: &Server, text: &str) -> bool {
    let (status, page) = sidecar.gateway().await.open("/metrics", "").await;
    let page = http_body_util::BodyExt::collect(page.body).await.unwrap().to_bytes();
    status == 200 && str::from_utf8(&page).unwrap().contains(text)
}

#[test]
fn health_checks_and_metrics_follow_the_state_of_the_cluster() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Server::sidecar(&cluster);
    block_on(async {
        let (client, mut gateway) = (sidecar.grpc().await, sidecar.gateway().await);
        put(&client, "k", "v").await;

        let mut health_changes = GrpcStream::open(&client, Method::HealthWatch, &Empty {}).await;
        while health_changes.next::<HealthResponse>().await.status != SERVING {}
        assert_eq!(health(&client, "").await, Ok(SERVING));
        assert_eq!(health(&client, "other").await.unwrap_err().code, NOT_FOUND);

        let limit = cluster.status("node1").unwrap()["store"]["bytes_max"].take();
        for line in [
            "paxos_sidecar_requests",
            "\nprocess_resident_memory_bytes ",
            "\netcd_server_has_leader 1\n",
            "\netcd_server_leader_changes_seen_total 1\n",
            &format!("\netcd_server_quota_backend_bytes {limit}\n"),
            r#""OK",grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"} 1"#,
        ] {
            wait_until(line, async || metrics_contain(&sidecar, line).await).await;
        }
        check_integers_in_floating_point_syntax(&mut gateway).await;

        cluster.ctl(&["stop", "node1", "--yes"]).expect(0);
        assert_eq!(health_changes.next::<HealthResponse>().await.status, NOT_SERVING);
        assert_eq!(health(&client, "").await, Ok(NOT_SERVING));
        assert!(metrics_contain(&sidecar, "\netcd_server_has_leader 0\n").await);
    });
}

/// The gateway accepts a floating-point number for an integer field, unless it has a fraction.
async fn check_integers_in_floating_point_syntax(gateway: &mut Gateway) {
    for ttl in ["30.0", "3e1", "\"30.0\""] {
        let (_, lease) = gateway.post("/v3/lease/grant", format!("{{\"TTL\": {ttl}}}")).await;
        assert!(lease["ID"].is_string(), "{lease}");
    }
    assert_eq!(gateway.post("/v3/lease/grant", r#"{"TTL": 30.5}"#).await.0, 400);
}
