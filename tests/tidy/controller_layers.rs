//! Checks the layers of the controller, `paxos-ctl`, against `CONTROLLER_LAYERS` and
//! `CONTROLLER_BANS`.

use crate::project::project_files;
use crate::source::Source;
use crate::{CONTROLLER_BANS, CONTROLLER_LAYERS, Violation, assert_no_violations, violation_lines};

/// Returns the number of a module's layer, counted from the bottom.
fn layer(module: &str) -> Option<usize> {
    CONTROLLER_LAYERS.iter().position(|layer| layer.contains(&module))
}

/// Checks that each module imports only modules of lower layers, and uses no banned identifier.
fn layer_violations(files: &[Source]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for file in
        files.iter().filter(|file| file.is_rust() && file.top_module() == Some("controller"))
    {
        let Some(module) = file.module().get(1).cloned() else { continue };
        let Some(own_layer) = layer(&module) else {
            let message =
                format!("{module} is in no layer of the controller; add it in tests/tidy/main.rs");
            violations.push(Violation::new(file, 1, message));
            continue;
        };
        for (_, banned, advice) in CONTROLLER_BANS.iter().filter(|(folder, ..)| *folder == module) {
            for token in
                file.tokens.iter().filter(|token| !token.is_test && banned.contains(&&*token.text))
            {
                violations.push(Violation::new(
                    file,
                    token.line,
                    format!("{module} uses {}; {advice}", token.text),
                ));
            }
        }
        for mention in file.mentions().iter().filter(|mention| !mention.is_test) {
            let path = mention.resolved();
            let [folder, other, ..] = &path[..] else { continue };

            if folder == "controller" && *other != module && layer(other) >= Some(own_layer) {
                let message = format!(
                    "{module} imports {other}, which is not in a lower layer; move the code down"
                );
                violations.push(Violation::new(file, mention.line, message));
            }
        }
    }
    violations
}

#[test]
fn the_controller_imports_only_downwards() {
    assert_no_violations(&layer_violations(project_files()));
}

#[test]
fn an_upward_import_or_a_banned_identifier_is_detected() {
    let rule = layer_violations;
    assert_eq!(
        violation_lines(rule, "src/controller/facts/mod.rs", "use super::tools::status;"),
        [1]
    );
    assert_eq!(violation_lines(rule, "src/controller/desired/x.rs", "use crate::keys;"), [1]);
    assert_eq!(violation_lines(rule, "src/controller/new.rs", ""), [1]);
    assert_eq!(violation_lines(rule, "src/controller/apply/x.rs", "fn f(all: &Desired) {}"), [1]);
    assert_eq!(violation_lines(rule, "src/controller/plan/x.rs", "fn f(at: &Cluster) {}"), [1]);
    let downward = "use super::step::Step; use crate::{facts::found, told};";
    assert!(violation_lines(rule, "src/controller/plan/x.rs", downward).is_empty());
}
