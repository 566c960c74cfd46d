//! Checks that the reference page lists exactly the metrics that a node and a sidecar export.

use super::read;
use crate::keys::node_files::NodeFiles;
use paxos_ssh_server::api::health_http;
use paxos_ssh_server::network::counters::Counters;
use paxos_ssh_server::sidecar;
use paxos_ssh_server::telemetry::metrics::{Metrics, to_prometheus};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const METRICS_PAGE: &str = "docs/reference/metrics.md";

/// Returns the page's part about nodes, and its part about sidecars.
fn parts(page: &str) -> (&str, &str) {
    page.split_once("\n## Metrics of a sidecar\n").expect("the page has a section for sidecars")
}

#[derive(Debug, PartialEq)]
struct Metric {
    kind: String,
    labels: BTreeSet<String>,
}

/// Returns every metric of a node. Some metrics appear only once a node has keys, a peer and a
/// client, so this registers one of each.
fn exported_metrics() -> BTreeMap<String, Metric> {
    let metrics = Metrics::new("local", "node1");
    let counters = Arc::new(Counters::default());
    counters.show_in(&metrics);
    counters.show_peers(["node2"].into_iter());
    Arc::new(NodeFiles::new().open_keyring()).show_in(&metrics);
    health_http::show_in(&metrics, &Arc::default());
    metrics.peers.show(&["node2"]);
    metrics.api.verb("put", []);
    metrics.loops.stalls("node");
    let exposition = to_prometheus(&metrics.render());
    let mut exported: BTreeMap<String, Metric> = BTreeMap::new();
    let mut family = "";
    for line in exposition.lines() {
        if let Some(declaration) = line.strip_prefix("# TYPE ") {
            let (name, kind) =
                declaration.split_once(' ').expect("a TYPE line has a name and a type");
            let duplicate = exported
                .insert(name.to_owned(), Metric { kind: kind.to_owned(), labels: BTreeSet::new() });
            assert!(duplicate.is_none(), "{name} is registered twice");
            family = name;
        } else if let Some((_, labels)) = line.split_once('{') {
            let (labels, _) = labels.rsplit_once('}').expect("the labels have a closing brace");
            let names = labels.split(',').filter_map(|label| label.split_once('='));
            let names = names.map(|(name, _)| name.to_owned()).filter(|name| name != "le");
            exported
                .get_mut(family)
                .expect("a TYPE line precedes the samples")
                .labels
                .extend(names);
        }
    }
    exported
}

/// Returns every metric in the tables of the page. Panics if a metric's unit contradicts its name.
fn documented_metrics(page: &str) -> BTreeMap<String, Metric> {
    let mut documented = BTreeMap::new();
    for row in page.lines().filter(|line| line.starts_with("| `paxos_")) {
        let cells: Vec<&str> = row.trim_matches('|').split('|').map(str::trim).collect();
        let [name, kind, labels, unit, meaning] = cells[..] else {
            panic!("the row does not have five cells: {row}")
        };
        let name = name.trim_matches('`');
        for base_unit in ["seconds", "bytes"] {
            let is_in_name = name.split('_').any(|word| word == base_unit);
            assert_eq!(is_in_name, unit == base_unit, "the unit of {name}");
        }
        assert!(!meaning.is_empty(), "{name} has no meaning");
        let labels = labels.split(',').map(|label| label.trim().trim_matches('`').to_owned());
        let labels = labels.filter(|label| !label.is_empty()).collect();
        let duplicate =
            documented.insert(name.to_owned(), Metric { kind: kind.to_owned(), labels });
        assert!(duplicate.is_none(), "{name} is described twice");
    }
    documented
}

#[test]
fn every_metric_is_described_with_its_type_and_labels() {
    let text = read(METRICS_PAGE);
    let (node_part, _) = parts(&text);
    let code = exported_metrics();
    let page = documented_metrics(node_part);
    let differs = |name: &&String| code.get(*name) != page.get(*name);
    let names: BTreeSet<&String> = code.keys().chain(page.keys()).filter(differs).collect();
    let lines = names.iter().map(|name| {
        format!("{name}: a node has {:?}, the page {:?}", code.get(*name), page.get(*name))
    });
    let lines: Vec<String> = lines.collect();
    assert!(lines.is_empty(), "{METRICS_PAGE} differs from the code:\n{}", lines.join("\n"));
    assert!(code.len() > 80, "the metrics were not found");
}

#[test]
fn every_metric_of_a_sidecar_is_described() {
    let code = to_prometheus(&sidecar::metrics::Metrics::default().render());
    let exported = code.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next());
    let page = read(METRICS_PAGE);
    let (_, sidecar_part) = parts(&page);
    let rows = sidecar_part.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next());
    let rows = rows.filter(|name| name.starts_with("paxos_sidecar_"));
    assert_eq!(rows.collect::<BTreeSet<_>>(), exported.collect::<BTreeSet<_>>());
}
