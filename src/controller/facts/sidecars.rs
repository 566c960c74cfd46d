//! Tracks a cluster's sidecars, by combining the inventory with records of past installations.
//!
//! Each record is the file `sidecars/NAME.yaml` in the keys directory. It is written before
//! anything is installed, and deleted only after the sidecar has been removed from its host. So the
//! controller can still find a sidecar that has been deleted from the inventory.

use super::cluster::Cluster;
use crate::desired::sidecars::{SidecarHost, key_name};
use crate::host::connection::Connection;
use crate::host::interface::Host;
use crate::host::sidecar::call::{SidecarCall, SidecarState, Task};
use crate::host::sidecar::paths::SidecarPaths;
use crate::keys::ClusterKeys;
use crate::keys::files::{list, make_directory};
use crate::keys::record::is_accepted;
use paxos_ssh_core::paxos::members::change::is_node_name;
use paxos_ssh_interface::command::show::access::{AccessReport, SIDECAR_PREFIX};
use paxos_ssh_interface::files::yaml;
use paxos_ssh_interface::transport::pki::certify;
use paxos_ssh_interface::transport::pki::identity::is_person_name;
use paxos_ssh_interface::wire::error::{Code, Failure};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// The controller's record of an installed sidecar.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) connection: Connection,
    #[serde(rename = "place")]
    pub(crate) paths: SidecarPaths,
    /// The contents of the sidecar's `owner` file, which identifies its host and cluster.
    pub(crate) owner: String,
    /// A checksum of the certificate and `known_hosts` that were last installed.
    pub(crate) delivered: Option<String>,
    /// Whether TLS or password files were copied into the sidecar's directory from elsewhere on its
    /// host. `None` in records written by version 0.3.0.
    #[serde(default)]
    pub(crate) has_copies: Option<bool>,
}

/// A sidecar that is in the inventory, is installed, or both.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sidecar {
    /// The sidecar's host and the locations of its files. For the connection, the inventory takes
    /// precedence over the record. For the locations, the record takes precedence.
    pub paths: SidecarPaths,
    /// The sidecar's entry in the inventory, or `None` if the inventory does not list it.
    pub wanted: Option<SidecarHost>,
    pub(crate) record: Option<Record>,
}

/// Returns the directory that holds the sidecar records.
pub(crate) fn folder(cluster: &Cluster) -> PathBuf {
    cluster.keys_dir.join("sidecars")
}

fn unusable(path: &Path, error: &dyn std::fmt::Display) -> Failure {
    let message = format!("cannot use the sidecar record {}: {error}", path.display());
    let hint = "correct its permissions, or delete it: the next deployment writes it again";
    Failure::new(Code::BadSettings, message, hint)
}

fn records(cluster: &Cluster) -> Result<Vec<Record>, Failure> {
    let mut records = Vec::new();
    if !folder(cluster).is_dir() {
        return Ok(records);
    }
    for path in list(&folder(cluster))? {
        if path.extension().is_none_or(|extension| extension != "yaml") {
            continue;
        }
        let text = fs::read_to_string(&path).map_err(|error| unusable(&path, &error))?;
        let record: Record = yaml::deserialize(&text).map_err(|e| unusable(&path, &e))?;
        if record.paths.cluster != cluster.topology.cluster || !is_node_name(&record.paths.name) {
            return Err(unusable(&path, &"it does not belong to this cluster"));
        }
        records.push(record);
    }
    Ok(records)
}

