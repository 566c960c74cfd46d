//! The protocol: elections, votes, catching up and changes of the members.

pub mod catching_up;
pub mod fenced;
pub mod many_clients;
pub mod members;
pub mod overruled;
pub mod phases;
pub mod protocol;
pub mod repeated;
pub mod replicas;
pub mod roles_apart;
