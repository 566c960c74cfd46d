//! Summarises the sidecar's SSH credentials. When the sidecar reloads its credentials, it compares
//! the old and new summaries to tell whether a certificate was merely renewed or its permissions
//! have changed.

use crate::tenants::person_name;
use paxos_ssh_client::ssh_config::Node;
use paxos_ssh_interface::transport::client::ClientIdentity;
use paxos_ssh_interface::transport::pki::certify::{self, Certificate};
use paxos_ssh_interface::transport::pki::logins::is_company_user;
use std::collections::BTreeSet;

/// The parts of the credentials that an ordinary renewal leaves unchanged.
#[derive(Default)]
pub(super) struct Credentials {
    /// For each identity, everything that determines its permissions: a certificate's principals
    /// and critical options, or the fingerprint of a plain key.
    pub(super) grants: BTreeSet<BTreeSet<String>>,
    /// For each identity, what determines its user name: see [`user_of`]. For a plain key, this is
    /// the fingerprint.
    pub(super) users: BTreeSet<String>,
}

impl Credentials {
    pub(super) fn of(nodes: &[Node]) -> Credentials {
        let mut all = Credentials::default();
        let identities = nodes.iter().flat_map(|node| {
            // A node's entry in the ssh_config has one main identity, and may have fallback
            // identities. Ignore the fallbacks that have no certificate. They would be compared by
            // key fingerprint, so a renewal that also replaces the key would be mistaken for a
            // change of permissions.
            let fallbacks = node.others.iter().filter(|other| other.certificate().is_some());
            fallbacks.chain([&node.identity])
        });
        for identity in identities {
            match (identity.certificate(), identity) {
                (Some(certificate), _) => all.add_certificate(certificate),
                (None, ClientIdentity::Key(key)) => all.add_key(certify::print(key.public_key())),
                (None, ClientIdentity::Agent { key: Some(key), .. }) => {
                    all.add_key(certify::print(key));
                }
                (None, _) => {}
            }
        }
        all
    }

    fn add_certificate(&mut self, certificate: &Certificate) {
        let options = certificate.critical_options().iter();
        let options = options.map(|(name, value)| format!("{name}={value}"));
        self.grants.insert(certificate.valid_principals().iter().cloned().chain(options).collect());
        self.users.insert(user_of(certificate));
    }

    fn add_key(&mut self, fingerprint: String) {
        self.grants.insert(BTreeSet::from([fingerprint.clone()]));
        self.users.insert(fingerprint);
    }
}

/// Returns a text that is equal for two certificates only if they belong to the same user.
///
/// The text must stay the same across a renewal. For the cluster's own CA, it is therefore the key
/// ID without the serial number that this CA appends. For an external CA, it consists of the CA's
/// fingerprint and the whole key ID, from which the nodes also derive the user's name.
fn user_of(certificate: &Certificate) -> String {
    let id = certificate.key_id();
    if is_company_user(certificate) {
        let ca = certify::print(&certificate.signature_key().clone().into());
        return format!("ca:{ca}/{id}");
    }
    id.strip_suffix(&format!("/{}", certificate.serial())).unwrap_or(id).to_owned()
}

/// Returns the user (tenant) name under which the cluster knows the sidecar. The name can be read
/// only from a certificate that the cluster's own CA issued. Returns `None` for a plain key or a
/// certificate from an external CA, because then only the nodes know the name.
pub(super) fn tenant_name(nodes: &[Node]) -> Option<String> {
    let own = nodes.first()?.identity.certificate().filter(|it| !is_company_user(it))?;
    let mut principals = own.valid_principals().iter();
    let (_cluster, name) = principals.find_map(|it| it.strip_prefix("person:")?.split_once(':'))?;
    Some(person_name(name).to_owned())
}
