//! etcd: three processes, and the calls of the benchmark.

pub mod calls;

use super::pipeline::Pipeline;
use super::processes::{Member, Peer, member};
use crate::measure::grpc::{
    DATA, END, END_HEADERS, EtcdClient, HEADERS, Tls, put_field, put_frame, with_prefix,
};
use crate::measure::{VALUE, key};
use std::io;
use std::path::Path;
use std::process::Command;
use support::{Cluster, free_port};
use tokio::io::AsyncBufReadExt;

/// The largest store that etcd's manual recommends. Long runs would exceed the default quota.
const STORE_BYTES_MAX: &str = "8589934592";

/// Starts three etcd nodes with default settings, which sync every write. With `tls`, each node
/// gets a second client port, but peer traffic stays unencrypted.
pub fn start(cluster: &Cluster, program: &Path, tls: Option<(&Tls, [u16; 3])>) -> Peer {
    let ports = [(); 3].map(|()| (free_port(), free_port()));
    let url = |port: u16| format!("http://127.0.0.1:{port}");
    let all: Vec<String> =
        (1..).zip(ports).map(|(number, (_, peers))| format!("n{number}={}", url(peers))).collect();
    let start = |(number, (clients, peers)): (usize, (u16, u16))| -> Member {
        let mut command = Command::new(program);
        command.arg("--data-dir").arg(cluster.path(&format!("etcd{number}")));
        let (mut urls, pages) = (url(clients), free_port());
        if let Some((Tls { ca, certificate, key, .. }, ports)) = tls {
            urls += &format!(",https://127.0.0.1:{}", ports[number - 1]);
            command.arg("--cert-file").arg(certificate).arg("--key-file").arg(key);
            command.args(["--client-cert-auth", "--trusted-ca-file"]).arg(ca);
        }
        for (flag, value) in [
            ("--name", format!("n{number}")),
            ("--listen-client-urls", urls),
            // etcd recommends a separate HTTP port. Without one, gRPC over TLS is slower.
            ("--listen-client-http-urls", url(pages)),
            ("--advertise-client-urls", url(clients)),
            ("--listen-peer-urls", url(peers)),
            ("--initial-advertise-peer-urls", url(peers)),
            ("--initial-cluster", all.join(",")),
            ("--quota-backend-bytes", STORE_BYTES_MAX.to_owned()),
            ("--logger", "zap".to_owned()),
            ("--log-level", "error".to_owned()),
        ] {
            command.args([flag, &value]);
        }
        let mut member = member(command, &cluster.path(&format!("etcd{number}.log")), clients);
        member.state_port = pages;
        member
    };
    let members = (1..).zip(ports).map(start).collect();
    Peer {
        members,
        request: "GET /metrics HTTP/1.0\r\n\r\n",
        serves: "\netcd_server_has_leader 1\n",
        leads: "\netcd_server_is_leader 1\n",
    }
}

impl Pipeline for EtcdClient {
    fn begin_put(&mut self, number: u64) -> Option<u32> {
        let mut message = Vec::new();
        put_field(&mut message, 1, key(number).as_bytes());
        put_field(&mut message, 2, VALUE);
        let (id, data) = (self.id, with_prefix(&message));
        self.window = self.window.checked_sub(data.len())?;
        put_frame(&mut self.out, HEADERS, END_HEADERS, id, &self.put);
        put_frame(&mut self.out, DATA, END, id, &data);
        self.id += 2;
        Some(id)
    }

    async fn send_queued(&mut self) -> io::Result<()> {
        self.grant_window(None);
        self.flush().await
    }

    async fn readable(&mut self) -> io::Result<()> {
        self.stream.fill_buf().await.map(drop)
    }

    /// A refusal has trailers and no message.
    async fn answer(&mut self) -> io::Result<Option<(u32, bool)>> {
        let (frame, flags, stream, _) = self.next_frame().await?;
        let ends = frame == DATA || (frame == HEADERS && flags & END != 0);
        Ok(ends.then_some((stream, frame == DATA)))
    }
}
