//! Reads source files for the style rules: tokens with line numbers, paths, and which code is
//! test-only.
//!
//! This is a tokenizer, not a parser. It handles comments, strings, lifetimes and brackets, but not
//! types or macros. It misses paths that macros assemble and re-exports under another name, both of
//! which are easy to spot in review. In return, it needs no dependency and works with any edition.

use super::{CRATES, TABLE};
use std::fs;
use std::path::Path;

/// The kind of a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A word: identifier or keyword.
    Word,
    /// A string, character or number, without its content.
    Literal,
    /// `::` or one character of punctuation.
    Mark,
}

/// The smallest piece of a source file.
#[derive(Debug, Clone)]
pub struct Token {
    pub kind: Kind,
    pub text: String,
    /// A literal as it is written.
    pub literal: String,
    /// The line number, from 1.
    pub line: usize,
    /// Inside an item that only tests compile.
    pub test: bool,
}

/// One use of a path. `std::{fs, time::Instant}` yields two mentions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mention {
    /// The path segments as written.
    pub path: Vec<String>,
    pub line: usize,
    pub test: bool,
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

/// Returns a path within a crate in a form that is unique across crates: it starts with a row of
/// the import table. The crates `client` and `controller` are rows themselves, and hold every
/// module of theirs that has no row of its own.
fn module_in(crate_folder: &str, path: &[String]) -> Vec<String> {
    let is_row = |name: &str| TABLE.iter().any(|(row, _)| *row == name);
    let is_held = is_row(crate_folder) && !path.first().is_some_and(|first| is_row(first));
    is_held.then(|| crate_folder.to_owned()).into_iter().chain(path.to_vec()).collect()
}

/// One text file of the project.
#[derive(Debug, Clone)]
pub struct Source {
    /// The path from the project root, with forward slashes.
    pub path: String,
    pub text: String,
    /// Empty unless this is Rust.
    pub tokens: Vec<Token>,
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
        let folder = self.path.strip_prefix("src/").and_then(|path| path.split('/').next());
        folder.filter(|folder| CRATES.contains(folder)).unwrap_or("")
    }

    /// Returns the file's row in the import table: the first segment of [`Source::module`].
    pub fn folder(&self) -> Option<&str> {
        let first = self.module().into_iter().next()?;
        self.path.split(['/', '.']).find(|part| *part == first)
    }

    /// Returns the file's module path. For example, `src/protocol/paxos/ballot.rs` is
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
        let mut found = Vec::new();
        let mut module = self.module();
        // Brace depths at which inline modules end.
        let mut inline = Vec::new();
        let mut depth = 0usize;
        for i in 0..self.tokens.len() {
            let token = &self.tokens[i];
            match token.text.as_str() {
                "{" => {
                    depth += 1;
                    if i >= 2 && self.is(i - 2, "mod") {
                        module.push(self.tokens[i - 1].text.clone());
                        inline.push(depth);
                    }
                }
                "}" => {
                    if inline.last() == Some(&depth) {
                        inline.pop();
                        module.pop();
                    }
                    depth = depth.saturating_sub(1);
                }
                _ if token.kind == Kind::Word => {
                    let starts = i == 0 || !self.is(i - 1, "::") || !self.follows_word(i - 1);
                    let long = self.is(i + 1, "::");
                    let imported = i > 0 && self.is(i - 1, "use");
                    // `pub(in crate::a)` sets visibility, and is not an import.
                    let scope = i > 2 && self.is(i - 1, "in") && self.is(i - 3, "pub");
                    if starts && (long || imported) && !scope && !self.in_group(i) {
                        self.flatten(i, Vec::new(), &module, &mut found);
                    }
                }
                _ => {}
            }
        }
        found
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

    /// Reads the path at token `i`, and returns the index of the next token.
    fn flatten(
        &self,
        mut i: usize,
        mut path: Vec<String>,
        module: &[String],
        found: &mut Vec<Mention>,
    ) -> usize {
        let Some(start) = self.tokens.get(i) else { return i };
        let (line, test) = (start.line, start.test);
        while let Some(token) = self.tokens.get(i) {
            if token.text == "{" {
                i += 1;
                while i < self.tokens.len() && !self.is(i, "}") {
                    let next = self.flatten(i, path.clone(), module, found);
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
            found.push(Mention { path, line, test, module: module.to_vec(), crate_folder });
        }
        i
    }

    /// Whether token `i` reads `text`.
    pub fn is(&self, i: usize, text: &str) -> bool {
        self.tokens.get(i).is_some_and(|token| token.text == text && token.kind != Kind::Literal)
    }

    /// The index of the bracket that closes the one at `open`, or of the last token.
    pub fn closing(&self, open: usize) -> usize {
        let mut depth = 0usize;
        for i in open..self.tokens.len() {
            match self.tokens[i].text.as_str() {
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
            name = if self.is(i + 1, "(") { self.closing(i + 1) + 1 } else { i + 1 };
        }
        let field = self.is(name + 1, ":");
        while i < self.tokens.len() {
            match self.tokens[i].text.as_str() {
                ";" => return i,
                "," if field => return i,
                "{" => return self.closing(i),
                "(" | "[" => i = self.closing(i),
                _ => {}
            }
            i += 1;
        }
        self.tokens.len().saturating_sub(1)
    }

    /// Whether the attribute whose `[` is at `open` says that only tests compile what follows.
    fn is_test_attribute(&self, open: usize) -> bool {
        let close = self.closing(open);
        let says = |word| (open..close).any(|i| self.is(i, word));
        self.is(open + 1, "cfg") && says("test") && !says("not")
    }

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
                let mut item = self.closing(i + 1) + 1;
                while self.is(item, "#") {
                    item = self.closing(item + 1) + 1;
                }
                let end = self.end_of_item(item);
                for token in &mut self.tokens[i..=end] {
                    token.test = true;
                }
                i = end;
            }
            i += 1;
        }
    }

    pub fn mark_all_test(&mut self) {
        for token in &mut self.tokens {
            token.test = true;
        }
    }

    /// Returns the names of test-only modules that are in separate files.
    fn test_modules(&self) -> Vec<String> {
        (0..self.tokens.len())
            .filter(|i| self.is(*i, "mod") && self.tokens[*i].test && self.is(*i + 2, ";"))
            .map(|i| self.tokens[i + 1].text.clone())
            .collect()
    }
}

