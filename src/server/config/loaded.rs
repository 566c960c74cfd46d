//! Builds `Settings` from the raw values in the settings file and the environment: parses each
//! value, fills in the defaults, and checks that the settings are consistent with each other.

use super::definitions::{DEFINITIONS, Definition, Otherwise};
use super::given::{Environment, Location, Problem, RawSettings, Source};
use super::memory::store_bytes_max;
use super::{PeerHint, Settings, SettingsError, Timeouts, read_file};
use paxos_ssh_interface::files::encoding;
use paxos_ssh_interface::files::yaml::{Entry, Form, Node, Scalar, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

/// `election_timeout.min` must be at least this many heartbeat intervals. A value of 3 lets two
/// heartbeats be late without causing an election.
const HEARTBEATS_PER_ELECTION_MIN: u32 = 3;

/// Validated settings, together with the source of each value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Loaded {
    /// The values.
    pub settings: Settings,
    /// The source of each setting that was set explicitly.
    pub(super) sources: BTreeMap<&'static str, Source>,
}

impl Loaded {
    /// Reads a settings file and applies the overrides from `environment`.
    ///
    /// # Errors
    /// Fails if the file is unreadable or invalid. The error lists each problem with its location.
    pub fn read(path: &Path, environment: &Environment) -> Result<Loaded, SettingsError> {
        let bytes = read_file(path)
            .map_err(|source| SettingsError::Read { path: path.to_owned(), source })?;
        Loaded::parse(&bytes, environment)
            .map_err(|problems| SettingsError::Mistakes { path: path.to_owned(), problems })
    }

    /// Parses the contents of a settings file and applies the overrides from `environment`.
    ///
    /// # Errors
    /// Returns all problems that were found. The list is never empty.
    pub fn parse(bytes: &[u8], environment: &Environment) -> Result<Loaded, Vec<Problem>> {
        let mut raw = RawSettings::default();
        raw.add_file(&encoding::decode_lossy(bytes)).map_err(|problem| vec![problem])?;
        let is_empty = raw.given.is_empty() && raw.problems.is_empty();
        raw.add_environment(environment);
        let mut reader = Reader::new(raw);
        let missing = reader.values();
        if is_empty && !missing.is_empty() {
            let what = "the file is empty or incomplete; write it again";
            return Err(vec![Problem::new(Location::File, what)]);
        }
        for definition in missing {
            let what =
                format!("{} is missing: expected {}", definition.key, definition.kind.wanted());
            reader.raw.problems.push(Problem::new(Location::File, what));
        }
        reader.derive_defaults(environment.memory);
        reader.find_own_member(environment.host.as_deref());
        reader.check_consistency();
        let Reader { raw, settings } = reader;
        if raw.problems.is_empty() {
            let sources = raw.given.iter().map(|(key, given)| (*key, given.source));
            Ok(Loaded { settings, sources: sources.collect() })
        } else {
            Err(raw.problems)
        }
    }

    /// Returns the default settings. Settings that have no default are left empty.
    pub(super) fn defaults() -> Settings {
        let mut reader = Reader::new(RawSettings::default());
        let _missing = reader.values();
        reader.derive_defaults(None);
        reader.settings
    }

    /// Formats all settings that cannot be reloaded as one string. Comparing two such strings shows
    /// whether a change needs a restart.
    pub fn fixed_values(&self) -> String {
        let mut settings = self.settings.clone();
        let fixed = DEFINITIONS.iter().filter(|definition| !definition.reloads);
        let lines = fixed.map(|definition| {
            format!("{}: {}\n", definition.key, definition.kind.show(&mut settings))
        });
        lines.collect()
    }

    /// Formats the value of a setting in the syntax of the settings file.
    pub fn value(&self, definition: &Definition) -> String {
        definition.kind.show(&mut self.settings.clone())
    }

    /// Returns where the value of a setting comes from.
    pub fn source(&self, definition: &Definition) -> Source {
        self.sources.get(definition.key).copied().unwrap_or(Source::Default)
    }
}

