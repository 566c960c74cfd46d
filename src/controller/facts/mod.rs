//! Reads the current state of a cluster from its hosts, its nodes and the controller's own records.
//!
//! * [`cluster`] is the handle through which commands reach the nodes and the keys.
//! * [`state`], [`journal`] and [`sidecars`] manage the controller's records in the keys directory.
//! * [`trust`] checks that the hosts hold this cluster, and finds their newest trust bundle.
//! * [`record`] reads and writes the record of certificates on the hosts.
//! * [`observe`] queries the running nodes, and [`members`] asks them for the members.
//! * [`programs`] decides which binary each host gets, and [`voters`] how many nodes vote.
//! * [`placement`] detects nodes that are not at their inventory location.
//! * [`settings_file`] and [`sidecar_files`] generate the desired files, and [`access`] reads the
//!   installed access lists.
//! * [`gather`] inspects the hosts without changing them, and compares them with the desired files.
//!   [`found`] defines the result.
//! * [`sidecar_ports`] determines from a sidecar's settings who can use its ports.
//! * `omitted` spares the sidecars that a dynamic inventory omits.
//! * [`old_releases`] refuses nodes and binaries that are too old for this controller.

pub(crate) mod access;
pub mod cluster;
pub mod found;
pub mod gather;
pub mod journal;
pub(crate) mod members;
pub mod observe;
pub(crate) mod old_releases;
mod omitted;
pub mod placement;
pub mod programs;
pub mod record;
pub mod settings_file;
pub(crate) mod sidecar_files;
pub(crate) mod sidecar_ports;
pub mod sidecars;
pub mod state;
pub(crate) mod trust;
pub mod voters;
