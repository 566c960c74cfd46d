//! Checks dashboards, Prometheus rules and runbooks against each other and against the metrics.
//!
//! The list of metrics comes from `docs/reference/metrics.md` and `docs/reference/sidecar-metrics.md`, which
//! other tests compare with the code. `scripts/monitoring` checks on a real cluster that the
//! queries return data.

mod promql;

use promql::uses;
use serde::Deserialize;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

const DASHBOARDS: &str = "k8s/monitoring/dashboards";
const RULES: &str = "k8s/monitoring/rules.yaml";
const RULE_TESTS: &str = "k8s/monitoring/rules-test.yaml";
const MANIFEST: &str = "k8s/monitoring/prometheusrule.yaml";
const RUNBOOKS: &str = "docs/runbooks.md";

/// Labels that the configuration of Prometheus gives to every target.
const TARGET_LABELS: [&str; 3] = ["cluster", "node", "job"];

/// The Grafana units that the dashboards use. Grafana would display a misspelled unit literally.
const UNITS: [&str; 9] =
    ["none", "s", "dtdurations", "percentunit", "bytes", "Bps", "reqps", "ops", "cps"];

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn read(file: &str) -> String {
    std::fs::read_to_string(root().join(file))
        .unwrap_or_else(|error| panic!("cannot read {file}: {error}"))
}

#[derive(Deserialize)]
struct Rules {
    groups: Vec<Group>,
}

#[derive(Deserialize)]
struct Group {
    rules: Vec<Rule>,
}

#[derive(Deserialize)]
struct Rule {
    record: Option<String>,
    alert: Option<String>,
    expr: String,
    #[serde(default)]
    labels: BTreeMap<String, String>,
    #[serde(default)]
    annotations: BTreeMap<String, String>,
}

fn rules() -> Vec<Rule> {
    let rules: Rules = serde_saphyr::from_str(&read(RULES)).expect("the rules can be parsed");
    rules.groups.into_iter().flat_map(|group| group.rules).collect()
}

fn alerts() -> BTreeMap<String, Rule> {
    let rules = rules().into_iter();
    rules.filter_map(|rule| Some((rule.alert.clone()?, rule))).collect()
}

/// Returns the file name and contents of each dashboard, sorted by name.
fn dashboards() -> Vec<(String, Value)> {
    let entries = std::fs::read_dir(root().join(DASHBOARDS)).expect("the folder is there");
    let mut files: Vec<PathBuf> = entries.map(|entry| entry.expect("readable").path()).collect();
    files.sort();
    let parse = |path: PathBuf| {
        let text = std::fs::read_to_string(&path).expect("a dashboard is text");
        let name = path.file_name().expect("a file has a name").to_string_lossy().into_owned();
        let dashboard = serde_json::from_str(&text).unwrap_or_else(|why| panic!("{name}: {why}"));
        (name, dashboard)
    };
    let dashboards: Vec<_> = files.into_iter().map(parse).collect();
    assert!(dashboards.len() >= 5, "the dashboards were not found");
    dashboards
}

fn list<'v>(value: &'v Value, key: &str) -> &'v [Value] {
    value[key].as_array().map_or(&[], Vec::as_slice)
}

fn text<'v>(value: &'v Value, key: &str) -> &'v str {
    value[key].as_str().unwrap_or_default()
}

/// Returns each panel, with a label for error messages.
fn panels(dashboards: &[(String, Value)]) -> Vec<(String, &Value)> {
    let mut panels = Vec::new();
    for (name, dashboard) in dashboards {
        let named = |panel| (format!("{name}, {}", text(panel, "title")), panel);
        panels.extend(list(dashboard, "panels").iter().map(named));
    }
    panels
}

