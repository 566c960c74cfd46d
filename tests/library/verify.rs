//! Runs the eight checks of `paxos-ctl verify` against a fake cluster. All must pass when the
//! cluster is healthy. When a node misbehaves, the matching checks must fail and identify that
//! node.
//!
//! Most tests use the proposers p1 to p3, the acceptors a1 to a3, the learners l1 and l2, and the
//! client c1. At first p1 leads. The checks make it resign, and p2 takes over. `Check::NoLeader`
//! verifies that requests wait, instead of failing, while there is no leader.

mod fake_cluster;

use fake_cluster::{FakeCluster, Fault, membership, separate_roles};
use paxos_ssh_controller::facts::observe::membership::Membership;
use paxos_ssh_controller::tools::verify::verdict::{Check, Verdict, report};
use paxos_ssh_controller::tools::verify::{Interrupted, Pace, verify};
use std::collections::BTreeSet;
use std::time::Duration;

/// The fake nodes respond immediately, so no check needs to wait. `watch` is long enough to poll
/// the leader at least three times.
const PACE: Pace =
    Pace { leader: Duration::ZERO, settle: Duration::ZERO, watch: Duration::from_millis(400) };

#[derive(PartialEq)]
enum Mode {
    Active,
    Passive,
}

/// Runs `paxos-ctl verify` with the run id 1, so that its keys start with `_verify/1/`.
fn verify_cluster(cluster: &FakeCluster, mode: Mode) -> Result<Vec<Verdict>, Interrupted> {
    verify(cluster, &cluster.membership, "1", mode == Mode::Passive, PACE)
}

/// Runs all checks, including those that make the leader resign.
fn run_checks(membership: Membership, fault: Fault) -> (Vec<Verdict>, FakeCluster) {
    let cluster = FakeCluster::new(membership, fault);
    (verify_cluster(&cluster, Mode::Active).expect("the run is not interrupted"), cluster)
}

/// Runs the checks that leave the leader alone.
fn run_passive_checks(cluster: &FakeCluster) -> Vec<Verdict> {
    verify_cluster(cluster, Mode::Passive).expect("the run is not interrupted")
}

fn failed_checks(results: &[Verdict]) -> BTreeSet<&'static str> {
    results.iter().filter(|result| !result.pass).map(|result| result.check).collect()
}

#[track_caller]
fn assert_all_pass(results: &[Verdict]) {
    assert!(failed_checks(results).is_empty(), "{}", report(results));
    let names: Vec<&str> = results.iter().map(|result| result.check).collect();
    assert_eq!(names, Check::ALL.map(Check::name));
    assert!(results.iter().all(|result| !result.evidence.is_empty()));
}

/// Asserts that this fault makes exactly the expected checks fail. Each check comes with fragments
/// of text, which must all appear in one of the problems that the check reports.
#[track_caller]
fn assert_detected(fault: Fault, expected: &[(Check, &[&str])]) {
    assert_detected_in(separate_roles(), fault, expected);
}

/// Like `assert_detected`, for the given members. Returns the commands that the cluster received.
#[track_caller]
fn assert_detected_in(
    membership: Membership,
    fault: Fault,
    expected: &[(Check, &[&str])],
) -> Vec<String> {
    let (results, cluster) = run_checks(membership, fault);
    let expected_checks: BTreeSet<&str> = expected.iter().map(|(check, _)| check.name()).collect();
    assert_eq!(failed_checks(&results), expected_checks, "{fault:?}\n{}", report(&results));
    for (check, fragments) in expected {
        let result = results.iter().find(|result| result.check == check.name()).unwrap();
        let mut problems = result.evidence.iter().filter(|line| line.starts_with("wrong: "));
        let is_reported =
            problems.any(|line| fragments.iter().all(|fragment| line.contains(fragment)));
        assert!(is_reported, "{fault:?}: {fragments:?}\n{}", report(&results));
    }
    cluster.state.take().commands
}

#[test]
fn a_healthy_cluster_with_separate_roles_passes_and_keeps_no_test_keys() {
    let (results, cluster) = run_checks(separate_roles(), Fault::None);
    assert_all_pass(&results);
    assert!(results.iter().all(|result| !result.skipped));
    let state = cluster.state.borrow();
    assert!(state.values.is_empty(), "all keys are deleted: {:?}", state.values);
    let puts = state.commands.iter().filter(|command| command.contains(" put "));
    assert!(puts.clone().count() > 4 && puts.clone().all(|put| put.contains(" put _verify/1/")));
    assert!(state.commands.iter().any(|command| command.contains("leader resign")));
}