/// Validates a subset of the settings, such as the settings in a deployment inventory. Checks that
/// need the node's other settings are skipped. Returns the values by key, as text for a node's
/// settings file.
///
/// # Errors
/// Returns all problems that were found, each with the line number of its entry.
pub fn read_some(entries: &[Entry]) -> Result<BTreeMap<&'static str, String>, Vec<Problem>> {
    let mut raw = RawSettings::default();
    raw.add_entries("", entries);
    let mut reader = Reader::new(raw);
    // Required settings may be missing from a subset.
    let _missing = reader.values();
    reader.derive_defaults(None);
    reader.check_consistency();
    let Reader { raw, mut settings } = reader;
    if !raw.problems.is_empty() {
        return Err(raw.problems);
    }
    let mut texts = BTreeMap::new();
    for definition in DEFINITIONS {
        let Some(given) = raw.given.get(definition.key) else { continue };
        let text = match &given.node.value {
            Value::Scalar(scalar) => definition.kind.file_text(scalar.text.trim(), &mut settings),
            _ => definition.kind.show(&mut settings),
        };
        texts.insert(definition.key, text);
    }
    Ok(texts)
}

/// Returns whether a socket bound to `address` would prevent binding another socket to `listen`.
pub fn overlaps(address: SocketAddr, listen: &str) -> bool {
    listen.parse::<SocketAddr>().is_ok_and(|other| {
        let is_any = |it: SocketAddr| it.ip().is_unspecified();
        // A wildcard address conflicts with every address of the same IP version.
        let is_alike = address.is_ipv4() == other.is_ipv4() && (is_any(address) || is_any(other));
        address.port() == other.port() && address.port() != 0 && (is_alike || address == other)
    })
}

/// The default HTTP port.
const HTTP_PORT: u16 = 7023;

/// If a node listens only on loopback, its default HTTP port is its SSH port plus this offset. The
/// offset is subtracted instead if the sum would exceed 65535.
///
/// Such nodes share one machine, so they cannot all use `HTTP_PORT`. Their SSH ports are adjacent,
/// so a small offset would collide with the SSH port of another node.
const HTTP_PORT_OFFSET: u16 = 1000;

/// Returns the node's default HTTP address.
///
/// The port is chosen to differ from the SSH port of every node in the cluster, because nodes may
/// share a machine. A node binds its HTTP port first, so a collision could prevent an SSH server
/// from starting.
fn default_http_address(settings: &Settings) -> SocketAddr {
    let listen = &settings.listen;
    let loopback_ports = listen.iter().map(|address| {
        let address: Option<SocketAddr> = address.parse().ok();
        address.filter(|address| address.ip().is_loopback()).map(|address| address.port())
    });
    let port = match loopback_ports.collect::<Option<Vec<u16>>>().as_deref() {
        Some([port, ..]) => {
            port.checked_add(HTTP_PORT_OFFSET).unwrap_or_else(|| port - HTTP_PORT_OFFSET)
        }
        _ => HTTP_PORT,
    };
    let nodes = settings.members.iter().chain(&settings.peers).map(|node| &node.address);
    let port_of = |address: &String| address.rsplit_once(':')?.1.parse::<u16>().ok();
    let ssh_ports: BTreeSet<u16> = listen.iter().chain(nodes).filter_map(port_of).collect();
    let free = (port..=u16::MAX).find(|port| !ssh_ports.contains(port));
    (Ipv4Addr::LOCALHOST, free.unwrap_or(port)).into()
}

/// Estimates how many nodes share this machine's memory, by counting the nodes with loopback
/// addresses. Returns 1 unless this node listens only on loopback.
fn colocated_nodes(settings: &Settings) -> u64 {
    let is_local = |address: &String| {
        address.parse().is_ok_and(|address: SocketAddr| address.ip().is_loopback())
    };
    if !settings.listen.iter().all(is_local) {
        return 1;
    }
    let local = |nodes: &[PeerHint]| nodes.iter().filter(|node| is_local(&node.address)).count();
    local(&settings.members).max(1 + local(&settings.peers)) as u64
}

/// Converts raw values into `Settings`, and collects the errors in `raw.problems`.
struct Reader {
    raw: RawSettings,
    settings: Settings,
}

impl Reader {
    fn new(raw: RawSettings) -> Reader {
        Reader { raw, settings: Settings::blank() }
    }

    fn is_given(&self, key: &str) -> bool {
        self.raw.given.contains_key(key)
    }

    /// Records the error `what`, which concerns the settings in `keys`. The error points to the
    /// first of these settings that the user set explicitly.
    fn problem(&mut self, keys: &[&str], what: String) {
        let given = keys.iter().find_map(|key| self.raw.given.get(key));
        let location = given.map_or(Location::File, |given| given.location.clone());
        self.raw.problems.push(Problem::new(location, what));
    }

