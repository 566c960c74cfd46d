//! The [client for programs](super::Client) without `async`, for programs without a tokio runtime.
//!
//! It must not be called from async code, whose runtime it would block; such a call panics.

mod coordination;

pub use coordination::{Lease, Lock, Registration, View, Watch};

use super::error::Error;
use super::kv::{self, Entry};
use crate::wire::error::{Code, Failure};
use std::future::Future;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

/// A cluster, reached over SSH. Clones share one connection and may be used by many threads.
///
/// ```no_run
/// use paxos_ssh::client::blocking::Client;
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

/// Runs the connection on a thread of its own.
#[derive(Debug)]
struct Background(Option<Runtime>);

impl Drop for Background {
    fn drop(&mut self) {
        // Without waiting: a look-up of a name cannot be cancelled and may take long.
        self.0.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

impl Client {
    /// As [`kv::Client::open`].
    ///
    /// # Errors
    /// [`Error::Settings`]; [`Error::Other`] if no thread can be started.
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

    /// As [`kv::Client::with_timeout`].
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Client {
        Client { client: self.client.with_timeout(timeout), ..self.clone() }
    }

    /// As [`kv::Client::with_request_id`].
    #[must_use]
    pub fn with_request_id(&self, id: impl Into<String>) -> Client {
        Client { client: self.client.with_request_id(id), ..self.clone() }
    }

    /// As [`kv::Client::get`].
    ///
    /// # Errors
    /// The same.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Entry, Error> {
        self.wait(self.client.get(key))
    }

    /// As [`kv::Client::put`].
    ///
    /// # Errors
    /// The same.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<u64, Error> {
        self.wait(self.client.put(key, value))
    }

    /// As [`kv::Client::cas`].
    ///
    /// # Errors
    /// The same.
    pub fn cas(
        &self,
        key: impl AsRef<[u8]>,
        revision: u64,
        value: impl AsRef<[u8]>,
    ) -> Result<u64, Error> {
        self.wait(self.client.cas(key, revision, value))
    }

    /// As [`kv::Client::delete`].
    ///
    /// # Errors
    /// The same.
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Result<u64, Error> {
        self.wait(self.client.delete(key))
    }

    /// As [`kv::Client::list`].
    ///
    /// # Errors
    /// The same.
    pub fn list(&self, prefix: impl AsRef<[u8]>) -> Result<Vec<Entry>, Error> {
        self.wait(self.client.list(prefix))
    }

    fn wait<T>(&self, call: impl Future<Output = T>) -> T {
        let runtime = self.background.0.as_ref();
        runtime.expect("it runs until the last client is dropped").block_on(call)
    }
}
