//! Determines the files that a sidecar should have: its binary, certificate, `ssh_config` and
//! settings. [`inspect`] compares them with the files on the sidecar's host.

use super::cluster::Cluster;
use super::programs::keeps;
use super::sidecars::Sidecar;
use crate::desired::etcd_port::EtcdPort;
use crate::desired::sidecars::SidecarSpec;
use crate::host::program::Program;
use crate::host::release::for_architecture;
use crate::host::sidecar::call::{Files, GROUP_COMMENT, Setup, SidecarState, Task};
use crate::host::sidecar::copies;
use crate::host::sidecar::copies::password_file;
use crate::host::sidecar::paths::{
    CERTIFICATE, ETCD_SOCKET, HTTP_SOCKET, KEY, KNOWN_HOSTS, SOCKET, SSH_CONFIG, SidecarPaths,
    TOKEN,
};
use crate::host::wait::in_parallel;
use crate::keys::record::is_accepted;
use crate::keys::{ClusterKeys, ConfigFiles, DAY, Issuer, is_valid_for};
use paxos_ssh_interface::transport::pki::bundle::CaRole;
use paxos_ssh_interface::transport::pki::certify::{self, Certificate, PersonGrant, PublicKey};
use paxos_ssh_interface::transport::pki::rights::Rights;
use paxos_ssh_interface::wire::build::Build;
use paxos_ssh_interface::wire::error::Failure;
use serde_json::json;
use sha2::{Digest as _, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// The lifetime of a sidecar's certificate, which is the same as for a node's certificate.
pub(crate) const LIFETIME: Duration = DAY.saturating_mul(90);

/// A certificate is renewed when its remaining lifetime falls below this value.
pub(crate) const RENEW_BEFORE: Duration = DAY.saturating_mul(30);

/// Returns whether a certificate needs renewal, because it expires soon or was not signed by the
/// current CA.
pub(crate) fn needs_renewal(keys: &ClusterKeys, certificate: &Certificate) -> bool {
    !keys.is_from_current_ca(CaRole::Operator, certificate)
        || !is_valid_for(certificate, SystemTime::now(), RENEW_BEFORE)
}

pub(crate) fn is_revoked(keys: &ClusterKeys, certificate: &Certificate) -> bool {
    keys.revocation(CaRole::Operator, certificate).is_some()
}

/// Returns the certificate among a sidecar's files, without verifying it.
pub(crate) fn certificate_in(files: &Files) -> Option<Certificate> {
    Certificate::from_openssh(files.get(CERTIFICATE)?.trim()).ok()
}

/// Returns the certificates that were `found` on sidecars' hosts, to be merged into the record. A
/// sidecar that release 0.7.0 has certified may have the only copy of its certificate.
pub(crate) fn certificates_found<'a>(
    found: impl IntoIterator<Item = &'a Result<SidecarState, Failure>>,
) -> impl Iterator<Item = &'a str> {
    found.into_iter().flatten().filter_map(|state| Some(state.files.get(CERTIFICATE)?.as_str()))
}

/// Returns a checksum of the files from [`Sidecar::key_files`].
pub(crate) fn checksum(files: &Files) -> String {
    let texts = [KNOWN_HOSTS, CERTIFICATE].into_iter().filter_map(|name| files.get(name));
    hex::encode(texts.fold(Sha256::new(), Sha256::chain_update).finalize())
}

/// Returns the binary to install for a sidecar. It is the same as for the nodes, unless the
/// inventory sets `paxos_binary` for the host.
pub(crate) fn program(
    cluster: &Cluster,
    sidecar: &Sidecar,
    architecture: Option<String>,
) -> Result<PathBuf, Failure> {
    let own = sidecar.wanted.as_ref().and_then(|host| host.binary.clone());
    let upgraded = cluster.state()?.and_then(|state| state.program);
    let upgraded = upgraded.map(|program| program.path(&cluster.keys_dir));
    let program = own.or_else(|| cluster.binary.clone()).or(upgraded);
    Ok(for_architecture(program.as_ref().unwrap_or(&cluster.own_binary), architecture.as_deref()))
}