/// Returns a warning for each sidecar that is connected to a node, but is known neither from the
/// inventory nor from the keys directory. Its host is not contacted, because the host's name comes
/// from a node and cannot be trusted.
pub fn warn_about_unknown(
    cluster: &Cluster,
    keys: &ClusterKeys,
    reports: &BTreeMap<String, AccessReport>,
) -> Vec<String> {
    let mut unknown: BTreeSet<&String> = reports.values().flat_map(|it| &it.sidecars).collect();
    let Ok(known) = Sidecar::all(cluster) else { return Vec::new() };
    let known: BTreeSet<String> = known.iter().map(Sidecar::key_name).collect();
    unknown.retain(|name| {
        name.starts_with(SIDECAR_PREFIX)
            && is_person_name(name)
            && !known.contains(*name)
            && !matches!(keys.has_person(name), Ok(true))
    });
    let warning = |name| {
        ctl_hint!(
            "warning: {name} is connected, but is neither in the inventory nor in this keys \
             directory. Add it to the inventory, or end its access: {}",
            "keys revoke person:{name}"
        )
    };
    unknown.into_iter().map(warning).collect()
}

impl Sidecar {
    /// Returns the inventory's sidecars in order, followed by the installed sidecars that the
    /// inventory does not list.
    pub fn all(cluster: &Cluster) -> Result<Vec<Sidecar>, Failure> {
        // Each sidecar of the inventory takes its record out of this list, and leaves `None`.
        let mut records = Vec::from_iter(records(cluster)?.into_iter().map(Some));
        let mut positions = BTreeMap::new();
        for (at, record) in records.iter().flatten().enumerate() {
            positions.entry(record.paths.name.clone()).or_insert(at);
        }

        let mut all = Vec::new();
        for host in cluster.topology.sidecars.clone() {
            let record = positions.get(&host.name).and_then(|at| records[*at].take());
            let connection = host.connection.clone();
            let paths = match &record {
                Some(record) => SidecarPaths { connection, ..record.paths.clone() },
                None => SidecarPaths {
                    name: host.name.clone(),
                    cluster: cluster.topology.cluster.clone(),
                    directory: host.directory.clone(),
                    supervised: connection != Connection::Local,
                    connection,
                },
            };
            all.push(Sidecar { paths, wanted: Some(host), record });
        }
        all.extend(records.into_iter().flatten().map(|record| Sidecar {
            paths: SidecarPaths { connection: record.connection.clone(), ..record.paths.clone() },
            wanted: None,
            record: Some(record),
        }));
        Ok(all)
    }

    /// Like [`Sidecar::all`], followed by every other sidecar that has a certificate which is not
    /// revoked. Another copy of the keys directory has installed those, so their hosts are unknown.
    pub(crate) fn with_access(
        cluster: &Cluster,
        keys: Option<&ClusterKeys>,
    ) -> Result<Vec<Sidecar>, Failure> {
        let mut all = Sidecar::all(cluster)?;
        let Some(keys) = keys else { return Ok(all) };
        let mut known = BTreeSet::from_iter(all.iter().map(|it| it.name().to_owned()));
        for (subject, certificate) in keys.record()?.all() {
            let name = subject.user().and_then(|name| name.strip_prefix(SIDECAR_PREFIX));
            if let Some(name) = name
                && is_accepted(keys.trust_bundle(), subject.role(), certificate)
                && known.insert(name.to_owned())
            {
                let paths = SidecarPaths {
                    name: name.to_owned(),
                    cluster: cluster.topology.cluster.clone(),
                    directory: Default::default(),
                    supervised: false,
                    connection: Connection::Local,
                };
                all.push(Sidecar { paths, wanted: None, record: None });
            }
        }
        Ok(all)
    }

    /// Returns whether this copy of the keys directory knows how to reach the sidecar's host.
    pub(crate) fn has_login(&self) -> bool {
        self.wanted.is_some() || self.record.is_some()
    }

    /// Returns the sidecars that have an installation record.
    pub(crate) fn installed(cluster: &Cluster) -> Result<Vec<Sidecar>, Failure> {
        let mut all = if folder(cluster).is_dir() { Sidecar::all(cluster)? } else { Vec::new() };
        all.retain(|sidecar| sidecar.record.is_some());
        Ok(all)
    }

    pub fn name(&self) -> &str {
        &self.paths.name
    }

    /// Returns the identity used in the sidecar's certificate.
    pub fn key_name(&self) -> String {
        key_name(self.name())
    }

