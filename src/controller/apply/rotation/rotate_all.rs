//! The parts of `keys rotate --all` that the other rotations do not provide. That command makes a
//! lost copy of the keys directory worthless, by replacing every key that its holder could read.
//!
//! The command first saves the fingerprints of those keys. It is finished when all of them are
//! revoked, so it can continue after an interruption at any point.
//!
//! The lost copy may have added certificates to the record. The new CAs therefore certify only the
//! inventory's nodes and sidecars. A user gets a certificate when the operator asks for it.

use super::commands::{KeyManager, Signing};
use super::rotate::already_rotating;
use super::sidecars;
use crate::apply::deploy::sidecars::{forget, remove_from_host};
use crate::facts::cluster::{Cluster, StepCallback};
use crate::facts::sidecars::Sidecar;
use crate::keys::ca_stages::{ROTATING_ALL, new_ca_file};
use crate::keys::files::{list, parse_public, write_text};
use crate::keys::issued::{RevocationCause, Target};
use crate::keys::supplied::PEOPLE;
use crate::keys::{ClusterKeys, KeysError, OPERATOR};
use paxos_ssh_interface::command::show::access::SIDECAR_PREFIX;
use paxos_ssh_interface::transport::pki::bundle::{CaRole, fingerprint};
use paxos_ssh_interface::wire::error::{Code, Failure};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::time::SystemTime;

const REASON: &str = "all keys were replaced";

/// Fails while `keys rotate --all` is unfinished. Rotations then neither pause nor certify users.
pub fn must_not_be_rotating_all(keys: &ClusterKeys) -> Result<(), Failure> {
    if !keys.is_rotating_all() {
        return Ok(());
    }
    let hint = ctl_hint!("finish it: {}", "keys resume");
    Err(Failure::new(Code::BadSettings, "the rotation of all keys is unfinished", hint))
}

/// A user who has access before the rotation, and none afterwards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockedOut {
    pub name: String,
    permissions: String,
    /// The fingerprint of the user's key.
    key: String,
    /// Whether this copy of the keys directory has given this key these permissions.
    is_known: bool,
}

/// What `keys rotate --all` replaces. It is stored in the file [`ROTATING_ALL`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replacement {
    /// The fingerprints of the keys to replace.
    keys: BTreeSet<String>,
    /// The inventory's sidecars that were installed.
    sidecars: Vec<String>,
    pub users: Vec<LockedOut>,
    /// Says who else loses access, and what else must be done to let users in again.
    notes: Vec<String>,
}

impl Replacement {
    fn path(cluster: &Cluster) -> PathBuf {
        cluster.keys_dir.join(ROTATING_ALL)
    }

    /// Returns the replacement that an earlier command has begun, if any.
    pub fn unfinished(cluster: &Cluster) -> Result<Option<Replacement>, Failure> {
        let path = Replacement::path(cluster);
        if !path.exists() {
            return Ok(None);
        }
        let bytes = fs::read(&path).map_err(KeysError::file("read", &path))?;
        let parsed = serde_json::from_slice(&bytes);
        Ok(Some(parsed.map_err(|error| KeysError::malformed(&path, error.to_string()))?))
    }

    pub fn begin(&self, cluster: &Cluster) -> Result<(), Failure> {
        let _lock = KeyManager::of(cluster).open_issuer()?;
        Ok(write_text(&Replacement::path(cluster), &format!("{:#}\n", serde_json::json!(self)))?)
    }

    pub fn finish(&self, cluster: &Cluster) -> Result<(), Failure> {
        let path = Replacement::path(cluster);
        Ok(fs::remove_file(&path).map_err(KeysError::file("remove", &path))?)
    }

    /// Returns whether the root key or the CA of `role` has yet to be replaced.
    pub fn includes_ca(&self, cluster: &Cluster, role: CaRole) -> Result<bool, Failure> {
        Ok(self.keys.contains(&fingerprint(cluster.existing_keys()?.signing_key(role)?)))
    }

