//! A file of the project as the rules see it: its tokens, its module, the Rust paths that it
//! mentions, and which of its code is test-only.
//!
//! The analysis works on tokens. So it misses paths that macros assemble, and re-exports under
//! another name, both of which are easy to spot in review.

use crate::tokens::{Kind, Token, tokenize};
use crate::{ALLOWED_IMPORTS, CRATES};

/// One text file of the project.
#[derive(Debug, Clone)]
pub struct Source {
    /// The path from the project root, with forward slashes.
    pub path: String,
    pub text: String,
    /// Empty unless this is a Rust file.
    pub tokens: Vec<Token>,
}

/// One use of a path. `std::{fs, time::Instant}` yields two mentions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mention {
    /// The path segments as written.
    pub path: Vec<String>,
    pub line: usize,
    pub is_test: bool,
    /// The path of the enclosing module, as [`Source::module`] returns it.
    pub module: Vec<String>,
    /// See [`Source::crate_folder`].
    pub crate_folder: String,
}

impl Mention {
    /// Resolves the path to the form that [`Source::module`] returns. A path that starts with an
    /// imported name is treated as local, because its `use` statement is a separate mention.
    pub fn resolved(&self) -> Vec<String> {
        let (first, rest) = self.path.split_first().expect("a path has a segment");
        match first.strip_prefix("paxos_ssh") {
            Some(suffix) => return module_in(suffix.trim_start_matches('_'), rest),
            None if first == "crate" => return module_in(&self.crate_folder, rest),
            None => {}
        }
        let mut path = self.module.clone();
        for part in &self.path {
            match part.as_str() {
                "super" => _ = path.pop(),
                "self" => {}
                _ => path.push(part.clone()),
            }
        }
        path
    }
}

/// Converts a path within a crate to a path that starts with a top-level module of
/// `ALLOWED_IMPORTS`, and so is unique across crates. A crate that has a row in that table counts
/// as a top-level module itself, so its name is prepended, except to the modules in
/// `HAVE_OWN_ROWS`.
fn module_in(crate_folder: &str, path: &[String]) -> Vec<String> {
    const HAVE_OWN_ROWS: &[&str] = &["ctrl_c", "internal"];
    let is_one_module = ALLOWED_IMPORTS.iter().any(|(row, _)| *row == crate_folder);
    let has_own_row = path.first().is_some_and(|first| HAVE_OWN_ROWS.contains(&first.as_str()));
    let mut module = path.to_vec();
    if is_one_module && !has_own_row {
        module.insert(0, crate_folder.to_owned());
    }
    module
}

impl Source {
    pub fn new(path: &str, text: &str) -> Source {
        let tokens = if path.ends_with(".rs") { tokenize(text) } else { Vec::new() };
        let mut source = Source { path: path.to_string(), text: text.to_string(), tokens };
        source.mark_tests();
        source
    }

    pub fn is_rust(&self) -> bool {
        self.path.ends_with(".rs")
    }

    /// Returns the folder under `src/` of the file's crate, or "" for the package `paxos-ssh`.
    pub fn crate_folder(&self) -> &str {
        let first = self.path.strip_prefix("src/").and_then(|path| path.split('/').next());
        first.filter(|first| CRATES.contains(first)).unwrap_or("")
    }

    /// Returns the file's top-level module, which is the first segment of [`Source::module`].
    pub fn top_module(&self) -> Option<&str> {
        let first = self.module().into_iter().next()?;
        self.path.split(['/', '.']).find(|part| *part == first)
    }

    /// Returns the file's module path. For example, `src/core/paxos/ballot.rs` is
    /// `[paxos, ballot]`, and `src/client/kv.rs` is `[client, kv]`. The path is empty for the root
    /// of a crate.
    pub fn module(&self) -> Vec<String> {
        let inner = self.path.strip_prefix("src/").and_then(|path| path.strip_suffix(".rs"));
        let parts = inner.into_iter().flat_map(|inner| inner.split('/'));
        let parts = parts.skip(usize::from(!self.crate_folder().is_empty()));
        let parts: Vec<String> =
            parts.filter(|part| !["mod", "lib"].contains(part)).map(str::to_owned).collect();
        if parts.is_empty() { parts } else { module_in(self.crate_folder(), &parts) }
    }

    /// Returns every path with at least two segments, and every single name that is imported.
    pub fn mentions(&self) -> Vec<Mention> {
        let mut mentions = Vec::new();
        let mut module = self.module();
        // Brace depths at which inline modules end.
        let mut inline_module_depths = Vec::new();
        let mut depth = 0usize;
        for i in 0..self.tokens.len() {
            let token = &self.tokens[i];
            match token.text.as_str() {
                "{" => {
                    depth += 1;
                    if i >= 2 && self.is(i - 2, "mod") {
                        module.push(self.tokens[i - 1].text.clone());
                        inline_module_depths.push(depth);
                    }
                }
                "}" => {
                    if inline_module_depths.last() == Some(&depth) {
                        inline_module_depths.pop();
                        module.pop();
                    }
                    depth = depth.saturating_sub(1);
                }
                _ if token.kind == Kind::Word => {
                    let starts_path = i == 0 || !self.is(i - 1, "::") || !self.follows_word(i - 1);
                    let has_segments = self.is(i + 1, "::");
                    let is_imported = i > 0 && self.is(i - 1, "use");
                    // `pub(in crate::a)` sets visibility, and is not an import.
                    let is_visibility = i > 2 && self.is(i - 1, "in") && self.is(i - 3, "pub");
                    if starts_path
                        && (has_segments || is_imported)
                        && !is_visibility
                        && !self.in_group(i)
                    {
                        self.read_path(i, Vec::new(), &module, &mut mentions);
                    }
                }
                _ => {}
            }
        }
        mentions
    }

