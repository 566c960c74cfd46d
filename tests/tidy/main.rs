//! The house rules, as tests: allowed imports, banned calls, and size limits.
//!
//! Each rule is a function from all files to its violations, with one test that the tree has none
//! and one that the rule detects an offence. To change a rule, change its table below, and say why
//! in the same commit.

mod arrows;
mod cycles;
mod hints;
mod layers;
mod limits;
mod released;
mod scripts;
mod source;
mod suites;
mod text;

use source::Source;
use std::path::Path;
use std::sync::OnceLock;
use support::skip;

/// The folders of `src/` that hold a crate.
const CRATES: &[&str] = &["protocol", "client", "server", "controller"];

/// The import rules: each top-level module, and the modules that it may import. The manifests add
/// only that a crate cannot import one that comes after it in `CRATES`.
const TABLE: &[(&str, &[&str])] = &[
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
        "released",
        &[
            "api",
            "cli",
            "client",
            "controller",
            "disk",
            "gossip",
            "logging",
            "node",
            "paxos",
            "planted",
            "config",
            "sidecar",
            "store",
            "telemetry",
            "transport",
            "wire",
        ],
    ),
    (
        "internal",
        &["api", "client", "controller", "node", "paxos", "sidecar", "store", "transport", "wire"],
    ),
    ("bin", &["cli"]),
];

/// The folders of the controller, from the bottom up.
const CONTROLLER_LAYERS: &[&[&str]] =
    &[&["host"], &["desired", "keys"], &["facts"], &["plan"], &["apply"], &["tools"]];

/// Identifiers that a controller folder must not use, with the advice for a violation.
const CONTROLLER_BANS: &[(&str, &[&str], &str)] = &[
    ("apply", &["Desired", "Logins", "PlainKey", "SidecarSpec", "Sources"], "take it from a step"),
    ("plan", &["Cluster", "ClusterKeys", "Host", "SystemTime", "fs", "thread"], "make it a fact"),
];

/// The path prefixes of the files outside the `released` folders that may use frozen types.
const NAMES_RELEASED: &[&str] = &[
    // These export frozen types.
    "src/lib.rs",
    "src/client/lib.rs",
    "src/client/rpc/mod.rs",
    // It defines the cache that the released methods named `bundle` need.
    "src/protocol/transport/pki/bundle.rs",
    // The errors of the Rust client hold the released `Failure`.
    "src/client/error.rs",
    "tests/library/released_",
    // The tests of what earlier releases stored, which are never edited, and their fixture.
    "tests/library/cluster_version_",
    "tests/library/first_release.rs",
    "tests/library/stored_node.rs",
];

/// Compatibility methods that can be called without mentioning a frozen type, grouped by the usual
/// name of their receiver.
const RELEASED_CALLS: &[(&str, &[&str])] = &[
    ("NodeHandle", &["new", "status"]),
    ("Trust", &["new"]),
    ("driver", &["status"]),
    (
        "handle",
        &["change_members", "recall", "sight", "status", "take_snapshot", "trace", "transfer"],
    ),
    ("keys", &["bundle"]),
    ("store", &["apply", "outcome"]),
    ("trust", &["bundle"]),
];

/// Folders whose code must be deterministic, and the container crates that they may still use.
const PURE: &[(&str, &[&str])] =
    &[("paxos", &[]), ("gossip", &[]), ("store", &["bytes", "smallvec"])];

/// Paths that the `PURE` folders must not use, with the reason.
const PATHS_NOT_PURE: &[(&str, &str)] = &[
    ("std::time", "time comes in as ticks or as replicated time"),
    ("core::time", "time comes in as ticks or as replicated time"),
    ("std::fs", "files are the disk's"),
    ("std::io", "input and output are the driver's"),
    ("std::path", "files are the disk's"),
    ("std::net", "sockets are the transport's"),
    ("std::os", "the operating system is not here"),
    ("std::env", "settings are handed in"),
    ("std::process", "a fault is an assertion, and the driver ends the process"),
    ("std::thread", "pure code runs where it is called"),
    ("std::sync::mpsc", "what comes out is returned"),
    ("std::sync::atomic", "one owner, so nothing to share"),
    ("std::collections::hash_map", "its order differs from run to run; use BTreeMap"),
    ("std::collections::hash_set", "its order differs from run to run; use BTreeSet"),
    ("std::hash::RandomState", "differs from run to run"),
];

