//! The `paxos-ctl` binary, which deploys and operates clusters. It contains the same code as
//! `paxos`, so either binary can be built alone and still start the other.

use std::process::ExitCode;

/// See `docs/decisions/0002-engine.md`.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    ExitCode::from(paxos_ssh::cli::main())
}
