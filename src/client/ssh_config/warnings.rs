//! Warns about lines of an ssh_config that this client ignores, but that the user probably expects
//! to have an effect.
//!
//! A host in the file counts as a cluster node if its `HostKeyAlias` has the form
//! `NODE.CLUSTER.paxos`.

use super::sections::{Location, Section, Setting, options_of};
use super::{HostBlock, NODE_ALIAS};
use paxos_ssh_interface::command::show::escape::one_line;
use paxos_ssh_interface::transport::client::config_text::matches_patterns;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of warnings of each kind. Without a limit, a file that is not an ssh_config
/// at all would cause a warning for every line.
const WARNINGS_MAX: usize = 20;

/// A known keyword is suggested as a correction if its edit distance from the unknown keyword is at
/// most this value.
const TYPOS_MAX: usize = 2;

/// An unknown keyword is truncated to this many characters before it is shown or compared with the
/// known keywords.
const KEYWORD_CHARS_MAX: usize = 40;

/// The keywords in ssh_config(5) of OpenSSH 10.5.
const KEYWORDS: &str = "\
    Host Match Include AddKeysToAgent AddressFamily BatchMode BindAddress BindInterface \
    CanonicalDomains CanonicalizeFallbackLocal CanonicalizeHostname CanonicalizeMaxDots \
    CanonicalizePermittedCNAMEs CASignatureAlgorithms CertificateFile ChannelTimeout CheckHostIP \
    Ciphers ClearAllForwardings Compression ConnectionAttempts ConnectTimeout ControlMaster \
    ControlPath ControlPersist DynamicForward EnableEscapeCommandline EnableSSHKeysign EscapeChar \
    ExitOnForwardFailure FingerprintHash ForkAfterAuthentication ForwardAgent ForwardX11 \
    ForwardX11Timeout ForwardX11Trusted GatewayPorts GlobalKnownHostsFile GSSAPIAuthentication \
    GSSAPIDelegateCredentials HashKnownHosts HostbasedAcceptedAlgorithms HostbasedAuthentication \
    HostKeyAlgorithms HostKeyAlias HostName IdentitiesOnly IdentityAgent IdentityFile \
    IgnoreUnknown IPQoS KbdInteractiveAuthentication KbdInteractiveDevices KexAlgorithms \
    KnownHostsCommand LocalCommand LocalForward LogLevel LogVerbose MACs \
    NoHostAuthenticationForLocalhost NumberOfPasswordPrompts ObscureKeystrokeTiming \
    PasswordAuthentication PermitLocalCommand PermitRemoteOpen PKCS11Provider Port \
    PreferredAuthentications ProxyCommand ProxyJump ProxyUseFdpass PubkeyAcceptedAlgorithms \
    PubkeyAuthentication RefuseConnection RekeyLimit RemoteCommand RemoteForward RequestTTY \
    RequiredRSASize RevokedHostKeys SecurityKeyProvider SendEnv ServerAliveCountMax \
    ServerAliveInterval SessionType SetEnv StdinNull StreamLocalBindMask StreamLocalBindUnlink \
    StrictHostKeyChecking SyslogFacility TCPKeepAlive Tag Tunnel TunnelDevice UpdateHostKeys User \
    UserKnownHostsFile VerifyHostKeyDNS VersionAddendum VisualHostKey WarnWeakCrypto \
    XAuthLocation";

/// Obsolete keywords that `ssh` still accepts, and those that Apple, Debian and Red Hat have added.
const OTHER_KEYWORDS: &str = "\
    AFSTokenPassing AppleMultipath ChallengeResponseAuthentication Cipher CompressionLevel \
    DSAAuthentication FallBackToRsh GlobalKnownHostsFile2 GSSAPIClientIdentity \
    GSSAPIKexAlgorithms GSSAPIKeyExchange GSSAPIRenewalForcesRekey GSSAPIServerIdentity \
    GSSAPITrustDns HostbasedKeyTypes IdentityFile2 KeepAlive KerberosAuthentication \
    KerberosTGTPassing Protocol ProtocolKeepAlives PubkeyAcceptedKeyTypes RhostsAuthentication \
    RhostsRSAAuthentication RSAAuthentication RSAMinSize SetupTimeOut SkeyAuthentication \
    SmartcardDevice TISAuthentication UseBlacklistedKeys UseKeychain UsePrivilegedPort \
    UserKnownHostsFile2 UseRoaming UseRsh";

const TRUST: &str = "a node is trusted if a CA in UserKnownHostsFile has signed its host key";
const ROUTE: &str = "only HostName, Port, ProxyJump and ProxyCommand determine the route to a node";

