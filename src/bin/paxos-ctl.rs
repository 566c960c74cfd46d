//! The `paxos-ctl` binary, which deploys and operates clusters. It contains the same code as
//! `paxos`, so it can also run a node without a separate build of `paxos`.

use std::process::ExitCode;

/// The choice of allocator is explained in `docs/decisions/0002-engine.md`.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    ExitCode::from(paxos_ssh::cli::main())
}
