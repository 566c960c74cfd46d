//! Re-exports a node's client API server, and the traits that tests implement to fake a node.

pub use crate::api::node::{Backend, Reads};
pub use crate::api::server::Api;
