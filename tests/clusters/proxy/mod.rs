//! A fault-injecting TCP proxy that carries all connections to a cluster's nodes.
//!
//! Each node advertises a port of the proxy, which forwards to the node's real port. The endpoints
//! of a link are numbered: each node has its index in the cluster, and all clients share the next
//! index. Faults such as delay and loss (a [`Shape`]) are set for each direction of each link.

mod forwarding;
mod socket_owner;

pub use self::forwarding::Shape;

use self::forwarding::forward;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use support::{CLUSTER, Cluster};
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
    pub advertised: u16,
    /// The port on which the node itself listens.
    pub real: u16,
}

/// Builds an inventory of the nodes `node1`, `node2` and so on, one for each entry of `ports`.
pub fn inventory(ports: &[Ports]) -> String {
    let mut text = format!(
        "all:\n  vars:\n    paxos_cluster: {CLUSTER}\n    ansible_connection: local\n    \
         paxos_address: 127.0.0.1\n  hosts:\n"
    );
    for (id, Ports { advertised, real }) in (1..).zip(ports) {
        let _infallible = writeln!(
            text,
            "    node{id}: {{paxos_id: {id}, paxos_port: {advertised}, \
             paxos_listen: \"127.0.0.1:{real}\"}}"
        );
    }
    text
}

/// The proxy, which stops when it is dropped.
pub struct Proxy {
    runtime: Runtime,
    state: Arc<State>,
    /// Whether each node's port is open.
    open: Vec<watch::Sender<bool>>,
    /// The shape of the links between nodes while no fault is injected.
    pub between_nodes: Shape,
}

/// The state that the proxy shares with its tasks.
struct State {
    /// The parent of the nodes' data directories.
    directory: PathBuf,
    nodes: Vec<&'static str>,
    /// Indexed by sender, then by receiver. All clients share the index after the last node.
    shapes: Vec<Vec<watch::Sender<Shape>>>,
    /// The open connections, by ID.
    connections: Mutex<BTreeMap<u64, Connection>>,
    next_id: AtomicU64,
    /// How many connections each endpoint has opened.
    opened: Vec<AtomicU64>,
}

/// An open connection, with a handle to reset it.
struct Connection {
    /// The endpoint that opened the connection.
    source: usize,
    /// The node that accepted it.
    node: usize,
    reset: CancellationToken,
}

impl Proxy {
    /// Starts a proxy for a cluster that is not yet deployed.
    pub fn for_cluster(cluster: &Cluster, ports: &[Ports]) -> Proxy {
        // The path must be canonical, because it is compared with executable paths from `/proc`.
        let root = std::fs::canonicalize(cluster.path("")).expect("the directory exists");
        let directories = cluster.directories();
        let relative = directories
            .strip_prefix(cluster.path(""))
            .expect("the nodes are in the cluster's directory");
        Proxy::start(root.join(relative), &cluster.nodes, ports)
    }

