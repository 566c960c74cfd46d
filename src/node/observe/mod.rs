//! Observability: a node's status, metrics and recorded events. None of this affects which values
//! are chosen.
//!
//! * `node_status` defines the published status, `status` defines its parts, and `report` builds
//!   it.
//! * `lag` detects lagging nodes, and `faults` detects nodes that respond but are unhealthy.
//! * `readiness` determines whether this node can serve reads in time.
//! * `own_condition` detects this node's own faults from the measurements in `vitals`, and reports
//!   them to its peers.
//! * `measures` updates the driver's metrics, using `batch_times` and `campaigns`.
//! * `recorder` keeps recent protocol events, `story` converts them for display, and `trace`
//!   collects the events of one slot from all members.

mod batch_times;
mod campaigns;
pub(crate) mod faults;
pub(crate) mod lag;
pub(crate) mod measures;
pub(crate) mod node_status;
pub(crate) mod own_condition;
pub(crate) mod readiness;
pub mod recorder;
pub mod report;
pub mod status;
pub mod story;
pub mod trace;
mod vitals;
