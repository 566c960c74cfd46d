//! Tests session expiry: clients stay idle for longer than the session TTL, and then resume. A node
//! opens a *session* in the store, which deduplicates the writes that the node proposes.
//!
//! Their next requests use sessions that have expired, or that expire as soon as the next entry is
//! applied. The expiry must be invisible to clients, and each request must still take effect only
//! once. Clock drift also makes nodes misjudge the age of their sessions.

use crate::runner::Runner;
use crate::trace::Trace;
use crate::world::params::Params;
use crate::world::{Action, World};
use paxos_ssh_core::store::sessions::SESSION_TTL;
use std::time::Duration;
use support::random::Random;

/// The number of seeds is small, because each simulates more than ten idle minutes.
const SEEDS: u64 = 8;

/// How long clients are idle: enough for all sessions to expire, even by the slowest clock.
const IDLE_DURATION: Duration = Duration::from_nanos(SESSION_TTL / 10 * 18);

/// How long clients run again before faults resume.
const WARM_UP: Duration = Duration::from_secs(1);

/// The extra time allowed for the first session to open, because a slow disk may take more than a
/// second per sync.
const OPENED_WITHIN: Duration = Duration::from_secs(5);

/// Runs the scenario, and returns how many sessions were opened between the clients' return and the
/// next faults.
fn idle_and_resume(seed: u64, trace: &Trace) -> u64 {
    let mut params = Params::draw(&mut Random::new(seed));
    params.large_value_every = None;
    let mut world = World::new(seed, params, trace);
    world.run_faults();
    world.heal();
    world.clients.stop_all();
    world.stop_actors();
    world.run_for(IDLE_DURATION);
    let before = world.checks.validity.sessions();
    for client in 0..world.params.clients {
        world.add_client(client);
    }
    let warm_up_end = world.now() + WARM_UP;
    world.run_for(WARM_UP);
    let has_opened = |world: &mut World| world.checks.validity.sessions() > before;
    if !has_opened(&mut world) {
        world.run(warm_up_end + OPENED_WITHIN, has_opened);
    }
    let opened = world.checks.validity.sessions() - before;
    // Inject faults again while the new sessions are in use, and then run the final checks.
    world.faults_enabled = true;
    world.schedule(0, Action::Fault);
    world.run_faults();
    world.heal_and_check();
    opened
}

/// After the idle period, nodes must open new sessions, and the history must pass all checks.
pub fn sessions_that_ended_by_age_are_opened_again(runner: &Runner) {
    let opened = runner.for_each_seed(SEEDS, idle_and_resume);
    println!("sessions opened after {IDLE_DURATION:?} without requests, in each seed: {opened:?}");
    assert!(opened.iter().all(|opened| *opened > 0), "an expired session was reused");
}
