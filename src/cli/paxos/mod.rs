//! The local `paxos` command. It accepts the same arguments as `ssh NODE paxos`, and sends the
//! request to the chosen nodes.
//!
//! ```text
//! paxos [-F SSH_CONFIG] [--to NODE[,NODE]] VERB …     connects over SSH
//! paxos [--socket PATH] VERB …                        connects to the node on this machine
//! paxos node --config FILE [--wait-for-keys]          runs a node
//! paxos sidecar [FLAGS]                               connects an application to a cluster
//! ```
//!
//! The arguments are parsed locally first. Usage errors are therefore reported without connecting,
//! and the request is quoted correctly when it is sent.

mod attempts;
mod backup;
pub(super) mod child;
mod follow;
mod input;
mod recipes;
mod register;
pub(super) mod relay;
mod retries;
mod rpc;
pub(super) mod signals;
mod sockets;
pub(crate) mod stdin;

use super::output;
use crate::backups::write::private_stdout;
use crate::supervise;
use paxos_ssh_client::Client;
use paxos_ssh_client::endpoint::NodeEndpoint;
use paxos_ssh_client::ssh_config::{ConfigError, SshConfig};
use paxos_ssh_controller::host::process::SUPERVISED;
use paxos_ssh_interface::advice::{Advise, with_invocation};
use paxos_ssh_interface::command::show::answer::CommandResult;
use paxos_ssh_interface::command::words::grammar::{self, COMMON_FLAGS, VerbSpec, asks_for_json};
use paxos_ssh_interface::command::words::help;
use paxos_ssh_interface::command::words::line::{self, ParsedCommand};
use paxos_ssh_interface::command::words::logs::LogQuery;
use paxos_ssh_interface::command::words::recipe::Recipe;
use paxos_ssh_interface::command::words::request::{ConfigVerb, Format, SnapshotCommand, Verb};
use paxos_ssh_interface::files::environment;
use paxos_ssh_interface::transport::client::config_text::ANY_NODE;
use paxos_ssh_interface::wire::build::Build;
use paxos_ssh_interface::wire::error::{Code, Failure};
use paxos_ssh_server::config::report as settings;
use std::ffi::OsString;
use std::io::IsTerminal;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

/// The sections of `paxos help` that apply only to the local binary, and not over `ssh`.
const LOCAL_HELP: &str = "
Run a server:
  node --config FILE [--wait-for-keys]
                        run a node; with the flag, wait until the controller has
                        delivered its credentials
  sidecar [FLAGS]       connect an application to the cluster (--help lists FLAGS)

Connection flags:
  -F, --ssh-config FILE connect to the nodes in this file (or PAXOS_SSH_CONFIG)
  --to NODE[,NODE]      use the first of these nodes that can serve the request
                        (or PAXOS_TO; default: all nodes)
  --socket PATH         use the socket of a local node or sidecar (or PAXOS_SOCKET)
  --cluster NAME        use this cluster's local node, if several clusters have one
                        (or PAXOS_CLUSTER)
";

/// The connection flags, which select the nodes to contact.
#[derive(Debug, Default, PartialEq, Eq)]
struct Route {
    ssh_config: Option<PathBuf>,
    to: Option<String>,
    socket: Option<PathBuf>,
    cluster: Option<String>,
}

/// Runs `paxos` with the whole argument list, and returns the exit status.
pub fn run(args: Vec<OsString>) -> u8 {
    let words: Vec<Vec<u8>> = args.into_iter().skip(1).map(OsStringExt::into_vec).collect();
    let format = if asks_for_json(&words) { Format::Json } else { Format::Table };
    if words.first().is_some_and(|arg| arg == b"node") {
        return run_node(&words[1..]);
    }
    if let Some(flags) = sidecar_flags(&words) {
        return super::sidecar::run(flags);
    }
    signals::exit_on_sigterm_as_init();
    sockets::claim_own_login();
    let ended = prepare(words).and_then(|plan| match plan {
        Plan::Print(response) => Ok(output::print_response(&response, format)),
        Plan::Send(nodes, ParsedCommand { verb: Verb::Recipe(recipe, _), timeout, .. }) => {
            let client = Client::from_endpoints(nodes.endpoints);
            let client = if nodes.are_chosen { client } else { client.with_discovery() };
            recipes::run(client, &recipe, timeout, format)
        }
        Plan::Send(
            nodes,
            ParsedCommand { verb: Verb::Snapshot(SnapshotCommand::SaveTo(to)), .. },
        ) => backup::save(&nodes.endpoints, &to, format),
        Plan::Send(nodes, ParsedCommand { verb: Verb::Top(query, _), timeout, .. }) => {
            relay::runtime()?.block_on(super::top::run(nodes.endpoints, query, timeout, format))
        }
        Plan::Send(nodes, request) => Ok(relay::run(&nodes.endpoints, request, format)),
        Plan::Rpc(endpoints) => rpc::run(&endpoints),
        Plan::Check(file) => backup::info(&file, format),
        Plan::Export(file, prefix) => recipes::export_file(&file, &prefix),
    });
    ended.unwrap_or_else(|failure| output::print_failure(&failure, format))
}

