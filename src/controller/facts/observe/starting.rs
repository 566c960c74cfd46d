//! Reads a node's startup progress from its log file.
//!
//! A starting node does not respond to queries until it has loaded its write-ahead log and its
//! newest snapshot. Meanwhile it logs the completed percentage to `paxos.log`.

use paxos_ssh_interface::wire::start_lines::{READY, STARTS, STEPS};

/// The number of lines to read from the end of the log file. A starting node logs its progress
/// every ten seconds, so this covers about an hour.
pub(crate) const LINES: usize = 400;

/// The text to display before and after the percentage, for each startup step.
const SHOWN: [(&str, &str); 3] =
    [("", " read"), ("log read, snapshot ", " read"), ("log read, ", " applied")];

fn has_message(line: &str, message: &str) -> bool {
    line.contains(&format!(" {message} node="))
}

/// Returns whether a log line reports startup progress.
pub(crate) fn is_progress(line: &str) -> bool {
    STEPS.iter().any(|step| line.contains(&format!("{step}, ")))
}

/// Describes the progress of the node's latest startup. Returns `None` if the startup has finished
/// or does not appear in `lines`.
pub(crate) fn progress(lines: &[String]) -> Option<String> {
    let begun = lines.iter().rposition(|line| has_message(line, STARTS));
    // After a long startup, the `STARTS` message may be too far back in the file to be in `lines`.
    // In that case, begin at the first progress line.
    let since = &lines[begun.or_else(|| lines.iter().position(|line| is_progress(line)))?..];
    if since.iter().any(|line| has_message(line, READY)) {
        return None;
    }
    let describe = |line: &String| {
        STEPS.iter().zip(SHOWN).find_map(|(step, (before, after))| {
            let share = line.split_once(&format!("{step}, "))?.1.trim();
            Some(format!("starting, {before}{share}{after}"))
        })
    };
    let last = since.iter().rfind(|line| is_progress(line)).and_then(describe);
    Some(last.unwrap_or_else(|| "starting".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_line_of_the_last_start_counts() {
        let lines = |texts: &[&str]| -> Vec<String> {
            texts
                .iter()
                .map(|text| format!("2026-11-29T11:03:46Z  INFO cli::daemon: {text}"))
                .collect()
        };
        let begins = "starts node=n1 version=\"0.1.0\"";
        let ready = "ready node=n1 addresses=[]";
        let table: [(&[&str], Option<&str>); 8] = [
            (&[], None),
            (&["an election"], None),
            (&[begins], Some("starting")),
            (&[begins, ready, begins, "reading the log, 40 %"], Some("starting, 40 % read")),
            (&["reading the log, 80 %", "reading the log, 90 %"], Some("starting, 90 % read")),
            (
                &[begins, "reading the log, 90 %", "reading the snapshot, 20 %"],
                Some("starting, log read, snapshot 20 % read"),
            ),
            (
                &[begins, "reading the log, 90 %", "applying the log, 7 %"],
                Some("starting, log read, 7 % applied"),
            ),
            (&[begins, "reading the log, 90 %", ready, "an election"], None),
        ];
        for (texts, expected) in table {
            assert_eq!(progress(&lines(texts)).as_deref(), expected, "{texts:?}");
        }
    }
}
