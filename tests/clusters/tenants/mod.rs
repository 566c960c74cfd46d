//! Tests isolation between tenants, their rate limits, and what operators see about them.

mod isolation;
mod rate_limits;
mod reporting;
