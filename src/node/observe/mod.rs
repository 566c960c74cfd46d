//! A node's view of itself: status, metrics and recorded events. None of it decides what is
//! chosen.
//!
//! * `node_status` is the published state, `status` has its parts, and `report` builds it.
//! * `lag` finds lagging nodes, and `faults` those that respond but are not healthy. `readiness`
//!   decides whether reads are served.
//! * `own_condition` finds this node's own faults, by its `vitals`, and tells the others.
//! * `measures` counts what the driver does, with `batch_times` and `campaigns`.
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
