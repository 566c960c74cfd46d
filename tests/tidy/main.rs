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
const CRATES: &[&str] = &["protocol", "client", "server", "controller"];

/// The import rules: each top-level module, and the modules that it may import. Cargo itself only
/// enforces that a crate cannot import a crate that comes after it in `CRATES`.
const ALLOWED_IMPORTS: &[(&str, &[&str])] = &[
    ("paxos", &[]),
    ("gossip", &["paxos"]),
    ("store", &["paxos"]),
    ("files", &[]),
    ("advice", &[]),
    ("ctrl_c", &[]),
    ("names", &[]),
    ("logging", &["telemetry"]),
    ("wire", &["paxos", "gossip", "store"]),
    ("disk", &["paxos", "store", "wire", "telemetry"]),
    ("tenants", &["store", "wire", "telemetry"]),
    ("transport", &["paxos", "wire", "telemetry", "tenants", "names"]),
    ("config", &["paxos", "wire", "telemetry", "logging"]),
    (
        "node",
        &[
            "paxos",
            "gossip",
            "store",
            "wire",
            "disk",
            "transport",
            "config",
            "telemetry",
            "tenants",
        ],
    ),
    ("etcd", &["names"]),
    ("recipes", &["wire"]),
    ("top", &["wire"]),
    (
        "api",
        &[
            "paxos",
            "node",
            "recipes",
            "top",
            "wire",
            "store",
            "transport",
            "config",
            "telemetry",
            "tenants",
        ],
    ),
    ("client", &["recipes", "wire", "transport", "telemetry"]),
    (
        "controller",
        &[
            "paxos",
            "client",
            "wire",
            "transport",
            "config",
            "telemetry",
            "ctrl_c",
            "daemon",
            "names",
            "etcd",
            "sidecar",
        ],
    ),
    (
        "sidecar",
        &[
            "api",
            "client",
            "etcd",
            "recipes",
            "wire",
            "transport",
            "telemetry",
            "store",
            "tenants",
            "config",
        ],
    ),
    (
        "daemon",
        &[
            "api",
            "config",
            "disk",
            "logging",
            "node",
            "paxos",
            "sidecar",
            "telemetry",
            "transport",
            "wire",
        ],
    ),
    ("telemetry", &[]),
    ("planted", &[]),
    (
        "cli",
        &[
            "api",
            "client",
            "controller",
            "ctrl_c",
            "daemon",
            "disk",
            "etcd",
            "node",
            "paxos",
            "recipes",
            "config",
            "sidecar",
            "store",
            "telemetry",
            "top",
            "transport",
            "wire",
        ],
    ),
    (
        "internal",
        &[
            "api",
            "client",
            "controller",
            "etcd",
            "node",
            "paxos",
            "sidecar",
            "store",
            "transport",
            "wire",
        ],
    ),
    ("bin", &["cli"]),
];

/// Every module may import these. `advice` and `files` import no other module.
const OPEN_TO_ALL: &[&str] = &["advice", "files"];

/// Further imports that only a module's unit tests may use, as (module, import). The controller's
/// tests check that a store keeps the trust bundles that a rotation relies on.
const ALLOWED_IN_TESTS: &[(&str, &str)] = &[("controller", "store")];

/// Crates that only one top-level module may use, each with that module.
const CRATE_OWNERS: &[(&str, &str)] = &[("russh", "transport"), ("ssh_key", "transport")];

/// The layers of the controller's modules, from the bottom up. A module may only import modules of
/// lower layers.
const CONTROLLER_LAYERS: &[&[&str]] =
    &[&["host"], &["desired", "keys"], &["facts"], &["plan"], &["apply"], &["tools"]];

/// Identifiers that a controller folder must not use, with the advice for a violation.
const CONTROLLER_BANS: &[(&str, &[&str], &str)] = &[
    ("apply", &["Desired", "Logins", "PlainKey", "SidecarSpec", "Sources"], "get it from the plan"),
    ("plan", &["Cluster", "ClusterKeys", "Host", "SystemTime", "fs", "thread"], "use `facts`"),
];

/// Modules whose code must be deterministic, each with the container crates that it may still use.
const DETERMINISTIC: &[(&str, &[&str])] =
    &[("paxos", &[]), ("gossip", &[]), ("store", &["bytes", "smallvec"])];

/// The reasons that several of the following bans share.
const USE_TICKS: &str = "time must be passed in, as ticks or as replicated time";
const NO_IO: &str = "the caller does all input and output";
const NO_THREADS: &str = "deterministic code runs synchronously, on the caller's thread";
const USE_BTREE: &str = "the iteration order differs between runs; use BTreeMap or BTreeSet";
const USE_SEED: &str = "randomness must be passed in, as a seed";

/// Paths that the `DETERMINISTIC` modules must not use, with the reason.
const NONDETERMINISTIC_PATHS: &[(&str, &str)] = &[
    ("std::time", USE_TICKS),
    ("core::time", USE_TICKS),
    ("std::fs", NO_IO),
    ("std::io", NO_IO),
    ("std::path", NO_IO),
    ("std::net", NO_IO),
    ("std::os", NO_IO),
    ("std::env", "settings must be passed in"),
    ("std::process", "use an assertion; the caller decides when the process exits"),
    ("std::thread", NO_THREADS),
    ("std::sync::mpsc", "return the results instead"),
    ("std::sync::atomic", NO_THREADS),
    ("std::collections::hash_map", USE_BTREE),
    ("std::collections::hash_set", USE_BTREE),
    ("std::hash::RandomState", USE_SEED),
];

/// Identifiers that the `DETERMINISTIC` modules must not use under any path, with the reason.
const NONDETERMINISTIC_NAMES: &[(&str, &str)] = &[
    ("Instant", USE_TICKS),
    ("SystemTime", USE_TICKS),
    ("HashMap", USE_BTREE),
    ("HashSet", USE_BTREE),
    ("RandomState", USE_SEED),
    ("thread_local", NO_THREADS),
    ("Mutex", NO_THREADS),
    ("RwLock", NO_THREADS),
    ("async", NO_THREADS),
    ("await", NO_THREADS),
    ("tokio", NO_THREADS),
    ("russh", NO_IO),
    ("rand", USE_SEED),
    ("getrandom", USE_SEED),
];

/// Async crates, which the code and tests in `SIMULATED_FOLDERS` must not use. A seed reproduces a
/// run only if the simulator alone decides what runs next.
const ASYNC_CRATES: &[&str] = &["tokio", "russh"];

const SIMULATED_FOLDERS: &[&str] =
    &["tests/sim/", "src/protocol/paxos/", "src/protocol/gossip/", "src/protocol/store/"];

/// Code that may put quoted commands in its messages, for `advice::decode` to parse. This covers
/// nodes and sidecars, which send hints to clients, and two files whose hints are constants.
/// The paths are relative to a crate's folder.
const MAY_QUOTE_COMMANDS: &[&str] = &[
    "api/",
    "daemon/",
    "disk/",
    "node/",
    "paxos/",
    "sidecar/",
    "transport/",
    "cli/backups/unpack.rs",
    "keys/nodes.rs",
];

/// Code that mentions commands in help, views or descriptions, and is exempt from the rule on
/// hints.
const EXEMPT_FROM_HINTS: &[&str] =
    &["api/health.rs", "daemon/mod.rs", "host/agent/trial_login.rs", "top/", "wire/words/help.rs"];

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

/// The most source files in one folder, so that it stays easy to survey.
const FOLDER_FILES_MAX: usize = 25;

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
