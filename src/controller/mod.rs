//! The controller: turns an inventory into a running cluster, and operates it.
//!
//! The modules, from the bottom up:
//!
//! * [`host`] is the interface to a node's machine, with the types that cross it. [`agent`]
//!   implements it on the machine itself, and [`reach`] over SSH and `kubectl`.
//! * [`inventory`] is the desired cluster, [`keys`] the directory of its CAs and certificates, and
//!   [`state`] the record that it was formed, with the [`program`] that it runs. [`cluster`] holds
//!   them together for all commands. `release` finds the program for a host's architecture.
//! * [`status`] asks the nodes and shows the result. [`nodes`] restarts them one at a time. `homes`
//!   detects nodes under another user or home directory, and `host_notes` remembers the hosts of
//!   nodes that the inventory no longer names.
//! * [`plan`] computes the steps of a deployment, and [`deploy`] carries them out: also for an
//!   upgrade, a rollback, a restore and a resumed run.
//! * [`rotation`] changes the keys of a running cluster. [`backup`] copies its store to a file, and
//!   [`recover`] continues after the loss of a quorum.
//! * `sidecars` deploys, renews and removes the sidecars on the hosts of applications.
//! * [`check`] tests hosts, [`verify`] the roles of a cluster, and [`bench`](mod@bench) its speed.
//! * [`kubernetes`] writes manifests, and `left_to_kubernetes` refuses commands that do not apply
//!   to pods.
//!
//! [`wait`] polls and runs work in parallel; `watch` passes progress on to the terminal.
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
pub(crate) mod homes;
pub mod host;
mod host_notes;
pub mod inventory;
pub mod keys;
pub mod kubernetes;
pub(crate) mod left_to_kubernetes;
pub mod nodes;
pub mod plan;
pub(crate) mod program;
pub mod reach;
pub mod recover;
mod release;
mod restart_check;
pub mod rotation;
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

impl From<keys::KeysError> for Failure {
    fn from(error: keys::KeysError) -> Failure {
        told(error.failure_code(), &error.to_string())
    }
}

impl From<host::HostError> for Failure {
    fn from(error: host::HostError) -> Failure {
        Failure::new(Code::Internal, error.to_string(), error.hint)
    }
}

impl From<state::StateError> for Failure {
    fn from(error: state::StateError) -> Failure {
        let code = match &error {
            state::StateError::File { .. } => Code::Internal,
            _ => Code::BadSettings,
        };
        told(code, &error.to_string())
    }
}
