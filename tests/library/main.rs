//! Tests that call the crate's modules directly, one file or folder for each subject. Tests that
//! start processes are in `tests/programs/`.

mod api;
mod client;
mod cluster_version_3;
mod cluster_version_4;
mod cluster_version_5;
mod cluster_version_6;
mod cluster_version_7;
mod cluster_version_8;
mod cluster_version_9;
mod consensus;
mod docs;
mod documented_client;
mod driver_fixture;
mod fakes;
mod first_release;
mod fixtures;
mod fuzz_inputs;
mod golden;
mod gossip;
mod help;
mod inventory;
mod keys;
mod kubernetes;
mod monitoring;
mod node;
mod release_0_6;
mod released_keys;
mod settings;
mod storage;
mod stored_node;
mod verify;