fn tokenize(text: &str) -> Vec<Token> {
    let mut reader = Reader { chars: text.chars().collect(), at: 0, line: 1 };
    let mut tokens = Vec::new();
    while let Some(c) = reader.peek(0) {
        let (line, start) = (reader.line, reader.at);
        let kind = reader.token(c);
        if let Some(kind) = kind {
            let written = reader.chars[start..reader.at].iter().collect();
            let (text, literal) = match kind {
                Kind::Literal => (String::new(), written),
                _ => (written, String::new()),
            };
            tokens.push(Token { kind, text, literal, line, test: false });
        }
    }
    tokens
}

struct Reader {
    chars: Vec<char>,
    at: usize,
    line: usize,
}

impl Reader {
    fn peek(&self, ahead: usize) -> Option<char> {
        self.chars.get(self.at + ahead).copied()
    }

    fn skip(&mut self, count: usize) {
        for _ in 0..count {
            if self.peek(0) == Some('\n') {
                self.line += 1;
            }
            self.at += 1;
        }
    }

    fn skip_while(&mut self, wanted: impl Fn(char) -> bool) {
        while self.peek(0).is_some_and(&wanted) {
            self.skip(1);
        }
    }

    /// Reads one token that starts with `c`. Returns `None` for whitespace and comments.
    fn token(&mut self, c: char) -> Option<Kind> {
        match (c, self.peek(1)) {
            (c, _) if c.is_whitespace() => {
                self.skip(1);
                None
            }
            ('/', Some('/')) => {
                self.skip_while(|c| c != '\n');
                None
            }
            ('/', Some('*')) => {
                self.block_comment();
                None
            }
            ('"', _) => Some(self.string()),
            ('\'', _) => self.quote(),
            (c, _) if c.is_ascii_digit() => {
                self.skip_while(is_word);
                if self.peek(0) == Some('.') && self.peek(1).is_some_and(|c| c.is_ascii_digit()) {
                    self.skip(1);
                    self.skip_while(is_word);
                }
                Some(Kind::Literal)
            }
            (c, _) if is_word(c) => Some(self.word()),
            (':', Some(':')) => {
                self.skip(2);
                Some(Kind::Mark)
            }
            _ => {
                self.skip(1);
                Some(Kind::Mark)
            }
        }
    }

