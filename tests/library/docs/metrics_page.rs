//! Parses `docs/reference/metrics.md` and a node's actual metrics into a common form for
//! comparison.

use crate::keys::keyring::Scene;
use paxos_ssh::api::health_http;
use paxos_ssh::telemetry::metrics::{Metrics, to_prometheus};
use paxos_ssh::transport::counters::Counters;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Type and labels.
type Described = (String, BTreeSet<String>);

/// Every metric of a node that has its keys, a peer and a client.
pub fn of_the_code() -> BTreeMap<String, Described> {
    let metrics = Metrics::new("local", "node1");
    let counters = Arc::new(Counters::default());
    counters.show_in(&metrics);
    counters.show_peers(["node2"].into_iter());
    Arc::new(Scene::new().open()).show_in(&metrics);
    health_http::show_in(&metrics, &Arc::default());
    metrics.peers.show(&["node2"]);
    metrics.api.verb("put", []);
    metrics.loops.stalls("node");
    let page = to_prometheus(&metrics.render());
    let mut described: BTreeMap<String, Described> = BTreeMap::new();
    let mut family = "";
    for line in page.lines() {
        if let Some(typed) = line.strip_prefix("# TYPE ") {
            let (name, kind) = typed.split_once(' ').expect("a name and a type");
            let before = described.insert(name.to_owned(), (kind.to_owned(), BTreeSet::new()));
            assert!(before.is_none(), "{name} is registered twice");
            family = name;
        } else if let Some((_, labels)) = line.split_once('{') {
            let (labels, _) = labels.rsplit_once('}').expect("labels end");
            let names = labels.split(',').filter_map(|label| label.split_once('='));
            let names = names.map(|(name, _)| name.to_owned()).filter(|name| name != "le");
            described.get_mut(family).expect("a type comes first").1.extend(names);
        }
    }
    described
}

/// Every metric in the tables of the page. Panics on a unit that the name contradicts.
pub fn of_the_page(page: &str) -> BTreeMap<String, Described> {
    let mut described = BTreeMap::new();
    for row in page.lines().filter(|line| line.starts_with("| `paxos_")) {
        let cells: Vec<&str> = row.trim_matches('|').split('|').map(str::trim).collect();
        let [name, kind, labels, unit, meaning] = cells[..] else { panic!("five cells: {row}") };
        let name = name.trim_matches('`');
        for of_time_or_size in ["seconds", "bytes"] {
            let is_named = name.split('_').any(|word| word == of_time_or_size);
            assert_eq!(is_named, unit == of_time_or_size, "the unit of {name}");
        }
        assert!(!meaning.is_empty(), "{name} has no meaning");
        let labels = labels.split(',').map(|label| label.trim().trim_matches('`').to_owned());
        let labels = labels.filter(|label| !label.is_empty()).collect();
        let before = described.insert(name.to_owned(), (kind.to_owned(), labels));
        assert!(before.is_none(), "{name} is described twice");
    }
    described
}
