//! For nodes that are far apart. All of it is about speed, and none about safety.
//!
//! `survey` measures, `latency` estimates what each leader would cost, `placement` moves the
//! leader, and `reasons` keeps why it is where it is.

mod latency;
pub(super) mod placement;
pub(super) mod reasons;
pub(super) mod survey;
