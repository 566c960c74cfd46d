//! Splits Rust source code into tokens, and drops whitespace, comments and lifetimes.
//!
//! This is a tokenizer, not a parser: it knows nothing about types or macros. In return, it needs
//! no dependency and works with any edition.

/// The kind of a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A word: identifier or keyword.
    Word,
    /// A string, character or number.
    Literal,
    /// `::` or one character of punctuation.
    Punctuation,
}

/// One token of a Rust file.
#[derive(Debug, Clone)]
pub struct Token {
    pub kind: Kind,
    /// The token as it is written. This is empty for a literal, so that the contents of a string
    /// are never mistaken for code.
    pub text: String,
    /// A literal as it is written. This is empty for other tokens.
    pub literal: String,
    /// The line number, from 1.
    pub line: usize,
    /// Whether the token is in code that only tests compile.
    pub is_test: bool,
}

pub fn tokenize(text: &str) -> Vec<Token> {
    let mut reader = Reader { chars: text.chars().collect(), position: 0, line: 1 };
    let mut tokens = Vec::new();
    while let Some(c) = reader.peek(0) {
        let (line, start) = (reader.line, reader.position);
        let kind = reader.token(c);
        if let Some(kind) = kind {
            let written = reader.chars[start..reader.position].iter().collect();
            let (text, literal) = match kind {
                Kind::Literal => (String::new(), written),
                _ => (written, String::new()),
            };
            tokens.push(Token { kind, text, literal, line, is_test: false });
        }
    }
    tokens
}

/// A cursor in the text of a file.
struct Reader {
    chars: Vec<char>,
    position: usize,
    line: usize,
}

impl Reader {
    fn peek(&self, ahead: usize) -> Option<char> {
        self.chars.get(self.position + ahead).copied()
    }

    fn skip(&mut self, count: usize) {
        for _ in 0..count {
            if self.peek(0) == Some('\n') {
                self.line += 1;
            }
            self.position += 1;
        }
    }

    fn skip_while(&mut self, predicate: impl Fn(char) -> bool) {
        while self.peek(0).is_some_and(&predicate) {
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
                self.skip_while(is_word_char);
                if self.peek(0) == Some('.') && self.peek(1).is_some_and(|c| c.is_ascii_digit()) {
                    self.skip(1);
                    self.skip_while(is_word_char);
                }
                Some(Kind::Literal)
            }
            (c, _) if is_word_char(c) => Some(self.word()),
            (':', Some(':')) => {
                self.skip(2);
                Some(Kind::Punctuation)
            }
            _ => {
                self.skip(1);
                Some(Kind::Punctuation)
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
        self.skip_while(is_word_char);
        None
    }

    /// Reads a word, or a string or character with a prefix such as `br#"…"#`.
    fn word(&mut self) -> Kind {
        let start = self.position;
        self.skip_while(is_word_char);
        let word: String = self.chars[start..self.position].iter().collect();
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
            self.skip_while(is_word_char);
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

fn is_word_char(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}
