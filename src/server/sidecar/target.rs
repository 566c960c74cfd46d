//! Parses the path and the query string of an HTTP request.
//!
//! Paths are percent-decoded once and never normalised, so a key can contain any bytes, including
//! `/`, `%`, `..` and invalid UTF-8. Malformed input is rejected with a specific error.

use crate::api::http::preferences::parse_bool;
use paxos_ssh_interface::command::show::escape::printable;
use paxos_ssh_interface::command::show::probe::Probe;
use paxos_ssh_interface::command::words::grammar::nearest;
use paxos_ssh_interface::wire::error::{Code, Failure};
use percent_encoding::percent_decode_str;

/// The path prefix for keys.
pub(super) const KEYS: &str = "/v1/kv";

/// The resource that a path refers to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Resource {
    /// A key.
    Key(Vec<u8>),
    /// All keys.
    Keys,
    /// The leader.
    Leader,
    /// The members.
    Members,
    /// A health or metrics endpoint.
    Observed(Observed),
}

/// The monitoring endpoints, which need no permission on any key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Observed {
    /// A health probe, which passes or fails.
    Probe(Probe),
    /// The Prometheus metrics.
    Metrics,
}

/// The resources that have a fixed path.
const FIXED_PATHS: [(&str, Resource); 8] = [
    ("/v1/cluster/leader", Resource::Leader),
    ("/v1/cluster/members", Resource::Members),
    ("/livez", Resource::Observed(Observed::Probe(Probe::Live))),
    ("/readyz", Resource::Observed(Observed::Probe(Probe::Ready))),
    ("/health", Resource::Observed(Observed::Probe(Probe::Ready))),
    ("/healthz", Resource::Observed(Observed::Probe(Probe::Ready))),
    ("/startupz", Resource::Observed(Observed::Probe(Probe::Startup))),
    ("/metrics", Resource::Observed(Observed::Metrics)),
];

/// Returns the resource that `path` refers to.
///
/// # Errors
/// `not_found` for an unknown path, and `usage` for a key with invalid percent-encoding.
pub(crate) fn resource(path: &str) -> Result<Resource, Failure> {
    if let Some((_, found)) = FIXED_PATHS.iter().find(|(name, _)| *name == path) {
        return Ok(found.clone());
    }
    match path.strip_prefix(KEYS) {
        Some("" | "/") => Ok(Resource::Keys),
        Some(rest) if rest.starts_with('/') => Ok(Resource::Key(decode(&rest[1..], false)?)),
        _ => Err(Failure::new(
            Code::NotFound,
            format!("unknown path {}", printable(path.as_bytes())),
            "keys are under /v1/kv/, and the cluster under /v1/cluster/members and \
             /v1/cluster/leader",
        )),
    }
}

/// The parameters of a query, in their order.
#[derive(Debug, PartialEq, Eq)]
pub struct Query(Vec<(String, Vec<u8>)>);

impl Query {
    /// Parses a query string. Only the parameters in `known` are allowed, each at most once.
    ///
    /// # Errors
    /// `usage` for an unknown, repeated or malformed parameter.
    pub(crate) fn read(query: &str, known: &[&'static str]) -> Result<Query, Failure> {
        let mut parameters: Vec<(String, Vec<u8>)> = Vec::new();
        for part in query.split('&').filter(|part| !part.is_empty()) {
            let (name, value) = part.split_once('=').unwrap_or((part, ""));
            let name = decode(name, true)?;
            let shown = printable(&name);
            let Some(name) = known.iter().find(|known| known.as_bytes() == name) else {
                let near = nearest(&shown, known.iter().copied());
                let hint = match (near, known) {
                    (Some(near), _) => format!("did you mean {near}?"),
                    (None, []) => "remove the query string".to_owned(),
                    (None, known) => format!("valid parameters: {}", known.join(", ")),
                };
                return Err(Failure::usage(format!("unknown parameter \"{shown}\""), hint));
            };
            if parameters.iter().any(|(other, _)| other == name) {
                let message = format!("the parameter {name} is given twice");
                return Err(Failure::usage(message, "specify it only once"));
            }
            parameters.push(((*name).to_owned(), decode(value, true)?));
        }
        Ok(Query(parameters))
    }

    /// Returns the value of a parameter. A parameter without `=` has an empty value.
    pub fn get(&self, name: &str) -> Option<&[u8]> {
        self.0.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_slice())
    }

