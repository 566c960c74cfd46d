//! A TCP proxy that carries all connections to nodes. Faults such as delay and loss (a `Shape`) are
//! set separately for each direction between each pair of endpoints.
//!
//! Each node advertises a proxy port, which forwards to its real port. [`super::dialler`]
//! identifies the node that opened a connection. Any other process counts as a client.

use super::dialler;
use super::stream::{Shape, carry};
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use support::Cluster;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The retry interval for binding a port that is still in use.
const BIND_EVERY: Duration = Duration::from_millis(20);

/// The ports of one node.
#[derive(Debug, Clone, Copy)]
pub struct Ports {
    /// The advertised port, on which the proxy listens.
    pub known: u16,
    /// The port on which the node itself listens.
    pub own: u16,
}

/// The proxy, which stops when it is dropped.
pub struct Network {
    runtime: Runtime,
    wires: Arc<Wires>,
    /// Whether each node's port is open.
    open: Vec<watch::Sender<bool>>,
    /// The state of the links between nodes while no fault is in force.
    pub between_nodes: Shape,
}

struct Wires {
    /// The parent of the nodes' data directories.
    directory: PathBuf,
    nodes: Vec<&'static str>,
    /// Indexed by sender, then by receiver. All clients share the index after the last node.
    shapes: Vec<Vec<watch::Sender<Shape>>>,
    live: Mutex<BTreeMap<u64, Live>>,
    next: AtomicU64,
    /// How many connections each endpoint has opened.
    dialled: Vec<AtomicU64>,
}

/// An open connection, with a handle to reset it.
struct Live {
    dialler: usize,
    node: usize,
    reset: CancellationToken,
}

impl Network {
    /// Starts a proxy for a cluster that is not yet deployed.
    pub fn around(cluster: &Cluster, ports: &[Ports]) -> Network {
        // The path must be canonical, because it is compared with executable paths from `/proc`.
        let root = std::fs::canonicalize(cluster.path("")).expect("it was made");
        let directories = cluster.directories();
        let below = directories.strip_prefix(cluster.path("")).expect("it lies in it");
        Network::start(root.join(below), &cluster.nodes, ports)
    }