/// The action selected by the arguments.
enum Plan {
    /// Print a result that does not require a node.
    Print(CommandResult),
    /// Send the request to the first reachable node.
    Send(Nodes, ParsedCommand),
    /// Relay the binary client protocol to the first reachable node.
    Rpc(Vec<NodeEndpoint>),
    /// Verify a backup file.
    Check(PathBuf),
    /// Export the keys under a prefix from a backup file.
    Export(PathBuf, Vec<u8>),
}

/// The nodes to contact, in order of preference.
struct Nodes {
    endpoints: Vec<NodeEndpoint>,
    /// Whether the user restricted the request to these nodes with `--to`.
    are_chosen: bool,
}

fn prepare(args: Vec<Vec<u8>>) -> Result<Plan, Failure> {
    if args.first().is_some_and(|arg| arg == b"--version" || arg == b"-V") {
        return Ok(Plan::Print(version()));
    }
    let (route, typed, args) = split_route(args)?;
    with_invocation(|invocation| invocation.connection_flags = typed);
    if args == [rpc::RPC] {
        return Ok(Plan::Rpc(endpoints(&route.or_environment()?)?));
    }
    let mut request = line::parse_args(&args)?;
    if let Some(response) = run_locally(&request.verb)? {
        return Ok(Plan::Print(response));
    }
    let route = match &request.verb {
        Verb::Recipe(Recipe::Export { prefix, file: Some(file), .. }, _) => {
            return Ok(Plan::Export(OsString::from_vec(file.to_vec()).into(), prefix.to_vec()));
        }
        Verb::Snapshot(SnapshotCommand::Check { file }) => {
            return Ok(Plan::Check(OsString::from_vec(file.to_vec()).into()));
        }
        Verb::Logs(LogQuery { node: Some(node), .. }) => route.or_environment()?.narrowed(node)?,
        _ => route.or_environment()?,
    };
    let endpoints = endpoints(&route)?;
    if matches!(request.verb, Verb::Recipe(Recipe::FromEtcd(_), _)) {
        // A failed import suggests a command that deletes keys, which must not rely on the
        // environment or on a default to find the cluster.
        with_invocation(|invocation| invocation.connection_flags = target_flag(&route, &endpoints));
    }
    read_value(&mut request.verb)?;
    if std::io::stderr().is_terminal() && request.format != Some(Format::Json) {
        request.verb = request.verb.at_terminal();
    }
    let are_chosen = route.to.is_some_and(|to| to != ANY_NODE);
    Ok(Plan::Send(Nodes { endpoints, are_chosen }, request))
}

/// Returns the flags of a sidecar if `words` start one. As with any other command, `-F` may come
/// before the word `sidecar`.
fn sidecar_flags(words: &[Vec<u8>]) -> Option<Vec<OsString>> {
    let position = match words.first()?.as_slice() {
        b"-F" | b"--ssh-config" => 2,
        flag if flag.starts_with(b"--ssh-config=") => 1,
        _ => 0,
    };
    let flags = words.iter().enumerate().filter(|(index, _)| *index != position);
    let flags = flags.map(|(_, word)| OsString::from_vec(word.clone()));
    (words.get(position)? == b"sidecar").then(|| flags.collect())
}

/// Returns the result of a command that runs locally, or `None` if the command needs a node.
fn run_locally(verb: &Verb) -> Result<Option<CommandResult>, Failure> {
    match verb {
        Verb::Version => return Ok(Some(version())),
        Verb::Help(about) => {
            let text = about.map_or_else(|| help::overview_with(LOCAL_HELP), help::about);
            return Ok(Some(CommandResult::Text { name: "help", text }));
        }
        Verb::Config(ConfigVerb::Explain { key }) => {
            return Ok(Some(CommandResult::SettingHelp(Box::new(settings::explain(key)?))));
        }
        Verb::Config(ConfigVerb::Check { file }) => {
            let path = PathBuf::from(OsString::from_vec(file.to_vec()));
            let text = settings::check(&path).map_err(|error| Failure::from(&error))?;
            return Ok(Some(CommandResult::Text { name: "checked", text }));
        }
        // Only check that standard output can take a backup, and restrict its permissions.
        Verb::Snapshot(SnapshotCommand::Save { .. }) => drop(private_stdout()?),
        Verb::Recipe(Recipe::Export { .. }, _) => output::make_stdout_private()?,
        _ => {}
    }
    Ok(None)
}

