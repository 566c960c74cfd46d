//! What a node says about itself: status, measurements and recorded events. None of it is input to
//! the protocol.

mod batch_times;
mod campaigns;
pub(crate) mod lag;
pub(crate) mod measures;
pub mod recorder;
pub mod report;
pub mod status;
pub mod story;
pub mod trace;
