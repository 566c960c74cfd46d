//! Scenarios that test client requests: overload, retries, sessions and the replicated clock.

pub mod bounds;
pub mod change_log;
pub mod coordination;
pub mod expiry;
pub mod late_writes;
pub mod lost_proposal;
pub mod old_writes;
pub mod overload;
pub mod raise;
pub mod replicated_time;
pub mod request_ids;
pub mod worst_client;