fn version() -> CommandResult {
    CommandResult::Text { name: "version", text: Build::own().version.clone() }
}

/// Extracts the connection flags. Returns the route, the flags as shell-quoted text, and the
/// remaining arguments. Error hints include that text in the commands that they suggest.
fn split_route(args: Vec<Vec<u8>>) -> Result<(Route, String, Vec<Vec<u8>>), Failure> {
    let mut route = Route::default();
    let mut rest = Vec::new();
    let mut typed = String::new();
    let mut verb = None::<&VerbSpec>;
    let mut operands = 0;
    let has_dashes = args.iter().any(|arg| arg == b"--");
    let mut args = args.into_iter();
    while let Some(arg) = args.next() {
        if arg == b"--" || !arg.starts_with(b"-") {
            if verb.is_some() {
                operands += 1;
            }
            verb = verb.or_else(|| grammar::verb(&arg));
            // In `lock NAME grep -F x`, the flag belongs to the program.
            let is_program = |spec: &VerbSpec| {
                let (operands_min, operands_max) = spec.operands;
                // `elect` has only one required operand, but takes `NAME VALUE` before a program.
                let verb_operands = if spec.name == "elect" { 2 } else { operands_min };
                operands_max == usize::MAX && operands > verb_operands
            };
            // Stop looking for connection flags at `--`, at an unknown verb, or at the program's
            // name.
            let is_last = arg == b"--" || verb.is_none_or(|it| !has_dashes && is_program(it));
            rest.push(arg);
            if is_last {
                break;
            }
            continue;
        }

        let (name, inline_value) = match arg.iter().position(|&byte| byte == b'=') {
            Some(at) => (arg[..at].to_vec(), Some(arg[at + 1..].to_vec())),
            None => (arg.clone(), None),
        };
        let verb_flag =
            verb.map_or(&[][..], |verb| verb.flags).iter().chain(COMMON_FLAGS).find(|it| {
                it.long.as_bytes() == name || it.short.is_some_and(|short| short.as_bytes() == name)
            });
        // In `leader transfer --to NODE`, the user means the next leader. Do not take that for the
        // connection flag, but leave it for the parser to reject.
        let is_connection_flag =
            matches!(&name[..], b"-F" | b"--ssh-config" | b"--socket" | b"--cluster")
                || (name == b"--to" && verb.is_none_or(|verb| verb.name != "leader"));
        if verb_flag.is_some() || !is_connection_flag {
            let takes_next =
                inline_value.is_none() && verb_flag.is_some_and(|flag| flag.value.is_some());
            rest.push(arg);
            rest.extend(takes_next.then(|| args.next()).flatten());
            continue;
        }

        let value = inline_value.or_else(|| args.next());
        let flag = String::from_utf8_lossy(&name).into_owned();
        let value = value.filter(|value| !value.is_empty()).ok_or_else(|| {
            Failure::usage(
                format!("{flag} needs a value"),
                paxos_hint!("see \"{}\" for usage", "help"),
            )
        })?;
        typed += &format!(" {flag} {}", shell_words::quote(&String::from_utf8_lossy(&value)));
        let value = OsString::from_vec(value);
        match flag.as_str() {
            "-F" | "--ssh-config" => route.ssh_config = Some(value.into()),
            "--to" => route.to = Some(value.to_string_lossy().into_owned()),
            "--cluster" => route.cluster = Some(value.to_string_lossy().into_owned()),
            _ => route.socket = Some(value.into()),
        }
    }
    rest.extend(args);
    Ok((route, typed, rest))
}

impl Route {
    /// Restricts an SSH route to `node`, for `logs --node`. A route over a local socket is returned
    /// unchanged, because it reaches only the local node. The local node itself rejects a request
    /// for another node's logs.
    fn narrowed(self, node: &str) -> Result<Route, Failure> {
        match &self.to {
            Some(to) if to.split(',').all(|name| name.trim() != node) => Err(Failure::usage(
                format!("--node {node} is not among the nodes given with --to"),
                "use either --node or --to",
            )),
            _ if self.ssh_config.is_some() => Ok(Route { to: Some(node.to_owned()), ..self }),
            _ => Ok(self),
        }
    }

