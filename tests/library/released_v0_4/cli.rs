//! The shapes of the items in `cli`.

use super::names::*;
use paxos_ssh::cli;

enums! {
    Written { Done, Unread, Failed }
}

constants! {
    cli::exit::DONE: u8;
}

functions! {
    cli::ctl::grammar() -> ClapCommand;
    cli::ctl::run(Vec<OsString>) -> u8;
    cli::daemon::run(&Path, bool) -> u8;
    cli::daemon::run_on(&Path, bool, Arc<dyn Storage>) -> u8;
    cli::exit::from_remote(u32) -> u8;
    cli::main() -> u8;
    cli::output::answer(&WireAnswerAnswer, Format) -> u8;
    cli::output::failure(&FailureFailure, Format) -> u8;
    cli::output::stderr(&[u8]) -> ();
    cli::output::stdout(&[u8]) -> Written;
    cli::paxos::run(Vec<OsString>) -> u8;
    cli::sidecar::grammar() -> ClapCommand;
}

traits! {
    Written: [Clone + Copy + Eq + PartialEq + Send + Sync + Debug];
}
