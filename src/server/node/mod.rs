//! A cluster node. Its event loop, the *driver*, owns all of the node's state, and changes it in
//! response to events.
//!
//! The [`driver`] passes events to the Paxos core and carries out the effects that the core
//! returns. It runs on one thread, never blocks, and is used unchanged by the simulator. Only
//! [`runtime`] is asynchronous.
//!
//! The state is divided among these modules. Each part is modified only in the file that defines
//! it.
//!
//! * [`state`] holds the Paxos roles, the store, the log and the state of the peers.
//! * [`requests`] tracks pending client requests.
//! * [`snapshots`] takes, transfers and compares snapshots.
//! * [`members`] handles membership changes.
//! * [`rollback`] recognises a copied log, and compares this node's history with its peers'.
//! * [`start`] initializes the log.
//! * [`observe`] produces status reports, metrics and traces.
//! * `health` determines whether the node and its peers are healthy.
//! * `raise` raises the version of a new or old cluster, and holds requests until then.
//! * `admission` checks writes against resource limits before they are proposed.
//! * `sites` chooses which node should lead in a cluster that spans several sites.

mod admission;
pub mod driver;
pub(crate) mod health;
pub mod members;
pub mod observe;
mod raise;
pub mod requests;
pub mod rollback;
pub mod runtime;
mod sites;
pub mod snapshots;
pub mod start;
pub mod state;