    /// Parses the value or default of every setting. Returns the required settings that are
    /// missing.
    fn values(&mut self) -> Vec<&'static Definition> {
        let mut missing = Vec::new();
        for definition in DEFINITIONS {
            let settings = &mut self.settings;
            let read = match (self.raw.given.get(definition.key), definition.otherwise) {
                (Some(given), _) => definition.kind.read(&given.node, settings),
                (None, Otherwise::Is(text)) => {
                    let scalar = Scalar { text: text.to_owned(), form: Form::Quoted };
                    let node = Node { line: 0, value: Value::Scalar(scalar) };
                    definition.kind.read(&node, settings)
                }
                (None, Otherwise::Follows(_)) => Ok(()),
                (None, Otherwise::Needed) => {
                    missing.push(definition);
                    Ok(())
                }
            };
            if let Err(why) = read {
                self.problem(&[definition.key], format!("{} {why}", definition.key));
            }
        }
        missing
    }

    /// Fills in the defaults that are derived from other settings or from the available memory.
    fn derive_defaults(&mut self, memory: Option<u64>) {
        let derived = Timeouts::from(self.settings.election_timeout);
        if !self.is_given("heartbeat_interval") {
            self.settings.heartbeat_interval = derived.heartbeat;
        }
        if !self.is_given("request_timeout.max") {
            self.settings.request_timeout.max = derived.request.max;
        }
        if !self.is_given("http") {
            self.settings.http = Some(default_http_address(&self.settings));
        }
        if !self.is_given("keys_dir") {
            self.settings.keys_dir = self.settings.data_dir.join("keys");
        }
        self.settings.is_store_limit_given = self.is_given("store_bytes_max");
        if !self.settings.is_store_limit_given {
            let bytes = store_bytes_max(memory, colocated_nodes(&self.settings));
            self.settings.store_bytes_max = usize::try_from(bytes).unwrap_or(usize::MAX);
        }
    }

    /// Finds this node in `members`, using the `node` setting or, if that is unset, the host name.
    fn find_own_member(&mut self, host: Option<&str>) {
        if !self.is_given("members") {
            for key in ["node", "id"] {
                if !self.is_given(key) {
                    let what = "is missing; give it, or list all nodes under members";
                    self.problem(&[], format!("{key} {what}"));
                }
            }
            return;
        }

        let members = self.settings.members.clone();
        let Some(first) = members.first() else {
            // The list is either really empty or failed to parse. In the second case, an error has
            // already been reported.
            if self.raw.problems.is_empty() {
                self.problem(&["members"], "members is empty; list all nodes".to_owned());
            }
            return;
        };
        let member_named = |name: &str| members.iter().find(|member| member.name == name);
        let (me, name) = match (self.is_given("node"), host) {
            // The name failed to parse, and that error has already been reported.
            (true, _) if self.settings.node.is_empty() => return,
            (true, _) => {
                let name = self.settings.node.clone();
                (member_named(&name), format!("\"{name}\" (the value of node)"))
            }
            // The host name may be fully qualified, so also try its first label.
            (false, Some(host)) => {
                let label = host.split('.').next().unwrap_or_default();
                (
                    member_named(host).or_else(|| member_named(label)),
                    format!("\"{host}\" (this host's name)"),
                )
            }
            // There is no host name during `paxos config check`, so check the file for the first
            // member.
            (false, None) => (Some(first), String::new()),
        };
        let Some(me) = me else {
            let names: Vec<&str> = members.iter().map(|member| member.name.as_str()).collect();
            let what = format!(
                "no member is called {name}; the members are {}: set node, or the variable \
                 PAXOS_CFG__NODE, to one of them",
                names.join(", ")
            );
            return self.problem(&["node", "members"], what);
        };
        self.adopt_member(me, &members);
    }

    /// Derives `node`, `id` and `peers` from the member list, in which this node is `me`. Reports
    /// explicit values that contradict the list.
    fn adopt_member(&mut self, me: &PeerHint, members: &[PeerHint]) {
        self.settings.node.clone_from(&me.name);
        if !self.is_given("id") {
            self.settings.id = me.id;
        } else if ![0, me.id].contains(&self.settings.id) {
            // An id of 0 is not reported here. It means that `id` failed to parse, and that error
            // has already been reported.
            let id = self.settings.id;
            let name = &me.name;
            let what = format!(
                "id is {id}, but members has {name} with id {}; remove the line with id",
                me.id
            );
            self.problem(&["id"], what);
        }
        if !self.is_given("peers") {
            self.settings.peers = members.iter().filter(|member| *member != me).cloned().collect();
        } else if let Some(odd) = self.settings.peers.iter().find(|peer| !members.contains(peer)) {
            let what = format!(
                "peers has {}, which does not match members; remove peers, because it is derived \
                 from members",
                odd.name
            );
            self.problem(&["peers"], what);
        }
    }

    /// Reports settings that contradict each other. Each rule consists of a condition that must
    /// hold, the settings involved, and the error message.
    fn check_consistency(&mut self) {
        if !self.raw.problems.is_empty() {
            return;
        }
        let settings = &self.settings;
        let election = settings.election_timeout;
        let request = settings.request_timeout;
        let pause = settings.ssh.redial_pause;
        let least_silence = settings.ssh.client_keepalive * 2;
        let quorum = settings.quorum;
        let http_on_ssh_port = settings
            .http
            .filter(|http| settings.listen.iter().any(|listen| overlaps(*http, listen)));
        let zone = &settings.leader.zone;
        let zones = &settings.autopilot.zones;
        // Skip the check of `leader.zone` if `node` is empty. The settings then come from a
        // deployment inventory, and `autopilot.zones` has not been filled in yet.
        let knows_zone =
            zone.is_empty() || settings.node.is_empty() || zones.values().any(|it| it == zone);

        let rules = [
            (
                knows_zone,
                ["leader.zone", "autopilot.zones"],
                format!("is {zone:?}, but autopilot.zones has no node there; add NODE=ZONE to it"),
            ),
            (
                http_on_ssh_port.is_none(),
                ["http", "listen"],
                "uses the same port as the SSH server; choose another port, or set it to off"
                    .to_owned(),
            ),
            (
                election.min <= election.max,
                ["election_timeout.min", "election_timeout.max"],
                format!("is {:?}, above election_timeout.max, {:?}", election.min, election.max),
            ),
            (
                settings.heartbeat_interval * HEARTBEATS_PER_ELECTION_MIN <= election.min,
                ["heartbeat_interval", "election_timeout.min"],
                format!(
                    "is {:?}, above a third of election_timeout.min, {:?}: one late heartbeat \
                     would cause an election",
                    settings.heartbeat_interval, election.min
                ),
            ),
            (
                request.min <= request.max,
                ["request_timeout.min", "request_timeout.max"],
                format!("is {:?}, above request_timeout.max, {:?}", request.min, request.max),
            ),
            (
                pause.min <= pause.max,
                ["ssh.redial_pause.min", "ssh.redial_pause.max"],
                format!("is {:?}, above ssh.redial_pause.max, {:?}", pause.min, pause.max),
            ),
            (
                least_silence <= settings.ssh.client_timeout,
                ["ssh.client_timeout", "ssh.client_keepalive"],
                format!(
                    "is {:?}, below twice ssh.client_keepalive, {:?}: clients could not respond \
                     in time",
                    settings.ssh.client_timeout, settings.ssh.client_keepalive
                ),
            ),
            (
                (quorum.phase1 == 0) == (quorum.phase2 == 0),
                ["quorum.phase1", "quorum.phase2"],
                "and quorum.phase2 must be set together; set both or neither".to_owned(),
            ),
        ];
        for (_, keys, what) in rules.into_iter().filter(|(holds, ..)| !holds) {
            self.problem(&keys, format!("{} {what}", keys[0]));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use paxos_ssh_interface::files::yaml;

    #[test]
    fn listeners_overlap_on_one_port_of_one_address_or_of_all() {
        let http = "127.0.0.1:7022".parse().unwrap();
        let others =
            ["127.0.0.1:7022", "0.0.0.0:7022", "127.0.0.2:7022", "0.0.0.0:1", "[::1]:7022"];
        assert_eq!(others.map(|listen| overlaps(http, listen)), [true, true, false, false, false]);
    }

    #[test]
    fn an_inventorys_values_mean_the_same_in_a_settings_file() {
        for (key, typed) in [
            ("store_bytes_max", "8GB"),
            ("store_bytes_max", "1.5 gib"),
            ("store_bytes_max", "1.073741824e+09"),
            ("ssh.login_timeout", "2 Minutes"),
            ("ssh.logins_max", "1e+03"),
            ("log_level", "false"),
            ("autopilot.mode", "y"),
            ("http", "N"),
        ] {
            let root = yaml::parse(&format!("{key}: {typed}")).unwrap();
            let Value::Map(entries) = root.value else { panic!("a mapping was written") };
            let written = &read_some(&entries).unwrap()[key];
            let load = |value: &str| {
                let node = "cluster: c\nnode: n1\nid: 1\nlisten: ['h:1']\ndata_dir: /d";
                let file = format!("{node}\n{key}: {value}\n");
                Loaded::parse(file.as_bytes(), &Environment::default()).unwrap().settings
            };
            assert_eq!(load(&format!("{written:?}")), load(typed), "{key}: {typed}");
        }
    }
}
