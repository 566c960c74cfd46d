//! Checks the Grafana dashboards, the Prometheus rules and the runbooks against each other and
//! against the metrics.
//!
//! The list of metrics comes from the reference page `metrics.md`, which other tests compare with
//! the code. `scripts/monitoring` checks on a real cluster that the queries return data.

mod promql;

use serde::Deserialize;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

const DASHBOARDS: &str = "k8s/monitoring/dashboards";
const RULES: &str = "k8s/monitoring/rules.yaml";
const RULE_TESTS: &str = "k8s/monitoring/rules-test.yaml";
const MANIFEST: &str = "k8s/monitoring/prometheusrule.yaml";
const RUNBOOKS: &str = "docs/runbooks.md";

/// The labels that Prometheus is configured to add to every metric.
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
    let entries = std::fs::read_dir(root().join(DASHBOARDS)).expect("the folder exists");
    let mut files: Vec<PathBuf> =
        entries.map(|entry| entry.expect("the folder is readable").path()).collect();
    files.sort();
    let parse = |path: PathBuf| {
        let text = std::fs::read_to_string(&path).expect("a dashboard is text");
        let name = path.file_name().expect("a file has a name").to_string_lossy().into_owned();
        let dashboard =
            serde_json::from_str(&text).unwrap_or_else(|error| panic!("{name}: {error}"));
        (name, dashboard)
    };
    let dashboards: Vec<_> = files.into_iter().map(parse).collect();
    assert!(dashboards.len() >= 5, "the dashboards were not found");
    dashboards
}

/// Returns the array in a field. A missing field counts as empty.
fn list<'v>(value: &'v Value, key: &str) -> &'v [Value] {
    value[key].as_array().map_or(&[], Vec::as_slice)
}

/// Returns the string in a field. A missing field counts as empty.
fn text<'v>(value: &'v Value, key: &str) -> &'v str {
    value[key].as_str().unwrap_or_default()
}

/// Returns each panel, with a label for error messages.
fn panels(dashboards: &[(String, Value)]) -> Vec<(String, &Value)> {
    let mut panels = Vec::new();
    for (name, dashboard) in dashboards {
        let with_name = |panel| (format!("{name}, {}", text(panel, "title")), panel);
        panels.extend(list(dashboard, "panels").iter().map(with_name));
    }
    panels
}

/// Returns the type and the labels of each metric, by name.
fn metrics() -> BTreeMap<String, (String, BTreeSet<String>)> {
    let page = read("docs/reference/metrics.md");
    let (node_part, sidecar_part) =
        page.split_once("\n## Metrics of a sidecar\n").expect("the page covers sidecars");
    let rows = node_part.lines().filter(|line| line.starts_with("| `paxos_"));
    let mut metrics: BTreeMap<_, _> = rows
        .map(|row| {
            let cells: Vec<&str> = row.trim_matches('|').split('|').map(str::trim).collect();
            let labels = cells[2].split(',').map(|label| label.trim().trim_matches('`').to_owned());
            let labels = labels.filter(|label| !label.is_empty()).collect();
            (cells[0].trim_matches('`').to_owned(), (cells[1].to_owned(), labels))
        })
        .collect();
    assert!(metrics.len() > 80, "the metrics were not found");
    // The table for sidecars does not list metric types, so infer them from the names.
    let names = sidecar_part.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next());
    metrics.extend(names.filter(|name| name.starts_with("paxos_sidecar_")).map(|name| {
        let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
        (name.to_owned(), (kind.to_owned(), BTreeSet::new()))
    }));
    metrics
}

/// The metrics and recording rules that a query may use.
struct Catalog {
    metrics: BTreeMap<String, (String, BTreeSet<String>)>,
    /// The names of the recording rules.
    recorded: BTreeSet<String>,
}

impl Catalog {
    fn read() -> Catalog {
        let recorded = rules().into_iter().filter_map(|rule| rule.record).collect();
        Catalog { metrics: metrics(), recorded }
    }

    /// Returns the type and labels of the metric `name`.
    fn find(&self, name: &str) -> Option<(&str, BTreeSet<String>)> {
        // The series of a histogram are named after the histogram, with a suffix.
        let family = ["_bucket", "_sum", "_count"].iter().find_map(|part| name.strip_suffix(part));
        let histogram = family.and_then(|family| self.metrics.get(family));
        let histogram = histogram.filter(|(kind, _)| kind == "histogram");
        let (kind, labels) = self.metrics.get(name).or(histogram)?;
        let metric_labels = labels.iter().map(String::as_str).chain(TARGET_LABELS);
        let bucket_label = name.ends_with("_bucket").then_some("le");
        Some((kind, metric_labels.chain(bucket_label).map(str::to_owned).collect()))
    }

