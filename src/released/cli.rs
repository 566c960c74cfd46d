//! The released paths in `paxos_ssh::cli`.

pub use paxos_ssh_controller::cli::main;

pub mod ctl {
    pub use paxos_ssh_controller::cli::ctl::{grammar, run};
}
pub mod daemon {
    pub use paxos_ssh_controller::cli::daemon::{run, run_on};
}
pub mod exit {
    pub use paxos_ssh_controller::cli::exit::{DONE, from_remote};
}
pub mod output {
    pub use paxos_ssh_controller::cli::output::{Written, stderr, stdout};
    pub use paxos_ssh_controller::released::cli_output::{answer, failure};
}
pub mod paxos {
    pub use paxos_ssh_controller::cli::paxos::run;
}
pub mod sidecar {
    pub use paxos_ssh_controller::cli::sidecar::grammar;
}