#[test]
fn a_healthy_cluster_whose_nodes_have_all_roles_passes() {
    let all = membership(&[("p1", "pal"), ("p2", "pal"), ("p3", "pal")]);
    assert_all_pass(&run_checks(all, Fault::None).0);
}

#[test]
fn a_single_node_passes_and_is_not_asked_to_resign() {
    let (results, cluster) = run_checks(membership(&[("p1", "pal")]), Fault::None);
    assert_all_pass(&results);
    assert!(!cluster.state.borrow().commands.iter().any(|command| command.contains("resign")));
    let no_leader = results.iter().find(|result| result.check == "no-leader").unwrap();
    assert!(no_leader.evidence[0].contains("p1 is the only proposer"), "{:?}", no_leader.evidence);
}

#[test]
fn a_passive_run_skips_the_checks_that_change_the_leader() {
    let cluster = FakeCluster::new(separate_roles(), Fault::None);
    let results = run_passive_checks(&cluster);
    assert_all_pass(&results);
    let skipped: Vec<&str> =
        results.iter().filter(|result| result.skipped).map(|result| result.check).collect();
    assert_eq!(skipped, ["no-leader", "election"]);
    assert!(!cluster.state.borrow().commands.iter().any(|command| command.contains("resign")));
    let json = serde_json::to_value(&results).unwrap();
    assert_eq!(json[0]["check"], "proposer-reachable");
    assert_eq!(json[0].get("skipped"), None);
    assert_eq!(json[2]["skipped"], true);
    assert!(report(&results).ends_with("\n6 passed, 0 failed, 2 skipped\n"));
}

#[test]
fn a_proposer_that_denies_access_to_its_logs_is_reported() {
    let expected: &[(Check, &[&str])] = &[
        (Check::ProposerReachable, &["p3", "paxos logs", "may not (denied)"]),
        (Check::Election, &["p3", "cannot read its recorded events"]),
    ];
    assert_detected(Fault::DeniesLogs("p3"), expected);
}

#[test]
fn an_unresponsive_proposer_is_reported_by_every_check_that_queries_it() {
    let expected: &[(Check, &[&str])] = &[
        (Check::ProposerReachable, &["p3", "status", "did not respond"]),
        (Check::ClientRequest, &["p3", "put", "no response"]),
        (Check::NoLeader, &["p3", "got no response"]),
        (Check::Election, &["p3"]),
    ];
    assert_detected(Fault::Unresponsive("p3"), expected);
}

#[test]
fn a_rejected_write_or_a_stale_read_is_reported() {
    assert_detected(
        Fault::RejectsRequests("p3"),
        &[(Check::ClientRequest, &["p3", "put", "exit 69"])],
    );
    assert_detected(
        Fault::ReturnsStaleValues("p3"),
        &[(Check::ClientRequest, &["p3", "old instead of"])],
    );
}

#[test]
fn requests_that_fail_during_a_leader_change_are_reported() {
    let check = Check::NoLeader;
    assert_detected(Fault::RespondsNotTheLeader("p3"), &[(check, &["p3", "Not the leader"])]);
    assert_detected(
        Fault::FailsDuringTransfer("l1"),
        &[(check, &["l1", "was refused", "no_quorum"])],
    );
    assert_detected(Fault::HangsDuringTransfer("c1"), &[(check, &["c1", "got no response"])]);
    assert_detected(
        Fault::Unreachable("c1"),
        &[(check, &["c1", "no request could be sent", "refused"])],
    );
}

#[test]
fn a_leader_change_with_no_request_in_flight_is_retried_and_then_reported() {
    let problem: &[&str] = &["no request was in flight"];
    let commands = assert_detected_in(
        separate_roles(),
        Fault::NoRequestInFlight,
        &[(Check::NoLeader, problem)],
    );
    let resigned = commands.iter().filter(|command| command.contains("resign"));
    assert_eq!(resigned.count(), 8, "the check repeats the resignation");
}

#[test]
fn the_leader_is_not_asked_to_resign_if_no_other_could_be_elected() {
    let problem: &[&str] = &["p1 was not asked to resign", "reaches 1 of 3", "promises from 2"];
    let expected = [(Check::NoLeader, problem), (Check::Election, problem)];
    let commands = assert_detected_in(separate_roles(), Fault::TooFewReachable, &expected);
    assert!(!commands.iter().any(|command| command.contains("resign")));
}

