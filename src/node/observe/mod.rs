//! A node's view of itself: status, metrics and recorded events. None of it is input to the
//! protocol.
//!
//! * `status` is the published state, and `report` builds it. `lag` finds lagging nodes, and
//!   `peer_faults` those that answer and cannot vote. `readiness` says whether reads are served.
//! * `measures` counts what the driver does, with `batch_times` and `campaigns`.
//! * `recorder` keeps recent protocol events, `story` converts them for display, and `trace`
//!   collects the events of one slot from all members.

mod batch_times;
mod campaigns;
pub(crate) mod lag;
pub(crate) mod measures;
pub(crate) mod peer_faults;
pub(crate) mod readiness;
pub mod recorder;
pub mod report;
pub mod status;
pub mod story;
pub mod trace;
