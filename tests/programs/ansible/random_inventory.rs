//! Generates random inventories in all the forms that Ansible accepts: nested groups, hosts in
//! several groups, ranges, ports, priorities, merge keys, and variable files with every valid name.

use std::fmt::Write;
use std::path::Path;

/// A random number generator (SplitMix64).
struct Random(u64);

impl Random {
    fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((z ^ (z >> 31)) % end as u64) as usize
    }

    fn one_in(&mut self, n: usize) -> bool {
        self.below(n) == 0
    }

    fn pick<'a>(&mut self, from: &[&'a str]) -> &'a str {
        from[self.below(from.len())]
    }

    /// Picks up to `count_max` distinct items, in random order.
    fn sample<'a>(&mut self, from: &[&'a str], count_max: usize) -> Vec<&'a str> {
        let mut remaining = from.to_vec();
        let count = self.below(count_max.min(from.len()) + 1);
        (0..count).map(|_| remaining.remove(self.below(remaining.len()))).collect()
    }
}

/// Group names. A group may contain only groups later in this list, which prevents cycles.
const GROUPS: [&str; 10] =
    ["zone", "site_b", "site_a", "web", "db1", "db", "paxos_acceptors", "core", "alone", "x.y"];

/// Host patterns, including ranges and ports. `db1` and `core` are also the names of groups.
const HOSTS: [&str; 14] = [
    "db1",
    "db2",
    "db[1:3]",
    "web[01:03]",
    "web[:2]",
    "n[a:c]",
    "n[y:B]",
    "r[1:2]n[0:4:2]",
    "db1.example.org",
    "10.0.0.4",
    "\"db2:2222\"",
    "\"[fd00::1]:2200\"",
    "\"web[1:2].example.org:23\"",
    "core",
];

/// Host names for `host_vars` files. Some appear in no inventory.
const HOST_NAMES: [&str; 9] =
    ["db1", "db2", "db3", "web01", "na", "db1.example.org", "10.0.0.4", "core", "stranger"];

const VARIABLES: [&str; 9] = [
    "ansible_host",
    "ansible_ssh_host",
    "ansible_port",
    "ansible_user",
    "ansible_become",
    "ansible_group_priority",
    "paxos_zone",
    "paxos_port",
    "http_port",
];

/// YAML values, many of which could be read as more than one type.
const VALUES: [&str; 27] = [
    "a",
    "b",
    "c",
    "'quoted: text'",
    "\"tab\\tand \\u00e9\"",
    "22",
    "022",
    "'022'",
    "08",
    "0x1f",
    "1_000",
    "1:30",
    "1.10",
    "10.0.0.1",
    "1.5e+3",
    "yes",
    "Off",
    "'no'",
    "y",
    "~",
    "",
    "null",
    "'{{ mgmt_ip }}'",
    "!unsafe '{{ x }}'",
    "[a, 1, {b: no}]",
    "{a: 1, b: [c, ~]}",
    "2024-01",
];

/// An inventory and its variable files, as pairs of path and contents.
pub struct RandomInventory {
    files: Vec<(String, String)>,
}

impl RandomInventory {
    /// Generates an inventory. The same seed always gives the same one.
    pub fn new(seed: u64) -> RandomInventory {
        let mut random = Random(seed);
        let mut files = vec![("hosts.yml".to_owned(), random_inventory_text(&mut random))];
        for group in random.sample(&[&GROUPS[..], &["all", "ungrouped", "stranger"]].concat(), 4) {
            add_variable_files(&mut random, &format!("group_vars/{group}"), &mut files);
        }
        for host in random.sample(&HOST_NAMES, 4) {
            add_variable_files(&mut random, &format!("host_vars/{host}"), &mut files);
        }
        RandomInventory { files }
    }

