//! From an inventory to a running cluster, and through its life.
//!
//! * [`inventory`] is the cluster that is wanted, [`keys`] what its nodes trust; [`state`]
//!   remembers that a cluster was formed. [`cluster`] holds them together: data, which all commands
//!   work with.
//! * [`host`] is where nodes run: this machine, or one that is reached over its sshd.
//! * [`status::observe`] asks nodes, [`status::membership`] is the members that they report, and
//!   [`nodes`] restarts them one at a time. [`deploy::stop`] stops them.
//! * [`plan::gather`] looks for [`plan::facts`], [`plan`] makes the steps of a deployment of them,
//!   and [`deploy`] takes one step after the other. `drift` tells where the cluster is another than
//!   the wanted one; a [`plan::blocker`] is what stands in the way. `node_settings` chooses the
//!   settings that the program of a node knows.
//! * [`plan::member_plan`] has the steps that change the members of a running cluster,
//!   `member_steps` takes them, and `member_requests` asks the nodes for that. `host_notes` knows
//!   the hosts of nodes that the inventory does not name any more. [`plan::scale`] chooses which
//!   nodes vote, where only their number is set.
//! * `moving` takes members to other addresses.
//! * [`deploy::upgrade`] has the cluster run another [`deploy::program`], and [`deploy::raise`]
//!   raises its version. [`left_to_kubernetes`] is what is not done from here to nodes in pods.
//! * [`check`] judges hosts before a deployment, [`verify`] what the roles of a cluster do.
//! * [`backup`] copies the store of a cluster to a file, and [`deploy::restore`] forms another
//!   cluster from it.
//!   `revisions` says where revisions continue after that, and after a recovery.
//! * [`status`] gathers how a cluster is, and [`status::overview`] shows it, with `starting` for a
//!   node that reads its log. [`status::logs`] is what all nodes say as one story, [`recover`] a
//!   cluster's life after a loss, [`deploy::destroy`] its end.
//! * `whereabouts` finds nodes at other places than the inventory says; `destroy_check` proves with
//!   it that the right cluster is destroyed.
//! * [`bench`](mod@bench) loads a cluster with requests and takes the time of each.
//! * [`kubernetes`] writes the manifests of a cluster whose hosts are pods.
//! * [`homes`] notices nodes that are not where this program would act on them. `exclusive` keeps
//!   other controllers away, [`deploy::journal`] notes what a run did, [`deploy::resume`] goes on
//!   with one, [`watch`] looks on meanwhile, [`wait`] waits for what can be looked at.
//!
//! What must hold: facts are gathered without a change; a cluster is formed once in its life; what
//! an inventory leaves out is not taken away unless an operator names it; no process and no file of
//! others is touched.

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
pub mod recover;
pub mod rotation;
pub mod state;
pub mod status;
pub mod verify;
pub mod wait;
pub(crate) mod watch;

#[doc(hidden)]
pub use crate::released::controller::*;

use crate::wire::failure::{Code, Failure};

/// A failure of an error whose last part says what to do next.
fn told(code: Code, text: &str) -> Failure {
    Failure::told(code, text, "see the message; nothing more is known")
}

impl From<keys::KeysError> for Failure {
    fn from(error: keys::KeysError) -> Failure {
        told(error.code(), &error.to_string())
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