    /// Fills in missing flags from environment variables. If a flag selects SSH or a local socket,
    /// the variables for the other transport are ignored. For example, `PAXOS_TO` is ignored if
    /// `--socket` is given.
    fn or_environment(self) -> Result<Route, Failure> {
        let text = |name| environment::variable(name).map(|it| it.to_string_lossy().into_owned());
        let variables = Route {
            ssh_config: environment::path("PAXOS_SSH_CONFIG"),
            to: text("PAXOS_TO"),
            socket: environment::path("PAXOS_SOCKET"),
            cluster: text("PAXOS_CLUSTER"),
        };
        match &self {
            Route { socket: Some(_), .. } | Route { cluster: Some(_), .. } => Ok(self),
            Route { ssh_config: Some(_), .. } => Ok(Route { to: self.to.or(variables.to), ..self }),
            Route { to: Some(_), .. } => {
                Route { to: self.to, socket: None, ..variables }.with_one_target()
            }
            _ => variables.with_one_target(),
        }
    }

    /// Checks that the environment variables, from which this route was made, agree.
    fn with_one_target(self) -> Result<Route, Failure> {
        let conflict = |one: &str, other: &str| {
            Err(Failure::usage(
                format!("{one} and {other} name different targets"),
                "unset one of them, or choose with -F, --socket or --cluster",
            ))
        };
        match (&self.ssh_config, &self.socket, &self.cluster) {
            (Some(_), Some(_), _) => conflict("PAXOS_SSH_CONFIG", "PAXOS_SOCKET"),
            (Some(path), None, Some(cluster))
                if SshConfig::load(path).is_ok_and(|config| !config.is_of_cluster(cluster)) =>
            {
                conflict("PAXOS_SSH_CONFIG", "PAXOS_CLUSTER")
            }
            (None, Some(socket), Some(cluster)) if !sockets::belongs_to(socket, cluster) => {
                conflict("PAXOS_SOCKET", "PAXOS_CLUSTER")
            }
            (None, None, _) => Ok(self),
            _ => Ok(Route { cluster: None, ..self }),
        }
    }
}

/// Returns the connection flag that selects the same cluster as `route`, after a space.
fn target_flag(route: &Route, endpoints: &[NodeEndpoint]) -> String {
    let (flag, path) = match (&route.ssh_config, endpoints.first()) {
        (Some(config), _) => ("-F", config),
        (None, Some(NodeEndpoint::Socket(socket))) => ("--socket", socket),
        (None, _) => return String::new(),
    };
    format!(" {flag} {}", shell_words::quote(&path.to_string_lossy()))
}

/// Returns the route's endpoints in order of preference.
fn endpoints(route: &Route) -> Result<Vec<NodeEndpoint>, Failure> {
    match route {
        Route { cluster: Some(_), .. } if route.ssh_config.is_some() || route.socket.is_some() => {
            let message = "--cluster only selects among the nodes on this machine";
            Err(Failure::usage(message, "omit it when you use -F or --socket"))
        }
        Route { ssh_config: Some(_), socket: Some(_), .. } => {
            Err(Failure::usage("-F cannot be used with --socket", "give one of them"))
        }
        Route { ssh_config: Some(path), to, .. } => nodes(path, to.as_deref()),
        Route { to: Some(_), .. } => Err(Failure::usage(
            "--to needs an ssh_config with the nodes' addresses",
            ctl_hint!("give -F FILE or set PAXOS_SSH_CONFIG; {} prints the file", "ssh-config"),
        )),
        Route { socket: Some(path), .. } => Ok(vec![NodeEndpoint::Socket(path.clone())]),
        Route { cluster, .. } => sockets::local_endpoints(cluster.as_deref()),
    }
}

