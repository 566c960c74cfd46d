//! Generates random inventories in all the forms that Ansible accepts: nested groups, hosts in
//! several groups, ranges, ports, priorities, merge keys, and variable files with every valid name.

use std::fmt::Write;
use std::path::Path;

/// A seeded sequence of numbers (SplitMix64).
struct Chance(u64);

impl Chance {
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

    /// Picks up to `most` distinct items, in random order.
    fn some<'a>(&mut self, from: &[&'a str], most: usize) -> Vec<&'a str> {
        let mut left = from.to_vec();
        let count = self.below(most.min(from.len()) + 1);
        (0..count).map(|_| left.remove(self.below(left.len()))).collect()
    }
}

/// Group names. A group may contain only groups later in this list, which prevents cycles.
const GROUPS: [&str; 10] =
    ["zone", "site_b", "site_a", "web", "db1", "db", "paxos_acceptors", "core", "alone", "x.y"];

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
pub struct Made {
    files: Vec<(String, String)>,
}

impl Made {
    /// The same seed makes the same inventory.
    pub fn new(seed: u64) -> Made {
        let mut chance = Chance(seed);
        let mut files = vec![("hosts.yml".to_owned(), inventory(&mut chance))];
        for group in chance.some(&[&GROUPS[..], &["all", "ungrouped", "stranger"]].concat(), 4) {
            variable_files(&mut chance, &format!("group_vars/{group}"), &mut files);
        }
        for host in chance.some(&HOST_NAMES, 4) {
            variable_files(&mut chance, &format!("host_vars/{host}"), &mut files);
        }
        Made { files }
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

fn variable_files(chance: &mut Chance, name: &str, files: &mut Vec<(String, String)>) {
    let mut add = |chance: &mut Chance, name: String| {
        let variables = variables(chance, false);
        let text = match variables.is_empty() {
            true => "# nothing yet\n".to_owned(),
            false => variables.iter().map(|(name, value)| format!("{name}: {value}\n")).collect(),
        };
        files.push((name, text));
    };
    if chance.one_in(3) {
        let inside = ["main.yml", "b.yaml", "a", "z.json", "sub/x.yml", "old.yml~", ".hidden.yml"];
        for file in chance.some(&[&inside[..], &["notes.txt", "sub.d/x.yml"]].concat(), 5) {
            add(chance, format!("{name}/{file}"));
        }
        return;
    }
    for extension in chance.some(&["", ".yml", ".yaml", ".json", ".txt"], 2) {
        add(chance, format!("{name}{extension}"));
    }
}

/// Picks distinct variables and their values. A group's priority must be a number.
fn variables(chance: &mut Chance, is_of_group: bool) -> Vec<(&'static str, &'static str)> {
    let names = chance.some(&VARIABLES, 4);
    let with_value = |name| match name {
        "ansible_group_priority" if is_of_group => {
            (name, chance.pick(&["1", "5", "'10'", "-2", "3.7"]))
        }
        _ => (name, chance.pick(&VALUES)),
    };
    names.into_iter().map(with_value).collect()
}

fn inventory(chance: &mut Chance) -> String {
    let mut text = String::new();
    let has_anchor = chance.one_in(3);
    if has_anchor {
        text.push_str("x-common: &common {ansible_user: common, paxos_zone: common}\n");
    }
    let mut tops = chance.some(&GROUPS, 3);
    if chance.one_in(3) {
        tops.push("ungrouped");
    }
    if !chance.one_in(4) {
        tops.insert(chance.below(tops.len() + 1), "all");
    }
    if tops.is_empty() {
        tops.push("all");
    }
    for name in tops {
        group(chance, name, 0, has_anchor, &mut text);
    }
    text
}

/// Appends a group and its contents to `text`, starting at the beginning of a line.
fn group(chance: &mut Chance, name: &str, level: usize, has_anchor: bool, text: &mut String) {
    let indent = "  ".repeat(level);
    let sections = chance.some(&["hosts", "vars", "children"], 3);
    if sections.is_empty() {
        writeln!(text, "{indent}{name}:{}", chance.pick(&["", " ~", " {}"])).unwrap();
        return;
    }
    writeln!(text, "{indent}{name}:").unwrap();
    for section in sections {
        match section {
            "hosts" => hosts(chance, &indent, text),
            "vars" => {
                writeln!(text, "{indent}  vars:").unwrap();
                if has_anchor && chance.one_in(3) {
                    writeln!(text, "{indent}    <<: *common").unwrap();
                }
                for (name, value) in variables(chance, true) {
                    writeln!(text, "{indent}    {name}: {value}").unwrap();
                }
            }
            _ => {
                // Choose only from later groups, so that no group contains itself.
                let behind = GROUPS.iter().position(|group| *group == name).map_or(0, |at| at + 1);
                let most = if level > 5 || name == "ungrouped" { 0 } else { 3 };
                let children = chance.some(&GROUPS[behind..], most);
                if children.len() == 1 && chance.one_in(3) {
                    writeln!(text, "{indent}  children: {}", children[0]).unwrap();
                    continue;
                }
                writeln!(text, "{indent}  children:").unwrap();
                for child in children {
                    group(chance, child, level + 2, has_anchor, text);
                }
            }
        }
    }
}

fn hosts(chance: &mut Chance, indent: &str, text: &mut String) {
    let hosts = chance.some(&HOSTS, 4);
    if hosts.len() == 1 && chance.one_in(3) {
        writeln!(text, "{indent}  hosts: {}", hosts[0]).unwrap();
        return;
    }
    writeln!(text, "{indent}  hosts:").unwrap();
    for host in hosts {
        let variables = variables(chance, ["core", "db1"].contains(&host));
        let is_short = chance.one_in(2) && variables.iter().all(|(_, value)| !value.is_empty());
        if variables.is_empty() {
            writeln!(text, "{indent}    {host}:{}", chance.pick(&["", " ~", " {}", " ''"]))
                .unwrap();
        } else if is_short {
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
