//! The `paxos` binary, which runs a node and provides the commands for clients and operators.

use std::process::ExitCode;

/// The choice of allocator is explained in `docs/decisions/0002-engine.md`.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    ExitCode::from(paxos_ssh_cli::main())
}