fn nodes(path: &Path, to: Option<&str>) -> Result<Vec<NodeEndpoint>, Failure> {
    let bad = |error: ConfigError| {
        let hint = match &error {
            ConfigError::Expansion { option: "RevokedHostKeys", .. } => error.hint(),
            ConfigError::Unknown { known, .. } => format!("give --to one of these names: {known}"),
            _ => ctl_hint!("{} prints a valid ssh_config", "ssh-config"),
        };
        Failure::new(Code::BadSettings, error.to_string(), hint)
    };
    let config = SshConfig::load(path);
    let is_yaml = path.extension().is_some_and(|it| it == "yaml" || it == "yml") && path.is_file();
    if is_yaml && !config.as_ref().is_ok_and(|config| !config.hosts.is_empty()) {
        let inventory = shell_words::quote(&path.to_string_lossy()).into_owned();
        let message = format!("-F takes an ssh_config, but {inventory} looks like an inventory");
        let hint = ctl_hint!(
            "use keys/CLUSTER/ssh_config, or create such a file: {}",
            "ssh-config {inventory} > ssh_config"
        );
        return Err(Failure::new(Code::BadSettings, message, hint));
    }
    let config = config.map_err(bad)?;
    output::warn(&config.warnings);
    let names: Vec<&str> = match to.filter(|to| *to != ANY_NODE) {
        Some(to) => to.split(',').map(str::trim).filter(|name| !name.is_empty()).collect(),
        None => config.hosts.iter().map(|host| host.name.as_str()).collect(),
    };
    if names.is_empty() {
        let message = format!("no node is specified by --to or by a Host in {}", path.display());
        return Err(Failure::new(Code::BadSettings, message, "specify at least one node"));
    }
    let agent = environment::path("SSH_AUTH_SOCK");
    let node = |name| {
        let node = config.node(name, agent.as_deref()).map_err(bad)?;
        Ok(NodeEndpoint::Node(Box::new(node)))
    };
    names.into_iter().map(node).collect()
}

/// Reads the value of `put KEY -` from standard input before connecting. The request can then be
/// retried on another node, and an oversized value is rejected locally.
fn read_value(verb: &mut Verb) -> Result<(), Failure> {
    let Verb::Data(args) = verb else { return Ok(()) };
    if !args.reads_stdin() {
        return Ok(());
    }
    let chunks = if args.reads_lines() { stdin::lines() } else { stdin::bytes() };
    args.set_value(stdin::collect(chunks, args.stdin_bytes_max())?)
}

/// Runs `paxos node --config FILE`.
fn run_node(args: &[Vec<u8>]) -> u8 {
    let supervised = args.last().is_some_and(|arg| arg == SUPERVISED.as_bytes());
    let mut args = args.to_vec();
    if supervised {
        args.pop();
    }
    let count_with_flag = args.len();
    args.retain(|arg| arg != b"--wait-for-keys");
    let waits_for_keys = args.len() < count_with_flag;
    let config = match &args[..] {
        [flag, path] if flag == b"--config" => Some(path.clone()),
        [arg] => arg.strip_prefix(b"--config=").map(<[u8]>::to_vec),
        _ => None,
    };
    let Some(config) = config.filter(|path| !path.is_empty()) else {
        let failure = Failure::usage(
            "a node needs a settings file",
            ctl_hint!("use paxos node --config FILE; {} creates the file", "deploy"),
        );
        return output::print_failure(&failure, Format::Table);
    };
    if supervised && let Err(error) = supervise::die_with_supervisor() {
        let message = format!("cannot run as a supervised node: {error}");
        let hint = "omit --supervised, which is only for use by the supervisor";
        return output::print_failure(&Failure::new(Code::Internal, message, hint), Format::Table);
    }
    super::daemon::run(Path::new(&OsString::from_vec(config)), waits_for_keys)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(line: &str) -> (Route, Vec<String>) {
        let words = paxos_ssh_interface::command::words::split(line.as_bytes()).unwrap();
        let (route, _, rest) = split_route(words).unwrap();
        (route, rest.into_iter().map(|arg| String::from_utf8(arg).unwrap()).collect())
    }

    #[test]
    fn connection_flags_are_taken_unless_they_belong_to_the_command() {
        let (route, rest) = split("--timeout 2s --to=a,b -o json get k -F f");
        assert_eq!(route.ssh_config.as_deref(), Some(Path::new("f")));
        assert_eq!(route.to.as_deref(), Some("a,b"));
        assert_eq!(rest, ["--timeout", "2s", "-o", "json", "get", "k"]);
        for line in [
            "undo --all --to 7",
            "leader transfer --to node2",
            "put k v --if-value -F",
            "lock name grep -F x",
            "lock name -- ssh -F x",
        ] {
            assert_eq!(split(line).1.join(" "), line);
        }
        let (route, rest) = split("--socket /s --output=json status");
        assert_eq!(route, Route { socket: Some("/s".into()), ..Route::default() });
        assert_eq!(rest, ["--output=json", "status"]);
    }

    #[test]
    fn a_flag_of_ours_without_its_value_is_a_usage_error() {
        for arg in ["-F", "--to", "--socket", "--to="] {
            let failure = split_route(vec![arg.as_bytes().to_vec()]).unwrap_err();
            assert_eq!(failure.code, Code::Usage, "{arg}");
        }
    }
}
