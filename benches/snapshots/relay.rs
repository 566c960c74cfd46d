//! A port on the loopback interface in front of a node, whose connections can be cut.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

/// Its threads end with the process.
#[derive(Default)]
pub struct Relay {
    connections: Mutex<Vec<TcpStream>>,
    bytes: AtomicU64,
}

impl Relay {
    pub fn start(port: u16, to: u16) -> Arc<Relay> {
        let listener = TcpListener::bind(("127.0.0.1", port)).expect("the port is free");
        let relay = Arc::<Relay>::default();
        let shared = Arc::clone(&relay);
        std::thread::spawn(move || {
            let copy = |stream: &TcpStream| stream.try_clone().expect("a file descriptor");
            for outer in listener.incoming().flatten() {
                let Ok(inner) = TcpStream::connect(("127.0.0.1", to)) else { continue };
                shared.connections.lock().expect("no thread panics").push(copy(&outer));
                for (from, to) in [(copy(&outer), copy(&inner)), (inner, outer)] {
                    let relay = Arc::clone(&shared);
                    std::thread::spawn(move || relay.carry(from, to));
                }
            }
        });
        relay
    }

    fn carry(&self, mut from: TcpStream, mut to: TcpStream) {
        let _closed = to.set_nodelay(true);
        let mut buffer = vec![0; 1 << 16];
        while let Ok(read @ 1..) = from.read(&mut buffer)
            && to.write_all(&buffer[..read]).is_ok()
        {
            self.bytes.fetch_add(read as u64, Ordering::Relaxed);
        }
        let _closed = to.shutdown(Shutdown::Both);
    }

    /// What went through so far.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub fn cut(&self) {
        for connection in self.connections.lock().expect("no thread panics").drain(..) {
            let _closed = connection.shutdown(Shutdown::Both);
        }
    }
}
