//! Tests sessions, which make sure that a command is executed at most once.
//!
//! Each command has a sequence number within its session. The store keeps the outcome of each
//! command, and returns it for a duplicate. With `acknowledged_below`, the sender confirms that it
//! has the outcomes of all lower numbers, and the store then drops those. A session accepts only a
//! window of `SESSION_WINDOW` numbers, starting at the first unacknowledged number.

use super::{Fixture, command, delete_if, from_alice, put, put_if, written};
use paxos_ssh_core::paxos::ballot::ClusterTime;
use paxos_ssh_core::store::command::{Condition, SESSION_WINDOW, SessionId};
use paxos_ssh_core::store::operation::{Command, Operation};
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_core::store::sessions::{SESSION_TTL, SESSIONS_MAX};

#[test]
fn a_duplicate_command_returns_the_original_outcome() {
    let mut fixture = Fixture::new();
    let session = fixture.open_session("alice", 1);
    let succeeding = from_alice(session, 7, put_if("k", "v", Condition::Absent));
    assert_eq!(fixture.run(&succeeding), written(1));
    assert_eq!(fixture.run(&succeeding), written(1));
    let failing = from_alice(session, 3, put_if("k", "w", Condition::Absent));
    assert_eq!(fixture.run(&failing), Outcome::ConditionFailed { revision: Some(1) });
    assert_eq!(
        fixture.run(&from_alice(session, 8, delete_if("k", Condition::Always))),
        Outcome::Deleted { revision: 2 }
    );
    assert_eq!(fixture.run(&failing), Outcome::ConditionFailed { revision: Some(1) });
    assert_eq!(fixture.get("k"), None);
}

#[test]
fn repeating_an_open_with_the_same_nonce_returns_the_same_session() {
    let mut fixture = Fixture::new();
    let session = fixture.open_session("alice", 1);
    assert_eq!(fixture.open_session("alice", 1), session);
    assert_ne!(fixture.open_session("alice", 2), session);
    assert_ne!(fixture.open_session("bob", 1), session, "each principal has its own nonces");
    assert_eq!(fixture.store.view().sessions(), 3);
}

#[test]
fn only_the_principal_that_opened_a_session_can_use_it() {
    let mut fixture = Fixture::new();
    let session = fixture.open_session("alice", 1);
    assert_eq!(fixture.run(&command(session, 0, "bob", put("k", "v"))), Outcome::SessionUnknown);
    assert_eq!(
        fixture.run(&command(session, 0, "bob", Operation::CloseSession)),
        Outcome::SessionUnknown
    );
    assert_eq!(
        fixture.run(&from_alice(SessionId::NONE, 0, put("k", "v"))),
        Outcome::SessionUnknown
    );
    assert_eq!(fixture.run(&from_alice(SessionId(99), 0, put("k", "v"))), Outcome::SessionUnknown);
    assert_eq!(fixture.store.revision(), 0);
    assert_eq!(fixture.run(&from_alice(session, 0, put("k", "v"))), written(1));
}

#[test]
fn a_closed_session_is_removed_and_rejects_commands() {
    let mut fixture = Fixture::new();
    let session = fixture.open_session("alice", 1);
    fixture.run(&from_alice(session, 0, put("k", "v")));
    assert_eq!(
        fixture.run(&from_alice(session, 1, Operation::CloseSession)),
        Outcome::SessionClosed
    );
    assert_eq!(
        fixture.run(&from_alice(session, 1, Operation::CloseSession)),
        Outcome::SessionUnknown
    );
    assert_eq!(fixture.run(&from_alice(session, 0, put("k", "v"))), Outcome::SessionUnknown);
    assert_eq!(fixture.store.view().sessions(), 0);
    assert_ne!(fixture.open_session("alice", 1), session, "the nonce was removed with the session");
}

#[test]
fn an_acknowledged_command_is_not_executed_again() {
    let mut fixture = Fixture::new();
    let session = fixture.open_session("alice", 1);
    fixture.run(&from_alice(session, 0, put("k", "v")));
    let acknowledging = Command { acknowledged_below: 5, ..from_alice(session, 5, put("k", "w")) };
    assert_eq!(fixture.run(&acknowledging), written(2));
    for sequence in 0..5 {
        let late = from_alice(session, sequence, put("k", "late"));
        assert_eq!(fixture.run(&late), Outcome::SequenceAcknowledged);
    }
    assert_eq!(fixture.run(&acknowledging), written(2));
    let self_acknowledging =
        Command { acknowledged_below: 9, ..from_alice(session, 8, put("k", "x")) };
    assert_eq!(fixture.run(&self_acknowledging), Outcome::SequenceAcknowledged);
    assert_eq!(fixture.store.revision(), 2);
}

