//! Computes the steps that make a cluster match its inventory, as a pure function of the desired
//! and observed state. A plan never initializes a cluster twice, and never removes a member without
//! `--remove`.
//!
//! * `planner` builds the plan. `step` defines its actions, and `blocker` defines the problems that
//!   prevent a deployment.
//! * `access` plans permissions, `member_plan` plans membership changes, and `sidecars` plans
//!   sidecars. `addresses` lets nodes find members that are new or have moved.
//! * `scale` chooses the voters, and `first_raise` chooses a new cluster's version.
//! * `data_loss` refuses directories and settings with which the cluster would lose data.
//! * `rehearsal` finds steps that the running cluster would refuse.
//! * `settings` lists the settings that the steps change.
//! * `limits` warns about quotas and rate limits that will probably never apply to any key or user.

pub mod access;
mod addresses;
pub(crate) mod blocker;
mod data_loss;
pub(crate) mod first_raise;
mod limits;
pub mod member_plan;
pub mod planner;
pub mod rehearsal;
pub mod scale;
mod settings;
pub(crate) mod sidecars;
pub mod step;

pub use crate::facts::found::MemberOptions;
pub use crate::host::found::{FileState, OtherNode, PortHolder};
pub use blocker::Blocker;
