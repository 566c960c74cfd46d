//! Frozen copies of the node's types as version 0.4 has them. The files of the parent folder that
//! have types of the same names are for earlier versions.

pub mod body;
pub mod event;
pub mod handle;
pub mod peers;
pub mod report;
pub mod status;
