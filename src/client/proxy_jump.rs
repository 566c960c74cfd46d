//! Translates the `ProxyJump` option into the equivalent `ssh -W` command, as OpenSSH does; see
//! ssh_config(5).

use paxos_ssh_interface::transport::client::config_text::{escape_tokens, expand_tokens};
use std::path::Path;

const SCHEME: &str = "ssh://";

/// One jump host. Tokens such as `%r` are not expanded yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Hop {
    user: Option<String>,
    pub(super) host: String,
    port: Option<String>,
}

impl Hop {
    /// Parses `[USER@]HOST[:PORT]`, or the equivalent `ssh://` URI.
    pub(super) fn parse(text: &str) -> Option<Hop> {
        let uri = text.strip_prefix(SCHEME).map(|rest| rest.trim_end_matches('/'));
        let text = uri.unwrap_or(text);
        let (user, address) = match text.rsplit_once('@') {
            Some((user, address)) if uri.is_some() => (Some(user_of_uri(user)?), address),
            Some((user, address)) => (Some(user.to_owned()), address),
            None => (None, text),
        };
        let (host, port) = match address.strip_prefix('[') {
            Some(rest) => rest.split_once("]:").or_else(|| Some((rest.strip_suffix(']')?, "")))?,
            None => address.split_once(':').unwrap_or((address, "")),
        };
        let is_word = |word: &str| {
            !word.is_empty() && !word.starts_with('-') && !word.contains(char::is_whitespace)
        };
        let is_valid = is_word(host)
            && user.as_deref().is_none_or(is_word)
            && port.chars().all(|c| c.is_ascii_alphanumeric() || c == '%');
        let port = (!port.is_empty()).then(|| port.to_owned());
        is_valid.then(|| Hop { user, host: host.to_owned(), port })
    }

    /// Formats the hop as an argument for `ssh -J`.
    fn text(&self) -> String {
        let user = self.user.as_ref().map(|user| format!("{user}@")).unwrap_or_default();
        let port = self.port.as_ref().map(|port| format!(":{port}")).unwrap_or_default();
        let (open, close) = if self.host.contains(':') { ("[", "]") } else { ("", "") };
        format!("{user}{open}{}{close}{port}", self.host)
    }
}

/// Extracts the user name from a URI's user part, dropping `;` parameters and decoding escapes such
/// as `%40`.
fn user_of_uri(text: &str) -> Option<String> {
    let mut parts = text.split(';').next()?.split('%');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        match part.get(..2).and_then(|digits| u8::from_str_radix(digits, 16).ok()) {
            Some(byte) => bytes.extend([byte].into_iter().chain(part[2..].bytes())),
            // This is not a percent escape, so keep it as an ssh token such as `%r`.
            None => bytes.extend(format!("%{part}").bytes()),
        }
    }
    String::from_utf8(bytes).ok()
}

/// Parses a `ProxyJump` value into its hops, in order.
pub(super) fn hops(text: &str) -> Result<Vec<Hop>, String> {
    let hops: Option<Vec<Hop>> = text.split(',').map(Hop::parse).collect();
    hops.ok_or_else(|| format!("ProxyJump {text:?} is not a list of [USER@]HOST[:PORT]"))
}

/// Builds the arguments of the proxy command, or returns `None` if there are no hops. The node's
/// host and port are left as `%h` and `%p`. The command passes `config` to `ssh -F`, so the hops
/// are looked up in the same file.
pub(super) fn command(
    config: &Path,
    hops: &[Hop],
    token: impl Fn(char) -> Option<String>,
) -> Option<Vec<String>> {
    let filled = |text: &str| escape_tokens(&expand_tokens(text, &token));
    let (last, before) = hops.split_last()?;
    let before = before.iter().map(Hop::text).reduce(|all, hop| format!("{all},{hop}"));
    let mut args = vec!["ssh".into(), "-F".into(), escape_tokens(&config.to_string_lossy())];
    for (flag, value) in [("-J", &before), ("-l", &last.user), ("-p", &last.port)] {
        if let Some(value) = value {
            args.extend([flag.to_owned(), filled(value)]);
        }
    }
    args.extend(["-W".to_owned(), "[%h]:%p".to_owned(), filled(&last.host)]);
    Some(args)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_hop_forwards_and_the_others_lead_to_it() {
        let hops = hops("ssh://me@outer:2222,[::1]:22,%r@inner").unwrap();
        let args = command(Path::new("100%/config"), &hops, |_| Some("bob".to_owned())).unwrap();
        let expected = "ssh -F 100%%/config -J me@outer:2222,[::1]:22 -l bob -W [%h]:%p inner";
        assert_eq!(args.join(" "), expected);
        for wrong in ["", "a,,b", "-oProxyCommand=x", "me@-x", "me@", "a b", "::1", "[::1"] {
            assert!(super::hops(wrong).is_err(), "{wrong}");
        }
    }
}