/// Type and labels of each metric.
fn metrics() -> BTreeMap<String, (String, BTreeSet<String>)> {
    let page = read("docs/reference/metrics.md");
    let rows = page.lines().filter(|line| line.starts_with("| `paxos_"));
    let mut metrics: BTreeMap<_, _> = rows
        .map(|row| {
            let cells: Vec<&str> = row.trim_matches('|').split('|').map(str::trim).collect();
            let labels = cells[2].split(',').map(|label| label.trim().trim_matches('`').to_owned());
            let labels = labels.filter(|label| !label.is_empty()).collect();
            (cells[0].trim_matches('`').to_owned(), (cells[1].to_owned(), labels))
        })
        .collect();
    assert!(metrics.len() > 80, "the metrics were not found");
    // The sidecar page does not list metric types, so infer them from the names.
    let page = read("docs/reference/sidecar-metrics.md");
    let names = page.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next());
    metrics.extend(names.filter(|name| name.starts_with("paxos_sidecar_")).map(|name| {
        let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
        (name.to_owned(), (kind.to_owned(), BTreeSet::new()))
    }));
    metrics
}

/// The metrics and recording rules that a query may use.
struct Known {
    metrics: BTreeMap<String, (String, BTreeSet<String>)>,
    recorded: BTreeSet<String>,
}

impl Known {
    fn read() -> Known {
        let recorded = rules().into_iter().filter_map(|rule| rule.record).collect();
        Known { metrics: metrics(), recorded }
    }

    /// Returns the type and labels of the metric `name`.
    fn find(&self, name: &str) -> Option<(&str, BTreeSet<String>)> {
        let family = ["_bucket", "_sum", "_count"].iter().find_map(|part| name.strip_suffix(part));
        let histogram = family.and_then(|family| self.metrics.get(family));
        let histogram = histogram.filter(|(kind, _)| kind == "histogram");
        let (kind, labels) = self.metrics.get(name).or(histogram)?;
        let own = labels.iter().map(String::as_str).chain(TARGET_LABELS);
        let bound = name.ends_with("_bucket").then_some("le");
        Some((kind, own.chain(bound).map(str::to_owned).collect()))
    }

    /// Reports unknown metrics and labels in a query, and counters that are used without a rate.
    fn complaints(&self, query: &str, legend: &str) -> Vec<String> {
        let uses = uses(query);
        let mut labels: BTreeSet<String> = TARGET_LABELS.map(str::to_owned).into();
        let mut complaints = Vec::new();
        for selector in &uses.selectors {
            let name = &selector.metric;
            let Some((kind, own)) = self.find(name) else {
                if name != "up" && !self.recorded.contains(name) {
                    complaints.push(format!("there is no metric {name}"));
                }
                continue;
            };
            let unknown = selector.labels.difference(&own);
            complaints.extend(unknown.map(|label| format!("{name} has no label {label}")));
            if kind != "gauge" && selector.range.is_none() {
                complaints.push(format!("{name} only grows: use rate or increase"));
            }
            labels.extend(own);
        }
        let shown = legend.split("{{").skip(1).filter_map(|rest| rest.split_once("}}"));
        let shown = shown.map(|(label, _)| label.trim().to_owned());
        let unknown = uses.groupings.into_iter().chain(shown).filter(|name| !labels.contains(name));
        complaints.extend(unknown.map(|label| format!("nothing here has a label {label}")));
        complaints
    }
}

#[test]
fn queries_name_metrics_and_labels_that_exist() {
    let (dashboards, known) = (dashboards(), Known::read());
    let mut found = Vec::new();
    let mut tried = 0;
    for (called, panel) in panels(&dashboards) {
        for target in list(panel, "targets") {
            tried += 1;
            let complaints = known.complaints(text(target, "expr"), text(target, "legendFormat"));
            found.extend(complaints.into_iter().map(|what| format!("{called}: {what}")));
        }
    }
    for rule in rules() {
        let complaints = known.complaints(&rule.expr, "").into_iter();
        found.extend(complaints.map(|what| format!("{}: {what}", rule.expr)));
    }
    assert!(tried > 50, "the queries were not found");
    assert!(found.is_empty(), "queries that can return nothing:\n{}", found.join("\n"));
}

