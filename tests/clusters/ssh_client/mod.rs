//! Tests what an operator can do with only the standard OpenSSH client.
//!
//! Deploying a cluster is expensive, so one test runs the checks of all submodules on the same
//! cluster. The checks that freeze or kill nodes run last.

mod authentication;
mod channels;
mod commands;
mod metrics;
mod protocol_events;
mod status;
mod terminal;

use crate::{permit, stable_leader};
use std::panic::{AssertUnwindSafe, catch_unwind};
use support::Cluster;

/// Builds an array that pairs each function with its name.
macro_rules! with_names {
    ($($check:path,)*) => { [$((stringify!($check), $check as fn(&Cluster))),*] };
}

#[test]
#[ignore = "long, so .ci/run runs it; see the tests of three nodes"]
fn the_standard_ssh_client_is_enough_to_use_a_cluster() {
    let _permit = permit::ordinary();
    let cluster = stable_leader::three_nodes();
    let checks = with_names![
        status::all_nodes_are_healthy_and_agree_on_the_leader,
        commands::a_write_is_visible_on_every_node,
        commands::a_retry_on_another_node_returns_the_original_result,
        commands::the_length_of_a_request_id_is_limited,
        commands::values_from_standard_input_keep_every_byte,
        commands::oversized_keys_and_values_are_refused,
        commands::invalid_commands_change_nothing,
        commands::a_login_without_a_command_prints_help,
        terminal::a_typed_value_is_echoed_and_stored,
        terminal::ctrl_c_cancels_a_command,
        terminal::lines_end_in_crlf_only_on_a_terminal,
        channels::many_sessions_share_one_connection,
        authentication::a_key_in_an_agent_is_accepted,
        authentication::a_key_without_a_certificate_is_refused,
        authentication::a_certificate_of_another_ca_is_refused,
        channels::local_port_forwarding_is_refused,
        channels::remote_port_forwarding_is_refused,
        channels::a_forwarded_agent_is_never_used,
        channels::an_unknown_subsystem_is_refused,
        metrics::metrics_reflect_requests_and_a_leadership_transfer,
        status::the_log_identifies_peers_by_name,
        protocol_events::the_protocol_log_shows_the_messages_of_a_write,
        protocol_events::a_trace_shows_how_a_slot_was_chosen,
        protocol_events::the_controller_merges_and_follows_the_logs_of_all_nodes,
        status::frozen_peers_are_reported_as_unreachable,
        metrics::metrics_reflect_a_failover,
    ];
    let mut failed = Vec::new();
    for (name, check) in checks {
        // Run the remaining checks even if this one fails.
        if catch_unwind(AssertUnwindSafe(|| check(&cluster))).is_err() {
            failed.push(name);
        }
    }
    assert!(failed.is_empty(), "these checks failed, see above: {failed:?}");
}
