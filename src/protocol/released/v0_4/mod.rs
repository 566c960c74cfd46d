//! Frozen copies of types as of version 0.4, kept for backward compatibility. The types
//! with the same names in the parent module belong to earlier versions.

pub mod body;
pub mod bundle;
pub mod report;
