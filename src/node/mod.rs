//! The driver: one owner of a node's whole state, fed by a closed list of events.
//!
//! Nothing here is asynchronous but [`handle`], the end that clients hold, [`runner`], which waits
//! for events, and [`gossip`], which has a task of its own. The rest runs on one thread, never
//! waits, and is the same in the simulator.
//!
//! [`driver`] takes the events and does what the protocol wants done. Each part of its state has a
//! file of its own, and is changed nowhere else:
//!
//! * `this_node`: the node's id and clock, its roles in the protocol, and, in `applied`, its store
//!   and what readers see of it;
//! * `acceptor_log`: the log, and the pledges that wait for it;
//! * `network`: the links to the other nodes, timeouts, and, in `outlook`, what is measured;
//! * `handout`: the requests of clients (`requests`) and the session that they go under
//!   (`session`), handed out to the leader of the day as far as `write_window` allows;
//! * `upkeep`: ticks, and other entries that no client asks for;
//! * `admission`: which writes are refused because there is no space for more data, or by
//!   `id_budget` for more request ids;
//! * `address_check`: whether the leader reaches the members at the addresses of a change;
//! * `removal`: whether the node was removed from the members, and refuses its clients;
//! * `upstream` and `downstream`: what nodes without a store ask of those with one;
//! * `snapshots`: those of this node (`due_snapshots`), what becomes of the log after them, and, in
//!   `snapshot_transfer` and `snapshot_readers`, those that nodes get from one another;
//!   `store_changes` and `store_rebuild` replace the store while the node runs;
//!   `store_copies` counts the disks that hold the data, `store_comparison` (with `held_snapshots`
//!   and `dispute`) finds damaged stores, and `snapshot_repair` replaces damaged files;
//! * `transfer`, `trace`: requests for another leader, and for how a slot was chosen;
//! * `members` (with `member_checks` and `contacts`): requests for other members, and what follows
//!   the members while the node runs; `autopilot` replaces dead acceptors by `autopilot_rules`;
//! * for people only: `recorder`, `measures` (with `campaigns` and `batch_times`), `gauges`,
//!   `lag`.

mod acceptor_log;
mod address_check;
mod admission;
mod applied;
mod autopilot;
mod autopilot_rules;
mod batch_times;
mod campaigns;
pub mod clock;
mod cluster_clock;
pub mod contacts;
mod dispute;
mod downstream;
pub mod driver;
pub mod due_snapshots;
pub mod estimate;
pub mod event;
pub mod founding;
mod gauges;
pub mod gossip;
pub mod handle;
mod handout;
mod held_snapshots;
mod id_budget;
pub mod inbox;
mod lag;
pub mod links;
mod measures;
mod member_checks;
mod members;
mod network;
mod outlook;
mod own_votes;
mod parts;
pub mod recorder;
mod removal;
pub mod report;
mod requests;
pub mod restored;
pub mod runner;
mod session;
pub mod settings;
mod snapshot_readers;
mod snapshot_repair;
mod snapshot_transfer;
mod snapshots;
pub mod status;
mod store_changes;
mod store_comparison;
mod store_copies;
mod store_rebuild;
pub mod story;
mod this_node;
pub mod trace;
mod transfer;
pub mod unsafe_recovery;
mod upkeep;
mod upstream;
mod value;
pub mod world;
mod write_window;
