//! All that is read from hosts, from nodes and from the controller's records.
//!
//! * [`cluster`] says where the nodes and the keys are. [`state`], [`journal`] and [`sidecars`] are
//!   the records beside the keys.
//! * [`observe`] asks the nodes, and [`placement`] finds those that are not where they should be.
//! * [`gather`] inspects the hosts, and changes nothing. It compares them with [`node_settings`],
//!   [`sidecar_files`] and the lists of [`access`]; the result is in [`found`].
//! * [`sidecar_ports`] reads from the settings of a sidecar who can use its ports.

pub(crate) mod access;
pub mod cluster;
pub(crate) mod found;
pub mod gather;
pub(crate) mod journal;
pub(crate) mod node_settings;
pub mod observe;
pub(crate) mod placement;
pub mod settings_file;
pub(crate) mod sidecar_files;
pub(crate) mod sidecar_ports;
pub(crate) mod sidecars;
pub mod state;
