//! ZooKeeper: three processes, and clients that speak its protocol.
//!
//! Each packet has a length, and numbers are big-endian; the records are those of `zookeeper.jute`
//! in ZooKeeper's source. A get is a `sync` and a `getData`, sent together: without the first,
//! ZooKeeper may answer with an old value. Even so it is weaker than a linearizable read, because a
//! leader does not confirm that it still leads.

use super::pipeline::Pipeline;
use super::processes::{Member, Peer, member};
use crate::measure::{VALUE, key};
use bytes::{BufMut, BytesMut};
use paxos_ssh_controller::tools::bench::loops::{Client, Kind};
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::fs;
use std::io;
use std::process::Command;
use support::{Cluster, free_port};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

/// Memory of each process: several times what the data needs.
const HEAP: &str = "-Xmx1g";

/// Starts three nodes with the settings of ZooKeeper's manual; every write is synced unless
/// `forceSync` is turned off.
pub fn start(cluster: &Cluster, class_path: &str) -> Peer {
    let ports = [(); 3].map(|()| [free_port(), free_port(), free_port()]);
    let servers: String = (1..)
        .zip(ports)
        .map(|(id, [_, peers, votes])| format!("server.{id}=127.0.0.1:{peers}:{votes}\n"))
        .collect();
    let start = |(id, [clients, ..]): (usize, [u16; 3])| -> Member {
        let folder = cluster.path(&format!("zookeeper{id}"));
        fs::create_dir(&folder).expect("the directory is writable");
        fs::write(folder.join("myid"), id.to_string()).expect("the directory is writable");
        let settings = format!(
            "tickTime=2000\ninitLimit=10\nsyncLimit=5\ndataDir={}\nclientPort={clients}\n\
             clientPortAddress=127.0.0.1\nmaxClientCnxns=0\nadmin.enableServer=false\n{servers}",
            folder.display()
        );
        fs::write(folder.join("zoo.cfg"), settings).expect("the directory is writable");
        let mut command = Command::new("java");
        command.args([HEAP, "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", class_path]);
        // By default a node works on only half of the 1,000 tasks of one connection.
        command.arg("-Dzookeeper.globalOutstandingLimit=4000");
        command.arg("org.apache.zookeeper.server.quorum.QuorumPeerMain");
        command.arg(folder.join("zoo.cfg"));
        member(command, &folder.join("log"), clients)
    };
    let members = (1..).zip(ports).map(start).collect();
    Peer { members, request: "srvr", serves: "\nMode: ", leads: "\nMode: leader\n" }
}

const CREATE: i32 = 1;
const GET_DATA: i32 = 4;
const SET_DATA: i32 = 5;
const SYNC: i32 = 9;
const CLOSE: i32 = -11;

const DONE: i32 = 0;
const NO_NODE: i32 = -101;

/// The timeout of an idle session.
const SESSION_MILLIS: i32 = 30_000;

/// The size of a reply header: request ID, transaction ID and error code.
const REPLY_HEADER_BYTES: usize = 16;

/// One session.
pub struct ZookeeperClient {
    stream: BufReader<TcpStream>,
    /// The ID of the last request.
    id: i32,
    /// The send buffer.
    out: BytesMut,
}

fn put_packet(out: &mut BytesMut, fill: impl FnOnce(&mut BytesMut)) {
    let start = out.len();
    out.put_i32(0);
    fill(out);
    let length = (out.len() - start - 4) as u32;
    out[start..start + 4].copy_from_slice(&length.to_be_bytes());
}

fn put_bytes(out: &mut BytesMut, bytes: &[u8]) {
    out.put_u32(bytes.len() as u32);
    out.put_slice(bytes);
}

impl ZookeeperClient {
    pub async fn connect(port: u16) -> ZookeeperClient {
        let stream = TcpStream::connect(("127.0.0.1", port)).await.expect("ZooKeeper listens");
        stream.set_nodelay(true).expect("a socket has this option");
        let (stream, out) = (BufReader::new(stream), BytesMut::new());
        let mut client = ZookeeperClient { stream, id: 0, out };
        put_packet(&mut client.out, |out| {
            // Version of the protocol, last transaction seen, timeout, no earlier session.
            out.put_i32(0);
            out.put_i64(0);
            out.put_i32(SESSION_MILLIS);
            out.put_i64(0);
            put_bytes(out, &[0; 16]);
        });
        client.send().await.expect("ZooKeeper takes requests");
        client.packet().await.expect("ZooKeeper opens a session");
        client
    }