/// Identifiers that the `PURE` folders must not use under any path, with the reason.
const WORDS_NOT_PURE: &[(&str, &str)] = &[
    ("Instant", "time comes in as ticks or as replicated time"),
    ("SystemTime", "time comes in as ticks or as replicated time"),
    ("HashMap", "its order differs from run to run; use BTreeMap"),
    ("HashSet", "its order differs from run to run; use BTreeSet"),
    ("RandomState", "differs from run to run"),
    ("thread_local", "state has one owner"),
    ("Mutex", "one owner, so nothing to lock"),
    ("RwLock", "one owner, so nothing to lock"),
    ("async", "pure code never waits"),
    ("await", "pure code never waits"),
    ("tokio", "pure code runs where it is called"),
    ("russh", "sockets are the transport's"),
    ("rand", "randomness is handed in, as a seed"),
    ("getrandom", "randomness is handed in, as a seed"),
];

/// Crates that only one folder may use, with that folder.
const CALLERS_OF: &[(&str, &str)] = &[("russh", "transport"), ("ssh_key", "transport")];

/// Async crates, which the code and tests in `NEVER_WAITS` must not use. A seed reproduces a run
/// only if the simulator alone decides what runs next.
const WAITING: &[&str] = &["tokio", "russh"];
const NEVER_WAITS: &[&str] =
    &["tests/sim/", "src/protocol/paxos/", "src/protocol/gossip/", "src/protocol/store/"];

/// Every folder may import these: `advice` and `files` import no other folder, and a rule of its
/// own limits the use of `released`.
const OPEN_TO_ALL: &[&str] = &["advice", "files", "released"];

/// Code that may put quoted commands in its messages, for `advice::decode` to parse. This covers
/// nodes and sidecars, which send hints to clients, and two files whose hints are constants.
/// The paths start within a crate.
const QUOTES_COMMANDS: &[&str] = &[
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
const WITHOUT_HINTS: &[&str] =
    &["api/health.rs", "daemon/mod.rs", "host/agent/trial_login.rs", "top/", "wire/words/help.rs"];

/// The beginnings of the reasons for an ignored test that `.ci/run` does not select: another test
/// or a script runs it, or it says why it is left out.
const EXPLAINS_IGNORING: &[&str] = &["run by ", "not in CI: "];

/// The most source files in one folder, so that it stays easy to survey.
const FOLDER_FILES_MAX: usize = 25;

/// The most files in an import cycle. Such files cannot be understood separately.
const CYCLE_FILES_MAX: usize = 15;

/// Lines of a file before its tests.
const FILE_LINES_MAX: usize = 600;

/// Lines from `fn` to its closing brace.
const FUNCTION_LINES_MAX: usize = 70;

/// As in `.rustfmt.toml`.
const LINE_CHARS_MAX: usize = 100;

/// File and folder names that are banned as too vague.
const GRAB_BAGS: &[&str] =
    &["util", "utils", "common", "helper", "helpers", "manager", "managers", "misc", "shared"];

/// Macros that indicate unfinished work.
const LEFT_BEHIND: &[&str] = &["todo", "unimplemented", "dbg"];

/// Returns machine-specific path prefixes. They are assembled here so that this file passes the
/// rule.
fn machine_paths() -> Vec<String> {
    ["work", "root", "home", "Users", "tmp/t", "tmp/w"].map(|place| format!("/{place}/")).to_vec()
}

fn foreign_hosts() -> Vec<String> {
    ["crates", "npmjs", "pypi", "rubygems", "artifact", "jfrog"]
        .into_iter()
        .zip([".io", ".org", ".org", ".org", "ory", ".io"])
        .map(|(name, rest)| format!("{name}{rest}"))
        .collect()
}

fn default_source() -> String {
    format!("registry+https://github.com/rust-lang/{}.io-index", "crates")
}

/// One place where a rule is broken, and what to do there.
struct Violation {
    path: String,
    line: usize,
    what: String,
}

impl Violation {
    fn new(file: &Source, line: usize, what: String) -> Violation {
        Violation { path: file.path.clone(), line, what }
    }
}

/// The whole project, read once.
fn tree() -> &'static [Source] {
    static TREE: OnceLock<Vec<Source>> = OnceLock::new();
    TREE.get_or_init(|| source::load(Path::new(env!("CARGO_MANIFEST_DIR"))))
}

