//! Programs that follow the manual keep compiling. These modules declare the documented client, and
//! the compiler checks the declarations. To change one, add an upgrade step to the changelog.

#![allow(dead_code, reason = "to compile it is the test")]

#[macro_use]
mod checks;

mod blocking;
mod calls;
mod data;
mod errors;
mod history;
mod names;
mod python;
mod views;