    /// Writes all files into a folder.
    pub fn write(&self, folder: &Path) {
        for (name, text) in &self.files {
            let path = folder.join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
    }
}

/// Adds the variable files of one group or host: either a folder with the path `name`, or files
/// with that path and various extensions. Ansible ignores some of these file names.
fn add_variable_files(random: &mut Random, name: &str, files: &mut Vec<(String, String)>) {
    let mut add = |random: &mut Random, name: String| {
        let variables = random_variables(random, false);
        let text = match variables.is_empty() {
            true => "# nothing yet\n".to_owned(),
            false => variables.iter().map(|(name, value)| format!("{name}: {value}\n")).collect(),
        };
        files.push((name, text));
    };
    if random.one_in(3) {
        let inside = ["main.yml", "b.yaml", "a", "z.json", "sub/x.yml", "old.yml~", ".hidden.yml"];
        for file in random.sample(&[&inside[..], &["notes.txt", "sub.d/x.yml"]].concat(), 5) {
            add(random, format!("{name}/{file}"));
        }
        return;
    }
    for extension in random.sample(&["", ".yml", ".yaml", ".json", ".txt"], 2) {
        add(random, format!("{name}{extension}"));
    }
}

/// Picks distinct variables and their values. A group's priority must be a number.
fn random_variables(random: &mut Random, is_group: bool) -> Vec<(&'static str, &'static str)> {
    let names = random.sample(&VARIABLES, 4);
    let with_value = |name| match name {
        "ansible_group_priority" if is_group => {
            (name, random.pick(&["1", "5", "'10'", "-2", "3.7"]))
        }
        _ => (name, random.pick(&VALUES)),
    };
    names.into_iter().map(with_value).collect()
}

/// Returns the text of the inventory file. It may define a YAML anchor, which groups then merge
/// into their variables.
fn random_inventory_text(random: &mut Random) -> String {
    let mut text = String::new();
    let has_anchor = random.one_in(3);
    if has_anchor {
        text.push_str("x-common: &common {ansible_user: common, paxos_zone: common}\n");
    }
    let mut top_groups = random.sample(&GROUPS, 3);
    if random.one_in(3) {
        top_groups.push("ungrouped");
    }
    if !random.one_in(4) {
        top_groups.insert(random.below(top_groups.len() + 1), "all");
    }
    if top_groups.is_empty() {
        top_groups.push("all");
    }
    for name in top_groups {
        write_group(random, name, 0, has_anchor, &mut text);
    }
    text
}

/// Appends a group and its contents to `text`, starting at the beginning of a line.
fn write_group(random: &mut Random, name: &str, level: usize, has_anchor: bool, text: &mut String) {
    let indent = "  ".repeat(level);
    let sections = random.sample(&["hosts", "vars", "children"], 3);
    if sections.is_empty() {
        writeln!(text, "{indent}{name}:{}", random.pick(&["", " ~", " {}"])).unwrap();
        return;
    }
    writeln!(text, "{indent}{name}:").unwrap();
    for section in sections {
        match section {
            "hosts" => write_hosts(random, &indent, text),
            "vars" => {
                writeln!(text, "{indent}  vars:").unwrap();
                if has_anchor && random.one_in(3) {
                    writeln!(text, "{indent}    <<: *common").unwrap();
                }
                for (name, value) in random_variables(random, true) {
                    writeln!(text, "{indent}    {name}: {value}").unwrap();
                }
            }
            _ => {
                // Choose only from later groups, so that no group contains itself.
                let first_later =
                    GROUPS.iter().position(|group| *group == name).map_or(0, |index| index + 1);
                let count_max = if level > 5 || name == "ungrouped" { 0 } else { 3 };
                let children = random.sample(&GROUPS[first_later..], count_max);
                if children.len() == 1 && random.one_in(3) {
                    writeln!(text, "{indent}  children: {}", children[0]).unwrap();
                    continue;
                }
                writeln!(text, "{indent}  children:").unwrap();
                for child in children {
                    write_group(random, child, level + 2, has_anchor, text);
                }
            }
        }
    }
}

/// Appends the `hosts` section of a group to `text`.
fn write_hosts(random: &mut Random, indent: &str, text: &mut String) {
    let hosts = random.sample(&HOSTS, 4);
    if hosts.len() == 1 && random.one_in(3) {
        writeln!(text, "{indent}  hosts: {}", hosts[0]).unwrap();
        return;
    }
    writeln!(text, "{indent}  hosts:").unwrap();
    for host in hosts {
        // These two hosts are also groups, so their priority must be a number.
        let variables = random_variables(random, ["core", "db1"].contains(&host));
        let is_flow_style =
            random.one_in(2) && variables.iter().all(|(_, value)| !value.is_empty());
        if variables.is_empty() {
            writeln!(text, "{indent}    {host}:{}", random.pick(&["", " ~", " {}", " ''"]))
                .unwrap();
        } else if is_flow_style {
            let all: Vec<String> = variables.iter().map(|(n, v)| format!("{n}: {v}")).collect();
            writeln!(text, "{indent}    {host}: {{{}}}", all.join(", ")).unwrap();
        } else {
            writeln!(text, "{indent}    {host}:").unwrap();
            for (name, value) in variables {
                writeln!(text, "{indent}      {name}: {value}").unwrap();
            }
        }
    }
}