/// Fails with every violation at once.
#[track_caller]
fn demand_none(violations: &[Violation]) {
    let lines: Vec<String> =
        violations.iter().map(|v| format!("{}:{}: {}", v.path, v.line, v.what)).collect();
    assert!(lines.is_empty(), "{} places to tidy:\n{}", lines.len(), lines.join("\n"));
}

/// Runs `rule` on a single file and returns the line numbers of its violations.
fn lines(rule: fn(&[Source]) -> Vec<Violation>, path: &str, text: &str) -> Vec<usize> {
    rule(&[Source::new(path, text)]).iter().map(|violation| violation.line).collect()
}

mod arrow_rules {
    //! Rules on imports.
    use super::*;

    #[test]
    fn folders_import_only_what_the_table_allows() {
        demand_none(&arrows::imports(tree()));
    }

    #[test]
    fn an_import_against_the_arrows_is_seen() {
        let rule = arrows::imports;
        assert_eq!(lines(rule, "src/protocol/paxos/x.rs", "use crate::wire::frame::Frame;"), [1]);
        assert_eq!(lines(rule, "src/protocol/paxos/x.rs", "\nfn f() { crate::node::g(); }"), [2]);
        assert_eq!(lines(rule, "src/protocol/paxos/x.rs", "use super::super::disk;"), [1]);
        assert_eq!(lines(rule, "src/protocol/paxos/mod.rs", "use super::disk::log;"), [1]);
        assert_eq!(
            lines(rule, "src/protocol/paxos/x.rs", "mod m { use super::super::super::disk; }"),
            [1]
        );
        let group = "use crate::{paxos::ballot::Slot,\n store::{A, B as C},\n api::x};";
        assert_eq!(lines(rule, "src/protocol/wire/x.rs", group), [3]);
        assert_eq!(lines(rule, "src/protocol/wire/x.rs", "use crate::*;"), [1]);
        assert_eq!(lines(rule, "src/server/node/x.rs", "use paxos_ssh::cli::main;"), [1]);
        assert_eq!(lines(rule, "src/server/top/x.rs", "use paxos_ssh_client::Client;"), [1]);
        assert_eq!(lines(rule, "src/controller/plan/x.rs", "use crate::cli::output;"), [1]);
        assert_eq!(lines(rule, "src/bin/paxos.rs", "fn main() { paxos_ssh::node::run() }"), [1]);
        assert_eq!(
            lines(rule, "src/server/api/x.rs", "#[cfg(test)]\nmod t { use crate::cli; }"),
            [2]
        );
    }

    #[test]
    fn an_import_along_the_arrows_passes() {
        let rule = arrows::imports;
        assert!(
            lines(rule, "src/protocol/paxos/x.rs", "use super::ballot::Slot; use std::fmt;")
                .is_empty()
        );
        assert!(
            lines(rule, "src/protocol/paxos/x.rs", "mod m { use super::super::quorum; }")
                .is_empty()
        );
        assert!(
            lines(rule, "src/server/disk/x.rs", "use crate::{paxos, store::Engine};").is_empty()
        );
        let words = "// crate::cli\n/* crate::cli /* */ */ const A: &str = r#\"crate::cli\"#;";
        assert!(lines(rule, "src/protocol/paxos/x.rs", words).is_empty());
    }

    #[test]
    fn the_controller_imports_only_downwards() {
        demand_none(&layers::controller(tree()));
    }

    #[test]
    fn an_upward_import_in_the_controller_is_seen() {
        let rule = layers::controller;
        assert_eq!(lines(rule, "src/controller/facts/mod.rs", "use super::tools::status;"), [1]);
        assert_eq!(lines(rule, "src/controller/desired/x.rs", "use crate::keys;"), [1]);
        assert_eq!(lines(rule, "src/controller/new.rs", ""), [1]);
        assert_eq!(lines(rule, "src/controller/apply/x.rs", "fn f(all: &Desired) {}"), [1]);
        assert_eq!(lines(rule, "src/controller/plan/x.rs", "fn f(at: &Cluster) {}"), [1]);
        let down = "use super::step::Step; use crate::{facts::found, told};";
        assert!(lines(rule, "src/controller/plan/x.rs", down).is_empty());
    }

    #[test]
    fn only_compatibility_code_uses_released_items() {
        demand_none(&released::names(tree()));
    }

