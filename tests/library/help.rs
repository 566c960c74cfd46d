//! Compares the text of `paxos help` with `tests/golden/help.txt`. Set `UPDATE_GOLDEN=1` to rewrite
//! that file.

use paxos_ssh_interface::command::words::{grammar, help};

#[test]
fn the_help_text_matches_the_golden_file() {
    let mut text = help::overview();
    for spec in grammar::VERBS {
        text.push_str(&format!("\n=== paxos help {} ===\n{}", spec.name, help::about(spec)));
    }
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/help.txt");
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(path, &text).unwrap();
    }
    let golden = std::fs::read_to_string(path).unwrap();
    assert_eq!(text, golden, "set UPDATE_GOLDEN=1 and review the diff");
    let too_wide = text.lines().find(|line| line.chars().count() > 100);
    assert_eq!(too_wide, None);
}