    /// Starts listening on every node's advertised port.
    pub fn start(directory: PathBuf, nodes: &[&'static str], ports: &[Ports]) -> Proxy {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
        let runtime = runtime.expect("the runtime starts");
        let endpoints = nodes.len() + 1;
        let shapes =
            (0..endpoints).map(|_| (0..endpoints).map(|_| watch::Sender::default()).collect());
        let state = Arc::new(State {
            directory,
            nodes: nodes.to_vec(),
            shapes: shapes.collect(),
            connections: Mutex::default(),
            next_id: AtomicU64::new(0),
            opened: (0..endpoints).map(|_| AtomicU64::new(0)).collect(),
        });
        let mut open = Vec::new();
        for (node, ports) in ports.iter().copied().enumerate() {
            let (sender, is_open) = watch::channel(true);
            // Bind now, so that the port is open before any process connects.
            let listener = runtime.block_on(bind(ports.advertised));
            runtime.spawn(listen(Arc::clone(&state), node, ports, listener, is_open));
            open.push(sender);
        }
        Proxy { runtime, state, open, between_nodes: Shape::default() }
    }

    /// Returns the endpoint index that all clients share.
    pub fn client_index(&self) -> usize {
        self.state.nodes.len()
    }

    /// Sets the faults for traffic from `from` to `to`.
    pub fn set_shape(&self, from: usize, to: usize, shape: Shape) {
        self.state.shapes[from][to].send_replace(shape);
    }

    /// Clears the faults on all links.
    pub fn heal(&self) {
        for (from, shapes) in self.state.shapes.iter().enumerate() {
            for (to, shape) in shapes.iter().enumerate() {
                let is_client_link = from.max(to) == self.client_index();
                let healthy = if is_client_link { Shape::default() } else { self.between_nodes };
                shape.send_replace(healthy);
            }
        }
    }

    /// Resets all of a node's peer and client connections, and returns their number.
    pub fn reset(&self, node: usize) -> usize {
        let connections = self.state.connections.lock().expect("the lock is not poisoned");
        let of_node = connections
            .values()
            .filter(|connection| connection.node == node || connection.source == node);
        of_node.inspect(|connection| connection.reset.cancel()).count()
    }

    /// Returns how many connections each node has opened. The last entry is for clients.
    pub fn connections_opened(&self) -> Vec<u64> {
        self.state.opened.iter().map(|count| count.load(Ordering::Relaxed)).collect()
    }

    /// Closes a node's port, so that connections are refused as if its process had exited.
    pub fn close_port(&self, node: usize) {
        self.open[node].send_replace(false);
    }

    /// Reopens a node's port.
    pub fn open_port(&self, node: usize) {
        self.open[node].send_replace(true);
    }

    /// Returns the proxy's runtime, on which callers may spawn their own tasks.
    pub fn runtime(&self) -> &Runtime {
        &self.runtime
    }
}

/// Listens on a port, and retries for as long as the port is in use.
async fn bind(port: u16) -> TcpListener {
    loop {
        match TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await {
            Ok(listener) => return listener,
            Err(_) => tokio::time::sleep(BIND_EVERY).await,
        }
    }
}

/// Accepts the connections to one node. Closes and rebinds the port whenever `is_open` changes.
async fn listen(
    state: Arc<State>,
    node: usize,
    ports: Ports,
    first_listener: TcpListener,
    mut is_open: watch::Receiver<bool>,
) {
    let mut listener = Some(first_listener);
    loop {
        let bound = match listener.take() {
            Some(bound) => bound,
            None => bind(ports.advertised).await,
        };
        loop {
            let closed = async { is_open.wait_for(|open| !*open).await.is_ok() };
            let accepted = tokio::select! {
                true = closed => break,
                accepted = bound.accept() => accepted,
            };
            // Ignore a connection that broke while it was in the backlog.
            let Ok((client, from)) = accepted else { continue };
            tokio::spawn(serve(Arc::clone(&state), node, ports.real, client, from));
        }
        drop(bound);
        if is_open.wait_for(|open| *open).await.is_err() {
            return;
        }
    }
}

/// Forwards one connection until it closes.
async fn serve(state: Arc<State>, node: usize, real: u16, client: TcpStream, from: SocketAddr) {
    let Ok(server) = TcpStream::connect((Ipv4Addr::LOCALHOST, real)).await else {
        // The node is not listening. The proxy has already accepted the connection, so reset it.
        let _already_closed = client.set_zero_linger();
        return;
    };
    let shared = Arc::clone(&state);
    let Ok(to) = client.local_addr() else { return };
    let lookup = move || socket_owner::connecting_node(from, to, &shared.directory, &shared.nodes);
    let source = tokio::task::spawn_blocking(lookup).await.ok().flatten();
    let source = source.unwrap_or(state.nodes.len());
    state.opened[source].fetch_add(1, Ordering::Relaxed);
    let (Ok(()), Ok(())) = (client.set_nodelay(true), server.set_nodelay(true)) else { return };
    let reset = CancellationToken::new();
    let id = state.next_id.fetch_add(1, Ordering::Relaxed);
    let connection = Connection { source, node, reset: reset.clone() };
    state.connections.lock().expect("the lock is not poisoned").insert(id, connection);
    let to_server = state.shapes[source][node].subscribe();
    let to_client = state.shapes[node][source].subscribe();
    forward(client, server, to_server, to_client, reset).await;
    state.connections.lock().expect("the lock is not poisoned").remove(&id);
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{ErrorKind, Read, Write};
    use std::net::{TcpListener, TcpStream};
    use std::time::Instant;
    use support::{despite_signals, free_port};

    /// Both ends of one connection through a proxy. The node has the index 0.
    struct Fixture {
        proxy: Proxy,
        ports: Ports,
        client: TcpStream,
        node: TcpStream,
    }

    const WAIT_TIMEOUT: Duration = Duration::from_secs(10);
    const DELAY: Duration = Duration::from_millis(200);

    fn connect() -> Fixture {
        let ports = Ports { advertised: free_port(), real: free_port() };
        let listener = TcpListener::bind(("127.0.0.1", ports.real)).expect("the port is free");
        let proxy = Proxy::start(PathBuf::from("/nowhere"), &["node1"], &[ports]);
        let client =
            TcpStream::connect(("127.0.0.1", ports.advertised)).expect("the proxy listens");
        let (node, _) = listener.accept().expect("the proxy forwards the connection");
        for stream in [&client, &node] {
            stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("the timeout is not zero");
        }
        Fixture { proxy, ports, client, node }
    }

    fn read(stream: &mut TcpStream, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        stream.read_exact(&mut bytes).expect("the bytes arrive");
        bytes
    }

    #[test]
    fn a_one_way_cut_holds_bytes_back_until_it_is_healed() {
        let Fixture { proxy, mut client, mut node, .. } = connect();
        let clients = proxy.client_index();
        proxy.set_shape(clients, 0, Shape { cut: true, ..Shape::default() });
        client.write_all(b"one").expect("the write succeeds");
        client.write_all(b"two").expect("the write succeeds");
        node.set_read_timeout(Some(DELAY)).expect("the timeout is not zero");
        let error =
            despite_signals(|| node.read(&mut [0; 8])).expect_err("a cut link delivers nothing");
        assert_eq!(error.kind(), ErrorKind::WouldBlock);
        node.write_all(b"back").expect("the write succeeds");
        assert_eq!(read(&mut client, 4), b"back");
        proxy.heal();
        node.set_read_timeout(Some(WAIT_TIMEOUT)).expect("the timeout is not zero");
        assert_eq!(read(&mut node, 6), b"onetwo");
        drop(client);
        assert_eq!(
            despite_signals(|| node.read(&mut [0; 8]))
                .expect("the connection closes without a reset"),
            0
        );
    }

    #[test]
    fn delayed_bytes_arrive_late_and_in_order() {
        let Fixture { proxy, mut client, mut node, .. } = connect();
        let slow = Shape { delay: DELAY, jitter: DELAY, ..Shape::default() };
        proxy.set_shape(proxy.client_index(), 0, slow);
        let begun = Instant::now();
        for byte in 0..20 {
            client.write_all(&[byte]).expect("the write succeeds");
        }
        assert_eq!(read(&mut node, 20), (0..20).collect::<Vec<u8>>());
        assert!(begun.elapsed() >= DELAY, "the bytes arrived after {:?}", begun.elapsed());
    }

    #[test]
    fn a_reset_reaches_both_ends_and_a_closed_port_refuses_connections() {
        let Fixture { proxy, ports, mut client, mut node } = connect();
        // The proxy registers the connection shortly after the node accepts it.
        support::poll_until("the connection is reset", || (proxy.reset(0) == 1).then_some(()));
        for stream in [&mut client, &mut node] {
            let error =
                despite_signals(|| stream.read(&mut [0; 8])).expect_err("the connection is reset");
            assert_eq!(error.kind(), ErrorKind::ConnectionReset);
        }
        proxy.close_port(0);
        // A connection that was still in the backlog when the port closed is reset.
        support::poll_until("connections are refused", || {
            let error = TcpStream::connect(("127.0.0.1", ports.advertised)).err()?;
            (error.kind() == ErrorKind::ConnectionRefused).then_some(())
        });
        proxy.open_port(0);
        support::poll_until("connections are accepted again", || {
            TcpStream::connect(("127.0.0.1", ports.advertised)).ok()
        });
    }

    #[test]
    fn a_lossy_link_resets_connections() {
        let Fixture { proxy, mut client, mut node, .. } = connect();
        let always_resets = Shape { reset_per_mille: 1000, ..Shape::default() };
        proxy.set_shape(proxy.client_index(), 0, always_resets);
        client.write_all(b"x").expect("the write succeeds");
        let error =
            despite_signals(|| node.read(&mut [0; 8])).expect_err("the connection is reset");
        assert_eq!(error.kind(), ErrorKind::ConnectionReset);
    }
}
