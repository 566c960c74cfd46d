//! The project's coding rules, as tests: allowed imports, banned calls, and size limits.
//!
//! Each rule is a function from all files to its violations. Next to it are two kinds of test: that
//! the project has no violation, and that the rule detects one. The tables that configure the rules
//! are in this file. To change a rule, change its table, and explain why in the same commit.

mod banned_code;
mod controller_layers;
mod cycles;
mod dependencies;
mod determinism;
mod hints;
mod imports;
mod layout;
mod log_messages;
mod portability;
mod project;
mod script_help;
mod script_index;
mod size_limits;
mod source;
mod test_programs;
mod tokens;

use source::Source;

/// The folders of `src/` that hold a crate.
const CRATES: &[&str] = &["core", "interface", "client", "server", "controller", "cli"];

/// The import rules: each top-level module, and the modules that it may import. Cargo itself only
/// enforces that a crate cannot import a crate that comes after it in `CRATES`.
const ALLOWED_IMPORTS: &[(&str, &[&str])] = &[
    ("planted", &[]),
    ("paxos", &[]),
    ("gossip", &["paxos"]),
    ("store", &["paxos"]),
    ("codec", &["paxos", "store"]),
    ("advice", &[]),
    ("files", &[]),
    ("log", &[]),
    ("names", &[]),
    ("wire", &["paxos", "store", "codec", "command"]),
    ("command", &["paxos", "store", "wire"]),
    ("recipes", &["wire", "command"]),
    ("transport", &["paxos", "store", "names", "wire", "command"]),
    ("client", &["wire", "command", "recipes", "transport"]),
    ("telemetry", &[]),
    ("logging", &["telemetry"]),
    ("formats", &["paxos", "gossip", "store", "codec", "wire", "command"]),
    ("tenants", &["store", "wire", "command", "telemetry"]),
    (
        "network",
        &[
            "paxos",
            "store",
            "names",
            "wire",
            "command",
            "transport",
            "telemetry",
            "formats",
            "tenants",
        ],
    ),
    ("disk", &["paxos", "store", "codec", "wire", "command", "telemetry", "formats"]),
    ("config", &["paxos", "wire", "command", "telemetry", "logging"]),
    (
        "node",
        &[
            "paxos",
            "gossip",
            "store",
            "codec",
            "wire",
            "command",
            "transport",
            "telemetry",
            "formats",
            "tenants",
            "network",
            "disk",
            "config",
        ],
    ),
    ("top", &["wire", "command"]),
    (
        "api",
        &[
            "paxos",
            "store",
            "codec",
            "wire",
            "command",
            "recipes",
            "transport",
            "telemetry",
            "formats",
            "tenants",
            "network",
            "config",
            "node",
            "top",
        ],
    ),
    ("etcd", &["names"]),
    (
        "sidecar",
        &[
            "store",
            "wire",
            "command",
            "recipes",
            "transport",
            "client",
            "telemetry",
            "tenants",
            "network",
            "config",
            "api",
            "etcd",
        ],
    ),
    (
        "daemon",
        &[
            "paxos",
            "codec",
            "wire",
            "command",
            "transport",
            "telemetry",
            "logging",
            "formats",
            "network",
            "disk",
            "config",
            "node",
            "api",
            "sidecar",
        ],
    ),
    ("ctrl_c", &[]),
    (
        "controller",
        &[
            "paxos",
            "codec",
            "names",
            "wire",
            "command",
            "transport",
            "client",
            "telemetry",
            "formats",
            "network",
            "config",
            "etcd",
            "sidecar",
            "daemon",
            "ctrl_c",
        ],
    ),
    (
        "cli",
        &[
            "paxos",
            "store",
            "codec",
            "wire",
            "command",
            "recipes",
            "transport",
            "client",
            "telemetry",
            "formats",
            "disk",
            "config",
            "node",
            "top",
            "api",
            "etcd",
            "sidecar",
            "daemon",
            "ctrl_c",
            "controller",
        ],
    ),
    (
        "internal",
        &[
            "paxos",
            "store",
            "codec",
            "wire",
            "command",
            "transport",
            "client",
            "formats",
            "node",
            "api",
            "etcd",
            "sidecar",
            "controller",
        ],
    ),
    ("bin", &["cli"]),
];

/// Every module may import these. They import no other module.
const OPEN_TO_ALL: &[&str] = &["advice", "files", "log"];

/// Further imports that only a module's unit tests may use, as (module, import). The controller's
/// tests check that a store keeps the trust bundles that a rotation relies on.
const ALLOWED_IN_TESTS: &[(&str, &str)] = &[("controller", "store")];

/// Crates that only some top-level modules may use, each with those modules.
const CRATE_OWNERS: &[(&str, &[&str])] =
    &[("russh", &["transport", "network"]), ("ssh_key", &["transport", "network"])];

/// The layers of the controller's modules, from the bottom up. A module may only import modules of
/// lower layers.
const CONTROLLER_LAYERS: &[&[&str]] =
    &[&["host"], &["desired", "keys"], &["facts"], &["plan"], &["apply"], &["tools"]];