    #[test]
    fn the_name_of_a_released_item_is_seen() {
        let lines = |text: &str| lines(released::names, "src/server/api/x.rs", text);
        assert_eq!(lines("use paxos_ssh_protocol::released::wire_failure::Failure;"), [1]);
        assert_eq!(lines("fn f() { crate::released::api::g() }"), [1]);
        assert!(lines("use crate::wire::{Code, error::Failure};").is_empty());
    }

    #[test]
    fn a_test_that_uses_a_released_item_is_seen() {
        let exports = "pub use crate::wire::log::entry;
            pub mod error { pub use paxos_ssh_protocol::wire::error::Code; }
            pub mod failure { pub use paxos_ssh_protocol::released::failure::{Code, Failure}; }";
        let offences = |path: &str, text: &str| {
            let files = [Source::new("src/released/wire.rs", exports), Source::new(path, text)];
            released::names(&files).len()
        };
        for text in [
            "use paxos_ssh::wire::entry::encode;",
            "use paxos_ssh::wire::{error::Code, failure::Failure};",
            "use paxos_ssh::wire::*;",
            "use paxos_ssh::wire::{self, error};\nfn f(_: wire::failure::Code) {}",
            "fn f() { node.driver.status(&identity); }",
        ] {
            for path in ["tests/sim/x.rs", "benches/x.rs", "fuzz/checks/x.rs", "examples/x.rs"] {
                assert_eq!(offences(path, text), 1, "{path}: {text}");
            }
            assert_eq!(offences("tests/library/released_x.rs", text), 0, "{text}");
        }
        assert_eq!(offences("tests/sim/x.rs", "use crate::wire::failure;"), 0);
    }

    #[test]
    fn import_cycles_are_small() {
        demand_none(&cycles::cycles(tree()));
    }

    #[test]
    fn a_large_import_cycle_is_seen() {
        // `a/mod.rs` imports `a/f1.rs`, each file the next one, and the last one has this text.
        let offences = |count: usize, last: &str| {
            let mut files = vec![Source::new("src/a/mod.rs", "pub use f1::T;")];
            for at in 1..count {
                let next = format!("use super::f{}::{{self, T}};", at + 1);
                let text = if at + 1 < count { &next } else { last };
                files.push(Source::new(&format!("src/a/f{at}.rs"), text));
            }
            cycles::cycles(&files).len()
        };
        for back in ["use super::T;", "use crate::{a::T, b};", "fn f() { crate::a::g() }"] {
            assert_eq!(offences(CYCLE_FILES_MAX + 1, back), 1, "{back}");
            assert_eq!(offences(CYCLE_FILES_MAX, back), 0, "{back}");
        }
        for harmless in [
            "#[cfg(test)]\nmod tests { use crate::a::T; }",
            "pub(in crate::a) fn f() {}",
            "mod inner { use super::T; }",
            "/// [`crate::a::T`]\nuse std::fmt;",
        ] {
            assert_eq!(offences(CYCLE_FILES_MAX + 1, harmless), 0, "{harmless}");
        }
    }

    #[test]
    fn pure_folders_use_no_clock_io_or_randomness() {
        demand_none(&arrows::purity(tree()));
    }

    #[test]
    fn an_impure_call_in_a_pure_folder_is_seen() {
        let manifest =
            "[dependencies]\nbytes = \"1\"\ntracing = \"1\"\n[dependencies.tokio-util]\n";
        let judge = |path: &str, text: &str| {
            let files = [Source::new("Cargo.toml", manifest), Source::new(path, text)];
            arrows::purity(&files).len()
        };
        for text in [
            "use tokio::sync::mpsc;",
            "use tokio;",
            "fn f() { tokio::spawn(g()); }",
            "use tokio_util::codec;",
            "use bytes::Bytes;",
            "use std::{fmt, fs::File};",
            "use std::time::Instant;",
            "fn f() { let now = std::time::SystemTime::now(); }",
            "use std::collections::{BTreeMap, HashMap as Map};",
            "use std::thread;",
            "fn f(seed: u64) { rand::random() }",
            "use tracing::info;",
            "async fn f() {}",
        ] {
            assert!(judge("src/protocol/paxos/x.rs", text) > 0, "paxos: {text}");
            let allowed = text.contains("bytes::");
            assert_eq!(judge("src/protocol/store/x.rs", text) == 0, allowed, "store: {text}");
            assert_eq!(judge("src/server/node/x.rs", text), 0, "node: {text}");
        }
        assert_eq!(judge("src/protocol/paxos/x.rs", "// tokio\n/// an Instant\nfn f() {}"), 0);
        assert_eq!(
            judge("src/protocol/paxos/x.rs", "#[cfg(test)]\nmod t { use tracing::info; }"),
            0
        );
        assert_eq!(
            judge("src/protocol/paxos/x.rs", "#[cfg(not(test))]\nmod t { use tracing::info; }"),
            1
        );
    }

