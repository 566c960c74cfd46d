//! For nodes that are far apart. All of it is about speed, and none about safety.

pub(super) mod survey;
