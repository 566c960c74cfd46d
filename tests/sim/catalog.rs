//! The list of all simulator scenarios and tests. To add a scenario, write a function and list it
//! here.
//!
//! The simulator has its own `main`, so `#[test]` does not work in it. The command line and `cargo
//! test` both find the functions through these lists.

use crate::runner::Runner;
use crate::scenarios::{elections, health, histories, links, members, requests, sites, storage};
use crate::{checks, command_line, harness, passed_seeds, runner, world};

/// A test function and its module path. The function panics on failure.
pub struct Named<F> {
    pub name: &'static str,
    pub run: F,
}

/// A test that runs one simulation per seed.
pub type Scenario = Named<fn(&Runner)>;

macro_rules! named {
    ($($first:ident $(:: $rest:ident)*,)*) => {
        &[$(Named {
            name: concat!(stringify!($first) $(, "::", stringify!($rest))*),
            run: $first $(:: $rest)*,
        }),*]
    };
}

/// The scenarios that `cargo test` runs. The first is the default.
pub const SCENARIOS: &[Scenario] = named![
    histories::safe_under_faults_and_live_after_healing,
    histories::one_seed_is_one_history,
    histories::recording_events_does_not_change_a_history,
    histories::damage_to_every_copy_is_noticed,
    histories::a_proposer_that_runs_twice_is_safe_and_noticed,
    histories::learners_come_and_go,
    histories::large_stores_make_room,
    histories::an_election_among_five_settles_quickly,
    elections::bad_hub::a_hub_with_a_bad_disk_keeps_serving,
    elections::connectivity::partial_connectivity_is_recovered_from,
    elections::far_apart::nodes_far_apart_elect_their_first_leader,
    elections::full_votes::an_acceptor_full_of_votes_votes_for_them_again,
    elections::idle_clients::a_quiet_leader_and_quiet_clients_are_not_lost,
    elections::last_quorum::exactly_a_quorum_elects_quickly,
    elections::slow_disk::a_slow_disk_delays_an_election_but_does_not_prevent_it,
    elections::slow_disk::syncs_of_a_second_delay_a_write_by_five_at_most,
    elections::slow_disk::requests_for_a_session_do_not_fill_a_slow_log,
    elections::storms::elections_do_not_storm,
    health::partial_failures::a_leader_behind_a_full_router_queue_gives_way,
    health::partial_failures::a_slow_leader_repeats_its_transfer_and_is_reported,
    health::partial_failures::each_fault_is_survived_and_reported,
    health::loads::a_large_write_on_thin_lines_is_forwarded_once,
    health::loads::a_renewal_takes_a_few_syncs_under_overload,
    health::loads::a_renewal_waits_for_few_values_on_a_full_line,
    health::loads::the_largest_values_on_thin_lines_cost_no_leader,
    health::loads::disks_that_all_become_slow_cost_no_leader,
    health::loads::a_slow_source_of_entries_is_replaced,
    health::loads::the_leader_reports_a_store_that_is_behind_its_log,
    health::probes::slow_writes_are_reported_for_every_role,
    health::probes::probes_write_nothing_in_an_idle_cluster,
    health::probes::a_learner_probes_only_after_its_health_was_requested,
    health::stalled_leader::a_leader_that_chooses_nothing_reports_that_it_does_not_serve,
    health::generated::generated_faults,
    links::laggard::a_lagging_node_catches_up_while_others_write,
    links::laggard::a_node_that_has_caught_up_keeps_up,
    links::large_packets::a_lane_that_delivers_nothing_is_reported,
    links::large_packets::a_stalled_node_refuses_polls_only_while_another_serves,
    links::large_packets::a_leader_that_gets_nothing_chosen_gives_way,
    links::large_packets::large_writes_go_around_a_lane_that_delivers_nothing,
    links::large_packets::a_stuck_leader_is_replaced_although_all_lanes_are_stalled,
    links::lossy_links::lost_messages_do_not_slow_a_leader_down,
    links::slow_links::large_values_fill_a_narrow_line_and_cost_no_leader,
    links::thin_line::each_value_crosses_a_thin_line_about_once,
    links::thin_line::a_campaign_waits_for_a_large_promise,
    members::addresses::no_change_of_an_address_takes_the_quorum_away,
    members::adopted_votes::adopted_votes_exceed_the_limit_only_until_the_node_has_caught_up,
    members::amnesia::an_acceptor_that_is_far_behind_is_fenced_too,
    members::amnesia::an_old_log_is_fenced,
    members::amnesia::an_old_log_of_the_leader_is_fenced,
    members::amnesia::an_old_log_that_voted_meanwhile_is_fenced,
    members::changes::changes_of_members_meet_other_changes_leaders_and_reads,
    members::restores::a_copy_waits_for_the_witness_and_adopts_its_state,
    members::restores::a_copy_waits_again_if_its_new_identity_is_lost,
    members::restores::a_rebooted_node_waits_for_a_witness_that_returns_soon,
    members::restores::a_missing_host_delays_a_boot_and_blocks_a_copy,
    members::restores::a_quorum_that_was_forming_cannot_complete_with_a_lost_vote,
    members::restores::only_one_of_two_histories_is_served,
    members::restores::a_copy_from_before_the_cluster_grew_serves_nothing_old,
    members::restores::a_long_absence_is_no_second_history,
    members::survivors::entries_that_a_survivor_knows_as_chosen_stay_chosen,
    members::survivors::survivors_of_too_few_losses_hold_every_acknowledged_write,
    members::voters::votes_count_while_voters_come_and_go,
    requests::change_log::the_list_of_changes_does_not_depend_on_the_steps,
    requests::coordination::an_outage_takes_little_from_a_lease,
    requests::coordination::ten_elections_do_not_reset_a_lease,
    requests::coordination::the_store_agrees_with_a_naive_model,
    requests::coordination::undo_races_with_writers_and_overwrites_none,
    requests::expiry::sessions_that_ended_by_age_are_opened_again,
    requests::lost_proposal::a_read_does_not_wait_for_a_slot_that_was_lost,
    requests::lost_proposal::a_write_with_a_request_id_is_not_proposed_late,
    requests::old_writes::a_write_of_an_old_leader_does_not_replace_a_newer_one,
    requests::overload::writes_that_cannot_be_served_in_time_are_refused,
    requests::overload::the_leader_proposes_no_write_whose_client_has_given_up,
    requests::overload::an_overloaded_leader_answers_in_time_although_clocks_drift,
    requests::overload::large_writes_do_not_hold_up_a_change_of_the_members,
    requests::overload::a_follower_that_is_slower_than_the_writes_is_reported,
    requests::overload::a_store_that_is_behind_its_log_is_reported,
    requests::late_writes::a_write_is_applied_once_wherever_a_copy_waits,
    requests::late_writes::a_large_store_is_tested_with_a_dropped_id_too,
    requests::late_writes::new_writes_are_served_after_an_outage_and_after_idling,
    requests::replicated_time::a_new_leader_continues_from_the_stamps_that_phase_1_finds,
    requests::replicated_time::restarts_neither_lose_replicated_time_nor_make_it_jump,
    requests::replicated_time::replicated_time_keeps_up_with_real_time,
    requests::raise::a_new_cluster_raises_itself_despite_crashes,
    requests::request_ids::a_retry_after_many_other_ids_is_not_executed_again,
    requests::worst_client::the_worst_client_costs_no_lease_and_no_leader,
    requests::worst_client::a_long_slot_counts_as_an_outage_for_leases,
    requests::worst_client::a_renewal_is_proposed_between_two_long_slots,
    requests::worst_client::abandoned_writes_do_not_pile_up,
    requests::worst_client::a_burst_of_costly_writes_delays_others_little,
    sites::placement::the_leader_leaves_the_worst_site_after_a_minute,
    sites::placement::the_leader_follows_the_requests_once_in_ten_minutes,
    sites::placement::without_a_lasting_gain_the_leader_stays_for_half_an_hour,
    sites::placement::a_leader_that_an_operator_named_stays_until_the_next_election,
    sites::placement::settings_keep_the_leader_or_bring_it_to_a_zone,
    sites::placement::a_leader_that_resigns_picks_the_best_placed_node,
    sites::placement::the_leader_returns_to_a_node_that_gave_way_only_when_its_line_is_good,
    sites::placement::a_burst_of_requests_moves_no_leader,
    sites::placement::slow_tails_can_prevent_a_move_but_cannot_cause_one,
    sites::placement::a_move_that_slows_requests_is_reverted_and_not_repeated,
    sites::placement::the_leader_moves_towards_clients_that_it_has_no_link_to,
    sites::placement::writes_at_a_learner_beside_a_voter_move_no_leader,
    sites::round_trips::a_write_takes_one_round_trip_where_two_votes_are_a_quorum,
    sites::round_trips::a_relay_costs_one_hop_each_way,
    sites::round_trips::a_read_sees_a_write_that_the_leader_does_not_know_chosen,
    sites::round_trips::followers_learn_first_among_random_faults,
    storage::damaged_memory::damaged_memory_never_outvotes_a_sound_store,
    storage::follower_disks::the_leader_reports_a_follower_whose_disk_hangs,
    storage::log_reads::a_leader_whose_disk_hangs_goes_on_ticking,
    storage::no_room::nodes_without_room_for_a_snapshot_take_deletions,
    storage::snapshot_installs::a_node_goes_on_from_a_snapshot_of_a_peer,
    storage::store_limit::request_ids_stay_within_their_budget_and_keep_no_data_out,
    storage::stores::a_witness_drops_entries_only_when_two_stores_hold_them,
    storage::stores::a_witness_without_room_drops_entries_and_raises_an_alarm,
    storage::stores::a_learner_leaves_only_when_enough_others_hold_its_data,
    storage::stores::a_disputed_snapshot_is_not_copied_and_restarts_end_no_dispute,
    storage::stores::a_sound_store_catches_up_from_the_log_during_a_dispute,
    storage::stores::a_learner_far_behind_catches_up_during_a_dispute,
    storage::stores::a_learner_gets_a_snapshot_from_a_store_that_joined_later,
    storage::stores::a_copied_store_is_no_second_opinion,
    storage::stores::damaged_stores_are_found_within_an_hour,
    storage::stores::a_snapshot_takes_the_place_of_an_unreadable_entry,
    storage::stores::damaged_files_are_found_and_replaced_before_the_next_start,
    storage::stores::a_node_with_a_damaged_snapshot_starts_and_votes,
];

