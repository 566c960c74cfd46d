//! Observability: a node's status, metrics and recorded events. None of this affects which values
//! are chosen.
//!
//! * `node_status` defines the published status, `status` defines its parts, and `report` builds
//!   it.
//! * `measures` updates the driver's metrics, using `batch_times` and `campaigns`.
//! * `recorder` keeps recent protocol events, `story` converts them for display, and `trace`
//!   collects the events of one slot from all members.

mod batch_times;
mod campaigns;
pub(crate) mod measures;
pub(crate) mod node_status;
pub mod recorder;
pub mod report;
pub mod status;
pub mod story;
pub mod trace;
