//! The language of the `paxos` command, which nodes, sidecars and the local program all accept.
//!
//! [`words`] parses a command line into a request, and [`show`] formats the result as text or JSON.

pub mod show;
pub mod words;