/// Returns the sidecar's installed binary, if it differs from `wanted` and is to be kept.
fn kept_binary(
    cluster: &Cluster,
    sidecar: &Sidecar,
    found: &SidecarState,
    wanted: &Result<Program, Failure>,
) -> Option<Build> {
    let wanted = wanted.as_ref().ok()?;
    if sidecar.wanted.as_ref()?.binary.is_some() || *found.program.as_ref()? == wanted.sum {
        return None;
    }
    let installed = found.binary.as_ref()?.build();
    keeps(cluster, &installed).then_some(installed)
}

impl Sidecar {
    /// Returns the sidecar's newest certificate, unless the sidecar has been removed since then. A
    /// removed sidecar can be installed afresh.
    pub(crate) fn certificate(&self, keys: &ClusterKeys) -> Result<Option<Certificate>, Failure> {
        match keys.newest_certificate(&self.key_name())? {
            Some(newest) if !keys.is_removed(&newest)? => Ok(Some(newest)),
            _ => Ok(None),
        }
    }

    /// Returns whether the sidecar's newest certificate is revoked. `installed` holds its files.
    pub(crate) fn has_lost_access(&self, keys: &ClusterKeys, installed: &Files) -> bool {
        let newest = self.certificate(keys).ok().flatten().or_else(|| certificate_in(installed));
        newest.is_some_and(|it| is_revoked(keys, &it))
    }

    fn grant(&self, rights: Rights) -> PersonGrant {
        PersonGrant { name: self.key_name(), rights, source_addresses: None, force_command: None }
    }

    /// Issues a certificate for `key`, which is a public key in OpenSSH format.
    pub(crate) fn certify(
        &self,
        issuer: &Issuer,
        key: &str,
        rights: Rights,
    ) -> Result<(), Failure> {
        issuer.issue(&self.grant(rights), LIFETIME, Some(key), SystemTime::now())?;
        Ok(())
    }

    /// Like [`Sidecar::certify`], and also signs the revocation of the earlier certificates.
    pub(crate) fn narrow(
        &self,
        issuer: &mut Issuer,
        key: &str,
        rights: Rights,
    ) -> Result<(), Failure> {
        issuer.issue_narrower(&self.grant(rights), LIFETIME, Some(key), None)?;
        Ok(())
    }

    /// Extends the message of `failure` with the consequence: the sidecar's permissions have not
    /// been reduced.
    pub(crate) fn not_narrowed(&self, failure: Failure) -> Failure {
        let message = format!(
            "{}; the certificates of {} that allow more than the inventory are still valid",
            failure.message,
            self.key_name()
        );
        failure.with_message(message)
    }

    /// Returns the permissions of the certificate in `files`, if there is one.
    pub(crate) fn rights_in(&self, files: &Files) -> Option<Rights> {
        Some(PersonGrant::of(&certificate_in(files)?, &self.paths.cluster)?.rights)
    }

    /// Returns the files that depend on the cluster's keys: `known_hosts` and the sidecar's
    /// certificate, unless that is revoked.
    pub(crate) fn key_files(&self, keys: &ClusterKeys) -> Result<Files, Failure> {
        let mut files = Files::from([(KNOWN_HOSTS.to_owned(), keys.known_hosts()?)]);
        let certificate = self.certificate(keys)?.filter(|it| !is_revoked(keys, it));
        files.extend(certificate.map(|one| (CERTIFICATE.into(), certify::certificate_line(&one))));
        Ok(files)
    }

    /// Returns the files from `key_files`, plus an `ssh_config` that lists all nodes of the
    /// inventory.
    pub(crate) fn files(&self, cluster: &Cluster, keys: &ClusterKeys) -> Result<Files, Failure> {
        let paths = ConfigFiles {
            known_hosts: self.paths.file(KNOWN_HOSTS),
            key: self.paths.file(KEY),
            certificate: self.paths.file(CERTIFICATE),
            config: self.paths.file(SSH_CONFIG),
        };
        // A sidecar connects to nodes directly, without the operator's bastion.
        let mut targets = cluster.ssh_targets();
        targets.iter_mut().for_each(|target| target.proxy_command = None);
        let mut files = self.key_files(keys)?;
        files.insert(SSH_CONFIG.to_owned(), keys.ssh_config(&targets, &self.key_name(), &paths)?);
        Ok(files)
    }
}

