//! From an inventory to a running cluster, and through its life.
//!
//! * [`inventory`] is the cluster that is wanted, [`keys`] what its nodes trust; [`state`]
//!   remembers that a cluster was formed. [`cluster`] holds them together: data, which all commands
//!   work with.
//! * [`host`] is where nodes run: this machine, or one that is reached over its sshd.
//! * [`observe`] asks nodes, [`membership`] is the members that they report, and [`nodes`]
//!   restarts them one at a time. [`stop`] stops them.
//! * [`gather`] looks for [`facts`], [`plan`] makes the steps of a deployment of them, and
//!   [`deploy`] takes one step after the other. `drift` tells where the cluster is another than the
//!   wanted one; a [`blocker`] is what stands in the way. `node_settings` chooses the settings that
//!   the program of a node knows.
//! * [`member_plan`] has the steps that change the members of a running cluster, `member_steps`
//!   takes them, and `member_requests` asks the nodes for that. `host_notes` knows the hosts of
//!   nodes that the inventory does not name any more. [`scale`] chooses which nodes vote, where
//!   only their number is set.
//! * `moving` takes members to other addresses.
//! * [`upgrade`] has the cluster run another [`program`], and [`raise`] raises its version.
//!   [`left_to_kubernetes`] is what is not done from here to nodes in pods.
//! * [`check`] judges hosts before a deployment, [`verify`] what the roles of a cluster do.
//! * [`backup`] copies the store of a cluster to a file, and [`restore`] forms another cluster from
//!   it.
//!   `revisions` says where revisions continue after that, and after a recovery.
//! * [`status`] gathers how a cluster is, and [`overview`] shows it, with `starting` for a node
//!   that reads its log. [`logs`] is what all nodes say as one story, [`recover`] a cluster's life
//!   after a loss, [`destroy`] its end.
//! * `whereabouts` finds nodes at other places than the inventory says; `destroy_check` proves with
//!   it that the right cluster is destroyed.
//! * [`bench`](mod@bench) loads a cluster with requests and takes the time of each.
//! * [`kubernetes`] writes the manifests of a cluster whose hosts are pods.
//! * [`homes`] notices nodes that are not where this program would act on them. `exclusive` keeps
//!   other controllers away, [`journal`] notes what a run did, [`resume`] goes on with one,
//!   [`watch`] looks on meanwhile, [`wait`] waits for what can be looked at.
//!
//! What must hold: facts are gathered without a change; a cluster is formed once in its life; what
//! an inventory leaves out is not taken away unless an operator names it; no process and no file of
//! others is touched.

pub mod backup;
pub mod bench;
pub(crate) mod blocker;
pub mod check;
pub mod cluster;
pub(crate) mod deploy;
pub mod destroy;
mod destroy_check;
mod drift;
mod exclusive;
pub(crate) mod facts;
pub mod gather;
pub(crate) mod homes;
pub mod host;
mod host_notes;
pub mod inventory;
pub(crate) mod journal;
pub mod keys;
pub mod kubernetes;
pub(crate) mod left_to_kubernetes;
pub(crate) mod logs;
pub(crate) mod member_plan;
mod member_requests;
mod member_steps;
pub mod membership;
mod moving;
mod node_settings;
pub mod nodes;
pub(crate) mod observe;
pub(crate) mod overview;
pub mod plan;
pub(crate) mod program;
pub(crate) mod raise;
pub mod recover;
pub mod restore;
pub(crate) mod resume;
pub(crate) mod revisions;
pub(crate) mod scale;
mod starting;
pub mod state;
pub mod status;
pub(crate) mod step;
pub(crate) mod stop;
pub(crate) mod upgrade;
pub mod verify;
pub mod wait;
pub(crate) mod watch;
mod whereabouts;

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
