//! The backward-compatible key management API. Here, unlike in the current API, a node's key files
//! include the file `people`, which lists the authorized public keys.

use crate::desired::PlainKey;
use crate::keys::{ClusterKeys, KeyFile, KeysError};
use crate::transport::pki::identity::PEOPLE;
use paxos_ssh_protocol::released::v0_4::bundle::Bundle;

impl ClusterKeys {
    /// Returns the current trust bundle of the keys directory. Name revocations are omitted, so a
    /// new bundle built from the result would lose them.
    pub fn bundle(&self) -> &Bundle {
        let convert = || Box::new(Bundle::without_names(self.trust_bundle().clone()));
        self.released_bundle.get_or_init(convert)
    }

    /// Returns the files to install in a node's keys directory. They exclude the private key, which
    /// only the node has.
    pub fn node_files(&self, name: &str, people: &[PlainKey]) -> Result<Vec<KeyFile>, KeysError> {
        let people = KeyFile { name: PEOPLE, mode: 0o644, text: people_text(people)? };
        let mut files = self.credentials(name)?;
        files.insert(2, people);
        Ok(files)
    }
}

/// Returns the contents of the `people` file. Fails if a node would reject one of the keys.
pub(super) fn people_text(people: &[PlainKey]) -> Result<String, KeysError> {
    let mut text = String::new();
    for person in people {
        let name = person.name.clone();
        let line = person.line().map_err(|reason| KeysError::PlainKey { name, reason })?;
        text.push_str(&line);
        text.push('\n');
    }
    Ok(text)
}