#[test]
fn a_leader_that_is_elected_again_after_resigning_is_reported() {
    let expected: &[(Check, &[&str])] = &[
        (Check::NoLeader, &["p1 was asked to resign, but is still the leader"]),
        (Check::Election, &["p1 resigned and won again"]),
    ];
    assert_detected(Fault::LeaderReelected, expected);
}

#[test]
fn a_resignation_without_a_successor_fails_every_check_that_needs_a_leader() {
    let no_leader_reported: &[&str] = &["p1, p2, p3: none of them reports a leader"];
    let expected: &[(Check, &[&str])] = &[
        (Check::NoLeader, &["p1 resigned, and there has been no leader since"]),
        (Check::Election, &["reports no node as the leader"]),
        (Check::ProposerAcceptor, no_leader_reported),
        (Check::LeaderKnows, no_leader_reported),
        (Check::AcceptorReceives, no_leader_reported),
        (Check::AcceptorLearner, no_leader_reported),
    ];
    assert_detected(Fault::NoSuccessor, expected);
}

#[test]
fn differences_from_the_inventory_are_reported() {
    let check = Check::ProposerReachable;
    let quorum: &[&str] = &["p1: its phase 1 quorum is 3 acceptors; the inventory says 2"];
    assert_detected(Fault::LargerQuorums, &[(check, quorum)]);
    let roles: &[&str] = &["p1: l1 is proposer, acceptor, learner; the inventory says learner"];
    assert_detected(Fault::ExtraRoles("l1"), &[(check, roles)]);
    assert_detected(
        Fault::MissingMember("c1"),
        &[(check, &["p1: c1 is in the inventory, but is not a member"])],
    );
    assert_detected(
        Fault::UnlistedMember,
        &[(check, &["p1: x4 is a member, but is not in the inventory"])],
    );
}

#[test]
fn the_vote_of_the_leader_counts_only_if_it_was_recorded() {
    let two = || membership(&[("p1", "pal"), ("p2", "pal")]);
    assert_all_pass(&run_checks(two(), Fault::None).0);
    let expected: &[(Check, &[&str])] = &[
        (Check::Election, &["p2", "promises from p1; 2 are needed"]),
        (Check::ProposerAcceptor, &["p2 leads and votes, and recorded no Promise of its own"]),
        (Check::AcceptorReceives, &["p2", "accepted nothing"]),
        (Check::AcceptorLearner, &["was accepted by p1; 2 are needed"]),
    ];
    assert_detected_in(two(), Fault::LeaderVoteNotRecorded, expected);
}

#[test]
fn an_acceptor_that_is_never_asked_to_vote_is_reported() {
    let expected: &[(Check, &[&str])] = &[
        (Check::ProposerAcceptor, &["p2 sent Accept to a3", "not seen"]),
        (Check::AcceptorReceives, &["a3", "no Prepare or Accept"]),
    ];
    assert_detected(Fault::ReceivesOnlyChosen("a3"), expected);
}

#[test]
fn a_value_that_no_quorum_accepted_is_reported() {
    let expected: &[(Check, &[&str])] = &[
        (Check::ProposerAcceptor, &["a2 sent no Accepted to p2"]),
        (Check::AcceptorLearner, &["accepted by a1; 2 are needed"]),
    ];
    assert_detected(Fault::OnlyOneAccepts, expected);
}

#[test]
fn an_election_whose_winner_recorded_no_win_is_reported() {
    let expected: &[(Check, &[&str])] = &[
        (Check::Election, &["p1, p2, p3: none recorded becoming the leader"]),
        (Check::ProposerAcceptor, &["p2: won the latest election"]),
    ];
    assert_detected(Fault::WinNotRecorded, expected);
}

#[test]
fn a_passive_run_passes_without_a_recorded_election() {
    let results = run_passive_checks(&FakeCluster::new(separate_roles(), Fault::WinNotRecorded));
    assert_all_pass(&results);
    let phases = results.iter().find(|result| result.check == "proposer-acceptor").unwrap();
    assert!(phases.evidence[0].starts_with("phase 1: not seen"), "{:?}", phases.evidence);
}

#[test]
fn concurrent_writes_by_other_clients_fail_no_check() {
    assert_all_pass(&run_checks(separate_roles(), Fault::ConcurrentWrites).0);
}