    /// Starts listening on every node's advertised port.
    pub fn start(directory: PathBuf, nodes: &[&'static str], ports: &[Ports]) -> Network {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
        let runtime = runtime.expect("threads can be started");
        let ends = nodes.len() + 1;
        let shapes = (0..ends).map(|_| (0..ends).map(|_| watch::Sender::default()).collect());
        let wires = Arc::new(Wires {
            directory,
            nodes: nodes.to_vec(),
            shapes: shapes.collect(),
            live: Mutex::default(),
            next: AtomicU64::new(0),
            dialled: (0..ends).map(|_| AtomicU64::new(0)).collect(),
        });
        let mut open = Vec::new();
        for (node, ports) in ports.iter().copied().enumerate() {
            let (sender, is_open) = watch::channel(true);
            // Bind now, so that the port is open before any process connects.
            let listener = runtime.block_on(bind(ports.known));
            runtime.spawn(listen(Arc::clone(&wires), node, ports, listener, is_open));
            open.push(sender);
        }
        Network { runtime, wires, open, between_nodes: Shape::default() }
    }

    /// Returns the endpoint index that all clients share.
    pub fn clients(&self) -> usize {
        self.wires.nodes.len()
    }

    /// Sets the faults for traffic from `from` to `to`.
    pub fn shape(&self, from: usize, to: usize, shape: Shape) {
        self.wires.shapes[from][to].send_replace(shape);
    }

    /// Clears the faults on all links.
    pub fn heal(&self) {
        for (from, shapes) in self.wires.shapes.iter().enumerate() {
            for (to, shape) in shapes.iter().enumerate() {
                let is_of_client = from.max(to) == self.clients();
                shape.send_replace(if is_of_client {
                    Shape::default()
                } else {
                    self.between_nodes
                });
            }
        }
    }

    /// Resets all of a node's peer and client connections, and returns their number.
    pub fn reset(&self, node: usize) -> usize {
        let live = self.wires.live.lock().expect("no holder of this lock panics");
        let its = live.values().filter(|live| live.node == node || live.dialler == node);
        its.inspect(|live| live.reset.cancel()).count()
    }

    /// Returns how many connections each node has opened. The last entry is for clients.
    pub fn dialled(&self) -> Vec<u64> {
        self.wires.dialled.iter().map(|count| count.load(Ordering::Relaxed)).collect()
    }

    /// Sets whether connections to a node are refused, as they would be if its process had exited.
    pub fn refuse(&self, node: usize, refuse: bool) {
        self.open[node].send_replace(!refuse);
    }

    /// Returns the proxy's runtime, on which callers may spawn their own tasks.
    pub fn runtime(&self) -> &Runtime {
        &self.runtime
    }
}

async fn bind(port: u16) -> TcpListener {
    loop {
        match TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await {
            Ok(listener) => return listener,
            Err(_) => tokio::time::sleep(BIND_EVERY).await,
        }
    }
}

async fn listen(
    wires: Arc<Wires>,
    node: usize,
    ports: Ports,
    first: TcpListener,
    mut is_open: watch::Receiver<bool>,
) {
    let mut listener = Some(first);
    loop {
        let bound = match listener.take() {
            Some(bound) => bound,
            None => bind(ports.known).await,
        };
        loop {
            let closed = async { is_open.wait_for(|open| !*open).await.is_ok() };
            let accepted = tokio::select! {
                true = closed => break,
                accepted = bound.accept() => accepted,
            };
            // A connection that broke while it waited is ignored.
            let Ok((dialled, from)) = accepted else { continue };
            tokio::spawn(serve(Arc::clone(&wires), node, ports.own, dialled, from));
        }
        drop(bound);
        if is_open.wait_for(|open| *open).await.is_err() {
            return;
        }
    }
}

/// Forwards one connection until it closes.
async fn serve(wires: Arc<Wires>, node: usize, own: u16, dialled: TcpStream, from: SocketAddr) {
    let Ok(reached) = TcpStream::connect((Ipv4Addr::LOCALHOST, own)).await else {
        // The node is not listening. The proxy has already accepted the connection, so reset it.
        let _gone = dialled.set_zero_linger();
        return;
    };
    let looked = Arc::clone(&wires);
    let Ok(to) = dialled.local_addr() else { return };
    let look = move || dialler::node_at(from, to, &looked.directory, &looked.nodes);
    let dialler = tokio::task::spawn_blocking(look).await.ok().flatten();
    let dialler = dialler.unwrap_or(wires.nodes.len());
    wires.dialled[dialler].fetch_add(1, Ordering::Relaxed);
    let (Ok(()), Ok(())) = (dialled.set_nodelay(true), reached.set_nodelay(true)) else { return };
    let reset = CancellationToken::new();
    let number = wires.next.fetch_add(1, Ordering::Relaxed);
    let live = Live { dialler, node, reset: reset.clone() };
    wires.live.lock().expect("no holder of this lock panics").insert(number, live);
    let there = wires.shapes[dialler][node].subscribe();
    let back = wires.shapes[node][dialler].subscribe();
    carry(dialled, reached, there, back, reset).await;
    wires.live.lock().expect("no holder of this lock panics").remove(&number);
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{ErrorKind, Read, Write};
    use std::net::{TcpListener, TcpStream};
    use std::time::Instant;
    use support::free_port;

    /// A client at one end of a connection through a network, and a node at the other.
    struct Line {
        network: Network,
        ports: Ports,
        client: TcpStream,
        node: TcpStream,
    }

    const WAIT_TIMEOUT: Duration = Duration::from_secs(10);
    const A_WHILE: Duration = Duration::from_millis(200);

    fn line() -> Line {
        let ports = Ports { known: free_port(), own: free_port() };
        let listener = TcpListener::bind(("127.0.0.1", ports.own)).expect("it was free");
        let network = Network::start(PathBuf::from("/nowhere"), &["node1"], &[ports]);
        let client = TcpStream::connect(("127.0.0.1", ports.known)).expect("it listens");
        let (node, _) = listener.accept().expect("it is passed on");
        for stream in [&client, &node] {
            stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("it is no zero");
        }
        Line { network, ports, client, node }
    }

    fn read(stream: &mut TcpStream, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        stream.read_exact(&mut bytes).expect("it arrives");
        bytes
    }

    #[test]
    fn a_cut_keeps_what_was_sent_and_only_one_way() {
        let Line { network, mut client, mut node, .. } = line();
        let clients = network.clients();
        network.shape(clients, 0, Shape { cut: true, ..Shape::default() });
        client.write_all(b"one").expect("the kernel takes it");
        client.write_all(b"two").expect("the kernel takes it");
        node.set_read_timeout(Some(A_WHILE)).expect("it is no zero");
        let nothing = node.read(&mut [0; 8]).expect_err("nothing comes through a cut");
        assert_eq!(nothing.kind(), ErrorKind::WouldBlock);
        node.write_all(b"back").expect("the kernel takes it");
        assert_eq!(read(&mut client, 4), b"back");
        network.heal();
        node.set_read_timeout(Some(WAIT_TIMEOUT)).expect("it is no zero");
        assert_eq!(read(&mut node, 6), b"onetwo");
        drop(client);
        assert_eq!(node.read(&mut [0; 8]).expect("it is closed in order"), 0);
    }

    #[test]
    fn delayed_bytes_arrive_late_and_in_order() {
        let Line { network, mut client, mut node, .. } = line();
        let slow = Shape { delay: A_WHILE, jitter: A_WHILE, ..Shape::default() };
        network.shape(network.clients(), 0, slow);
        let begun = Instant::now();
        for byte in 0..20 {
            client.write_all(&[byte]).expect("the kernel takes it");
        }
        assert_eq!(read(&mut node, 20), (0..20).collect::<Vec<u8>>());
        assert!(begun.elapsed() >= A_WHILE, "it took {:?}", begun.elapsed());
    }

    #[test]
    fn a_reset_reaches_both_ends_and_a_closed_port_refuses() {
        let Line { network, ports, mut client, mut node } = line();
        // The proxy registers the connection shortly after the node accepts it.
        support::poll_until("it is reset", || (network.reset(0) == 1).then_some(()));
        for stream in [&mut client, &mut node] {
            let gone = stream.read(&mut [0; 8]).expect_err("it is reset");
            assert_eq!(gone.kind(), ErrorKind::ConnectionReset);
        }
        network.refuse(0, true);
        // A connection that was still in the backlog when the port closed is reset.
        support::poll_until("it is refused", || {
            let error = TcpStream::connect(("127.0.0.1", ports.known)).err()?;
            (error.kind() == ErrorKind::ConnectionRefused).then_some(())
        });
        network.refuse(0, false);
        support::poll_until("it is taken again", || {
            TcpStream::connect(("127.0.0.1", ports.known)).ok()
        });
    }

    #[test]
    fn a_lossy_link_breaks_connections() {
        let Line { network, mut client, mut node, .. } = line();
        let breaks = Shape { reset_per_mille: 1000, ..Shape::default() };
        network.shape(network.clients(), 0, breaks);
        client.write_all(b"x").expect("the kernel takes it");
        let gone = node.read(&mut [0; 8]).expect_err("it is reset");
        assert_eq!(gone.kind(), ErrorKind::ConnectionReset);
    }
}
