//! Reports about snapshots and their files, including backups.

use super::escape::one_line;
use super::report::SnapshotReport;
use super::table::{mebibytes, span};
use serde::{Serialize, Serializer, ser::SerializeMap};

impl SnapshotReport {
    /// Formats the report for people, without a newline.
    pub fn to_text(&self) -> String {
        let SnapshotReport { slot, age_seconds, bytes } = self;
        let size = bytes.map(|bytes| format!(", {}", mebibytes(bytes)));
        format!("slot {slot}, {} old{}", span(*age_seconds), size.unwrap_or_default())
    }
}

/// A snapshot's file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotFileReport {
    /// The cluster that it was taken of, 32 hexadecimal digits.
    pub cluster_id: String,
    /// The members of that cluster.
    pub members: Vec<String>,
    /// The version that the cluster was at.
    pub cluster_version: u16,
    /// The last slot that it includes.
    pub slot: u64,
    /// The store's revision; none if it comes from a node without a store, and has no keys.
    pub revision: Option<u64>,
    /// How many keys it has.
    pub keys: u64,
    /// How long the file is.
    pub bytes: u64,
    /// Equal in all snapshots of equal stores: 16 hexadecimal digits.
    pub digest: String,
}

impl SnapshotFileReport {
    /// The text for people.
    pub fn to_text(&self) -> String {
        let revision = self.revision.map_or("-".to_owned(), |revision| revision.to_string());
        let size = mebibytes(self.bytes);
        let members = one_line(&self.members.join(", "));
        let cluster = format!("{}, version {}: {members}", self.cluster_id, self.cluster_version);
        [
            ("slot", self.slot.to_string()),
            ("revision", revision),
            ("keys", self.keys.to_string()),
            ("size", size),
            ("cluster", cluster),
            ("digest", self.digest.clone()),
        ]
        .iter()
        .map(|(name, value)| format!("{name:<9}{value}\n"))
        .collect()
    }

    /// Writes each field into a JSON object.
    ///
    /// # Errors
    /// Any error of the serialiser.
    pub fn write_fields<M: SerializeMap>(&self, map: &mut M) -> Result<(), M::Error> {
        map.serialize_entry("cluster_id", &self.cluster_id)?;
        map.serialize_entry("members", &self.members)?;
        map.serialize_entry("cluster_version", &self.cluster_version)?;
        map.serialize_entry("slot", &self.slot)?;
        map.serialize_entry("revision", &self.revision)?;
        map.serialize_entry("keys", &self.keys)?;
        map.serialize_entry("bytes", &self.bytes)?;
        map.serialize_entry("digest", &self.digest)
    }
}

impl Serialize for SnapshotFileReport {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        self.write_fields(&mut map)?;
        map.end()
    }
}
