//! A loopback TCP proxy in front of a node, which can delay and cut connections.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};

/// The most chunks in flight per direction, enough for more than one SSH window.
const IN_FLIGHT_MAX: usize = 4096;

/// A running proxy. Its threads last until the process exits.
#[derive(Default)]
pub struct Relay {
    connections: Mutex<Vec<TcpStream>>,
    bytes: AtomicU64,
}

impl Relay {
    /// Forwards connections from `port` to the port `to`, and adds `delay` in each direction.
    pub fn start(port: u16, to: u16, delay: Duration) -> Arc<Relay> {
        let listener = TcpListener::bind(("127.0.0.1", port)).expect("the port is free");
        let relay = Arc::<Relay>::default();
        let shared = Arc::clone(&relay);
        std::thread::spawn(move || {
            let copy = |stream: &TcpStream| stream.try_clone().expect("the socket can be cloned");
            for client in listener.incoming().flatten() {
                let Ok(node) = TcpStream::connect(("127.0.0.1", to)) else { continue };
                shared.connections.lock().expect("no thread panics").push(copy(&client));
                for (from, to) in [(copy(&client), copy(&node)), (node, client)] {
                    let relay = Arc::clone(&shared);
                    std::thread::spawn(move || relay.forward(from, to, delay));
                }
            }
        });
        relay
    }

    /// Copies one direction of a connection, and delivers each chunk after `delay`.
    #[expect(clippy::disallowed_methods, reason = "the delay of the link")]
    fn forward(&self, mut from: TcpStream, mut to: TcpStream, delay: Duration) {
        let _closed = to.set_nodelay(true);
        let (sender, chunks) = mpsc::sync_channel::<(Instant, Vec<u8>)>(IN_FLIGHT_MAX);
        std::thread::spawn(move || {
            for (due, bytes) in chunks {
                std::thread::sleep(due.saturating_duration_since(Instant::now()));
                if to.write_all(&bytes).is_err() {
                    break;
                }
            }
            let _closed = to.shutdown(Shutdown::Both);
        });
        let mut buffer = vec![0; 1 << 16];
        while let Ok(read @ 1..) = from.read(&mut buffer)
            && sender.send((Instant::now() + delay, buffer[..read].to_vec())).is_ok()
        {
            self.bytes.fetch_add(read as u64, Ordering::Relaxed);
        }
    }

    /// Returns the number of bytes forwarded so far.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Closes all current connections.
    pub fn cut(&self) {
        for connection in self.connections.lock().expect("no thread panics").drain(..) {
            let _closed = connection.shutdown(Shutdown::Both);
        }
    }
}
