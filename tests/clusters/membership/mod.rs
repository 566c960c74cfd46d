//! Tests clusters whose nodes join, move to other addresses, leave and are replaced.

mod addresses;
mod clients;
mod dials_out;
mod half_connected;
mod joining;
mod refused_plans;
mod removed;
mod replaced;
