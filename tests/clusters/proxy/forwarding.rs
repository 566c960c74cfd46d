//! Forwards one connection through the proxy, with separate faults in each direction.
//!
//! As with TCP, bytes within a connection are never changed, reordered or dropped. A partition
//! holds bytes until it heals, packet loss appears as a retransmission delay, and a connection may
//! be reset. Buffers are bounded, so the sender gets backpressure.

use bytes::{Bytes, BytesMut};
use rand::RngExt;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The size of one read, which is the largest packet on loopback.
const CHUNK_BYTES: usize = 64 << 10;

/// The most chunks in flight per direction, about what a fast link with 100 ms latency holds.
const CHUNKS_IN_FLIGHT_MAX: usize = 64;

/// TCP's initial retransmission timeout, which doubles on each further loss.
const RETRANSMIT_AFTER: Duration = Duration::from_millis(200);

/// The most times that one chunk can be lost.
const RETRANSMISSIONS_MAX: u32 = 3;

/// Traffic shaping for one direction of a link. The default is a healthy link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Shape {
    /// Whether data is held back until the link heals.
    pub cut: bool,
    /// The fixed latency.
    pub delay: Duration,
    /// The maximum random latency added to each chunk.
    pub jitter: Duration,
    /// How many chunks per 1000 need a retransmission.
    pub lost_per_mille: u32,
    /// How many chunks per 1000 reset their connection.
    pub reset_per_mille: u32,
}

/// Forwards bytes in both directions until both ends have closed or the connection is reset.
pub async fn forward(
    mut client: TcpStream,
    mut server: TcpStream,
    to_server: watch::Receiver<Shape>,
    to_client: watch::Receiver<Shape>,
    reset: CancellationToken,
) {
    let closed_cleanly = {
        let (client_read, client_write) = client.split();
        let (server_read, server_write) = server.split();
        let both = async {
            tokio::try_join!(
                forward_direction(client_read, server_write, to_server),
                forward_direction(server_read, client_write, to_client)
            )
        };
        tokio::select! {
            result = both => result.is_ok(),
            () = reset.cancelled() => false,
        }
    };
    if !closed_cleanly {
        // With zero linger, dropping the sockets sends a reset.
        let _already_closed = (client.set_zero_linger(), server.set_zero_linger());
    }
}

/// Forwards one direction of a connection.
async fn forward_direction(
    from: ReadHalf<'_>,
    to: WriteHalf<'_>,
    shape: watch::Receiver<Shape>,
) -> io::Result<()> {
    let (sender, chunks) = mpsc::channel(CHUNKS_IN_FLIGHT_MAX);
    tokio::try_join!(read_chunks(from, sender, shape.clone()), write_chunks(to, chunks, shape))
        .map(|_| ())
}

/// Bytes, and the time at which they are delivered.
type Chunk = (Instant, Bytes);

/// Reads chunks and queues each with its delivery time.
async fn read_chunks(
    mut from: ReadHalf<'_>,
    chunks: mpsc::Sender<Chunk>,
    shape: watch::Receiver<Shape>,
) -> io::Result<()> {
    let mut due = Instant::now();
    loop {
        let mut bytes = BytesMut::with_capacity(CHUNK_BYTES);
        if from.read_buf(&mut bytes).await? == 0 {
            return Ok(());
        }
        let shape = *shape.borrow();
        if happens(shape.reset_per_mille) {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        // A delayed chunk also delays the chunks behind it.
        due = due.max(Instant::now() + transit_time(shape));
        if chunks.send((due, bytes.freeze())).await.is_err() {
            return Ok(());
        }
    }
}

/// Writes each chunk once it is due and the link is not cut.
async fn write_chunks(
    mut to: WriteHalf<'_>,
    mut chunks: mpsc::Receiver<Chunk>,
    mut shape: watch::Receiver<Shape>,
) -> io::Result<()> {
    let broken_pipe = |_| io::Error::from(io::ErrorKind::BrokenPipe);
    while let Some((due, bytes)) = chunks.recv().await {
        tokio::time::sleep_until(due).await;
        shape.wait_for(|shape| !shape.cut).await.map_err(broken_pipe)?;
        to.write_all(&bytes).await?;
    }
    // A cut link also holds back the end of the stream.
    shape.wait_for(|shape| !shape.cut).await.map_err(broken_pipe)?;
    to.shutdown().await
}

/// Returns true with a probability of `per_mille` in 1000.
fn happens(per_mille: u32) -> bool {
    per_mille > 0 && rand::rng().random_range(0..1000) < per_mille
}

/// Returns a random transit time for one chunk, including its retransmissions.
fn transit_time(shape: Shape) -> Duration {
    let mut total = shape.delay + shape.jitter.mul_f64(rand::random());
    let mut wait = RETRANSMIT_AFTER;
    for _ in 0..RETRANSMISSIONS_MAX {
        if !happens(shape.lost_per_mille) {
            break;
        }
        total += wait;
        wait *= 2;
    }
    total
}

#[test]
fn a_lost_chunk_is_delayed_by_its_retransmissions() {
    let lost = Shape { lost_per_mille: 1000, ..Shape::default() };
    let all_timeouts: Duration =
        (0..RETRANSMISSIONS_MAX).map(|n| RETRANSMIT_AFTER * 2_u32.pow(n)).sum();
    assert_eq!(transit_time(lost), all_timeouts);
    assert_eq!(transit_time(Shape::default()), Duration::ZERO);
}
