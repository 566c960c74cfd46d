//! A blocking version of the [async client](super::Client), for applications without a tokio
//! runtime.
//!
//! Calling it from async code panics, because it would block that code's runtime.

mod coordination;

pub use coordination::{Lease, Lock, Registration, View, Watch};

use super::error::Error;
use super::kv::{self, Entry};
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::future::Future;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

/// A blocking client for a cluster. Clones share one SSH connection and may be used by many
/// threads.
///
/// ```no_run
/// use paxos_ssh_client::blocking::Client;
///
/// let client = Client::open("keys/local/ssh_config")?;
/// client.put("greeting", "hello")?;
/// println!("{}", client.get("greeting")?.text()?);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Clone)]
pub struct Client {
    client: kv::Client,
    background: Arc<Background>,
}

/// The runtime that drives the connection on a background thread.
#[derive(Debug)]
struct Background(Option<Runtime>);

impl Drop for Background {
    fn drop(&mut self) {
        // Do not wait for the runtime to shut down. It may be running a DNS lookup, which cannot be
        // cancelled and can take a long time.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

impl Client {
    /// Creates a client from an ssh_config file, like [`kv::Client::open`].
    ///
    /// # Errors
    /// [`Error::Settings`] if the configuration cannot be used, and [`Error::Other`] if the
    /// background thread cannot be started.
    pub fn open(ssh_config: impl AsRef<Path>) -> Result<Client, Error> {
        let client = kv::Client::open(ssh_config)?;
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.map_err(|error| {
            let message = format!("cannot start a thread for the connection: {error}");
            let hint = "check the limits on open files and processes";
            Error::from(Failure::new(Code::Internal, message, hint))
        })?;
        Ok(Client { client, background: Arc::new(Background(Some(runtime))) })
    }

    /// See [`kv::Client::with_timeout`].
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Client {
        Client { client: self.client.with_timeout(timeout), ..self.clone() }
    }

    /// See [`kv::Client::with_request_id`].
    #[must_use]
    pub fn with_request_id(&self, id: impl Into<String>) -> Client {
        Client { client: self.client.with_request_id(id), ..self.clone() }
    }

    /// See [`kv::Client::get`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Entry, Error> {
        self.wait(self.client.get(key))
    }

    /// See [`kv::Client::put`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<u64, Error> {
        self.wait(self.client.put(key, value))
    }

    /// See [`kv::Client::cas`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn cas(
        &self,
        key: impl AsRef<[u8]>,
        revision: u64,
        value: impl AsRef<[u8]>,
    ) -> Result<u64, Error> {
        self.wait(self.client.cas(key, revision, value))
    }

    /// See [`kv::Client::delete`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Result<u64, Error> {
        self.wait(self.client.delete(key))
    }

    /// See [`kv::Client::list`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn list(&self, prefix: impl AsRef<[u8]>) -> Result<Vec<Entry>, Error> {
        self.wait(self.client.list(prefix))
    }

    fn wait<T>(&self, call: impl Future<Output = T>) -> T {
        let runtime = self.background.0.as_ref();
        runtime.expect("the runtime outlives its clients").block_on(call)
    }
}
