//! Converts metrics from OpenMetrics to the older Prometheus text format.

use std::collections::BTreeMap;

/// Converts OpenMetrics text to the older Prometheus format, which node_exporter's textfile
/// collector reads.
///
/// That format has no `info` or `unknown` types. Its `# TYPE` and `# HELP` lines also use a
/// metric's full name, such as `requests_total`, where OpenMetrics has `requests`.
pub fn to_prometheus(page: &str) -> String {
    // For each metric, the suffix to append to its name in `# TYPE` and `# HELP` lines.
    let suffixes: BTreeMap<&str, &str> = page
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '))
        .filter_map(|(name, kind)| match kind {
            "counter" => Some((name, "_total")),
            "info" => Some((name, "_info")),
            _ => None,
        })
        .collect();
    let mut text = String::with_capacity(page.len());
    for line in page.lines() {
        let mut words = line.splitn(4, ' ');
        match (words.next(), words.next(), words.next(), words.next()) {
            (Some("#"), Some(about @ ("HELP" | "TYPE")), Some(name), Some(rest)) => {
                let suffix = suffixes.get(name).copied().unwrap_or_default();
                let rest = match (about, rest) {
                    ("TYPE", "info") => "gauge",
                    ("TYPE", "unknown") => "untyped",
                    _ => rest,
                };
                text.push_str(&format!("# {about} {name}{suffix} {rest}\n"));
            }
            // Drop the `# UNIT` and `# EOF` lines, which the older format does not have.
            (Some("#"), ..) => {}
            _ => {
                text.push_str(line);
                text.push('\n');
            }
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::super::metrics::Metrics;
    use super::*;
    use std::time::Duration;

    /// Each family has a type that the older format supports, and its samples have the family's
    /// name.
    #[test]
    fn the_older_format_has_only_types_that_node_exporter_knows() {
        let metrics = Metrics::new("a \"b\"\\\n", "node1");
        metrics.api.verb("put", []).answered(Ok(()), Duration::from_millis(1));
        let page = metrics.render();
        let text = to_prometheus(&page);
        let mut family = ("", "");
        let mut samples = 0;
        for line in text.lines() {
            let words: Vec<&str> = line.splitn(4, ' ').collect();
            match words[..] {
                ["#", "HELP", name, help] => {
                    assert!(!help.contains('\\'), "{help}");
                    family = (name, "");
                }
                ["#", "TYPE", name, kind] => {
                    assert_eq!(name, family.0, "HELP and TYPE have the same metric name");
                    assert!(["counter", "gauge", "histogram", "untyped"].contains(&kind), "{line}");
                    family = (name, kind);
                }
                ["#", ..] => panic!("{line}"),
                _ => {
                    samples += 1;
                    let name = line.split(['{', ' ']).next().unwrap();
                    let part = name.strip_prefix(family.0).expect(line);
                    let parts = ["_bucket", "_sum", "_count"];
                    assert!(part.is_empty() || family.1 == "histogram" && parts.contains(&part));
                }
            }
        }
        let shown = page.lines().filter(|line| !line.starts_with('#')).count();
        assert_eq!(samples, shown, "no sample is lost");
        assert!(text.contains("# TYPE paxos_leader_changes_total counter\n"), "{text}");
        let build = "# TYPE paxos_build_info gauge\n\
                     paxos_build_info{cluster=\"a \\\"b\\\"\\\\\\n\",node=\"node1\"";
        assert!(text.contains(build), "{text}");
    }
}
