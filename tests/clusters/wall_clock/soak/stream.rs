//! Forwards one connection of [`super::proxy`], with separate faults in each direction.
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
const CHUNKS_WAITING: usize = 64;

/// TCP's initial retransmission timeout, which doubles on each further loss.
const REPEAT_AFTER: Duration = Duration::from_millis(200);

/// The most times that one chunk can be lost.
const REPEATS_MAX: u32 = 3;

/// The faults of one direction of a link.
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
pub async fn carry(
    mut dialled: TcpStream,
    mut reached: TcpStream,
    there: watch::Receiver<Shape>,
    back: watch::Receiver<Shape>,
    reset: CancellationToken,
) {
    let moved = {
        let (dialled_read, dialled_write) = dialled.split();
        let (reached_read, reached_write) = reached.split();
        let both = async {
            tokio::try_join!(
                pass(dialled_read, reached_write, there),
                pass(reached_read, dialled_write, back)
            )
        };
        tokio::select! {
            moved = both => moved.is_ok(),
            () = reset.cancelled() => false,
        }
    };
    if !moved {
        // With zero linger, dropping the sockets sends a reset.
        let _gone = (dialled.set_zero_linger(), reached.set_zero_linger());
    }
}

/// One direction of one connection.
async fn pass(
    from: ReadHalf<'_>,
    to: WriteHalf<'_>,
    shape: watch::Receiver<Shape>,
) -> io::Result<()> {
    let (sender, chunks) = mpsc::channel(CHUNKS_WAITING);
    tokio::try_join!(take(from, sender, shape.clone()), give(to, chunks, shape)).map(|_| ())
}

type Chunk = (Instant, Bytes);

/// Reads chunks and queues each with its delivery time.
async fn take(
    mut from: ReadHalf<'_>,
    chunks: mpsc::Sender<Chunk>,
    shape: watch::Receiver<Shape>,
) -> io::Result<()> {
    let mut last = Instant::now();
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
        last = last.max(Instant::now() + transit(shape));
        if chunks.send((last, bytes.freeze())).await.is_err() {
            return Ok(());
        }
    }
}

/// Writes each chunk once it is due and the link is not cut.
async fn give(
    mut to: WriteHalf<'_>,
    mut chunks: mpsc::Receiver<Chunk>,
    mut shape: watch::Receiver<Shape>,
) -> io::Result<()> {
    let gone = |_| io::Error::from(io::ErrorKind::BrokenPipe);
    while let Some((due, bytes)) = chunks.recv().await {
        tokio::time::sleep_until(due).await;
        shape.wait_for(|shape| !shape.cut).await.map_err(gone)?;
        to.write_all(&bytes).await?;
    }
    // A cut link also holds back the end of the stream.
    shape.wait_for(|shape| !shape.cut).await.map_err(gone)?;
    to.shutdown().await
}

fn happens(per_mille: u32) -> bool {
    per_mille > 0 && rand::rng().random_range(0..1000) < per_mille
}

/// How long a chunk takes.
fn transit(shape: Shape) -> Duration {
    let mut total = shape.delay + shape.jitter.mul_f64(rand::random());
    let mut wait = REPEAT_AFTER;
    for _ in 0..REPEATS_MAX {
        if !happens(shape.lost_per_mille) {
            break;
        }
        total += wait;
        wait *= 2;
    }
    total
}

#[test]
fn what_is_lost_comes_again() {
    let lost = Shape { lost_per_mille: 1000, ..Shape::default() };
    let repeats: Duration = (0..REPEATS_MAX).map(|n| REPEAT_AFTER * 2_u32.pow(n)).sum();
    assert_eq!(transit(lost), repeats);
    assert_eq!(transit(Shape::default()), Duration::ZERO);
}
