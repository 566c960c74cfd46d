//! Generates random inventories and checks that `paxos-ctl` and Ansible parse them identically.
//!
//! Needs `ansible-inventory` on the `PATH`. `scripts/ansible` installs it and compares thousands of
//! inventories. `ANSIBLE_CASES` sets the number of cases, and `ANSIBLE_SEED` the first seed.

mod random_inventory;
mod sources;

use paxos_ssh_controller::desired::files::gather;
use paxos_ssh_controller::desired::groups;
use paxos_ssh_controller::desired::groups::Host;
use paxos_ssh_interface::files::yaml::{Form, Value};
use random_inventory::RandomInventory;
use serde_json::Value as Json;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use support::skip::skip;

/// Few enough for every test run: a case takes 60 ms, and Ansible takes a second to start.
const CASES_DEFAULT: u64 = 40;

fn number_from_environment(variable: &str, default: u64) -> u64 {
    let text = std::env::var(variable).ok();
    text.map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{variable} is {text}")))
}

/// Returns the Python interpreter from the shebang line of `ansible-inventory`.
fn python_of_ansible() -> Option<PathBuf> {
    let folders = std::env::var_os("PATH")?;
    let programs = std::env::split_paths(&folders).map(|folder| folder.join("ansible-inventory"));
    let text = programs.filter_map(|program| fs::read(program).ok()).next()?;
    let text = String::from_utf8(text).ok()?;
    let python = text.lines().next()?.strip_prefix("#!")?.split_whitespace().next()?;
    python.contains("python").then(|| PathBuf::from(python))
}

#[test]
fn inventories_are_parsed_as_ansible_parses_them() {
    let Some(python) = python_of_ansible() else {
        skip("there is no ansible-inventory on the PATH; scripts/ansible installs it");
        return;
    };
    let root = tempfile::tempdir().unwrap();
    let first = number_from_environment("ANSIBLE_SEED", 1);
    let seeds = first..first + number_from_environment("ANSIBLE_CASES", CASES_DEFAULT);
    let folder = |seed: u64| root.path().join(seed.to_string());
    for seed in seeds.clone() {
        RandomInventory::new(seed).write(&folder(seed));
    }
    run_ansible(&python, root.path(), seeds.clone().map(folder));
    let (mut rejected, mut differences) = (Vec::new(), Vec::new());
    for seed in seeds.clone() {
        match folder(seed).join("listed.json").exists() {
            true => differences.extend(compare(&folder(seed)).err()),
            false => rejected.push(seed),
        }
    }
    let summaries =
        differences.iter().filter_map(|text| text.lines().next()).collect::<Vec<_>>().join("\n");
    assert!(
        differences.is_empty(),
        "{summaries}\n{} differ, the first:\n{}",
        differences.len(),
        differences[0]
    );
    let count = seeds.count();
    println!("{count} inventories, of which Ansible rejects {}; the others match", rejected.len());
    assert!(rejected.len() <= count / 10, "Ansible rejects too many inventories: {rejected:?}");
}

/// Runs Ansible on the inventory in each folder. For each inventory that Ansible accepts, the
/// result is in `listed.json` in the same folder.
fn run_ansible(python: &Path, root: &Path, folders: impl Iterator<Item = PathBuf>) {
    let empty = root.join("empty");
    fs::create_dir(&empty).unwrap();
    // The user's own Ansible settings are ignored.
    let (settings, messages) = (root.join("ansible.cfg"), root.join("messages"));
    fs::write(&settings, "").unwrap();
    let mut ansible = Command::new(python)
        .args(["-W", "ignore", "-c", include_str!("list_inventories.py")])
        // Ansible would also read files in the working directory.
        .current_dir(empty)
        .env("ANSIBLE_CONFIG", &settings)
        .env("ANSIBLE_HOME", root.join("home"))
        .env("ANSIBLE_INVENTORY_ANY_UNPARSED_IS_FAILED", "1")
        .env("ANSIBLE_LOCALHOST_WARNING", "0")
        .stdin(Stdio::piped())
        // Ansible rejects non-blocking streams, and another test's `ssh` may make ours
        // non-blocking.
        .stdout(Stdio::null())
        .stderr(fs::File::create(&messages).unwrap())
        .spawn()
        .unwrap();
    let names = folders.map(|folder| format!("{}\n", folder.display())).collect::<String>();
    ansible.stdin.take().unwrap().write_all(names.as_bytes()).unwrap();
    let status = ansible.wait().unwrap();
    assert!(status.success(), "{}", fs::read_to_string(&messages).unwrap());
}