    /// Returns an indented line for each user, which says how to let that user in again.
    pub fn describe_users(&self) -> String {
        let line = |LockedOut { name, permissions, key, is_known }: &LockedOut| {
            let role = shell_words::quote(permissions);
            let advice = if self.keys.contains(key) {
                ctl_hint!(
                    "gets a new key from: {}",
                    "keys issue {name} --role {role} --write-to {name}-credentials"
                )
            } else if *is_known {
                ctl_hint!(
                    "gets new files from: {}",
                    "keys renew --write-to {name}={name}-credentials --recertify"
                )
            } else {
                "was issued by another copy of the keys directory. Renew it with --recertify only \
                 if you know that the lost copy lacks this key; otherwise revoke the name"
                    .to_owned()
            };
            format!("  {name} ({permissions}, key {key}) {advice}\n")
        };
        let notes = self.notes.iter().map(|note| format!("  {note}\n"));
        self.users.iter().map(line).chain(notes).collect()
    }
}

/// Returns the files of the keys that are waiting to become the root key or a CA.
fn supplied_successors(keys: &ClusterKeys) -> Vec<String> {
    let names = CaRole::ALL.map(new_ca_file).into_iter().flat_map(|it| [format!("{it}.pub"), it]);
    names.filter(|name| keys.directory().join(name).exists()).collect()
}