/// The options that this client ignores, although `ssh` uses them to decide how to reach or verify
/// a host. Each entry has:
///
/// * the option's name;
/// * the values that need no warning, because they match this client's behaviour;
/// * a description of what this client does instead.
const IGNORED: [(&str, &[&str], &str); 13] = [
    ("AddressFamily", &["any"], ROUTE),
    ("BindAddress", &[], ROUTE),
    ("BindInterface", &[], ROUTE),
    ("CanonicalizeHostname", &["no", "false"], ROUTE),
    ("RefuseConnection", &[], ROUTE),
    ("CASignatureAlgorithms", &[], TRUST),
    ("CheckHostIP", &["no", "false"], TRUST),
    ("GlobalKnownHostsFile", &["none", "/dev/null"], TRUST),
    ("HostKeyAlgorithms", &[], TRUST),
    ("KnownHostsCommand", &["none"], TRUST),
    ("NoHostAuthenticationForLocalhost", &["no", "false"], TRUST),
    ("StrictHostKeyChecking", &["yes", "true", "ask"], TRUST),
    ("VerifyHostKeyDNS", &["no", "false"], TRUST),
];

/// Messages by file and line.
type Warnings = BTreeMap<Location, String>;

/// Returns the warnings about a file, in the order of its lines. `others` are the names of the
/// hosts that are neither nodes nor bastions.
pub(super) fn find(sections: &[Section], nodes: &[HostBlock], others: &[String]) -> Vec<String> {
    let mut all = unknown_keywords(sections);
    all.extend(ignored_options(sections, nodes).into_iter().take(WARNINGS_MAX));
    all.extend(incomplete_nodes(sections, nodes, others).into_iter().take(WARNINGS_MAX));
    let show = |(Location { path, line }, message): (Location, String)| {
        format!("{}:{line}: {}", path.display(), one_line(&message))
    };
    all.into_iter().map(show).collect()
}

/// Finds unknown keywords. Like `ssh`, this checks every section of the file. Checking only the
/// sections of nodes would miss a misspelled `HostKeyAlias`, because a host with that mistake is
/// not recognised as a node.
fn unknown_keywords(sections: &[Section]) -> Warnings {
    let known = format!("{KEYWORDS} {OTHER_KEYWORDS}").to_ascii_lowercase();
    let known: BTreeSet<&str> = known.split(' ').collect();
    let mut warnings = Warnings::new();
    let mut tolerated = Vec::<String>::new();
    for setting in sections.iter().flat_map(|section| &section.options) {
        let keyword = &setting.keyword;
        if keyword == "ignoreunknown" {
            tolerated.extend(setting.value().one.split(',').map(str::to_ascii_lowercase));
        }
        let is_accepted = known.contains(keyword.as_str()) || matches_patterns(&tolerated, keyword);
        if is_accepted || warnings.len() == WARNINGS_MAX {
            continue;
        }
        let typed: String = setting.typed.chars().take(KEYWORD_CHARS_MAX).collect();
        let advice = match correction(&typed.to_ascii_lowercase()) {
            Some(meant) => format!("did you mean {meant}?"),
            None => "remove it, or list it in an IgnoreUnknown line above it".to_owned(),
        };
        let message = format!("the unknown keyword {typed} is ignored; {advice}");
        warnings.insert(setting.at.clone(), message);
    }
    warnings
}

fn correction(keyword: &str) -> Option<&'static str> {
    let typos = |known: &str| strsim::osa_distance(keyword, &known.to_ascii_lowercase());
    KEYWORDS.split(' ').min_by_key(|known| typos(known)).filter(|known| typos(known) <= TYPOS_MAX)
}

fn ignored_options(sections: &[Section], nodes: &[HostBlock]) -> Warnings {
    let mut warnings = Warnings::new();
    for node in nodes {
        let options: Vec<_> = options_of(&node.name, sections).collect();
        for (option, harmless, instead) in IGNORED {
            // If an option is set more than once, `ssh` uses only the first value.
            let first = options.iter().find(|it| it.keyword.eq_ignore_ascii_case(option));
            if let Some(first) = first
                && !harmless.contains(&first.value().one.to_ascii_lowercase().as_str())
            {
                warnings.insert(first.at.clone(), format!("{option} is ignored; {instead}"));
            }
        }
    }
    warnings
}

/// Finds the hosts that were probably meant to be nodes: they use the same known-hosts file as the
/// nodes, but lack a node's `HostKeyAlias`.
fn incomplete_nodes(sections: &[Section], nodes: &[HostBlock], others: &[String]) -> Warnings {
    let is_of_cluster = |setting: &Setting| {
        let files = Some(setting.value().all);
        nodes.iter().any(|node| node.known_hosts == files)
    };
    let warning = |section: &Section| {
        let name = section.patterns.iter().find(|name| others.contains(name))?;
        let setting = section.options.iter().find(|it| it.keyword == "userknownhostsfile")?;
        let message = format!("Host {name} is ignored, because it has no {NODE_ALIAS}");
        is_of_cluster(setting).then(|| (setting.at.clone(), message))
    };
    sections.iter().filter_map(warning).collect()
}