/// Generates a sidecar's settings file, and lists the other files that its host must provide.
pub(crate) fn setup(paths: &SidecarPaths, spec: &SidecarSpec) -> Setup {
    let needs_token = spec.etcd.listen.is_some()
        && !spec.is_open
        && !spec.etcd.authenticates_clients()
        && !spec.settings.contains_key("token_file");
    let mut settings =
        "# Written by paxos-ctl from the inventory; deploy replaces it.\n".to_owned();
    if let Some(group) = &spec.unix_group {
        settings.push_str(&format!("{GROUP_COMMENT}{group}.\n"));
    }
    let mut set = |key: &str, value: &dyn std::fmt::Display| {
        settings.push_str(&format!("{key}: {}\n", json!(value.to_string())));
    };
    set("ssh_config", &paths.file(SSH_CONFIG).display());
    for (key, name) in
        [("socket", SOCKET), ("api_socket", HTTP_SOCKET), ("etcd_socket", ETCD_SOCKET)]
    {
        set(key, &paths.run_directory().join(name).display());
    }
    if !spec.settings.contains_key("access") {
        set("access", &if spec.unix_group.is_some() { "group" } else { "owner" });
    }
    if let Some(ports) = &spec.etcd.listen {
        set("etcd_listen", ports);
        set("etcd_auth", &if spec.is_open { "none" } else { "token" });
    }
    if let Some(networks) = &spec.etcd.trusted {
        set("etcd_trust_network", networks);
    }
    if spec.etcd.ignores_names {
        set("etcd_client_cert_auth", &false);
    }
    for setting in spec.etcd.tls.keys() {
        set(setting, &paths.file(&format!("{setting}.pem")).display());
    }
    let (copies, users) = sources(&spec.etcd);
    if users.is_some() {
        set("etcd_users", &paths.file(copies::USERS).display());
    }
    if let Some(url) = &spec.etcd.advertised {
        set("etcd_advertise", url);
        set("etcd_members", &spec.etcd.members.join(","));
    }
    if let Some(import) = &spec.etcd.awaited_import {
        set("etcd_await_import", import);
    }
    if needs_token {
        set("token_file", &paths.file(TOKEN).display());
    }
    if let Some(address) = spec.http {
        set("http", &address);
    }
    spec.settings.iter().for_each(|(key, value)| set(key, value));
    Setup { settings, group: spec.unix_group.clone(), needs_token, copies, users }
}

/// Returns two values:
///
/// * The TLS and password files to copy into the sidecar's directory. The map gives the source path
///   on the sidecar's host for each file name.
/// * The contents of the file that lists the etcd users.
fn sources(port: &EtcdPort) -> (BTreeMap<String, PathBuf>, Option<String>) {
    let mut copies: BTreeMap<_, _> =
        port.tls.iter().map(|(setting, path)| (format!("{setting}.pem"), path.clone())).collect();
    let mut users = serde_json::Map::new();
    for (number, (name, (rights, password))) in port.users.iter().flatten().enumerate() {
        let mut entry = json!({"rights": rights.to_string()});
        if let Some(path) = password {
            copies.insert(password_file(number), path.clone());
            entry["password_file"] = password_file(number).into();
        }
        users.insert(name.clone(), entry);
    }
    (copies, port.users.as_ref().map(|_| format!("{:#}\n", json!(users))))
}

/// The observed state of one sidecar, as input for the planner.
#[derive(Debug, Clone)]
pub struct SidecarFacts {
    pub sidecar: Sidecar,
    /// The path of the sidecar's installation record in the keys directory.
    pub record: PathBuf,
    /// The sidecar's newest certificate.
    pub newest_certificate: Option<Certificate>,
    /// The state of the sidecar's host, or the reason why it could not be inspected.
    pub found: Result<SidecarState, Failure>,
    /// The path and description of the binary that the sidecar should run.
    pub program: (PathBuf, Result<Program, Failure>),
    /// The installed binary, if the host keeps it instead of `program`.
    pub kept_binary: Option<Build>,
    /// The permissions in the sidecar's newest certificate.
    pub rights: Option<Rights>,
    /// Whether the newest certificate matches the key on the host and does not need renewal.
    pub is_certified: bool,
    pub is_revoked: bool,
    /// Whether the newest certificate is revoked, even if only the host has it.
    pub has_lost_access: bool,
    /// Whether the sidecar is being removed, and the trust bundle does not state that yet.
    pub needs_revocation: bool,
    /// Whether all the files from [`Sidecar::files`] are up to date on the host.
    pub has_files: bool,
    /// Whether the sidecar has a certificate with more permissions than the inventory grants.
    pub is_narrowed: bool,
}