/// Compares our hosts, groups and variables with Ansible's, and describes the first difference.
fn compare(folder: &Path) -> Result<(), String> {
    let file = folder.join("hosts.yml");
    let text = fs::read_to_string(&file).unwrap();
    let explain = |difference: String| format!("{difference}\n{}:\n{text}", folder.display());
    let listed = fs::read(folder.join("listed.json")).unwrap();
    let listed: Json = serde_json::from_slice(&listed).unwrap();
    // A host that has the name of a group can put that group into `ungrouped`. If the inventory
    // also lists hosts under `ungrouped`, Ansible's result depends on its iteration order.
    if listed["ungrouped"]["children"].is_array() && text.contains("\nungrouped:") {
        return Ok(());
    }
    let sources = gather(&file).map_err(|problem| explain(problem.to_string()))?;
    let (tree, problems) = groups::read(&sources);
    if let Some(problem) = problems.first() {
        return Err(explain(problem.to_string()));
    }
    let empty = serde_json::Map::new();
    let variables = listed["_meta"]["hostvars"].as_object().unwrap_or(&empty);
    let their_groups = groups_by_host(&listed);
    let ours: BTreeSet<&str> = tree.hosts.iter().map(|host| host.name.as_str()).collect();
    let theirs: BTreeSet<&str> =
        variables.keys().chain(their_groups.keys()).map(String::as_str).collect();
    if !theirs.is_subset(&ours) {
        return Err(explain(format!("hosts: {ours:?}, not {theirs:?}")));
    }
    for host in &tree.hosts {
        let groups = their_groups.get(&host.name).cloned().unwrap_or_default();
        if host.groups != groups {
            return Err(explain(format!("{} is in {:?}, not {groups:?}", host.name, host.groups)));
        }
        let theirs = variables.get(&host.name).and_then(Json::as_object).unwrap_or(&empty);
        compare_variables(host, theirs).map_err(explain)?;
    }
    Ok(())
}

fn compare_variables(host: &Host, theirs: &serde_json::Map<String, Json>) -> Result<(), String> {
    let is_relevant = |name: &&String| name.starts_with("ansible_") || name.starts_with("paxos_");
    let names: BTreeSet<&String> =
        theirs.keys().filter(is_relevant).chain(host.variables.keys()).collect();
    for name in names {
        let ours = host.variables.get(name).map(|setting| &setting.value);
        let is_same = match (ours, theirs.get(name)) {
            (Some(ours), Some(theirs)) => is_same(ours, theirs),
            _ => false,
        };
        if !is_same {
            let theirs = theirs.get(name);
            return Err(format!("{name} of {} is {ours:?}, not {theirs:?}", host.name));
        }
    }
    Ok(())
}

/// Compares our value of a variable with Ansible's. Only an unquoted ("plain") YAML scalar can be a
/// boolean or an integer.
fn is_same(ours: &Value, theirs: &Json) -> bool {
    match (ours, theirs) {
        (Value::Null, Json::Null) => true,
        (Value::Scalar(ours), Json::Bool(theirs)) => {
            ours.form == Form::Plain && ours.to_text().is_none() && ours.truth() == Some(*theirs)
        }
        (Value::Scalar(ours), Json::Number(theirs)) if theirs.is_i64() => {
            ours.form == Form::Plain && ours.whole() == theirs.as_i64()
        }
        (Value::Scalar(ours), Json::Number(theirs)) => {
            ours.to_text().and_then(|text| text.parse().ok()) == theirs.as_f64()
        }
        (Value::Scalar(ours), Json::String(theirs)) => ours.to_text().as_ref() == Some(theirs),
        // Ansible uses this key to mark text that must not be expanded as a template.
        (ours, Json::Object(theirs)) if theirs.contains_key("__ansible_unsafe") => {
            is_same(ours, &theirs["__ansible_unsafe"])
        }
        (Value::List(ours), Json::Array(theirs)) => {
            ours.len() == theirs.len()
                && ours.iter().zip(theirs).all(|(ours, theirs)| is_same(&ours.value, theirs))
        }
        (Value::Map(ours), Json::Object(theirs)) => {
            ours.len() == theirs.len()
                && ours.iter().all(|entry| {
                    theirs.get(&entry.key).is_some_and(|theirs| is_same(&entry.node.value, theirs))
                })
        }
        _ => false,
    }
}

/// Returns the groups of each host in Ansible's output, including their ancestors, but without
/// `all`.
fn groups_by_host(listed: &Json) -> BTreeMap<String, BTreeSet<String>> {
    let names = |group: &Json, part: &str| -> BTreeSet<String> {
        let list = group[part].as_array().into_iter().flatten();
        list.filter_map(Json::as_str).map(str::to_owned).collect()
    };
    let groups = listed.as_object().unwrap();
    let mut members: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (name, group) in groups.iter().filter(|(name, _)| *name != "_meta") {
        for host in names(group, "hosts") {
            members.entry(host).or_default().insert(name.clone());
        }
    }
    for host_groups in members.values_mut() {
        loop {
            let is_parent = |name: &str| !names(&groups[name], "children").is_disjoint(host_groups);
            let parents: Vec<String> = groups
                .keys()
                .filter(|name| !["_meta", "all"].contains(&name.as_str()))
                .filter(|name| !host_groups.contains(*name) && is_parent(name))
                .cloned()
                .collect();
            if parents.is_empty() {
                break;
            }
            host_groups.extend(parents);
        }
    }
    members
}
