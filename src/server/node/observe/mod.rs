//! Observability: a node's status, metrics and recorded events. None of this affects consensus.
//!
//! * `node_status` defines the status that a node publishes, and `status` defines the types of its
//!   fields. `report` builds the status.
//! * `measures` updates the metrics of the node's event loop, using `batch_times` and `campaigns`.
//! * `recorder` keeps recent protocol events, and `story` converts them for display.
//! * `trace` collects the events of one slot from all members.

mod batch_times;
mod campaigns;
pub(crate) mod measures;
pub mod node_status;
pub mod recorder;
pub mod report;
pub mod status;
pub mod story;
pub mod trace;
