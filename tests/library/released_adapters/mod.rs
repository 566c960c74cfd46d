//! The frozen types and wrappers in `src/released/` still work. All other tests use today's types,
//! so these are the only ones that run the conversions.

mod bundle;
mod controller;
mod node;
mod wire;