/// Inspects the hosts of all sidecars, or only of the sidecars listed in `only`. A new sidecar
/// gets `common_binary`, if that is given.
///
/// The result contains an `Err` if a sidecar's installation record or certificate in the local keys
/// directory is unusable. Such an error does not abort the `paxos-ctl` command.
pub(crate) fn inspect(
    cluster: &Cluster,
    keys: Option<ClusterKeys>,
    specs: &[SidecarSpec],
    only: Option<&BTreeSet<String>>,
    common_binary: Option<&Path>,
) -> Vec<Result<SidecarFacts, Failure>> {
    let mut all = match Sidecar::with_access(cluster, keys.as_ref()) {
        Ok(all) => all,
        Err(failure) => return vec![Err(failure)],
    };
    all.retain(|one| only.is_none_or(|only| one.wanted.is_some() && only.contains(one.name())));
    let specs = BTreeMap::from_iter(specs.iter().map(|spec| (&*spec.host.name, spec)));
    let states = in_parallel(&all, |sidecar| {
        let setup = specs.get(sidecar.name()).map(|spec| setup(&sidecar.paths, spec));
        sidecar.execute(cluster, keys.as_ref(), Task::Look(setup))
    });
    let keys = match keys.map(|it| it.with_certificates(certificates_found(&states))).transpose() {
        Ok(keys) => keys,
        Err(error) => return vec![Err(error.into())],
    };

    // Cache the binaries' descriptions, so that each file is read only once.
    let mut programs = BTreeMap::new();
    let to_facts = |(sidecar, found): (Sidecar, Result<SidecarState, Failure>)| {
        // A host that could not be inspected counts as empty.
        let installed = found.clone().unwrap_or_default();
        let is_new =
            installed.program.is_none() && sidecar.wanted.iter().any(|it| it.binary.is_none());
        let file = match common_binary {
            Some(file) if is_new => for_architecture(file, installed.architecture.as_deref()),
            _ => program(cluster, &sidecar, installed.architecture.clone())?,
        };
        let program = programs.entry(file.clone()).or_insert_with(|| Program::of(&file)).clone();
        let kept_binary = kept_binary(cluster, &sidecar, &installed, &program);
        let certificate = keys.as_ref().map_or(Ok(None), |keys| sidecar.certificate(keys))?;
        // The cluster's keys and the sidecar's newest certificate, if both exist.
        let issued = keys.as_ref().zip(certificate.as_ref());
        let key = installed.key.and_then(|line| PublicKey::from_openssh(line.trim()).ok());
        let grant =
            issued.and_then(|(_, newest)| PersonGrant::of(newest, &cluster.topology.cluster));
        let files = issued.map(|(keys, _)| sidecar.files(cluster, keys)).transpose()?;

        let mut needs_revocation = false;
        if sidecar.wanted.is_none()
            && let Some(keys) = &keys
        {
            let record = keys.record()?;
            let mut all = record.of_user(&sidecar.key_name());
            needs_revocation = certificate.is_some()
                || all.any(|it| is_accepted(keys.trust_bundle(), CaRole::Operator, it));
        }
        let mut is_narrowed = false;
        if let Some((keys, spec)) = keys.as_ref().zip(specs.get(sidecar.name())) {
            is_narrowed = keys.narrowed_by(&sidecar.grant(spec.rights.clone()))?.is_some();
        }

        Ok(SidecarFacts {
            is_narrowed,
            record: sidecar.record_path(cluster),
            newest_certificate: certificate.clone(),
            program: (file, program),
            kept_binary,
            rights: grant.map(|grant| grant.rights),
            is_certified: issued.zip(key).is_some_and(|((keys, newest), key)| {
                !needs_renewal(keys, newest) && key.key_data() == newest.public_key()
            }),
            is_revoked: issued.is_some_and(|(keys, newest)| is_revoked(keys, newest)),
            has_lost_access: keys
                .iter()
                .any(|keys| sidecar.has_lost_access(keys, &installed.files)),
            needs_revocation,
            has_files: files == Some(installed.files),
            sidecar,
            found,
        })
    };
    all.into_iter().zip(states).map(to_facts).collect()
}
