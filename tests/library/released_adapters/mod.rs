//! The frozen types and wrappers in `src/released/` still work. All other tests use today's types,
//! so these are the only ones that run the conversions, apart from those of the stored samples.

mod controller;
mod node;
mod wire;