    #[test]
    fn each_crate_that_has_an_owner_is_used_by_it_alone() {
        demand_none(&arrows::owners(tree()));
    }

    #[test]
    fn a_second_user_of_an_owned_crate_is_seen() {
        let text = "use russh::keys::{Certificate,\n ssh_key::Fingerprint};";
        assert_eq!(lines(arrows::owners, "src/controller/keys/mod.rs", text), [1, 2]);
        assert_eq!(
            lines(arrows::owners, "src/controller/cli/mod.rs", "fn f() { russh::x() }"),
            [1]
        );
        assert!(lines(arrows::owners, "src/protocol/transport/server.rs", text).is_empty());
    }

    #[test]
    fn the_fuzz_package_can_be_built() {
        demand_none(&arrows::versions(tree()));
    }

    #[test]
    fn another_version_of_a_crate_for_fuzzing_is_seen() {
        let product =
            "[dependencies]\na = \"1.2\"\nb = { version = \"0.66.1\", features = [\"c\"] }\n";
        let fuzz = "[dependencies]\na = \"1.2\"\nb = { version = \"0.65.1\" }\nd = \"1\"\n";
        let files = [Source::new("Cargo.toml", product), Source::new(arrows::FUZZ, fuzz)];
        let found: Vec<usize> = arrows::versions(&files).iter().map(|v| v.line).collect();
        assert_eq!(found, [3]);
    }

    #[test]
    fn simulated_code_uses_no_async_runtime() {
        demand_none(&arrows::waiting(tree()));
        for place in NEVER_WAITS {
            let files = tree().iter().filter(|file| file.path.starts_with(place));
            assert!(files.count() > 1, "{place} is no folder any more; see NEVER_WAITS");
        }
    }

    #[test]
    fn a_simulator_that_waits_is_seen() {
        let rule = arrows::waiting;
        for path in [
            "tests/sim/x.rs",
            "tests/sim/checks/x.rs",
            "src/protocol/paxos/x.rs",
            "src/protocol/store/x.rs",
        ] {
            let text = "//! No tokio.\nuse tokio::time;\nfn f() { russh::x(); tokio_util::y() }";
            assert_eq!(lines(rule, path, text), [2, 3, 3], "{path}");
            let tests = "#[cfg(test)]\nmod t { #[tokio::test]\nasync fn f() {} }";
            assert_eq!(lines(rule, path, tests), [2], "{path}");
        }
        assert!(lines(rule, "src/server/node/x.rs", "use tokio::time;").is_empty());
        assert!(lines(rule, "tests/sim/x.rs", "let tokio = 1; // russh\nf(\"tokio\")").len() == 1);
    }

    #[test]
    fn the_map_is_complete() {
        demand_none(&arrows::map(tree()));
    }

    #[test]
    fn a_folder_off_the_map_is_seen() {
        let files = [
            Source::new("src/lib.rs", "//! `paxos` is the protocol, and `controller` deploys it."),
            Source::new("src/protocol/paxos/mod.rs", ""),
            Source::new("src/controller/plan/mod.rs", ""),
            Source::new("src/server/attic/mod.rs", ""),
        ];
        let found: Vec<String> = arrows::map(&files).into_iter().map(|v| v.what).collect();
        for words in ["attic has no row", "attic is not in the map"] {
            assert!(found.iter().any(|what| what.contains(words)), "{words}: {found:?}");
        }
        assert_eq!(found.len(), 2, "{found:?}");
    }
}

mod limit_rules {
    //! Rules on sizes, names and folder layout.
    use super::*;

    #[test]
    fn files_are_short() {
        demand_none(&limits::file_length(tree()));
    }

