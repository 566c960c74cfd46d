//! Measures the floor: the unavoidable cost of SSH, the kernel and the disk on this machine.
//!
//! Three processes run russh with our nodes' cipher, but none of this project's code. A put goes to
//! the leader, then to both followers and onto three disks, and is acknowledged when two have
//! synced it. A get waits for a round trip to one other node. Pending requests are batched. Nothing
//! is decoded, validated, numbered or stored, and failures are not handled.

use super::processes::{Member, Peer, member};
use crate::measure::VALUE;
use paxos_ssh_controller::tools::bench::loops::{Client, Kind};
use paxos_ssh_interface::wire::error::Failure;
use russh::keys::PublicKeyOrCertificate;
use russh::keys::ssh_key::private::Ed25519Keypair;
use russh::server::{Auth, ChannelOpenHandle, Handle, Msg, Session};
use russh::{Channel, ChannelId, ChannelMsg, Preferred, cipher, client, server};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicIsize, Ordering::Relaxed};
use support::{Cluster, free_port};
use tokio::io::BufReader;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

/// The environment variable that runs this binary as a server. It holds the server's own port,
/// followed by all three ports with the leader's first.
pub const PORTS: &str = "PAXOS_BENCH_FLOOR_PORTS";

/// A message's last byte is its type. `PUT` goes to the leader, and `ACCEPT` comes from it.
const PUT: u8 = 1;
const ACCEPT: u8 = 2;

/// The message type of the round trip that confirms gets.
const CONFIRM: u8 = 3;

/// The message used for get requests, and as the response to all other requests.
const SHORT: &[u8] = &[0; 24];

/// The queue capacity, which exceeds the number of clients.
const PUTS_MAX: usize = 1024;

/// Starts the three servers.
pub fn start(cluster: &Cluster) -> Peer {
    let ports @ [first, second, third] = [(); 3].map(|()| free_port());
    let start = |port| -> Member {
        let mut command = Command::new(std::env::current_exe().expect("this program has a path"));
        command.env(PORTS, format!("{port} {first} {second} {third}"));
        member(command, &cluster.path(&format!("floor{port}.log")), port)
    };
    // A server sends its banner and then disconnects an SSH 1 client, which serves as a probe.
    let members = ports.map(start).into();
    Peer { members, request: "SSH-1.0-probe\r\n", serves: "SSH-2.0", leads: "SSH-2.0" }
}

/// Serves until the process is killed.
#[tokio::main(flavor = "current_thread")]
pub async fn serve(ports: &str) {
    let ports: Vec<u16> = ports.split(' ').map(|port| port.parse().expect("a port")).collect();
    let [port, leader, second, third] = ports[..] else { panic!("{PORTS} has four ports") };
    let keys = vec![Ed25519Keypair::from_seed(&rand::random()).into()];
    let mut config = server::Config::default();
    (config.keys, config.preferred, config.inactivity_timeout) = (keys, ours(), None);
    let config = Arc::new(config);
    let disk = batches(Stage::Disk(Arc::new(tempfile::tempfile().expect("TMPDIR is writable"))));
    let link = |port, last| batches(Stage::Link(port, last, None));
    let puts = if port == leader {
        vec![link(second, ACCEPT), link(third, ACCEPT), disk.clone()]
    } else {
        vec![link(leader, PUT)]
    };
    let gets = vec![link(if port == leader { second } else { leader }, CONFIRM)];
    let listener = TcpListener::bind(("127.0.0.1", port)).await.expect("the port is free");
    while let Ok((stream, _)) = listener.accept().await {
        let (puts, gets) = (puts.clone(), gets.clone());
        let guest = Guest { puts, gets, accepts: vec![disk.clone()], bytes: 0 };
        tokio::spawn(server::run_stream(Arc::clone(&config), ready(stream), guest));
    }
}

fn ours() -> Preferred {
    Preferred { cipher: vec![cipher::AES_128_GCM].into(), ..Preferred::DEFAULT }
}

fn ready(stream: TcpStream) -> BufReader<TcpStream> {
    let _closed = stream.set_nodelay(true);
    BufReader::new(stream)
}

/// A request that is waiting for its response.
struct Waiting {
    bytes: usize,
    answer: &'static [u8],
    connection: Handle,
    channel: ChannelId,
    /// How many more stages must complete before the response is sent.
    missing: AtomicIsize,
}

type Queue = mpsc::Sender<Arc<Waiting>>;

enum Stage {
    /// Writes and syncs a file. The file does not grow, so no metadata is written.
    Disk(Arc<File>),
    /// Sends to the peer at this port, with this message type.
    Link(u16, u8, Option<Box<FloorClient>>),
}