#[test]
fn an_interrupted_run_returns_no_results_and_deletes_its_keys() {
    let mut cluster = FakeCluster::new(separate_roles(), Fault::None);
    cluster.interrupt_after = 20;
    let outcome = verify_cluster(&cluster, Mode::Active);
    assert_eq!(outcome, Err(Interrupted("_verify/1/".to_owned())));
    let state = cluster.state.borrow();
    assert!(state.values.is_empty(), "all keys are deleted: {:?}", state.values);
    assert!(!state.commands.iter().any(|command| command.contains("resign")));
}

#[test]
fn keys_left_by_an_earlier_run_are_deleted() {
    let cluster = FakeCluster::new(separate_roles(), Fault::None);
    // Only the first of these keys has a name that `verify` generates.
    for key in ["_verify/0/probe/p1", "theirs", "_verify/a b"] {
        cluster.state.borrow_mut().values.insert(key.to_owned(), "x".to_owned());
    }
    assert_all_pass(&run_passive_checks(&cluster));
    let state = cluster.state.borrow();
    assert_eq!(state.values.keys().collect::<Vec<_>>(), ["_verify/a b", "theirs"]);
}

#[test]
fn a_leader_that_does_not_resign_is_reported() {
    let expected: &[(Check, &[&str])] = &[
        (Check::NoLeader, &["p1", "is still the leader"]),
        (Check::Election, &["p1, p2, p3: none recorded becoming the leader"]),
    ];
    assert_detected(Fault::IgnoresResign, expected);
}

#[test]
fn an_election_that_breaks_the_protocol_is_reported() {
    let check = Check::Election;
    let too_few_promises: &[&str] = &["p2", "promises from a1", "2 are needed"];
    let phases: &[&str] = &["a3 sent Promise to p2"];
    let expected = [(check, too_few_promises), (Check::ProposerAcceptor, phases)];
    assert_detected(Fault::LeadsWithoutQuorum, &expected);
    assert_detected(Fault::SecondLeader("p3"), &[(check, &["several", "p2", "p3"])]);
    assert_detected(Fault::CampaignsWithoutBackoff("p3"), &[(check, &["p3", "did not back off"])]);
    assert_detected(
        Fault::ReportsWrongLeader("a2", "p3"),
        &[(check, &["a2", "reports p3 as the leader", "p2 won"])],
    );
}

#[test]
fn an_unstable_leadership_is_reported() {
    let check = Check::LeaderKnows;
    assert_detected(Fault::LeaderReportsFollower, &[(check, &["p2", "follower"])]);
    assert_detected(Fault::LeaderCampaigns, &[(check, &["p2", "elections_started went from"])]);
    assert_detected(Fault::Campaigns("p3"), &[(check, &["p3", "elections_started went from"])]);
    assert_detected(
        Fault::CampaignsWithFlakyMetrics("p3"),
        &[(check, &["p3", "elections_started went from"])],
    );
}

#[test]
fn messages_lost_to_or_from_an_acceptor_are_reported() {
    let expected: &[(Check, &[&str])] = &[
        (Check::ProposerAcceptor, &["p2 sent Accept to a3", "not seen"]),
        (Check::AcceptorReceives, &["a3", "no Prepare or Accept"]),
    ];
    assert_detected(Fault::ReceivesNothing("a3"), expected);
    assert_detected(
        Fault::ResponsesLost("a3"),
        &[(Check::ProposerAcceptor, &["a3 sent Accepted to p2", "not seen"])],
    );
}

#[test]
fn an_unresponsive_acceptor_is_reported_by_every_check_that_queries_it() {
    let expected: &[(Check, &[&str])] = &[
        (Check::NoLeader, &["a3"]),
        (Check::Election, &["a3"]),
        (Check::ProposerAcceptor, &["a3"]),
        (Check::AcceptorReceives, &["a3"]),
    ];
    assert_detected(Fault::Unresponsive("a3"), expected);
}

#[test]
fn a_learner_that_does_not_learn_apply_or_store_a_value_is_reported() {
    let check = Check::AcceptorLearner;
    assert_detected(Fault::LearnsNothing("l2"), &[(check, &["l2", "did not learn slot"])]);
    assert_detected(Fault::DoesNotApply("l2"), &[(check, &["l2", "applied up to slot"])]);
    assert_detected(Fault::StoresWrongValue("l2"), &[(check, &["l2", "other instead of"])]);
}