    /// Reports unknown metrics and labels in a query, and counters that are used without a rate.
    fn check_query(&self, query: &str, legend: &str) -> Vec<String> {
        let references = promql::references(query);
        let mut labels: BTreeSet<String> = TARGET_LABELS.map(str::to_owned).into();
        let mut problems = Vec::new();
        for selector in &references.selectors {
            let name = &selector.metric;
            let Some((kind, metric_labels)) = self.find(name) else {
                if name != "up" && !self.recorded.contains(name) {
                    problems.push(format!("there is no metric {name}"));
                }
                continue;
            };
            let unknown = selector.labels.difference(&metric_labels);
            problems.extend(unknown.map(|label| format!("{name} has no label {label}")));
            if kind != "gauge" && selector.range.is_none() {
                problems.push(format!("{name} only grows: use rate or increase"));
            }
            labels.extend(metric_labels);
        }
        let in_legend = legend.split("{{").skip(1).filter_map(|rest| rest.split_once("}}"));
        let in_legend = in_legend.map(|(label, _)| label.trim().to_owned());
        let unknown =
            references.groupings.into_iter().chain(in_legend).filter(|name| !labels.contains(name));
        problems.extend(unknown.map(|label| format!("no metric in the query has a label {label}")));
        problems
    }
}

#[test]
fn queries_use_only_metrics_and_labels_that_exist() {
    let (dashboards, catalog) = (dashboards(), Catalog::read());
    let mut all_problems = Vec::new();
    let mut queries = 0;
    for (panel_name, panel) in panels(&dashboards) {
        for target in list(panel, "targets") {
            queries += 1;
            let problems = catalog.check_query(text(target, "expr"), text(target, "legendFormat"));
            all_problems
                .extend(problems.into_iter().map(|problem| format!("{panel_name}: {problem}")));
        }
    }
    for rule in rules() {
        let problems = catalog.check_query(&rule.expr, "").into_iter();
        all_problems.extend(problems.map(|problem| format!("{}: {problem}", rule.expr)));
    }
    assert!(queries > 50, "the queries were not found");
    assert!(
        all_problems.is_empty(),
        "queries that can return nothing:\n{}",
        all_problems.join("\n")
    );
}

#[test]
fn the_query_check_detects_each_kind_of_mistake() {
    let catalog = Catalog::read();
    for (query, legend) in [
        ("paxos_has_laeder", ""),
        ("paxos_has_leader{verb=\"put\"}", ""),
        ("sum by (peer) (paxos_has_leader)", ""),
        ("paxos_has_leader", "{{peer}}"),
        ("paxos_leader_changes_total", ""),
        ("rate(paxos_commit_seconds[5m])", "{{le}}"),
    ] {
        assert_eq!(catalog.check_query(query, legend).len(), 1, "{query}");
    }
    let query = "sum by (verb, le) (rate(paxos_api_request_seconds_bucket{node=\"a\"}[5m]))";
    assert_eq!(catalog.check_query(query, "{{verb}}"), [""; 0]);
}