/// Identifiers that a controller folder must not use, with the advice for a violation.
const CONTROLLER_BANS: &[(&str, &[&str], &str)] = &[
    ("apply", &["Desired", "Logins", "PlainKey", "SidecarSpec", "Sources"], "get it from the plan"),
    ("plan", &["Cluster", "ClusterKeys", "Host", "SystemTime", "fs", "thread"], "use `facts`"),
];

/// The dependencies that the crate `core` may have. None of them reads a clock or performs I/O.
const PURE_CRATES: &[&str] =
    &["bytes", "rmp", "rmp-serde", "serde", "serde_bytes", "smallvec", "thiserror"];

/// Async crates, which the code and tests in `SIMULATED_FOLDERS` must not use. A seed reproduces a
/// run only if the simulator alone decides what runs next.
const ASYNC_CRATES: &[&str] = &["tokio", "russh"];

const SIMULATED_FOLDERS: &[&str] = &["tests/sim/"];

/// Code that may put quoted commands in its messages, for `advice::decode` to parse. This covers
/// nodes and sidecars, which send hints to clients, and two files whose hints are constants.
/// The paths are relative to a crate's folder.
const MAY_QUOTE_COMMANDS: &[&str] = &[
    "api/",
    "daemon/",
    "disk/",
    "node/",
    "network/",
    "paxos/",
    "sidecar/",
    "transport/",
    "backups/unpack.rs",
    "keys/nodes.rs",
];

/// Code that mentions commands in help, views or descriptions, and is exempt from the rule on
/// hints.
const EXEMPT_FROM_HINTS: &[&str] = &[
    "api/health.rs",
    "daemon/mod.rs",
    "host/agent/trial_login.rs",
    "top/",
    "command/words/help.rs",
];

/// An ignored test that `.ci/run` does not select must have a reason with one of these prefixes.
/// Either another test or a script runs it, or the reason explains why CI leaves it out.
const IGNORE_REASONS: &[&str] = &["run by ", "not in CI: "];

/// The files in `tests/` and `benches/` that may use a `path` attribute, with the reason.
const MAY_USE_PATH_ATTRIBUTE: &[(&str, &str)] = &[
    ("benches/peers/main.rs", "the measuring code in benches/measure is not a crate"),
    ("tests/library/fuzz_inputs/mod.rs", "it replays the checks of the separate fuzz package"),
    ("tests/programs/client_libraries/examples.rs", "it runs the examples without calling cargo"),
];

/// The list of all scripts. It is the only file directly in `scripts/` that is not a script.
const SCRIPT_INDEX: &str = "scripts/README.md";

/// The most files in an import cycle. Such files cannot be understood separately.
const CYCLE_FILES_MAX: usize = 15;

/// As in `.rustfmt.toml`.
const LINE_CHARS_MAX: usize = 100;

/// File and folder names that are banned as too vague.
const VAGUE_NAMES: &[&str] =
    &["util", "utils", "common", "helper", "helpers", "manager", "managers", "misc", "shared"];

/// Macros that indicate unfinished work.
const UNFINISHED_MACROS: &[&str] = &["todo", "unimplemented", "dbg"];

/// Returns machine-specific path prefixes. They are assembled here so that this file passes the
/// rule.
fn machine_paths() -> Vec<String> {
    ["work", "root", "home", "Users", "tmp/t", "tmp/w"].map(|folder| format!("/{folder}/")).to_vec()
}

/// Returns the host names of package registries, which are assembled for the same reason.
fn registry_hosts() -> Vec<String> {
    ["crates", "npmjs", "pypi", "rubygems", "artifact", "jfrog"]
        .into_iter()
        .zip([".io", ".org", ".org", ".org", "ory", ".io"])
        .map(|(name, rest)| format!("{name}{rest}"))
        .collect()
}

/// Returns how `Cargo.lock` refers to the default registry.
fn default_registry() -> String {
    format!("registry+https://github.com/rust-lang/{}.io-index", "crates")
}

/// A line that breaks a rule. The message explains the problem and how to fix it.
struct Violation {
    path: String,
    line: usize,
    message: String,
}

impl Violation {
    fn new(file: &Source, line: usize, message: String) -> Violation {
        Violation { path: file.path.clone(), line, message }
    }
}

/// Fails with a list of all violations, if there are any.
#[track_caller]
fn assert_no_violations(violations: &[Violation]) {
    let lines: Vec<String> =
        violations.iter().map(|v| format!("{}:{}: {}", v.path, v.line, v.message)).collect();
    assert!(lines.is_empty(), "{} violations:\n{}", lines.len(), lines.join("\n"));
}

/// Runs `rule` on a single file and returns the line numbers of its violations.
fn violation_lines(rule: fn(&[Source]) -> Vec<Violation>, path: &str, text: &str) -> Vec<usize> {
    rule(&[Source::new(path, text)]).iter().map(|violation| violation.line).collect()
}