    fn block_comment(&mut self) {
        let mut depth = 0usize;
        while let Some(c) = self.peek(0) {
            match (c, self.peek(1)) {
                ('/', Some('*')) => {
                    depth += 1;
                    self.skip(2);
                }
                ('*', Some('/')) => {
                    depth -= 1;
                    self.skip(2);
                    if depth == 0 {
                        return;
                    }
                }
                _ => self.skip(1),
            }
        }
    }

    fn string(&mut self) -> Kind {
        self.skip(1);
        while let Some(c) = self.peek(0) {
            match c {
                '\\' => self.skip(2),
                '"' => {
                    self.skip(1);
                    break;
                }
                _ => self.skip(1),
            }
        }
        Kind::Literal
    }

    /// Reads a character literal, or skips a lifetime, which no rule needs.
    fn quote(&mut self) -> Option<Kind> {
        if self.peek(1) == Some('\\') {
            self.skip(3);
            self.skip_while(|c| c != '\'');
            self.skip(1);
            return Some(Kind::Literal);
        }
        if self.peek(2) == Some('\'') {
            self.skip(3);
            return Some(Kind::Literal);
        }
        self.skip(1);
        self.skip_while(is_word);
        None
    }

    /// A word, or a string or character with a prefix such as `br#"…"#`.
    fn word(&mut self) -> Kind {
        let start = self.at;
        self.skip_while(is_word);
        let word: String = self.chars[start..self.at].iter().collect();
        match (word.as_str(), self.peek(0)) {
            ("b" | "c", Some('"')) => self.string(),
            ("b", Some('\'')) => self.quote().unwrap_or(Kind::Literal),
            ("r" | "br" | "cr", Some('"' | '#')) => self.raw(),
            _ => Kind::Word,
        }
    }

    /// Reads a raw string, or a raw identifier, which is treated as a word.
    fn raw(&mut self) -> Kind {
        let mut hashes = 0;
        while self.peek(hashes) == Some('#') {
            hashes += 1;
        }
        if self.peek(hashes) != Some('"') {
            self.skip(hashes);
            self.skip_while(is_word);
            return Kind::Word;
        }
        self.skip(hashes + 1);
        while let Some(c) = self.peek(0) {
            let closes = c == '"' && (1..=hashes).all(|i| self.peek(i) == Some('#'));
            self.skip(1);
            if closes {
                self.skip(hashes);
                break;
            }
        }
        Kind::Literal
    }
}

fn is_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// Folders with third-party or uncommitted files.
const SKIPPED: [&str; 6] = [".git", "target", "keys", "corpus", "artifacts", "node_modules"];

/// Larger files are data.
const TEXT_BYTES_MAX: u64 = 1 << 20;

/// Every text file of the project, in order of path.
pub fn load(root: &Path) -> Vec<Source> {
    let mut files = Vec::new();
    visit(root, "", &mut files);
    files.sort_by(|a, b| a.path.cmp(&b.path));
    let only_for_tests: Vec<String> = files
        .iter()
        .flat_map(|file| {
            let folder = file.path.rsplit_once('/').map_or("", |(folder, _)| folder).to_string();
            let modules = file.test_modules().into_iter();
            modules.map(move |module| format!("{folder}/{module}.rs"))
        })
        .collect();
    for file in &mut files {
        if only_for_tests.contains(&file.path) {
            file.mark_all_test();
        }
    }
    files
}

fn visit(folder: &Path, path: &str, files: &mut Vec<Source>) {
    let entries = fs::read_dir(folder)
        .unwrap_or_else(|error| panic!("cannot list {}: {error}", folder.display()));
    for entry in entries.map(|entry| entry.expect("a folder that can be listed can be read")) {
        let name = entry.file_name().to_string_lossy().into_owned();
        let path = if path.is_empty() { name.clone() } else { format!("{path}/{name}") };
        // Symbolic links are skipped, because their targets are outside the tree or visited anyway.
        let Ok(kind) = entry.file_type() else { continue };
        if SKIPPED.contains(&name.as_str()) {
            continue;
        }
        if kind.is_dir() {
            visit(&entry.path(), &path, files);
        } else if kind.is_file()
            && entry.metadata().is_ok_and(|data| data.len() <= TEXT_BYTES_MAX)
            && let Ok(text) = fs::read_to_string(entry.path())
        {
            files.push(Source::new(&path, &text));
        }
    }
}
