//! The layers of the controller.

use super::source::Source;
use super::{CONTROLLER_BANS, CONTROLLER_LAYERS, Violation};

fn layer(module: &str) -> Option<usize> {
    CONTROLLER_LAYERS.iter().position(|layer| layer.contains(&module))
}

/// A module of the controller imports only modules of lower layers.
pub fn controller(files: &[Source]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for file in files.iter().filter(|file| file.is_rust() && file.folder() == Some("controller")) {
        let Some(own) = file.module().get(1).cloned() else { continue };
        let Some(own_layer) = layer(&own) else {
            let what =
                format!("{own} is in no layer of the controller; add it in tests/tidy/main.rs");
            violations.push(Violation::new(file, 1, what));
            continue;
        };
        for (_, words, instead) in CONTROLLER_BANS.iter().filter(|(folder, ..)| *folder == own) {
            for token in file.tokens.iter().filter(|it| !it.test && words.contains(&&*it.text)) {
                violations.push(Violation::new(
                    file,
                    token.line,
                    format!("{own} names {}; {instead}", token.text),
                ));
            }
        }
        for mention in file.mentions().iter().filter(|mention| !mention.test) {
            let path = mention.resolved();
            let [folder, other, ..] = &path[..] else { continue };

            if folder == "controller" && *other != own && layer(other) >= Some(own_layer) {
                let what = format!(
                    "{own} imports {other}, which is not below it; move what both need down"
                );
                violations.push(Violation::new(file, mention.line, what));
            }
        }
    }
    violations
}