#[test]
fn a_query_that_returns_nothing_is_seen() {
    let known = Known::read();
    for (query, legend) in [
        ("paxos_has_laeder", ""),
        ("paxos_has_leader{verb=\"put\"}", ""),
        ("sum by (peer) (paxos_has_leader)", ""),
        ("paxos_has_leader", "{{peer}}"),
        ("paxos_leader_changes_total", ""),
        ("rate(paxos_commit_seconds[5m])", "{{le}}"),
    ] {
        assert_eq!(known.complaints(query, legend).len(), 1, "{query}");
    }
    let query = "sum by (verb, le) (rate(paxos_api_request_seconds_bucket{node=\"a\"}[5m]))";
    assert_eq!(known.complaints(query, "{{verb}}"), [""; 0]);
}

/// Rules of Grafana's dashboard linter that fit here.
#[test]
fn panels_explain_themselves() {
    let dashboards = dashboards();
    let mut found = Vec::new();
    for (called, panel) in panels(&dashboards) {
        let mut demand = |holds: bool, what: &str| {
            if !holds {
                found.push(format!("{called}: {what}"));
            }
        };
        let unit = panel["fieldConfig"]["defaults"]["unit"].as_str();
        demand(!text(panel, "title").is_empty(), "has no title");
        demand(text(panel, "description").contains("Normal: "), "does not say what is normal");
        demand(unit.is_some_and(|unit| UNITS.contains(&unit)), "has no unit, or an unknown one");
        let words = format!("{} {}", text(panel, "title"), text(panel, "description"));
        demand(!words.contains("hundred"), "describes a percentile: write p99");
        demand(!list(panel, "targets").is_empty(), "asks nothing");
        for target in list(panel, "targets") {
            let query = text(target, "expr");
            demand(!text(target, "legendFormat").is_empty(), "has a series without a name");
            demand(query.contains("cluster=\"$cluster\""), "mixes clusters");
            for range in uses(query).selectors.into_iter().filter_map(|selector| selector.range) {
                let fits = range == "$__rate_interval"
                    || (range == "$__range" && query.contains("increase("));
                demand(fits, "has a fixed range: use $__rate_interval");
                // Grafana's rate window is four times the min step. The default window of a minute
                // holds only one sample at the default scrape interval of Prometheus.
                let is_wide = range != "$__rate_interval" || target["interval"] == "30s";
                demand(is_wide, "has a rate without the min step \"interval\": \"30s\"");
            }
        }
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn dashboards_work_with_any_data_source() {
    let mut uids = BTreeSet::new();
    for (name, dashboard) in dashboards() {
        assert!(uids.insert(text(&dashboard, "uid").to_owned()), "{name} has the uid of another");
        assert!(!text(&dashboard, "description").is_empty(), "{name}");
        let variables = list(&dashboard["templating"], "list");
        let names: Vec<&str> = variables.iter().map(|variable| text(variable, "name")).collect();
        assert_eq!(names, ["datasource", "cluster", "node"], "{name}");
        assert_eq!(text(&variables[0], "type"), "datasource", "{name}");
        let panels = list(&dashboard, "panels");
        let targets = panels.iter().flat_map(|panel| list(panel, "targets"));
        for user in variables[1..].iter().chain(panels).chain(targets) {
            assert_eq!(text(&user["datasource"], "uid"), "${datasource}", "{name}: {user}");
        }
        // Variables must refresh when the time range changes.
        assert!(variables[1..].iter().all(|variable| variable["refresh"] == 2), "{name}");
    }
}

#[test]
fn panels_do_not_overlap() {
    for (name, dashboard) in dashboards() {
        let mut taken = BTreeMap::new();
        let mut ids = BTreeSet::new();
        for panel in list(&dashboard, "panels") {
            assert!(ids.insert(panel["id"].as_u64().expect("an id")), "{name}: {}", panel["id"]);
            let place = |key: &str| panel["gridPos"][key].as_u64().expect("a place");
            assert!(place("x") + place("w") <= 24, "{name}: {} is too wide", panel["title"]);
            for x in place("x")..place("x") + place("w") {
                for y in place("y")..place("y") + place("h") {
                    let other = taken.insert((x, y), text(panel, "title"));
                    assert_eq!(other, None, "{name}: {} lies on it", panel["title"]);
                }
            }
        }
    }
}

#[test]
fn every_alert_has_a_runbook_and_a_test() {
    let runbooks = read(RUNBOOKS);
    let sections = runbooks.lines().filter_map(|line| line.strip_prefix("## "));
    let sections: BTreeSet<&str> = sections.collect();
    let alerts = alerts();
    let names: BTreeSet<&str> = alerts.keys().map(String::as_str).collect();
    assert_eq!(sections, names, "{RUNBOOKS} has other sections than there are alerts");
    let tests = read(RULE_TESTS);
    for (name, rule) in &alerts {
        let severity = rule.labels.get("severity").map(String::as_str);
        assert!(matches!(severity, Some("critical" | "warning")), "{name}: {severity:?}");
        let annotation = |key: &str| rule.annotations.get(key).map_or("", String::as_str);
        assert!(!annotation("summary").is_empty(), "{name} has no summary");
        assert!(!annotation("description").is_empty(), "{name} has no description");
        let runbook = format!("{RUNBOOKS}#{}", name.to_lowercase());
        assert_eq!(annotation("runbook_url"), runbook, "{name}");
        let fires = format!("alertname=\"{name}\",alertstate=\"firing\"");
        assert!(tests.contains(&fires), "no test in {RULE_TESTS} makes {name} fire");
    }
}

#[test]
fn every_recording_rule_is_used() {
    let rules = rules();
    for recorded in rules.iter().filter_map(|rule| rule.record.as_ref()) {
        let used = rules.iter().any(|rule| rule.expr.contains(recorded.as_str()));
        assert!(used, "{recorded} is not used");
    }
}

#[test]
fn pages_name_dashboards_and_metrics_that_exist() {
    let (metrics, dashboards) = (metrics(), dashboards());
    let titles: BTreeSet<&str> = dashboards.iter().map(|(_, one)| text(one, "title")).collect();
    let variables = read("docs/reference/inventory.md");
    let mut seen = 0;
    for page in [RUNBOOKS, "docs/run/monitoring.md", "docs/reference/health.md"] {
        let content = read(page);
        for (at, _) in content.match_indices("*Paxos: ") {
            let title = content[at + 1..].split('*').next().unwrap_or_default();
            assert!(titles.contains(title), "{page}: there is no dashboard {title}");
            seen += 1;
        }
        for span in content.split('`').skip(1).step_by(2) {
            let name = span.split('{').next().unwrap_or_default();
            let is_name = name.starts_with("paxos_")
                && name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_');
            if is_name && !variables.contains(&format!("`{name}`")) {
                assert!(metrics.contains_key(name), "{page}: there is no metric {name}");
            }
        }
    }
    assert!(seen > 5, "the pages name no dashboards");
}

/// The manifest wraps the same rules in a `PrometheusRule` for the Prometheus Operator.
#[test]
fn the_manifest_has_the_same_rules() {
    let rules = read(RULES);
    let (_, groups) = rules.split_once("\ngroups:\n").expect("the rules have groups");
    let mut manifest = String::from(
        "# rules.yaml for the Prometheus Operator. Made from that file; change it there.\n\
         apiVersion: monitoring.coreos.com/v1\nkind: PrometheusRule\nmetadata:\n  name: paxos\n  \
         labels:\n    app.kubernetes.io/name: paxos\nspec:\n  groups:\n",
    );
    for line in groups.lines() {
        let indent = if line.is_empty() { "" } else { "  " };
        manifest.push_str(&format!("{indent}{line}\n"));
    }
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(root().join(MANIFEST), &manifest).expect("the manifest can be written");
    }
    assert!(read(MANIFEST) == manifest, "set UPDATE_GOLDEN=1 to write {MANIFEST} anew");
}
