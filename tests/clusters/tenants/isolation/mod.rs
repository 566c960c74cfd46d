//! Tests tenant isolation: while one tenant exhausts a resource pool, another can still lock,
//! watch, write, renew and release.

mod bystander;
mod connections;
mod fixture;
mod loads;
mod pools;
