//! The API of a node, and the traits that a fake node implements.

pub use crate::api::node::{Backend, Reads};
pub use crate::api::server::Api;
