//! Generates `docs/reference/settings.md` from the definitions of a node's settings, and checks
//! that the committed page is up to date. Set `UPDATE_GOLDEN=1` to rewrite it.

use super::assert_up_to_date;
use paxos_ssh_server::config::DEFINITIONS;
use paxos_ssh_server::config::definitions::{Definition, Otherwise, VARIABLE_PREFIX};
use std::fmt::Write as _;

const INTRODUCTION: &str = "\
# Settings of a node

This page is generated from the code. `paxos config explain KEY` adds the form of a value \
and the reason for its bounds.

A node reads one YAML file, `paxos node --config FILE`. `paxos-ctl deploy` writes the file from \
the [inventory](inventory.md#variables-of-a-node), where `paxos_settings` holds what has no \
variable of its own. In Kubernetes a ConfigMap holds the file.

```yaml
cluster: orders
listen: [\"0.0.0.0:7022\"]
http: 0.0.0.0:7023
data_dir: /var/lib/paxos
members:
  - {name: paxos-0, id: 1, address: \"paxos-0.paxos:7022\"}
  - {name: paxos-1, id: 2, address: \"paxos-1.paxos:7022\"}
  - {name: paxos-2, id: 3, address: \"paxos-2.paxos:7022\"}
election_timeout:
  min: 500ms
```

With `members` one file serves all nodes: a node finds itself by `node`, else by the host's name. \
Without it, `node` and `id` are required.
";

const ENVIRONMENT: &str = "
## Sizes and durations

| write | meaning |
|---|---|
| `512MiB`, `512Mi`, `512M` | powers of 1024; also with K, G and T. `M` alone is as in systemd, \
not as in Kubernetes |
| `8GB` | powers of 1000 |
| `1.5GiB`, `1048576` | a fraction, and plain bytes |
| `250ms`, `1.5s`, `1h 30m`, `2 minutes`, `PT30S` | durations, which need a unit |

Letter case and a space before the unit do not matter, except that a duration such as `5M` is \
refused, because it could mean minutes or months.

## Environment

A variable overrules the file: `PAXOS_CFG__ELECTION_TIMEOUT__MIN=500ms` sets \
`election_timeout.min`. Two underscores stand for the point. Lists are written as in YAML, or with \
commas. An empty variable counts as not set; an unknown one is an error.

## Reload

A running node reads the file again when it changes (also when the kubelet replaces a \
ConfigMap), on SIGHUP, and on `paxos config reload`.

- A changed file is loaded once two looks found the same, so a half-written one is not. \
`paxos config reload` waits for that, for at most three seconds.
- A file with any mistake is refused as a whole. The values before stay in force, and \
`paxos status`, the log and `paxos_config_last_reload_successful` say so.
- What holds only after a restart waits for it. `paxos config show` names these values.
- Change `election_timeout.min` by a factor of two at most, and wait until all nodes have \
reloaded it before you change it again. Heartbeats follow it at once, and after a larger step they \
can come too rarely for a moment, so that the leader changes.

`paxos config check FILE` checks a file without a node, and `paxos config diff` shows what a \
reload would change.
";

/// Returns the whole page.
fn generate() -> String {
    let mut page = String::from(INTRODUCTION);
    page.push_str("\n## All settings\n\n");
    page.push_str("| setting | default | a new value holds | meaning |\n|---|---|---|---|\n");
    for definition in DEFINITIONS {
        let _ = writeln!(page, "{}", row(definition));
    }
    page.push_str(ENVIRONMENT);
    assert!(page.contains(VARIABLE_PREFIX));
    page
}

/// Formats a setting's row in the table.
fn row(definition: &Definition) -> String {
    let default = match definition.otherwise {
        Otherwise::Is(text) => format!("`{text}`"),
        Otherwise::Follows(text) => text.to_owned(),
        Otherwise::Needed => "required".to_owned(),
    };
    let mut meaning = definition.meaning.to_owned();
    match definition.kind.bounds() {
        Some((min, max, _)) => _ = write!(meaning, " From {min} to {max}."),
        None => _ = write!(meaning, " Takes {}.", definition.kind.wanted().replace('|', "\\|")),
    }
    let takes_effect = match definition.reloads {
        _ if definition.is_only_compared() => "never: the log decides",
        true if definition.is_for_new_connections() => "for new connections",
        true => "at once",
        false => "after a restart",
    };
    format!("| `{}` | {default} | {takes_effect} | {meaning} |", definition.key)
}

#[test]
fn the_settings_reference_matches_the_code() {
    assert_up_to_date("docs/reference/settings.md", &generate());
}
