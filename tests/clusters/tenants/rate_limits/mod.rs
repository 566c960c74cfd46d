//! Tests rate limits (`paxos_limits` in the inventory) for every form of tenant name, and with
//! every command that writes.

mod commands;
mod fixture;
mod names;
