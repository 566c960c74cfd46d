//! The text of `paxos help` is compared with a file, which `UPDATE_GOLDEN=1` rewrites.

use paxos_ssh::wire::words::{grammar, help};

#[test]
fn the_manual_is_the_golden_one() {
    let mut manual = help::overview();
    for spec in grammar::VERBS {
        manual.push_str(&format!("\n=== paxos help {} ===\n{}", spec.name, help::about(spec)));
    }
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/help.txt");
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(path, &manual).unwrap();
    }
    let golden = std::fs::read_to_string(path).unwrap();
    assert_eq!(manual, golden, "set UPDATE_GOLDEN=1 and read the difference");
    let too_wide = manual.lines().find(|line| line.chars().count() > 100);
    assert_eq!(too_wide, None);
}
