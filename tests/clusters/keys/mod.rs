//! Keys and certificates: revocation, rotation, secrecy and wrong clocks.

mod access;
mod company_ca;
pub mod copied_inventory;
mod copies;
mod names;
pub mod revocation;
pub mod rotation;
pub mod secrets;
pub mod wrong_clock;
