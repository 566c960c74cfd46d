//! Tests the default cluster, three nodes with all roles, through node failures and overload.

mod failover;
mod full_restart;
mod overload;
mod quorum_loss;
