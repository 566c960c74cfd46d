//! Fuzzes the files that are read at startup: a node's settings and genesis (initial membership),
//! the state of `paxos-ctl`, and a client's `ssh_config`.
//!
//! Parsing must never panic. Formats that can be written must round-trip, and errors must include
//! the file name.

use super::scratch;
use paxos_ssh_client::ssh_config::SshConfig;
use paxos_ssh_controller::facts::state::{ClusterState, STATE};
use paxos_ssh_server::config::Settings;
use paxos_ssh_server::formats::log::genesis::{decode_genesis, encode_genesis};
use std::time::Duration;

/// The cluster name that the state file is loaded for.
const CLUSTER: &str = "c";

/// Input: a letter (`s` settings, `g` genesis, `c` state, `h` SSH config), followed by the text.
///
/// # Panics
/// If a checked property is violated.
pub fn check(data: &[u8]) {
    let Some((which, text)) = data.split_first() else { return };
    match which {
        b'g' => check_genesis(text),
        b'c' => check_state(text),
        b'h' => check_ssh_config(text),
        _ => check_settings(text),
    }
}

fn check_settings(text: &[u8]) {
    const NAME: &str = "config.yaml";
    let read = scratch::with_file(NAME, text, |directory| Settings::load(&directory.join(NAME)));
    match read {
        Ok(settings) => {
            assert!(settings.id > 0 && !settings.listen.is_empty());
            let bounds = settings.election_timeout;
            assert!(Duration::from_millis(100) <= bounds.min && bounds.min <= bounds.max);
        }
        Err(error) => assert!(error.to_string().contains(NAME), "{error}"),
    }
}

fn check_genesis(text: &[u8]) {
    let Ok(text) = std::str::from_utf8(text) else { return };
    match decode_genesis(text) {
        Ok((file, revision)) => {
            let again =
                encode_genesis(&file, revision).expect("a genesis that was read can be written");
            assert_eq!(
                decode_genesis(&again),
                Ok((file, revision)),
                "written again, it differs:\n{again}"
            );
        }
        Err(error) => assert!(!error.to_string().is_empty()),
    }
}

fn check_state(text: &[u8]) {
    let load = |text: &[u8]| {
        scratch::with_file(STATE, text, |directory| ClusterState::load(directory, CLUSTER))
    };
    match load(text) {
        Ok(None) => panic!("the state that is there is not seen"),
        Ok(Some(state)) => {
            assert_eq!(state.cluster, CLUSTER);
            for node in &state.nodes {
                let text = state.genesis_file(&node.name).expect("it was judged when it was read");
                decode_genesis(&text).expect("a genesis that was written is read");
            }
            let again = scratch::with_file(STATE, b"", |directory| {
                state.save(directory).expect("a state that was read can be written");
                ClusterState::load(directory, CLUSTER)
            });
            assert_eq!(again.ok().flatten(), Some(state), "written again, it differs");
        }
        Err(error) => assert!(error.to_string().contains(STATE), "{error}"),
    }
}

fn check_ssh_config(text: &[u8]) {
    const NAME: &str = "ssh_config";
    // An `Include` would make the result depend on the other files of this machine.
    let letters: Vec<u8> = text.iter().copied().filter(u8::is_ascii_alphabetic).collect();
    if letters.windows("include".len()).any(|word| word.eq_ignore_ascii_case(b"include")) {
        return;
    }
    let read = scratch::with_file(NAME, text, |directory| SshConfig::load(&directory.join(NAME)));
    match read {
        Ok(config) => {
            for host in &config.hosts {
                assert!(!host.name.contains([' ', '*', '?', '!']), "{:?}", host.name);
            }
        }
        Err(error) => assert!(error.to_string().contains(NAME), "{error}"),
    }
}