    /// Returns whether a word precedes token `i`, which distinguishes `a::b` from a leading `::b`.
    fn follows_word(&self, i: usize) -> bool {
        i > 0 && (self.tokens[i - 1].kind == Kind::Word || self.is(i - 1, ">"))
    }

    /// Whether token `i` is the start of a path inside `prefix::{ … }`, which was read already.
    fn in_group(&self, i: usize) -> bool {
        let mut open = 0usize;
        for j in (0..i).rev() {
            match self.tokens[j].text.as_str() {
                "}" => open += 1,
                "{" if open > 0 => open -= 1,
                "{" => return j > 0 && self.is(j - 1, "::"),
                // A group holds nothing but words, commas, stars and `::`.
                text if self.tokens[j].kind == Kind::Word || matches!(text, "," | "::" | "*") => {}
                _ => return false,
            }
        }
        false
    }

    /// Reads the path at token `i` as a continuation of `path`, and adds it to `mentions`. A group
    /// in braces adds one mention for each member. Returns the index of the next token.
    fn read_path(
        &self,
        mut i: usize,
        mut path: Vec<String>,
        module: &[String],
        mentions: &mut Vec<Mention>,
    ) -> usize {
        let Some(start) = self.tokens.get(i) else { return i };
        let (line, is_test) = (start.line, start.is_test);
        while let Some(token) = self.tokens.get(i) {
            if token.text == "{" {
                i += 1;
                while i < self.tokens.len() && !self.is(i, "}") {
                    let next = self.read_path(i, path.clone(), module, mentions);
                    // Skip the comma, or an unexpected token.
                    i = if next == i || self.is(next, ",") { next + 1 } else { next };
                }
                return i + 1;
            }
            if token.kind != Kind::Word && token.text != "*" {
                break;
            }
            path.push(token.text.clone());
            i += 1;
            if !self.is(i, "::") {
                break;
            }
            i += 1;
        }
        if self.is(i, "as") {
            i += 2;
        }
        if !path.is_empty() {
            let crate_folder = self.crate_folder().to_owned();
            mentions.push(Mention { path, line, is_test, module: module.to_vec(), crate_folder });
        }
        i
    }

    /// Returns whether token `i` is the word or punctuation `text`.
    pub fn is(&self, i: usize, text: &str) -> bool {
        self.tokens.get(i).is_some_and(|token| token.text == text && token.kind != Kind::Literal)
    }

    /// The index of the bracket that closes the one at `open`, or of the last token.
    pub fn closing_bracket(&self, open: usize) -> usize {
        let mut depth = 0usize;
        for (i, token) in self.tokens.iter().enumerate().skip(open) {
            match token.text.as_str() {
                "(" | "[" | "{" => depth += 1,
                ")" | "]" | "}" => {
                    depth -= 1;
                    if depth == 0 {
                        return i;
                    }
                }
                _ => {}
            }
        }
        self.tokens.len().saturating_sub(1)
    }

    /// The last token of the item that starts at `i`: its `;`, the end of its braces, or, for a
    /// field, its comma.
    pub fn end_of_item(&self, mut i: usize) -> usize {
        let mut name = i;
        if self.is(i, "pub") {
            name = if self.is(i + 1, "(") { self.closing_bracket(i + 1) + 1 } else { i + 1 };
        }
        let is_field = self.is(name + 1, ":");
        while i < self.tokens.len() {
            match self.tokens[i].text.as_str() {
                ";" => return i,
                "," if is_field => return i,
                "{" => return self.closing_bracket(i),
                "(" | "[" => i = self.closing_bracket(i),
                _ => {}
            }
            i += 1;
        }
        self.tokens.len().saturating_sub(1)
    }

    /// Returns whether the attribute whose `[` is at `open` is a `cfg` that requires `test`.
    fn is_test_attribute(&self, open: usize) -> bool {
        let close = self.closing_bracket(open);
        let contains = |word| (open..close).any(|i| self.is(i, word));
        self.is(open + 1, "cfg") && contains("test") && !contains("not")
    }

    /// Sets `is_test` for the tokens of `#[cfg(test)]` items, and for all tokens outside `src/`.
    fn mark_tests(&mut self) {
        if !self.path.starts_with("src/") {
            self.mark_all_test();
            return;
        }
        let mut i = 0;
        while i < self.tokens.len() {
            if self.is(i, "#") && self.is(i + 1, "!") && self.is(i + 2, "[") {
                if self.is_test_attribute(i + 2) {
                    self.mark_all_test();
                }
            } else if self.is(i, "#") && self.is(i + 1, "[") && self.is_test_attribute(i + 1) {
                let mut item = self.closing_bracket(i + 1) + 1;
                while self.is(item, "#") {
                    item = self.closing_bracket(item + 1) + 1;
                }
                let end = self.end_of_item(item);
                for token in &mut self.tokens[i..=end] {
                    token.is_test = true;
                }
                i = end;
            }
            i += 1;
        }
    }

    pub fn mark_all_test(&mut self) {
        for token in &mut self.tokens {
            token.is_test = true;
        }
    }

    /// Returns the names of test-only modules that are in separate files.
    pub fn test_modules(&self) -> Vec<String> {
        (0..self.tokens.len())
            .filter(|i| self.is(*i, "mod") && self.tokens[*i].is_test && self.is(*i + 2, ";"))
            .map(|i| self.tokens[i + 1].text.clone())
            .collect()
    }
}