    /// Returns the contents of the `owner` file for a sidecar deployed with `keys`.
    pub(crate) fn owner(&self, keys: &ClusterKeys) -> String {
        format!("host {} of cluster {}\n", self.name(), keys.cluster_id())
    }

    /// Executes a task on the sidecar's host.
    pub(crate) fn execute(
        &self,
        cluster: &Cluster,
        keys: Option<&ClusterKeys>,
        action: Task,
    ) -> Result<SidecarState, Failure> {
        self.execute_on(&*cluster.host, keys, action)
    }

    /// Like [`Sidecar::execute`], for a thread that outlives the cluster's handle.
    pub(crate) fn execute_on(
        &self,
        host: &dyn Host,
        keys: Option<&ClusterKeys>,
        action: Task,
    ) -> Result<SidecarState, Failure> {
        if !self.has_login() {
            let message =
                format!("sidecar {}: another copy of the keys directory installed it", self.name());
            return Err(Failure::new(Code::BadSettings, message, "deploy with that copy"));
        }
        let recorded = self.record.as_ref().map(|record| record.owner.clone());
        // The host may hold either the `owner` file for the current keys or the recorded one.
        let owners = keys.map(|keys| self.owner(keys)).into_iter().chain(recorded).collect();
        host.manage_sidecar(SidecarCall { paths: self.paths.clone(), owners, action })
    }

    /// Reads the sidecar's installed files, settings and users from its host. These are the same
    /// values that a deployment plan compares with the inventory.
    pub(crate) fn read_installed(
        &self,
        cluster: &Cluster,
        keys: &ClusterKeys,
    ) -> Result<SidecarState, Failure> {
        self.execute(cluster, Some(keys), Task::Look(None))
    }

    pub(crate) fn record_path(&self, cluster: &Cluster) -> PathBuf {
        folder(cluster).join(format!("{}.yaml", self.name()))
    }

    /// Applies `change` to the sidecar's record, creating the record if necessary, and saves it.
    pub(crate) fn save(
        &mut self,
        cluster: &Cluster,
        keys: &ClusterKeys,
        change: impl FnOnce(&mut Record),
    ) -> Result<(), Failure> {
        let connection = self.paths.connection.clone();
        let paths = self.paths.clone();
        let mut record = match self.record.clone() {
            Some(record) => Record { connection, ..record },
            None => Record {
                connection,
                paths,
                owner: self.owner(keys),
                delivered: None,
                has_copies: None,
            },
        };
        change(&mut record);
        if self.record.as_ref() != Some(&record) {
            let path = self.record_path(cluster);
            make_directory(&folder(cluster))?;
            let text = serde_saphyr::to_string(&record).map_err(|e| unusable(&path, &e))?;
            certify::write_file(&path, text.as_bytes(), 0o600).map_err(|e| unusable(&path, &e))?;
            self.record = Some(record);
        }
        Ok(())
    }

    /// Deletes the sidecar's record.
    pub(crate) fn forget(&self, cluster: &Cluster) -> Result<(), Failure> {
        let path = self.record_path(cluster);
        if self.record.is_some() {
            fs::remove_file(&path).map_err(|error| unusable(&path, &error))?;
            // This fails while the folder holds other records.
            let _ = fs::remove_dir(folder(cluster));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_records_are_read() {
        let of_0_3_0 = "connection: local\nplace:\n  name: app1\n  cluster: c\n  directory: /d\n  \
                        supervised: false\nowner: |\n  host app1 of cluster 1\ndelivered: ab\n";
        let of_0_4_0 = format!("{of_0_3_0}has_copies: true\n");
        for (text, has_copies) in [(of_0_3_0, None), (of_0_4_0.as_str(), Some(true))] {
            let record: Record = yaml::deserialize(text).unwrap();
            assert_eq!((record.paths.name.as_str(), record.has_copies), ("app1", has_copies));
        }
    }
}