    async fn send(&mut self) -> io::Result<()> {
        self.stream.write_all(&self.out.split()).await
    }

    async fn packet(&mut self) -> io::Result<Vec<u8>> {
        let length = self.stream.read_u32().await?;
        let mut packet = vec![0; length as usize];
        self.stream.read_exact(&mut packet).await?;
        Ok(packet)
    }

    fn put_request(&mut self, kind: i32, path: &str, fill: impl FnOnce(&mut BytesMut)) {
        self.id += 1;
        let id = self.id;
        put_packet(&mut self.out, |out| {
            out.put_i32(id);
            out.put_i32(kind);
            put_bytes(out, path.as_bytes());
            fill(out);
        });
    }

    /// The next reply: its error, and how long its record is.
    async fn reply(&mut self) -> io::Result<(i32, usize)> {
        let packet = self.packet().await?;
        let Some((header, record)) = packet.split_first_chunk::<REPLY_HEADER_BYTES>() else {
            return Err(io::ErrorKind::InvalidData.into());
        };
        let [.., a, b, c, d] = *header;
        Ok((i32::from_be_bytes([a, b, c, d]), record.len()))
    }

    async fn create(&mut self, path: &str, value: &[u8]) -> io::Result<i32> {
        self.put_request(CREATE, path, |out| {
            put_bytes(out, value);
            // One ACL entry that allows everything to everyone, and no flags.
            out.put_i32(1);
            out.put_i32(31);
            put_bytes(out, b"world");
            put_bytes(out, b"anyone");
            out.put_i32(0);
        });
        self.send().await?;
        Ok(self.reply().await?.0)
    }

    fn set_data(&mut self, path: &str) {
        self.put_request(SET_DATA, path, |out| {
            put_bytes(out, VALUE);
            // Version -1 matches any version.
            out.put_i32(-1);
        });
    }

    async fn put(&mut self, path: &str) -> io::Result<i32> {
        self.set_data(path);
        self.send().await?;
        match self.reply().await?.0 {
            NO_NODE => {
                let (folder, _) = path.rsplit_once('/').expect("a path begins with one");
                // Another client may have created the parent already.
                let _is_there = self.create(folder, b"").await?;
                self.create(path, VALUE).await
            }
            error => Ok(error),
        }
    }

    async fn get(&mut self, path: &str) -> io::Result<i32> {
        self.put_request(SYNC, path, |_| {});
        // Without a watch.
        self.put_request(GET_DATA, path, |out| out.put_u8(0));
        self.send().await?;
        let (synced, _) = self.reply().await?;
        let (error, bytes) = self.reply().await?;
        assert!(error != DONE || bytes > VALUE.len(), "a value has {bytes} bytes");
        Ok(if synced == DONE { error } else { synced })
    }
}

impl Client for ZookeeperClient {
    async fn request(&mut self, kind: Kind, number: u64) -> Result<(), Failure> {
        let path = format!("/{}", key(number));
        let answer = match kind {
            Kind::Put => self.put(&path).await,
            Kind::Get => self.get(&path).await,
        };
        let failed = match answer {
            Ok(DONE) => return Ok(()),
            Ok(error) => format!("ZooKeeper answered with error {error}"),
            Err(error) => format!("the connection to ZooKeeper broke: {error}"),
        };
        Err(Failure::new(Code::Internal, failed, "see its log"))
    }
}

impl Pipeline for ZookeeperClient {
    fn begin_put(&mut self, number: u64) -> Option<u32> {
        self.set_data(&format!("/{}", key(number)));
        Some(self.id.cast_unsigned())
    }

    async fn send_queued(&mut self) -> io::Result<()> {
        self.send().await
    }

    async fn readable(&mut self) -> io::Result<()> {
        self.stream.fill_buf().await.map(drop)
    }

    async fn answer(&mut self) -> io::Result<Option<(u32, bool)>> {
        let packet = self.packet().await?;
        let header = packet.first_chunk::<REPLY_HEADER_BYTES>();
        Ok(header.map(|&[a, b, c, d, .., w, x, y, z]| {
            (u32::from_be_bytes([a, b, c, d]), i32::from_be_bytes([w, x, y, z]) == DONE)
        }))
    }
}

impl Drop for ZookeeperClient {
    /// Closes the session. Otherwise its expiry would cause a write during a later measurement.
    fn drop(&mut self) {
        let mut out = BytesMut::new();
        put_packet(&mut out, |out| {
            out.put_i32(self.id + 1);
            out.put_i32(CLOSE);
        });
        let _broken_already = self.stream.get_ref().try_write(&out);
    }
}
