//! Manages a sidecar on its host.
//!
//! To the cluster, a sidecar is an ordinary client whose certificate is kept in the controller's
//! `people/` directory. So its certificate is listed, revoked and reissued after a CA rotation like
//! any other client's.
//!
//! * `call` defines the controller's requests, and `actions` executes them.
//! * `paths` defines the locations of the sidecar's files.
//! * `service` starts and stops the process, in the same way as for a node.
//! * `copies` installs TLS files and passwords, and `client_cas` checks the CAs among them.
//! * `report` queries the state of a running sidecar.
//!
//! A sidecar's private key and access token never leave its host. A sidecar that belongs to another
//! cluster is never changed.

pub(crate) mod actions;
pub(crate) mod call;
pub(crate) mod client_cas;
pub(crate) mod copies;
pub(crate) mod paths;
pub(crate) mod report;
pub(crate) mod service;
