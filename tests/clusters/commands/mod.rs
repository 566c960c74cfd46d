//! Tests individual commands of `paxos-ctl` and `paxos`, and how they behave at a terminal.

mod bench;
mod cluster_selection;
mod pipes;
mod progress;
mod prompts;
mod put_and_get;
mod quoting;
mod signals;
mod status_and_stop;
mod top;
mod trace;
mod two_clusters;
mod verify;
