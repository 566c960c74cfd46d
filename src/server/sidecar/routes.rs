//! Maps HTTP methods and paths to the data commands of `paxos`.
//!
//! Except for the basic key operations, the routes reuse the command-line parser. The end of the
//! path becomes an operand, and query parameters become flags. For example,
//! `GET /v1/watch/k?from_revision=5` is parsed as `paxos watch k --from-revision 5`.

use super::key_routes::{
    HttpCall, Parts, limit, read_delete, read_get, read_list, read_put, request_id,
};
use super::target::{KEYS, Query, decode};
use bytes::Bytes;
use paxos_ssh_interface::command::words::data;
use paxos_ssh_interface::command::words::grammar::Sorted;
use paxos_ssh_interface::command::words::operands::Arguments;
use paxos_ssh_interface::command::words::recipe::{Recipe, RequestOrRecipe};
use paxos_ssh_interface::recipes::transfer::Import;
use paxos_ssh_interface::wire::client_request::{ClientRequest, Kind};
use paxos_ssh_interface::wire::error::Failure;
use std::time::Duration;

type Parser = fn(Parts<'_>) -> Result<Routed, Failure>;

/// An HTTP method and path, and the function that parses its requests.
pub(super) struct Route {
    pub(super) method: &'static str,
    path: &'static str,
    /// Whether a slash and a key follow the path.
    has_key: bool,
    pub(super) read: Parser,
}

impl Route {
    /// Returns whether the route reads or writes a single key. Only such routes have an ETag.
    pub(super) fn is_of_one_key(&self) -> bool {
        self.has_key && self.path == KEYS
    }
}

/// A parsed HTTP request.
pub(super) enum Routed {
    Call(HttpCall),
    /// A multi-request operation such as a watch or a lock, and the timeout for each of its
    /// requests.
    Recipe(Recipe, Duration),
}

/// Where an operand comes from.
#[derive(Clone, Copy)]
enum Source {
    Literal(&'static str),
    Path,
    Body,
    /// A required query parameter.
    Parameter(&'static str),
    /// The optional query parameter `prefix`. Omitting it selects all keys.
    Prefix,
}

const WATCH: &[&str] = &["from_revision", "initial", "prev", "progress", "limit"];
const HISTORY: &[&str] = &["since", "from_revision", "user", "values", "limit"];
const GRANT: &[&str] = &["note", "id", "lock", "holders", "value"];
const LEASES: &str = "/v1/lease";

/// Returns the routes for a command. The match is exhaustive, so a new command does not compile
/// until its routes are defined.
fn routes_of(kind: Kind) -> Vec<Route> {
    use Source::{Body, Parameter, Path, Prefix};
    match kind {
        Kind::Put => vec![under("PUT", KEYS, |parts| read_put(parts).map(Routed::Call))],
        Kind::Get => vec![under("GET", KEYS, |parts| read_get(parts).map(Routed::Call))],
        Kind::Delete => vec![
            under("DELETE", KEYS, |parts| read_delete(parts).map(Routed::Call)),
            at("DELETE", KEYS, |parts| {
                parse_as(Kind::Delete, &[Parameter("prefix")], &["--prefix"], &["all"], parts)
            }),
        ],
        Kind::List => vec![at("GET", KEYS, |parts| read_list(parts).map(Routed::Call))],
        Kind::Txn => {
            vec![at("POST", "/v1/txn", |parts| parse_as(Kind::Txn, &[Body], &[], &[], parts))]
        }
        Kind::Watch => vec![
            under("GET", "/v1/watch", |parts| parse_as(Kind::Watch, &[Path], &[], WATCH, parts)),
            at("GET", "/v1/watch", |parts| {
                parse_as(Kind::Watch, &[Prefix], &["--prefix"], WATCH, parts)
            }),
        ],
        Kind::History => vec![
            under("GET", "/v1/history", |parts| {
                parse_as(Kind::History, &[Path], &[], HISTORY, parts)
            }),
            at("GET", "/v1/history", |parts| {
                parse_as(Kind::History, &[Prefix], &["--prefix"], HISTORY, parts)
            }),
        ],
        // `undo` has no route. It is meant for interactive use, and collecting the changes to
        // revert could use up the sidecar's memory.
        Kind::Undo => Vec::new(),
        Kind::Lease => lease_routes(),
        Kind::Compact => vec![at("POST", "/v1/compact", |parts| {
            parse_as(Kind::Compact, &[Parameter("revision")], &[], &[], parts)
        })],
        Kind::Lock => vec![
            under("POST", "/v1/lock", |parts| {
                parse_as(Kind::Lock, &[Path], &[], &["lease", "wait", "holders"], parts)
            }),
            under("GET", "/v1/lock", |parts| {
                parse_as(Kind::Lock, &[Path], &["--show"], &[], parts)
            }),
        ],
        Kind::Elect => vec![
            under("POST", "/v1/election", |parts| {
                parse_as(Kind::Elect, &[Path, Body], &[], &["lease", "wait"], parts)
            }),
            under("GET", "/v1/election", |parts| {
                parse_as(Kind::Elect, &[Path], &["--observe"], &["limit", "vacancies"], parts)
            }),
        ],
        // `register` has no route, because it runs a child process.
        Kind::Register => Vec::new(),
        Kind::Export => vec![at("GET", "/v1/export", |parts| {
            parse_as(Kind::Export, &[Prefix], &[], &["revision"], parts)
        })],
        Kind::Import => vec![at("POST", "/v1/import", |parts| {
            parse_as(Kind::Import, &[], &[], &["with_leased"], parts)
        })],
    }
}

fn lease_routes() -> Vec<Route> {
    use Source::{Literal, Parameter, Path};
    vec![
        at("POST", LEASES, |parts| {
            parse_as(Kind::Lease, &[Literal("grant"), Parameter("ttl")], &[], GRANT, parts)
        }),
        at("GET", LEASES, |parts| lease(&[Literal("list")], parts)),
        under("GET", LEASES, |parts| lease(&[Literal("show"), Path], parts)),
        under("PUT", LEASES, |parts| lease(&[Literal("renew"), Path], parts)),
        under("DELETE", LEASES, |parts| lease(&[Literal("revoke"), Path], parts)),
    ]
}

/// Returns a route that matches exactly `path`.
fn at(method: &'static str, path: &'static str, read: Parser) -> Route {
    Route { method, path, has_key: false, read }
}

/// Returns a route that matches `path` followed by a slash and a key.
fn under(method: &'static str, path: &'static str, read: Parser) -> Route {
    Route { method, path, has_key: true, read }
}

/// Returns the routes that match `path` (one per method), and the decoded key from the path.
pub(super) fn routes(path: &str) -> Result<(Vec<Route>, Bytes), Failure> {
    let mut routes = Vec::new();
    let mut key = "";
    for route in Kind::ALL.iter().flat_map(|kind| routes_of(*kind)) {
        // `rest` is the part after the route's path and a slash. It must be non-empty exactly if
        // the route takes a key.
        let rest = path.strip_prefix(route.path);
        let rest = rest.and_then(|rest| rest.strip_prefix('/').or(rest.is_empty().then_some(rest)));
        if let Some(rest) = rest.filter(|rest| rest.is_empty() != route.has_key) {
            key = rest;
            routes.push(route);
        }
    }
    Ok((routes, decode(key, false)?.into()))
}

/// A fuzzing entry point that parses a request with every route that matches `path`, and returns
/// the errors. No request is run.
pub fn refusals(path: &str, query: &str, body: &[u8]) -> Vec<Failure> {
    let (routes, key) = match routes(path) {
        Ok(found) => found,
        Err(failure) => return vec![failure],
    };
    let read = |route: &Route| {
        let key = key.clone();
        let headers = Default::default();
        let timeout = Duration::from_secs(1);
        let parts = Parts { key, body: Bytes::copy_from_slice(body), query, headers, timeout };
        match (route.read)(parts)? {
            Routed::Call(call) => call.request.check(),
            Routed::Recipe(Recipe::Import { with_leased, .. }, _) => {
                Import::parse(body, with_leased).map(drop)
            }
            Routed::Recipe(..) => Ok(()),
        }
    };
    routes.iter().filter_map(|route| read(route).err()).collect()
}

fn lease(operands: &[Source], parts: Parts<'_>) -> Result<Routed, Failure> {
    parse_as(Kind::Lease, operands, &[], &[], parts)
}

/// Parses an HTTP request as the command `kind`. `operands` gives the source of each operand,
/// `switches` lists the flags that are always set, and `parameters` lists the query parameters that
/// become flags.
fn parse_as(
    kind: Kind,
    operands: &[Source],
    switches: &[&str],
    parameters: &[&'static str],
    parts: Parts<'_>,
) -> Result<Routed, Failure> {
    let verb = data::verb(kind);
    let of_operands = operands.iter().filter_map(|from| match from {
        Source::Parameter(name) => Some(*name),
        Source::Prefix => Some("prefix"),
        Source::Literal(_) | Source::Path | Source::Body => None,
    });
    let known: Vec<&str> =
        of_operands.chain(parameters.iter().copied()).chain(["timeout"]).collect();
    let query = Query::read(parts.query, &known)?;

    let operand = |from: &Source| match *from {
        Source::Literal(word) => Ok(word.into()),
        Source::Path => Ok(parts.key.to_vec()),
        Source::Body => Ok(parts.body.to_vec()),
        Source::Parameter(name) => query.get(name).map(<[u8]>::to_vec).ok_or_else(|| missing(name)),
        Source::Prefix => Ok(query.get("prefix").unwrap_or_default().to_vec()),
    };
    let operands = operands.iter().map(operand).collect::<Result<_, _>>()?;
    let mut sorted = Sorted { verb: None, flags: Vec::new(), operands };
    for flag in verb.spec.flags {
        let name = parameter_of(flag.long);
        // `None` omits the flag. A flag that takes no value is given an empty one.
        let value = match flag.value {
            _ if switches.contains(&flag.long) => Some(&[][..]),
            _ if !parameters.contains(&name.as_str()) => None,
            Some(_) => query.get(&name),
            None => query.switch(&name)?.then_some(&[][..]),
        };
        sorted.flags.extend(value.map(|value| (flag, value.to_vec())));
    }

    let timeout = limit(&query, parts.timeout)?;
    Ok(match (verb.parse)(&Arguments { sorted: &sorted, spelling: parameter_of })? {
        // Without a lease, the command would keep running to hold the lock. HTTP requires a lease.
        RequestOrRecipe::Recipe(Recipe::Hold(_)) => return Err(missing("lease")),
        RequestOrRecipe::Recipe(recipe) => Routed::Recipe(recipe, timeout),
        RequestOrRecipe::Request(request) => {
            let request_id = parts.headers.idempotency_key.map(request_id).transpose()?;
            let call = ClientRequest { request, request_id, sent_after: None };
            Routed::Call(HttpCall::new(call, timeout))
        }
    })
}

fn parameter_of(flag: &str) -> String {
    flag.trim_start_matches('-').replace('-', "_")
}

fn missing(name: &str) -> Failure {
    Failure::usage(
        format!("the parameter {name} is missing"),
        "docs/reference/http-api.md lists the routes",
    )
}
