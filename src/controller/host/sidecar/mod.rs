//! Manages a sidecar on its host.
//!
//! To the cluster, a sidecar is an ordinary client. Its certificate is kept in the controller's
//! `people/` directory, and is managed like any other client certificate: it can be listed and
//! revoked, and a CA rotation reissues it.
//!
//! * `call` defines the controller's requests, and `actions` executes them.
//! * `paths` defines the locations of the sidecar's files.
//! * `lifecycle` adds the steps that only a sidecar needs to starting and stopping a service.
//! * `copies` installs TLS files and passwords.
//! * `client_cas` checks the CA file with which the sidecar verifies TLS clients.
//! * `report` queries the state of a running sidecar.
//!
//! A sidecar's private key and access token never leave its host. A sidecar that belongs to another
//! cluster is never changed.

pub(crate) mod actions;
pub mod call;
pub(crate) mod client_cas;
pub(crate) mod copies;
mod lifecycle;
pub(crate) mod paths;
pub(crate) mod report;
