//! Expands the parts of a path in an ssh_config that do not depend on the host.

use paxos_ssh_interface::files::environment;
use paxos_ssh_interface::transport::client::config_text::{escape_tokens, expand_variables};

/// Expands a token that describes the local account.
pub(super) fn account_token(letter: char) -> Option<String> {
    match letter {
        'd' => environment::text("HOME"),
        'u' => environment::text("USER").or_else(|| environment::text("LOGNAME")),
        'i' => Some(rustix::process::getuid().as_raw().to_string()),
        _ => None,
    }
}

/// Expands environment variables. Call this before expanding tokens: `%` in a variable's value is
/// escaped, so that it is not mistaken for a token.
pub(super) fn expand_path_variables(text: &str) -> Result<String, String> {
    let variable = |name: &str| match environment::text(name) {
        Some(value) => Some(escape_tokens(&value)),
        // As in `ssh`, an empty variable expands to nothing.
        None => environment::is_empty(name).then(String::new),
    };
    expand_variables(text, variable)
        .map_err(|name| format!("{name} has no value; set it, or write the path in full"))
}