    /// Returns the value of a boolean parameter, or false if it is absent.
    ///
    /// # Errors
    /// `usage` if the value is not a boolean.
    pub(crate) fn switch(&self, name: &str) -> Result<bool, Failure> {
        let Some(value) = self.get(name) else { return Ok(false) };
        parse_bool(value).ok_or_else(|| {
            let message = format!("invalid value \"{}\" for {name}", printable(value));
            Failure::usage(message, "use true or false")
        })
    }
}

/// Percent-decodes `text` once. In a query string, `+` also decodes to a space, as in HTML forms.
pub(super) fn decode(text: &str, in_query: bool) -> Result<Vec<u8>, Failure> {
    let is_digits = |rest: &str| {
        rest.as_bytes().first_chunk::<2>().is_some_and(|two| two.iter().all(u8::is_ascii_hexdigit))
    };
    if !text.split('%').skip(1).all(is_digits) {
        let text = printable(text.as_bytes());
        let message = format!("invalid percent-encoding in \"{text}\"");
        return Err(Failure::usage(message, "write %25 for a percent sign"));
    }
    let plus = if in_query { " " } else { "+" };
    Ok(percent_decode_str(&text.replace('+', plus)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn encoded(bytes: &[u8], is_plain: impl Fn(u8) -> bool) -> String {
        let one = |byte: &u8| {
            if is_plain(*byte) { char::from(*byte).to_string() } else { format!("%{byte:02x}") }
        };
        bytes.iter().map(one).collect()
    }

    #[test]
    fn a_key_is_decoded_once_and_not_normalised() {
        for (path, key) in [
            ("/v1/kv/a%2Fb/c", &b"a/b/c"[..]),
            ("/v1/kv/%2525", b"%25"),
            ("/v1/kv//a//", b"/a//"),
            ("/v1/kv/../x/./%2e%2E", b"../x/./.."),
            ("/v1/kv/a+b%0a%FF", b"a+b\n\xFF"),
        ] {
            assert_eq!(resource(path), Ok(Resource::Key(key.to_vec())), "{path}");
        }
        assert_eq!(resource("/v1/kv/"), Ok(Resource::Keys));
        assert_eq!(resource("/v1/kvx").unwrap_err().code, Code::NotFound);
        for path in ["/v1/kv/%", "/v1/kv/%4", "/v1/kv/%zz", "/v1/kv/%+1"] {
            assert_eq!(resource(path).unwrap_err().code, Code::Usage, "{path}");
        }
    }

    #[test]
    fn a_typo_in_a_query_is_reported() {
        let known = ["prefix", "limit"];
        let query = Query::read("prefix=a+b%2B&limit", &known).unwrap();
        assert_eq!((query.get("prefix"), query.get("limit")), (Some(&b"a b+"[..]), Some(&b""[..])));
        let refused = |text| Query::read(text, &known).unwrap_err();
        assert!(refused("prefx=a").hint.contains("prefix"));
        assert!(refused("limit=1&limit=2").message.contains("twice"));
        assert!(Query::read("a=1", &[]).unwrap_err().hint.contains("remove the query"));
    }

    proptest! {
        #[test]
        fn any_bytes_come_back(
            bytes in proptest::collection::vec(any::<u8>(), 1..40),
            escape_all: bool,
        ) {
            let is_plain = |byte: u8| !escape_all && byte.is_ascii_graphic() && byte != b'%';
            let key = encoded(&bytes, is_plain);
            prop_assert_eq!(resource(&format!("/v1/kv/{key}")), Ok(Resource::Key(bytes.clone())));
            let value = encoded(&bytes, |byte| is_plain(byte) && !b"&+#=".contains(&byte));
            let query = Query::read(&format!("after={value}"), &["after"]).unwrap();
            prop_assert_eq!(query.get("after"), Some(&bytes[..]));
        }

        #[test]
        fn no_target_makes_it_panic(path in "/v1/kv.{0,30}", query in ".{0,30}") {
            let _resource = resource(&path);
            let _query = Query::read(&query, &["after", "limit"]);
        }
    }
}
