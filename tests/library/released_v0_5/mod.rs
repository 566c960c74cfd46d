//! Every public item of the release `59238c7b` (0.5.0), hidden or not, keeps its path and its
//! shape. `paxos_ssh::internal` is left out, because it has no stability guarantee.
//!
//! This folder lists only what `released_paths.rs` and `released_v0_4/` do not check. 0.5.0 added
//! no paths, and only a few methods, fields and variants. The other entries record the traits of
//! generic and foreign types, supertraits, associated items and `impl Trait` results. An entry such
//! as `identity(a::T) -> T` checks that two paths still lead to the same type.
//!
//! The compiler does the checking; nothing here runs. The lists were derived from rustdoc's JSON
//! output for that release. Never change them: freeze a copy in `src/released/` instead.

#![allow(
    dead_code,
    irrefutable_let_patterns,
    unused_lifetimes,
    unused_qualifications,
    clippy::all,
    reason = "the release dictates these signatures"
)]

// Included a second time, because its helper functions are private to the parent module.
#[allow(unused_macros, reason = "this release added no paths or constants")]
#[macro_use]
#[path = "../released_v0_4/checks.rs"]
mod checks;

/// Like `traits!`, but for one type, which may be generic or come from another crate.
macro_rules! implementations {
    ($([$($generics:tt)*] $type:ty: [$($bounds:tt)+] $(where [$($clauses:tt)+])?;)*) => {$(
        const _: () = {
            fn check<$($generics)*>(it: Box<$type>) -> Box<impl ?Sized + $($bounds)+>
            $(where $($clauses)+)?
            {
                it
            }
        };
    )*};
}

/// Like `functions!`, but for functions that return `impl Trait`.
macro_rules! opaque_results {
    ($(
        $([$($generics:tt)*])? $($name:ident)::+ ($($input:ty),*) -> [$($bounds:tt)+];
    )*) => {$(
        const _: () = {
            fn implements<T: $($bounds)+>(_: T) {}
            fn check<$($($generics)*)?>() {
                implements($($name)::+($(any::<$input>()),*));
            }
        };
    )*};
}

mod api;
mod client;
mod config;
mod controller;
mod disk;
mod files;
mod gossip;
mod names;
mod node;
mod paxos;
mod settings;
mod sidecar;
mod store;
mod telemetry;
mod transport;
mod unnamed;
mod wire;