    #[test]
    fn a_long_file_is_seen() {
        let long = "fn f() {}\n".repeat(FILE_LINES_MAX + 1);
        assert_eq!(lines(limits::file_length, "src/server/api/x.rs", &long), [FILE_LINES_MAX + 1]);
        let tests = format!("fn f() {{}}\n#[cfg(test)]\nmod tests {{\n{long}\n}}");
        assert!(lines(limits::file_length, "src/server/api/x.rs", &tests).is_empty());
        let helper = format!("#[cfg(test)]\nfn helper() {{}}\n{long}");
        assert_eq!(lines(limits::file_length, "src/server/api/x.rs", &helper).len(), 1);
    }

    #[test]
    fn functions_are_short() {
        demand_none(&limits::function_length(tree()));
    }

    #[test]
    fn a_long_function_is_seen() {
        let text =
            |lines| format!("\nfn f(g: fn(u8), a: [u8; 2]) {{\n{}}}", "g(1);\n".repeat(lines));
        let long = text(FUNCTION_LINES_MAX - 1);
        assert_eq!(lines(limits::function_length, "src/server/api/x.rs", &long), [2]);
        let fits = text(FUNCTION_LINES_MAX - 2);
        assert!(lines(limits::function_length, "src/server/api/x.rs", &fits).is_empty());
        let declared = format!("trait T {{ fn f();\n{} }}", "fn g();\n".repeat(FUNCTION_LINES_MAX));
        assert!(lines(limits::function_length, "src/server/api/x.rs", &declared).is_empty());
    }

    #[test]
    fn lines_are_short() {
        demand_none(&limits::line_length(tree()));
    }

    #[test]
    fn a_long_line_is_seen() {
        let long = format!("//! ok\n// {}", "é".repeat(LINE_CHARS_MAX));
        assert_eq!(lines(limits::line_length, "tests/x.rs", &long), [2]);
        let fits = "é".repeat(LINE_CHARS_MAX);
        assert!(lines(limits::line_length, "tests/x.rs", &fits).is_empty());
    }

    #[test]
    fn folders_are_shallow_and_named_for_a_subject() {
        demand_none(&limits::places(tree()));
    }

    #[test]
    fn folders_are_small() {
        demand_none(&limits::folder_size(tree()));
    }

    #[test]
    fn a_crowded_folder_is_seen() {
        let file = |number| Source::new(&format!("src/server/node/x{number}.rs"), "");
        let files: Vec<Source> = (0..=FOLDER_FILES_MAX).map(file).collect();
        assert_eq!(limits::folder_size(&files).len(), 1);
        assert!(limits::folder_size(&files[1..]).is_empty());
    }

    #[test]
    fn a_deep_or_nameless_file_is_seen() {
        for path in [
            "src/server/node/state/inner/x.rs",
            "src/controller/host/agent/inner/x.rs",
            "src/util/mod.rs",
            "src/server/node/helpers.rs",
            "src/server/node/lock_manager.rs",
            "tests/common/mod.rs",
        ] {
            assert_eq!(lines(limits::places, path, "").len(), 1, "{path}");
        }
        for path in ["src/server/node/commonplace.rs", "src/controller/host/agent/x.rs"] {
            assert!(lines(limits::places, path, "").is_empty(), "{path}");
        }
    }

    #[test]
    fn every_file_says_what_it_is() {
        demand_none(&limits::heads(tree()));
    }

    #[test]
    fn a_file_without_a_head_is_seen() {
        assert_eq!(lines(limits::heads, "src/server/api/x.rs", "use std::fmt;\n//! Late."), [1]);
        assert!(lines(limits::heads, "src/server/api/x.rs", "//! A thing.\n").is_empty());
    }
}

mod suite_rules {
    //! Rules on test programs.
    use super::*;

    #[test]
    fn every_file_is_compiled() {
        demand_none(&suites::strays(tree()));
    }

    #[test]
    fn ci_runs_every_ignored_test() {
        demand_none(&suites::never_run(tree()));
    }