/// Tests that take no seeds. Most of them test the simulator itself. Only `cargo test` runs them.
pub const TESTS: &[Named<fn()>] = named![
    elections::connectivity::the_leader_keeps_its_quorum_only_with_three_nodes,
    requests::bounds::leadership_transfer_requests_do_not_pile_up,
    requests::change_log::a_change_is_known_although_it_was_compacted_in_the_same_step,
    elections::transfers::a_transfer_succeeds_when_a_link_comes_up_after_the_request,
    elections::transfers::an_old_request_does_not_undo_a_newer_transfer,
    storage::store_limit::a_refused_request_id_keeps_its_deadline,
    storage::store_limit::the_leader_holds_back_the_ids_of_a_node_without_a_store,
    checks::snapshots::only_a_sender_may_skip_snapshots_and_only_four,
    checks::linearizable::tests::a_stale_read_has_no_order,
    checks::linearizable::tests::overlapping_operations_may_have_either_order_but_only_one,
    checks::linearizable::tests::a_write_of_unknown_outcome_applies_late_or_never_and_at_most_once,
    checks::linearizable::tests::results_of_conditions_and_deletes_must_match_the_value,
    checks::linearizable::tests::many_unknown_writes_do_not_make_the_search_long,
    world::network::partitions::tests::each_partition_keeps_the_intended_links,
    world::tcp::tests::a_lost_packet_blocks_later_packets_until_the_path_recovers,
    health::generated::regressions::borderline_outages_are_reported,
    health::generated::regressions::outages_are_reported_after_timeouts_of_writes,
    health::generated::regressions::a_relayed_node_fetches_what_it_missed,
    health::generated::regressions::a_leader_without_a_disk_and_a_link_steps_down,
    health::generated::regressions::a_leader_that_hears_no_successor_steps_down,
    health::generated::regressions::a_candidate_does_not_wait_for_slots_that_it_cannot_fetch,
    health::generated::regressions::a_congested_leader_is_not_elected_again,
    health::generated::regressions::a_follower_catches_up_soon_after_packet_loss_ends,
    health::generated::regressions::a_hung_disk_is_reported_without_a_vote,
    health::generated::regressions::slow_recoveries_break_no_other_rule,
    health::generated::plan_tests::every_dimension_is_drawn,
    health::generated::plan_tests::one_seed_is_one_plan_and_one_history,
    health::generated::plan_tests::damage_and_load_stay_within_their_limits,
    health::generated::plan_tests::the_margin_follows_from_quorums_roles_and_links,
    health::generated::plan_tests::service_is_required_only_where_a_quorum_certainly_works,
    health::generated::plan_tests::most_plans_with_a_fault_require_service,
    health::generated::checker_tests::each_kind_of_violation_is_detected,
    health::generated::checker_tests::truthful_reports_and_excused_alarms_pass,
    health::generated::checker_tests::an_excused_outage_may_end_with_a_failover,
    health::generated::checker_tests::the_plan_stands_in_for_a_missing_observation_of_batches,
    health::generated::checker_tests::an_incomplete_history_is_refused,
    health::generated::checker_tests::requests_must_not_fail_without_a_fault,
    health::generated::checker_tests::a_node_that_serves_reads_must_be_ready,
    health::generated::checker_tests::a_node_must_not_lag_for_ever_without_a_fault,
    health::generated::checker_tests::a_harmless_fault_must_not_cause_a_storm_of_elections,
    health::generated::checker_tests::a_node_whose_writes_all_fail_at_once_must_not_be_healthy,
    health::generated::checker_tests::no_interface_may_claim_service_while_no_request_succeeds,
    health::generated::checker_tests::the_controller_must_agree_with_the_nodes,
    health::generated::client_check_tests::a_client_must_succeed_if_a_failover_is_enough,
    health::generated::client_check_tests::a_client_must_wait_for_a_slow_response,
    health::generated::client_check_tests::a_cut_excuses_a_lost_lock_and_a_restart_only_a_request,
    health::generated::client_check_tests::a_stale_stream_must_move_or_report_it,
    health::generated::client_check_tests::a_stream_must_deliver_each_event_once,
    command_line::tests::seeds_are_a_range_or_a_count,
    command_line::tests::wrong_input_is_refused,
    passed_seeds::tests::ranges_count_only_for_their_build_and_scenario,
    runner::tests::keep_going_reports_every_failing_seed,
    harness::no_test_is_hidden_behind_an_attribute,
];

/// Returns the scenario called `name`, or else the only scenario whose name contains `name`.
pub fn scenario(name: &str) -> Result<&'static Scenario, String> {
    let matching: Vec<&Scenario> =
        SCENARIOS.iter().filter(|scenario| scenario.name.contains(name)).collect();
    if let Some(exact) = matching.iter().find(|scenario| scenario.name == name) {
        return Ok(exact);
    }
    match matching[..] {
        [only] => Ok(only),
        [] => Err("no scenario has that in its name; --list shows them".to_owned()),
        _ => {
            let names: Vec<&str> = matching.iter().map(|scenario| scenario.name).collect();
            Err(format!("several scenarios match; choose one:\n  {}", names.join("\n  ")))
        }
    }
}