impl Stage {
    async fn pass(&mut self, bytes: usize) {
        match self {
            Stage::Disk(file) => {
                let file = Arc::clone(file);
                let write = move || file.write_all_at(&vec![1; bytes], 0).and(file.sync_data());
                tokio::task::spawn_blocking(write).await.expect("it ends").expect("the disk works");
            }
            Stage::Link(port, last, client) => {
                let client = match client {
                    Some(client) => client,
                    None => client.insert(Box::new(FloorClient::connect(*port).await)),
                };
                client.ask(values(if *last == CONFIRM { SHORT.len() } else { bytes }, *last)).await;
            }
        }
    }
}

fn values(bytes: usize, last: u8) -> Vec<u8> {
    let mut values = vec![b'v'; bytes];
    values[bytes - 1] = last;
    values
}

/// Starts a task that runs queued requests through the stage in batches, and returns its queue.
fn batches(mut stage: Stage) -> Queue {
    let (queue, mut waiting): (Queue, _) = mpsc::channel(PUTS_MAX);
    tokio::spawn(async move {
        let mut batch = Vec::new();
        while waiting.recv_many(&mut batch, PUTS_MAX).await > 0 {
            stage.pass(batch.iter().map(|put| put.bytes).sum()).await;
            for put in batch.drain(..).filter(|put| put.missing.fetch_sub(1, Relaxed) == 1) {
                let _gone = put.connection.data(put.channel, put.answer).await;
            }
        }
    });
    queue
}

struct Guest {
    puts: Vec<Queue>,
    gets: Vec<Queue>,
    accepts: Vec<Queue>,
    /// The bytes received so far of the current request.
    bytes: usize,
}

impl server::Handler for Guest {
    type Error = russh::Error;

    async fn auth_none(&mut self, _: &str) -> Result<Auth, russh::Error> {
        Ok(Auth::Accept)
    }

    async fn channel_open_session(
        &mut self,
        _: Channel<Msg>,
        reply: ChannelOpenHandle,
        _: &mut Session,
    ) -> Result<(), russh::Error> {
        reply.accept().await;
        Ok(())
    }

    async fn data(
        &mut self,
        id: ChannelId,
        data: &[u8],
        session: &mut Session,
    ) -> Result<(), russh::Error> {
        self.bytes += data.len();
        let (stages, answer) = match data.last() {
            Some(&PUT) => (&self.puts, SHORT),
            Some(&ACCEPT) => (&self.accepts, SHORT),
            Some(0) => (&self.gets, VALUE),
            Some(&CONFIRM) => {
                self.bytes = 0;
                return session.data(id, SHORT);
            }
            _ => return Ok(()),
        };
        let (bytes, missing) = (std::mem::take(&mut self.bytes), stages.len() as isize / 2 + 1);
        let put = Arc::new(Waiting {
            bytes,
            answer,
            connection: session.handle(),
            channel: id,
            missing: missing.into(),
        });
        for stage in stages {
            stage.send(Arc::clone(&put)).await.map_err(|_| russh::Error::SendError)?;
        }
        Ok(())
    }
}

struct AnyHost;

impl client::Handler for AnyHost {
    type Error = russh::Error;

    async fn check_server_key(&mut self, _: &PublicKeyOrCertificate) -> Result<bool, russh::Error> {
        Ok(true)
    }
}

/// One connection with one channel.
pub struct FloorClient {
    connection: client::Handle<AnyHost>,
    channel: Channel<client::Msg>,
}

impl FloorClient {
    pub async fn connect(port: u16) -> FloorClient {
        let mut config = client::Config::default();
        config.preferred = ours();
        let config = Arc::new(config);
        let stream = ready(TcpStream::connect(("127.0.0.1", port)).await.expect("it listens"));
        let mut connection = client::connect_stream(config, stream, AnyHost).await.expect("SSH");
        connection.authenticate_none("bench").await.expect("anyone may log in");
        let channel = connection.channel_open_session().await.expect("the channel opens");
        FloorClient { connection, channel }
    }

    async fn ask(&mut self, request: Vec<u8>) {
        self.connection.data(self.channel.id(), request).await.expect("the server runs");
        while !matches!(self.channel.wait().await.expect("it answers"), ChannelMsg::Data { .. }) {}
    }
}

impl Client for FloorClient {
    async fn request(&mut self, kind: Kind, _: u64) -> Result<(), Failure> {
        self.ask(if kind == Kind::Put { values(VALUE.len(), PUT) } else { SHORT.to_vec() }).await;
        Ok(())
    }
}
