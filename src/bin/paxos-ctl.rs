//! The `paxos-ctl` binary, which deploys and operates clusters. It contains the same code as the
//! `paxos` binary. It can therefore also run as a node, so deploying a cluster does not require a
//! separate `paxos` binary.

use std::process::ExitCode;

/// The choice of allocator is explained in `docs/decisions/0002-engine.md`.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    ExitCode::from(paxos_ssh_cli::main())
}
