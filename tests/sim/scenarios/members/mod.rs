//! Changes of the members, and members that lose their state.

pub mod addresses;
pub mod amnesia;
pub mod changes;
pub mod survivors;
pub mod voters;