impl KeyManager<'_> {
    /// Lists the keys to replace, and the users who lose access. Fails if the keys directory has a
    /// `*.new` key, which the lost copy may have too, unless `uses_new_keys` is set.
    pub fn plan_replacement(&self, uses_new_keys: bool) -> Result<Replacement, Failure> {
        let (issuer, report) = self.issuer()?;
        report.must_own_rotation()?;
        report.records.must_be_majority()?;
        let keys = issuer.keys();
        if let Some((role, _)) = keys.rotating()? {
            return Err(already_rotating(role));
        }
        let successors = supplied_successors(keys).join(", ");
        if !successors.is_empty() && !uses_new_keys {
            let message = format!("the lost copy may also have {successors}; nothing was changed");
            let hint = "move these files out of the keys directory; or, if you have just created \
                them, add --use-new-keys";
            return Err(Failure::new(Code::BadSettings, message, hint));
        }
        sidecars::merge_certificates(self.cluster, &issuer, |it| !self.leaves_out(it))?;

        let cas = keys.trust_bundle().ca_keys.iter().map(|ca| &ca.key).chain([keys.root()]);
        let mut old = BTreeSet::from_iter(cas.map(fingerprint));
        for path in list(&keys.directory().join(PEOPLE))? {
            let name = path.file_name().and_then(|name| name.to_str());
            old.extend(name.and_then(|name| keys.generated_key(name)).as_ref().map(fingerprint));
        }
        // The private keys of nodes and sidecars are on hosts where the copy's holder could log in.
        let is_user = |name: &str| name != OPERATOR && !name.starts_with(SIDECAR_PREFIX);
        let issued = keys.issued()?.into_iter();
        old.extend(issued.filter(|it| !it.person.as_deref().is_some_and(is_user)).map(|it| it.key));

        let now = SystemTime::now();
        let known = BTreeSet::from_iter(keys.valid_people(now)?.into_iter().map(|(name, _)| name));
        let mut users = Vec::new();
        for name in self.holders(keys, CaRole::Operator)?.names().into_iter() {
            if is_user(name)
                && let Some(terms) = keys.terms_of(name)?
            {
                users.extend(terms.key.map(|key| LockedOut {
                    name: name.clone(),
                    permissions: terms.grant.rights.to_string(),
                    key: fingerprint(&key),
                    is_known: known.contains(name),
                }));
            }
        }
        let mut sidecars = Sidecar::all(self.cluster)?;
        sidecars.retain(|it| it.wanted.is_some() && sidecars::unrevoked(keys, it).is_some());
        let sidecars = Vec::from_iter(sidecars.iter().map(|it| it.name().to_owned()));

        let mut notes = BTreeSet::new();
        for name in keys.issued_and_current(now)?.into_iter().filter_map(|it| it.person) {
            let Some(host) = name.strip_prefix(SIDECAR_PREFIX) else { continue };
            let is_host = |it: &String| it == host;
            if !sidecars.iter().any(is_host) || self.left_out.iter().any(is_host) {
                notes.insert(format!("{name} is revoked, and is not installed again"));
            }
        }
        for listed in &self.cluster.plain_keys {
            if old.contains(&fingerprint(&listed.key)) {
                notes.insert(format!("{} needs a new key in paxos_people", listed.name));
            }
        }
        let mut notes = Vec::from_iter(notes);
        let on_pods = self.cluster.topology.nodes.iter().any(|it| it.connection.pod().is_some());
        if on_pods && !users.is_empty() {
            notes.push(ctl_hint!(
                "then update each application's Secret, as in: {}",
                "keys renew --secret app=paxos-client"
            ));
        }
        Ok(Replacement { keys: old, sidecars, users, notes })
    }

    /// Returns the nodes that still use a key which is to be replaced.
    pub fn nodes_to_replace(&self, wanted: &Replacement) -> Result<Vec<String>, Failure> {
        let mut names = Vec::new();
        for node in self.nodes_not_left_out() {
            let Some(line) = self.key_of(node)? else { continue };
            let key = parse_public(&self.cluster.keys_dir, &line)?;
            names.extend(wanted.keys.contains(&fingerprint(&key)).then(|| node.name.clone()));
        }
        Ok(names)
    }

    /// Returns the sidecars to install again: those that are in the inventory, and not left out.
    pub fn sidecars_to_replace<'w>(&self, wanted: &'w Replacement) -> Vec<&'w String> {
        let is_listed =
            |name: &str| self.cluster.topology.sidecars.iter().any(|it| it.name == name);
        let is_included =
            |name: &&'w String| is_listed(name.as_str()) && !self.left_out.contains(name);
        wanted.sidecars.iter().filter(is_included).collect()
    }

    /// Revokes and uninstalls a sidecar, unless its key has already been replaced. A deployment
    /// then installs it with a new key and a new token.
    pub fn retire_sidecar(
        &self,
        wanted: &Replacement,
        name: &str,
        on_step: StepCallback<'_>,
    ) -> Result<(), Failure> {
        let all = Sidecar::all(self.cluster)?;
        let Some(sidecar) = all.iter().find(|it| it.name() == name) else { return Ok(()) };
        let (mut issuer, _) = self.issuer()?;
        let newest = issuer.keys().newest_certificate(&sidecar.key_name())?;
        let key = newest.map(|it| fingerprint(&it.public_key().clone().into()));
        if key.is_some_and(|key| !wanted.keys.contains(&key)) {
            return Ok(());
        }
        issuer.prepare(Signing::Bundle)?;
        let _exclusive = self.lock_hosts("keys rotate", false)?;
        let cause = RevocationCause::of_sidecar_removal(REASON);
        self.revoke_by(&mut issuer, &Target::Person(sidecar.key_name()), cause, None, on_step)?;
        on_step(&format!("sidecar {name}: stop it and delete its files"))?;
        remove_from_host(self.cluster, sidecar, Some(issuer.keys()))?;
        forget(self.cluster, issuer.keys(), sidecar)
    }

    /// Revokes the remaining keys, apart from the CAs. These are the private keys in `people/`, and
    /// the keys of nodes and sidecars that were left out or are not in the inventory.
    pub fn revoke_remaining(
        &self,
        wanted: &Replacement,
        on_step: StepCallback<'_>,
    ) -> Result<(), Failure> {
        let (mut issuer, _) = self.issuer()?;
        issuer.prepare(Signing::Bundle)?;
        let _exclusive = self.lock_hosts("keys rotate", false)?;
        issuer.merge()?;
        on_step("revoke the private keys in the keys directory")?;
        issuer.inherit(&wanted.keys)?;
        issuer.ensure_operator(SystemTime::now())?;
        self.deliver(issuer.keys(), on_step).map(drop)
    }
}
