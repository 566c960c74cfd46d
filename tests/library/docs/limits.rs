//! Checks `docs/reference/limits.md` against the constants in the code.

use super::read;
use paxos_ssh_controller::desired::files::LISTING_BYTES_MAX;
use paxos_ssh_core::paxos::ballot::PROPOSERS_PER_COUNTER;
use paxos_ssh_core::paxos::members::change::MEMBERS_MAX;
use paxos_ssh_core::store::command::{KEY_BYTES_MAX, LARGE_VALUE_BYTES_MAX, VALUE_BYTES_MAX};
use paxos_ssh_core::store::cost::{COMPARED_BYTES_MAX, COMPARED_ROWS_MAX, KEPT_BYTES_MAX};
use paxos_ssh_interface::command::words::logs::LOG_LINES_MAX;
use paxos_ssh_interface::command::words::request::{
    BATCH_WINDOW_MAX, ID_BYTES_MAX, LINE_BYTES_MAX, LIST_ANSWER_BYTES_MAX, LIST_LIMIT_MAX,
    TIMEOUT_MAX,
};
use paxos_ssh_interface::files::yaml;
use paxos_ssh_interface::internal::wire::check_words;
use paxos_ssh_interface::transport::settings::Settings;
use paxos_ssh_server::api::local::CONNECTIONS_MAX;

/// Formats a number with thousands separators, such as 1,048,576.
fn with_separators(number: usize) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[test]
fn the_documented_limits_match_the_code() {
    let page = read("docs/reference/limits.md");
    let ssh = Settings::default();
    for (row_name, limits) in [
        ("key", vec![KEY_BYTES_MAX]),
        // The public constant is the limit of old cluster versions.
        // The current limit is 1.5 times that.
        ("value", vec![VALUE_BYTES_MAX * 3 / 2]),
        (
            "compares of a transaction",
            vec![COMPARED_ROWS_MAX as usize, COMPARED_BYTES_MAX as usize],
        ),
        ("values that a transaction keeps", vec![KEPT_BYTES_MAX as usize]),
        ("`--request-id`, and `@ID` in a batch", vec![ID_BYTES_MAX]),
        ("line of a batch", vec![LINE_BYTES_MAX]),
        ("`batch --window`", vec![BATCH_WINDOW_MAX]),
        ("`list --limit`", vec![LIST_LIMIT_MAX as usize]),
        ("page of a `list` over HTTP", vec![LIST_ANSWER_BYTES_MAX]),
        ("`logs --lines`", vec![LOG_LINES_MAX]),
        ("`--timeout`", vec![TIMEOUT_MAX.as_secs() as usize / 3600]),
        ("connections", vec![ssh.connections_max]),
        ("logins at once", vec![ssh.unauthenticated_max, ssh.unauthenticated_per_source_max]),
        ("time for a login", vec![ssh.login_grace.as_secs() as usize]),
        ("keys tried in a login", vec![ssh.auth_attempts_max]),
        ("sessions at once on one connection", vec![ssh.channels_max]),
        ("programs on the local socket", vec![CONNECTIONS_MAX]),
        ("members", vec![MEMBERS_MAX]),
        ("proposers", vec![PROPOSERS_PER_COUNTER as usize]),
        ("file", vec![yaml::FILE_BYTES_MAX as usize]),
        (
            "listing of Ansible, or an inventory that is one INI or encrypted file",
            vec![LISTING_BYTES_MAX as usize],
        ),
        ("keys and values in one file", vec![yaml::NODES_MAX]),
        ("nesting of lists and mappings", vec![yaml::DEPTH_MAX]),
    ] {
        // The second cell of the row must contain each limit as a separate word.
        let start = format!("| {row_name} | ");
        let row = page.lines().find(|line| line.starts_with(&start));
        let cell = row.and_then(|row| row.split(" | ").nth(1)).unwrap_or_default();
        for limit in limits {
            let words = cell.split([' ', ';']).map(|word| word.trim_end_matches(','));
            assert!(
                words.into_iter().any(|word| word == with_separators(limit)),
                "{row_name}: {limit}"
            );
        }
    }
}

#[test]
fn the_error_for_an_exceeded_limit_states_the_limit() {
    let error_for = |line: &str| {
        let words: Vec<Vec<u8>> = line.split(' ').map(|word| word.as_bytes().to_vec()).collect();
        let failure = check_words(&words).unwrap_err();
        format!("{} {}", failure.message, failure.hint)
    };
    for (line, limit) in [
        (format!("get {}", "k".repeat(KEY_BYTES_MAX + 1)), KEY_BYTES_MAX),
        (format!("put k {}", "v".repeat(LARGE_VALUE_BYTES_MAX + 1)), LARGE_VALUE_BYTES_MAX),
        (format!("put k v --request-id {}", "i".repeat(ID_BYTES_MAX + 1)), ID_BYTES_MAX),
        ("batch --window 1025".to_owned(), BATCH_WINDOW_MAX),
        ("list --limit 1000001".to_owned(), LIST_LIMIT_MAX as usize),
        ("logs --lines 32769".to_owned(), LOG_LINES_MAX),
        // The limit is one hour.
        ("status --timeout 2h".to_owned(), 1),
    ] {
        assert!(error_for(&line).contains(&limit.to_string()), "{limit}: {}", error_for(&line));
    }
}
