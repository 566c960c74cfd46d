//! The controller: turns an inventory into a running cluster, and operates it.
//!
//! The modules, from the bottom up. Each imports only those before it: `tests/tidy.rs` has the
//! layers.
//!
//! * [`wait`] polls and runs work in parallel; `watch` passes progress on to the terminal.
//! * [`host`] is the interface to a node's machine, and `release` finds the program for its
//!   architecture. [`agent`] implements it on the machine itself, and [`reach`] over SSH and
//!   `kubectl`.
//! * [`inventory`] is the desired cluster, and [`state`] the record that it was formed, with the
//!   [`program`] that it runs. [`keys`] is the directory of its CAs and certificates, and
//!   [`settings_file`] writes a node's settings.
//! * `journal` records runs, and [`observe`] asks the nodes. [`cluster`] holds all this together
//!   for the commands.
//! * `placement` finds nodes that are not where the inventory says. [`nodes`] locks, stops and
//!   restarts them.
//! * [`plan`] computes the steps of a deployment, `sidecars` those for the sidecars, and
//!   [`kubernetes`] writes manifests.
//! * [`check`] tests hosts, [`verify`] the roles of a cluster, and [`bench`](mod@bench) its speed.
//! * [`rotation`] changes the keys of a running cluster.
//! * [`deploy`] carries plans out: also for an upgrade, a rollback, a restore and a resumed run.
//!   [`backup`] copies the store to a file.
//! * [`recover`] continues after the loss of a quorum, and `left_to_kubernetes` refuses commands
//!   that do not apply to pods.
//! * [`status`] shows how the cluster is, and what to do next.
//!
//! What must hold: gathering facts changes nothing; a cluster is formed only once; a node that the
//! inventory omits is removed only if an operator names it; processes and files that belong to
//! others are never touched.

pub mod agent;
pub mod backup;
pub mod bench;
pub mod check;
pub mod cluster;
pub mod deploy;
pub mod host;
pub mod inventory;
pub(crate) mod journal;
pub mod keys;
pub mod kubernetes;
pub(crate) mod left_to_kubernetes;
pub mod nodes;
pub mod observe;
pub(crate) mod placement;
pub mod plan;
pub(crate) mod program;
pub mod reach;
pub mod recover;
mod release;
pub mod rotation;
pub mod settings_file;
pub(crate) mod sidecars;
pub mod state;
pub mod status;
pub mod verify;
pub mod wait;
pub(crate) mod watch;

#[doc(hidden)]
pub use crate::released::controller::*;

use crate::wire::error::{Code, Failure};

/// A failure of an error whose last part says what to do next.
fn told(code: Code, text: &str) -> Failure {
    Failure::told(code, text, "see the message; nothing more is known")
}