#[test]
fn an_acknowledgement_advances_a_full_window() {
    let mut fixture = Fixture::new();
    let session = fixture.open_session("alice", 1);
    let window = SESSION_WINDOW as u64;
    assert_eq!(fixture.run(&from_alice(session, window - 1, put("k", "v"))), written(1));
    let ahead = from_alice(session, window, put("k", "w"));
    assert_eq!(fixture.run(&ahead), Outcome::WindowFull);
    assert_eq!(fixture.run(&from_alice(session, u64::MAX, put("k", "w"))), Outcome::WindowFull);
    let acknowledging = Command { acknowledged_below: 1, ..ahead };
    assert_eq!(fixture.run(&acknowledging), written(2));
}

#[test]
fn acknowledging_the_highest_sequence_number_affects_only_that_session() {
    let mut fixture = Fixture::new();
    let (affected, other) = (fixture.open_session("alice", 1), fixture.open_session("alice", 2));
    fixture.run(&from_alice(affected, 0, put("k", "v")));
    let acknowledging_all =
        Command { acknowledged_below: u64::MAX, ..from_alice(affected, 1, put("k", "w")) };
    assert_eq!(fixture.run(&acknowledging_all), Outcome::SequenceAcknowledged);
    let last =
        Command { acknowledged_below: u64::MAX, ..from_alice(affected, u64::MAX, put("k", "w")) };
    assert_eq!(fixture.run(&last), written(2));
    assert_eq!(fixture.run(&last), written(2));
    assert_eq!(fixture.run(&from_alice(other, 0, put("k", "x"))), written(3));
    assert_eq!(
        fixture.run(&from_alice(affected, 2, Operation::CloseSession)),
        Outcome::SequenceAcknowledged
    );
}

#[test]
fn an_idle_session_expires_by_the_replicated_clock() {
    let mut fixture = Fixture::new();
    let (active, idle) = (fixture.open_session("alice", 1), fixture.open_session("alice", 2));
    fixture.run(&from_alice(idle, 0, put("k", "v")));
    fixture.now = SESSION_TTL / 2;
    fixture.run(&from_alice(active, 0, put("k", "v")));
    fixture.now = SESSION_TTL - 1;
    fixture.apply_empty_slot();
    assert_eq!(fixture.store.view().sessions(), 2);
    fixture.now = SESSION_TTL;
    // The session expires first, before a command with exactly this timestamp is executed.
    assert_eq!(fixture.run(&from_alice(idle, 1, put("k", "v"))), Outcome::SessionUnknown);
    assert_eq!(fixture.run(&from_alice(active, 1, put("k", "v"))), written(3));
    assert_eq!(fixture.store.view().sessions(), 1);
    // A slot with an earlier timestamp does not move the clock.
    fixture.now = SESSION_TTL / 4;
    fixture.apply_empty_slot();
    assert_eq!(fixture.store.time(), ClusterTime(SESSION_TTL), "time does not go back");
    fixture.now = 3 * SESSION_TTL;
    fixture.apply_empty_slot();
    assert_eq!(fixture.store.view().sessions(), 0);
}

#[test]
fn at_the_session_limit_the_longest_idle_session_is_evicted() {
    let mut fixture = Fixture::new();
    let first = fixture.open_session("alice", 0);
    let second = fixture.open_session("alice", 1);
    for nonce in 2..u128::from(SESSIONS_MAX) {
        fixture.open_session("mallory", nonce);
    }
    fixture.now = SESSION_TTL / 2;
    fixture.run(&from_alice(first, 0, put("k", "v")));
    fixture.open_session("mallory", 1 << 100);
    assert_eq!(fixture.store.view().sessions(), SESSIONS_MAX);
    assert_eq!(fixture.run(&from_alice(second, 0, put("k", "v"))), Outcome::SessionUnknown);
    assert_eq!(fixture.run(&from_alice(first, 0, put("k", "v"))), written(1));
}