/// Applies those rules of Grafana's dashboard linter that suit this project.
#[test]
fn panels_have_descriptions_units_and_well_formed_queries() {
    let dashboards = dashboards();
    let mut problems = Vec::new();
    for (panel_name, panel) in panels(&dashboards) {
        let mut require = |condition: bool, problem: &str| {
            if !condition {
                problems.push(format!("{panel_name}: {problem}"));
            }
        };
        let unit = panel["fieldConfig"]["defaults"]["unit"].as_str();
        require(!text(panel, "title").is_empty(), "has no title");
        require(text(panel, "description").contains("Normal: "), "does not say what is normal");
        require(unit.is_some_and(|unit| UNITS.contains(&unit)), "has no unit, or an unknown one");
        let prose = format!("{} {}", text(panel, "title"), text(panel, "description"));
        require(!prose.contains("hundred"), "describes a percentile: write p99");
        require(!list(panel, "targets").is_empty(), "has no query");
        for target in list(panel, "targets") {
            let query = text(target, "expr");
            require(!text(target, "legendFormat").is_empty(), "has a series without a name");
            require(query.contains("cluster=\"$cluster\""), "mixes clusters");
            for range in promql::references(query)
                .selectors
                .into_iter()
                .filter_map(|selector| selector.range)
            {
                let is_adaptive = range == "$__rate_interval"
                    || (range == "$__range" && query.contains("increase("));
                require(is_adaptive, "has a fixed range: use $__rate_interval");
                // Grafana's rate window is four times the min step. The default window of a minute
                // holds only one sample at the default scrape interval of Prometheus.
                let has_min_step = range != "$__rate_interval" || target["interval"] == "30s";
                require(has_min_step, "has a rate without the min step \"interval\": \"30s\"");
            }
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn dashboards_work_with_any_data_source() {
    let mut uids = BTreeSet::new();
    for (name, dashboard) in dashboards() {
        assert!(uids.insert(text(&dashboard, "uid").to_owned()), "{name} has a duplicate uid");
        assert!(!text(&dashboard, "description").is_empty(), "{name}");
        let variables = list(&dashboard["templating"], "list");
        let names: Vec<&str> = variables.iter().map(|variable| text(variable, "name")).collect();
        assert_eq!(names, ["datasource", "cluster", "node"], "{name}");
        assert_eq!(text(&variables[0], "type"), "datasource", "{name}");
        let panels = list(&dashboard, "panels");
        let targets = panels.iter().flat_map(|panel| list(panel, "targets"));
        for element in variables[1..].iter().chain(panels).chain(targets) {
            assert_eq!(text(&element["datasource"], "uid"), "${datasource}", "{name}: {element}");
        }
        // Variables must refresh when the time range changes.
        assert!(variables[1..].iter().all(|variable| variable["refresh"] == 2), "{name}");
    }
}

#[test]
fn panels_do_not_overlap() {
    for (name, dashboard) in dashboards() {
        let mut occupied = BTreeMap::new();
        let mut ids = BTreeSet::new();
        for panel in list(&dashboard, "panels") {
            assert!(
                ids.insert(panel["id"].as_u64().expect("a panel has an id")),
                "{name}: {}",
                panel["id"]
            );
            let grid = |key: &str| panel["gridPos"][key].as_u64().expect("a panel has a position");
            // Grafana's grid has 24 columns.
            assert!(grid("x") + grid("w") <= 24, "{name}: {} is too wide", panel["title"]);
            for x in grid("x")..grid("x") + grid("w") {
                for y in grid("y")..grid("y") + grid("h") {
                    let other = occupied.insert((x, y), text(panel, "title"));
                    assert_eq!(other, None, "{name}: {} overlaps another panel", panel["title"]);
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
    assert_eq!(sections, names, "{RUNBOOKS} must have one section for each alert");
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
fn the_manual_mentions_only_dashboards_and_metrics_that_exist() {
    let (metrics, dashboards) = (metrics(), dashboards());
    let titles: BTreeSet<&str> =
        dashboards.iter().map(|(_, dashboard)| text(dashboard, "title")).collect();
    let variables = read("docs/reference/inventory.md");
    let mut mentions = 0;
    for page in [RUNBOOKS, "docs/run/monitoring.md", "docs/reference/health.md"] {
        let content = read(page);
        // The manual writes the titles of dashboards in italics, as in `*Paxos: …*`.
        for (at, _) in content.match_indices("*Paxos: ") {
            let title = content[at + 1..].split('*').next().unwrap_or_default();
            assert!(titles.contains(title), "{page}: there is no dashboard {title}");
            mentions += 1;
        }
        // Code spans that start with `paxos_` are metrics, unless they are variables of an
        // inventory.
        for span in content.split('`').skip(1).step_by(2) {
            let name = span.split('{').next().unwrap_or_default();
            let is_name = name.starts_with("paxos_")
                && name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_');
            if is_name && !variables.contains(&format!("`{name}`")) {
                assert!(metrics.contains_key(name), "{page}: there is no metric {name}");
            }
        }
    }
    assert!(mentions > 5, "the pages mention no dashboards");
}

/// The manifest wraps the same rules in a `PrometheusRule` for the Prometheus Operator.
#[test]
fn the_operator_manifest_has_the_same_rules() {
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
    assert!(read(MANIFEST) == manifest, "set UPDATE_GOLDEN=1 to regenerate {MANIFEST}");
}
