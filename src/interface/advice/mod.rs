//! Builds hints: the part of an error message that tells the user what to do next.
//!
//! A command in a hint should work when the user pastes it, so it needs the flags that this process
//! was started with, such as `-i my.yaml`. The code that creates the hint does not know those
//! flags. The CLI therefore records them in a global [`Invocation`], and a [`Command`] adds them
//! when it is formatted. There are two ways to put a command in a hint:
//!
//! * Nodes and agents (the remote helpers of `paxos-ctl`) do not know the user's flags. They put
//!   each command in double quotes or backticks. On the user's side, [`decode`] finds the quoted
//!   commands and adds the flags. Such a hint must never contain a key from the store: `decode`
//!   would treat a quoted key such as "paxos status" as a command, and alter it.
//! * Code that runs in the user's own process calls `ctl_hint!` or `paxos_hint!`, which add the
//!   flags at once. Such a hint does not pass through `decode`, so it may contain keys and paths.
//!
//! `tests/tidy/main.rs` checks that every command in a hint is written in one of these two ways.

pub mod duration;

pub use duration::rounded;

use std::fmt;
use std::sync::{Mutex, PoisonError};

/// Formats a hint. The first argument is the text, and each further argument is a `paxos-ctl`
/// command that replaces one `{}`. All these strings can capture variables, as in `format!`.
/// `+ value` appends an operand to a command.
///
/// For example, `ctl_hint!("run {}", "start" + node.name)` gives `run paxos-ctl start node1`.
#[macro_export]
macro_rules! ctl_hint {
    ($($parts:tt)+) => { $crate::hint!(Ctl, $($parts)+) };
}

/// Like `ctl_hint!`, but for `paxos` commands.
#[macro_export]
macro_rules! paxos_hint {
    ($($parts:tt)+) => { $crate::hint!(Paxos, $($parts)+) };
}

/// The implementation of `ctl_hint!` and `paxos_hint!`.
#[macro_export]
macro_rules! hint {
    ($program:ident, $text:literal $(, $words:literal $(+ $operand:expr)?)+ $(,)?) => {
        format!($text $(, $crate::advice::Command::$program(
            &[std::fmt::format(format_args!($words)) $(, $operand.to_string())?].join(" ")
        ))+)
    };
}

/// An error that provides a hint. Its `Display` text may end with `; ` followed by the hint, so
/// that the hint also appears in logs and in errors that quote this error.
pub trait Advise: fmt::Display {
    /// Returns what the user should do next. The hint is never empty.
    fn hint(&self) -> String;
}

/// The parts of this process's command line that are copied into the commands in hints. They are
/// quoted for a shell, and each flag string begins with a space. Only the CLI sets them: they stay
/// empty in a node, an agent, a sidecar or an application that uses the library.
pub struct Invocation {
    /// The path of `paxos-ctl`, or `None` if it was found through `PATH`.
    pub ctl_path: Option<String>,
    pub inventory_flag: String,
    pub keys_flag: String,
    /// The flags that tell `paxos` how to connect to the cluster.
    pub connection_flags: String,
}

static INVOCATION: Mutex<Invocation> = Mutex::new(Invocation {
    ctl_path: None,
    inventory_flag: String::new(),
    keys_flag: String::new(),
    connection_flags: String::new(),
});

/// Calls `access` with the global invocation, so that the CLI can read it or fill it in.
pub fn with_invocation<T>(access: impl FnOnce(&mut Invocation) -> T) -> T {
    access(&mut INVOCATION.lock().unwrap_or_else(PoisonError::into_inner))
}

/// A command to suggest to the user. The variant selects the binary, and the string holds its
/// arguments, quoted for a shell.
#[derive(Clone, Copy)]
pub enum Command<'a> {
    Paxos(&'a str),
    Ctl(&'a str),
    /// A `paxos-ctl` command whose arguments already include the inventory.
    CtlWithInventory(&'a str),
}

impl fmt::Display for Command<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&with_invocation(|invocation| invocation.render(*self)))
    }
}

impl Invocation {
    fn render(&self, command: Command<'_>) -> String {
        let Invocation { ctl_path, inventory_flag, keys_flag, connection_flags } = self;
        let ctl = ctl_path.as_deref().unwrap_or("paxos-ctl");
        match command {
            Command::Paxos(args) => format!("paxos{connection_flags} {args}"),
            Command::Ctl(args) => format!("{ctl} {args}{inventory_flag}{keys_flag}"),
            Command::CtlWithInventory(args) => format!("{ctl} {args}{keys_flag}"),
        }
    }

    fn decode(&self, mut hint: &str) -> String {
        let mut text = String::new();
        while let Some(at) = hint.find(['"', '`']) {
            let (before, rest) = hint.split_at(at + 1);
            text.push_str(before);
            // `before` ends with the opening quote. Take the text up to the same character.
            let quoted = rest.split_once(&before[at..]).map_or("", |(quoted, _)| quoted);
            let command = match quoted.split_once(' ') {
                Some(("paxos", args)) => Some(Command::Paxos(args)),
                Some(("paxos-ctl", args)) => Some(Command::Ctl(args)),
                _ => None,
            };
            text.extend(command.map(|command| self.render(command)));
            hint = if command.is_some() { &rest[quoted.len()..] } else { rest };
        }
        text + hint
    }
}

/// Adds this process's flags to each quoted command in `hint`. Use it for hints received from a
/// node or an agent, and for string constants that quote their commands in the same way.
pub fn decode(hint: &str) -> String {
    with_invocation(|invocation| invocation.decode(hint))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_quoted_commands_of_a_received_hint_get_flags() {
        let invocation = Invocation {
            ctl_path: Some("./paxos-ctl".to_owned()),
            inventory_flag: " -i my.yaml".to_owned(),
            keys_flag: " --keys-dir k".to_owned(),
            connection_flags: " -F f".to_owned(),
        };
        assert_eq!(
            invocation.decode("\"é\": see \"paxos status\", then `paxos-ctl logs n1`"),
            "\"é\": see \"paxos -F f status\", then `./paxos-ctl logs n1 -i my.yaml --keys-dir k`"
        );
        for plain in ["ssh NODE paxos status", "\"paxos status", "\"/paxos-ctl deploy\"", "`", ""] {
            assert_eq!(invocation.decode(plain), plain);
        }
    }
}
