//! Renders the output of `paxos snapshot info`, for a node's snapshot or for a backup file.

use super::escape::one_line;
use super::report::SnapshotReport;
use super::table::{mebibytes, short_duration};
use serde::{Serialize, Serializer, ser::SerializeMap};

impl SnapshotReport {
    /// Formats the report as one line of text, without a newline.
    pub fn to_text(&self) -> String {
        let SnapshotReport { slot, age_seconds, bytes } = self;
        let size = bytes.map(|bytes| format!(", {}", mebibytes(bytes)));
        format!("slot {slot}, {} old{}", short_duration(*age_seconds), size.unwrap_or_default())
    }
}

/// The metadata of a snapshot or backup file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotFileReport {
    /// The id of the cluster that the snapshot comes from, as 32 hexadecimal digits.
    pub cluster_id: String,
    /// The cluster's members at the time of the snapshot.
    pub members: Vec<String>,
    /// The cluster version at the time of the snapshot.
    pub cluster_version: u16,
    /// The last slot that the snapshot includes.
    pub slot: u64,
    /// The store's revision, or `None` if the snapshot comes from a node that stores no keys.
    pub revision: Option<u64>,
    /// The number of keys in the snapshot.
    pub keys: u64,
    /// The size of the file.
    pub bytes: u64,
    /// A digest of the store's contents, as 16 hexadecimal digits. Equal stores have equal digests.
    pub digest: String,
}

impl SnapshotFileReport {
    /// Formats the report as human-readable text.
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
    /// Returns any error from the serialiser.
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