    #[test]
    fn an_ignored_test_that_nothing_runs_is_seen() {
        let offences = |path: &str, attribute: &str| {
            let script = Source::new(".ci/run", "run_ignored long clusters 16");
            let test = Source::new(path, &format!("#[test]\n{attribute}\nfn f() {{}}"));
            suites::never_run(&[script, test]).len()
        };
        for (path, attribute, expected) in [
            ("tests/clusters/x.rs", r#"#[ignore = "long, so CI runs it"]"#, 0),
            ("tests/clusters/x.rs", r#"#[ignore = "not in CI: it takes a day"]"#, 0),
            ("tests/clusters/x.rs", "#[ignore]", 1),
            ("tests/clusters/x.rs", r#"#[ignore = "it takes a day"]"#, 1),
            ("tests/clusters/x.rs", r#"#[cfg_attr(unix, ignore = "it takes a day")]"#, 1),
            ("tests/clusters/x.rs", "#[ignore = \"long\"]\n#[should_panic]", 1),
            ("tests/library/x.rs", r#"#[ignore = "long, so CI runs it"]"#, 1),
            ("src/client/x.rs", r#"#[ignore = "long, so CI runs it"]"#, 1),
        ] {
            assert_eq!(offences(path, attribute), expected, "{path}: {attribute}");
        }
    }

    #[test]
    fn a_file_that_no_module_names_is_seen() {
        let strays = |path: &str| {
            let main = Source::new("tests/a/main.rs", "//! A.\nmod one;\nmod two { mod three {} }");
            suites::strays(&[main, Source::new(path, "")]).len()
        };
        for path in ["tests/a/two.rs", "tests/a/three.rs", "tests/a/one/x.rs", "src/one.rs"] {
            assert_eq!(strays(path), 1, "{path}");
        }
        for path in ["tests/a/one.rs", "tests/a/one/mod.rs", "tests/b.rs", "src/bin/b.rs"] {
            assert_eq!(strays(path), 0, "{path}");
        }
    }
}

mod script_rules {
    //! Rules on the programs in `scripts/`.
    use super::*;

    #[test]
    fn every_script_answers_help_and_does_nothing_else() {
        let Some(python) = scripts::find_python() else { return skip::skip("it needs python3") };
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts");
        demand_none(&scripts::help(&folder, &python));
    }

    #[test]
    fn a_script_that_begins_at_once_is_seen() {
        let Some(python) = scripts::find_python() else { return skip::skip("it needs python3") };
        for (interpreter, text, expected) in [
            ("bash", "echo $0", None),
            ("bash", "cargo build 2>/dev/null; echo $0", Some("called-cargo")),
            ("bash", "echo >../result; echo $0", Some("result")),
            ("bash", "echo $0; exit 64", Some("64")),
            ("bash", "echo $0 >&2", Some("the error")),
            ("bash", "echo done", Some("no usage")),
            ("bash", "[ $1 != run ] || ssh; echo $0", Some("`run --help`")),
            ("python3", "print(__file__)", None),
            ("python3", "import os; os.system('true'); print(__file__)", Some("called-os")),
            ("perl", "", Some("is no script")),
        ] {
            let folder = tempfile::tempdir().unwrap();
            let script = format!("#!/usr/bin/env {interpreter}\n{text}\n");
            std::fs::write(folder.path().join("new-script"), script).unwrap();
            let found = scripts::help(folder.path(), &python).pop().map(|found| found.what);
            let is_expected = match (&found, expected) {
                (Some(found), Some(expected)) => found.contains(expected),
                (found, expected) => found.is_none() && expected.is_none(),
            };
            assert!(is_expected, "{text}: {found:?}");
        }
    }
}

mod text_rules {
    //! Rules on banned words, calls and paths.
    use super::*;

    #[test]
    fn nothing_is_left_behind() {
        demand_none(&text::left_behind(tree()));
    }

    #[test]
    fn work_left_behind_is_seen() {
        let rule = text::left_behind;
        let text = format!("fn f() {{ {}!() }}\n// {}: later", "todo", ["FIX", "ME"].concat());
        assert_eq!(lines(rule, "src/server/api/x.rs", &text), [1, 2]);
        assert_eq!(lines(rule, "docs/x.md", &["- TO", "DO write"].concat()), [1]);
        assert!(lines(rule, "src/server/api/x.rs", "fn f(todo: u8) { todo + 1 }").is_empty());
    }

    #[test]
    fn the_environment_is_read_in_one_place() {
        demand_none(&text::variables(tree()));
        let text = "fn f() {\n std::env::var_os(\"HOME\"); }";
        assert_eq!(lines(text::variables, "src/client/x.rs", text), [2]);
    }

    #[test]
    fn assertions_stay_on() {
        demand_none(&text::assertions(tree()));
    }

    #[test]
    fn an_assertion_that_is_off_in_release_is_seen() {
        let text = "fn f() {\n debug_assert_eq!(1, 1); assert_eq!(1, 1) }";
        assert_eq!(lines(text::assertions, "src/protocol/paxos/x.rs", text), [2]);
    }

    #[test]
    fn nothing_from_outside_is_unwrapped() {
        demand_none(&text::unwraps(tree()));
    }

    #[test]
    fn an_unwrap_is_seen() {
        let text =
            "fn f() { x()\n.unwrap(); y().unwrap_or(1) }\n#[cfg(test)]\nmod t { x.unwrap() }";
        assert_eq!(lines(text::unwraps, "src/protocol/wire/x.rs", text), [2]);
        assert!(lines(text::unwraps, "tests/x.rs", text).is_empty());
    }

    #[test]
    fn standard_output_is_for_answers() {
        demand_none(&text::prints(tree()));
    }

    #[test]
    fn a_stray_print_is_seen() {
        let text = "fn f() {\n println!(\"x\"); eprintln!(\"y\") }";
        assert_eq!(lines(text::prints, "src/server/node/x.rs", text), [2]);
        assert!(lines(text::prints, "src/controller/cli/x.rs", text).is_empty());
    }

    #[test]
    fn hints_have_no_commands_in_plain_text() {
        demand_none(&hints::plain_commands(tree()));
    }

    #[test]
    fn a_command_in_plain_text_is_seen() {
        let text = r#"f("see paxos-ctl \
            status");
            f("see `paxos status`");
            f("another paxos-ctl runs", "paxos get k", ctl_hint!("see {}", "status"));"#;
        assert_eq!(lines(hints::plain_commands, "src/controller/x.rs", text), [1, 3]);
        assert_eq!(lines(hints::plain_commands, "src/server/node/x.rs", text), [1]);
    }

    #[test]
    fn every_queue_has_a_bound() {
        demand_none(&text::queues(tree()));
    }

    #[test]
    fn a_queue_without_a_bound_is_seen() {
        let rule = text::queues;
        assert_eq!(
            lines(rule, "src/server/node/x.rs", "use std::sync::mpsc::{channel, Sender};"),
            [1]
        );
        let through = "use std::sync::mpsc;\nfn f() { let (a, b) = mpsc::channel(); }";
        assert_eq!(lines(rule, "src/server/node/x.rs", through), [2]);
        let runtime =
            "use tokio::sync::mpsc;\nfn f() { mpsc::channel(1); mpsc::unbounded_channel(); }";
        assert_eq!(lines(rule, "src/server/node/x.rs", runtime), [2]);
    }

    #[test]
    fn no_text_is_tied_to_a_machine() {
        demand_none(&text::machines(tree()));
    }

    #[test]
    fn a_path_or_host_of_one_machine_is_seen() {
        let rule = text::machines;
        for path in machine_paths() {
            assert_eq!(lines(rule, "docs/x.md", &format!("see `{path}x`")), [1], "{path}");
            assert!(lines(rule, "docs/x.md", &format!("see src{path}x")).is_empty(), "{path}");
        }
        for host in foreign_hosts() {
            let text = format!("\nfrom https://index.{host}/x");
            assert_eq!(lines(rule, "scripts/x", &text), [2], "{host}");
        }
    }

    #[test]
    fn dependencies_come_from_the_default_registry() {
        demand_none(&text::sources(tree()));
    }

    #[test]
    fn a_dependency_from_elsewhere_is_seen() {
        let text =
            format!("source = \"{}\"\nsource = \"git+https://example.org\"", default_source());
        assert_eq!(lines(text::sources, "Cargo.lock", &text), [2]);
    }
}

#[test]
fn the_tree_was_read() {
    // A walk that finds nothing would pass every rule above.
    let has = |path: &str| tree().iter().any(|file| file.path == path);
    for path in [
        "Cargo.toml",
        "src/lib.rs",
        "src/protocol/paxos/ballot.rs",
        "tests/tidy/main.rs",
        ".ci/run",
    ] {
        assert!(has(path), "{path} was not read");
    }
    let ballot = tree().iter().find(|file| file.path == "src/protocol/paxos/ballot.rs");
    let tokens = ballot.map_or(&[][..], |file| &file.tokens);
    assert!(tokens.iter().any(|token| token.test) && tokens.iter().any(|token| !token.test));
}
