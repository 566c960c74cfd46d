//! Lets many tasks share one connection to etcd or ZooKeeper. All pending puts are sent in one
//! write.

use paxos_ssh_controller::tools::bench::loops::{Client, Kind};
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::collections::{HashMap, VecDeque};
use std::io;
use tokio::sync::{mpsc, oneshot};

/// The queue capacity, which exceeds the number of tasks.
const PUTS_MAX: usize = 1024;

/// A connection on which many puts can be in flight.
pub trait Pipeline: Send + 'static {
    /// Queues a put of an existing key, and returns its id. None while flow control forbids it.
    fn begin_put(&mut self, number: u64) -> Option<u32>;
    /// Sends what is queued.
    fn send_queued(&mut self) -> impl Future<Output = io::Result<()>> + Send;
    /// Waits for input. May be cancelled.
    fn readable(&mut self) -> impl Future<Output = io::Result<()>> + Send;
    /// Reads one frame. If it completes a put, returns the put's ID and whether it succeeded.
    fn answer(&mut self) -> impl Future<Output = io::Result<Option<(u32, bool)>>> + Send;
}

type Put = (u64, oneshot::Sender<bool>);

/// A handle to a shared connection, which closes when the last clone is dropped.
#[derive(Clone)]
pub struct Shared(mpsc::Sender<Put>);

impl Shared {
    pub fn new(connection: impl Pipeline) -> Shared {
        let (queue, puts) = mpsc::channel(PUTS_MAX);
        tokio::spawn(async { serve(connection, puts).await.expect("the connection lasts") });
        Shared(queue)
    }
}

async fn serve(mut connection: impl Pipeline, mut puts: mpsc::Receiver<Put>) -> io::Result<()> {
    let (mut arrived, mut waiting) = (Vec::new(), VecDeque::<Put>::new());
    let mut sent: HashMap<u32, oneshot::Sender<bool>> = HashMap::new();
    loop {
        let has_input = tokio::select! {
            biased;
            readable = connection.readable() => readable.map(|()| true)?,
            count = puts.recv_many(&mut arrived, PUTS_MAX) => match count {
                0 => return Ok(()),
                _ => false,
            },
        };
        if has_input && let Some((id, is_done)) = connection.answer().await? {
            let _repeated_or_given_up = sent.remove(&id).map(|reply| reply.send(is_done));
        }
        waiting.extend(arrived.drain(..));
        while let Some(id) = waiting.front().and_then(|(number, _)| connection.begin_put(*number)) {
            sent.extend(waiting.pop_front().map(|(_, reply)| (id, reply)));
        }
        connection.send_queued().await?;
    }
}

impl Client for Shared {
    async fn request(&mut self, kind: Kind, number: u64) -> Result<(), Failure> {
        assert!(kind == Kind::Put, "only puts share a connection");
        let (reply, answer) = oneshot::channel();
        let _seen_below = self.0.send((number, reply)).await;
        let failed = || Failure::new(Code::Internal, "a put failed", "see the node's log");
        answer.await.unwrap_or(false).then_some(()).ok_or_else(failed)
    }
}
