//! Gives the applications of the Helm chart the permissions that its values list, and revokes those
//! that were removed from the values.
//!
//! The file `people/NAME.rights` in the keys directory marks a name as an application of the chart,
//! and holds the permissions that were last applied.

use crate::apply::kubernetes::ApplicationSecret;
use crate::apply::nodes::exclusive::ClusterLock;
use crate::apply::rotation::commands::KeyManager;
use crate::facts::cluster::{Cluster, StepCallback};
use crate::keys::files::{list, write_text};
use crate::keys::issued::Target;
use crate::keys::{ClusterKeys, DAY, KeysError, OPERATOR};
use crate::plan::access::Change;
use paxos_ssh_interface::transport::pki::bundle::CaRole;
use paxos_ssh_interface::transport::pki::certify::PersonGrant;
use paxos_ssh_interface::transport::pki::rights::Rights;
use paxos_ssh_interface::wire::error::Failure;
use std::fs;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::{Duration, SystemTime};

/// Lifetime of an application's certificate, the same as for node certificates.
const LIFETIME: Duration = DAY.saturating_mul(90);

const SUFFIX: &str = ".rights";

/// Asks the operator whether the earlier certificates of a name may be revoked.
pub(crate) type Confirm<'a> = &'a dyn Fn(&str) -> Result<(), Failure>;

fn permissions_file(cluster: &Cluster, name: &str) -> PathBuf {
    cluster.keys_dir.join("people").join(format!("{name}{SUFFIX}"))
}

/// Returns the change from the recorded permissions of `name` to `after`, if they differ. `after`
/// is `None` for an application that is being removed.
pub fn change_of(cluster: &Cluster, name: &str, after: Option<String>) -> Option<Change> {
    let before = fs::read_to_string(permissions_file(cluster, name)).ok();
    (before != after).then(|| Change { who: format!("application {name}"), before, after })
}

/// Returns the applications that an earlier run has certified, and that are not `listed`.
///
/// If `listed` is empty, no application counts as removed. An empty list means that the caller gave
/// no list, as when an operator or a hook of the chart runs `k8s reconcile --prune`. The chart's
/// own list is never empty, because it includes the chart's test application.
pub fn removed(cluster: &Cluster, listed: &[Application]) -> Result<Vec<String>, Failure> {
    if listed.is_empty() {
        return Ok(Vec::new());
    }
    let files = list(&cluster.keys_dir.join("people"))?;
    let names = files.iter().filter_map(|path| path.file_name()?.to_str()?.strip_suffix(SUFFIX));
    let is_removed = |name: &&str| {
        // The file may also be the private key of a person whose name ends in the suffix.
        let text = fs::read_to_string(permissions_file(cluster, name)).unwrap_or_default();
        text.parse::<Rights>().is_ok() && listed.iter().all(|it| it.secret.application != *name)
    };
    Ok(names.filter(is_removed).map(str::to_owned).collect())
}

/// Returns whether both the key and the last certificate of `name` are revoked, which is the result
/// of `keys revoke`. Checking only the certificate is not enough. An operator with another copy of
/// the keys directory may have reduced the application's permissions, which revokes the certificate
/// but leaves the key valid.
fn is_fully_revoked(cluster: &Cluster, keys: &ClusterKeys, name: &str) -> bool {
    let is_key_done = keys.generated_key(name).is_none_or(|key| {
        // A key that the inventory lists under another name is not revoked along with `name`, so do
        // not require its revocation.
        let is_shared = cluster.plain_keys.iter().any(|it| it.key.key_data() == key.key_data());
        is_shared || keys.revokes(&key)
    });
    is_key_done && keys.last_certificate(name).is_some_and(|it| keys.revokes_holder(&it))
}

/// Returns whether the name's last certificate is not revoked, and allows more than `grant`.
fn exceeds(keys: &ClusterKeys, grant: &PersonGrant) -> bool {
    keys.last_certificate(&grant.name).is_some_and(|last| {
        keys.is_trusted(CaRole::Operator, &last)
            && keys.grant_of(&last).is_some_and(|it| !grant.covers(&it))
    })
}

/// Revokes a removed application. Its key is revoked too, because it remains in the Secret.
pub fn revoke(
    cluster: &Cluster,
    name: &str,
    confirm: Confirm<'_>,
    on_step: StepCallback<'_>,
) -> Result<(), Failure> {
    let manager = KeyManager::of(cluster);
    let (mut issuer, _) = manager.issuer_for(&[name])?;
    // An operator who keeps the root key offline has to revoke the name by hand.
    if !is_fully_revoked(cluster, issuer.keys(), name) {
        issuer.prepare_to_narrow(name).map_err(|failure| {
            failure.with_hint(ctl_hint!("with the root key, run: {}", "keys revoke {name}"))
        })?;
        confirm(name)?;
        let target = Target::Person(name.to_owned());
        let reason = "the application was removed";
        manager.revoke_by(&mut issuer, &target, reason, Some(false), on_step)?;
    }
    let file = permissions_file(cluster, name);
    Ok(fs::remove_file(&file).map_err(KeysError::file("delete", &file))?)
}

/// An application whose certificate is delivered in a Kubernetes Secret.
#[derive(Clone)]
pub struct Application {
    pub secret: ApplicationSecret,
    pub permissions: Rights,
    /// The permissions as written on the command line.
    spec: String,
}

/// Parses `NAME=[NAMESPACE/]SECRET=RIGHTS`.
impl FromStr for Application {
    type Err = String;

    fn from_str(text: &str) -> Result<Application, String> {
        let [name, secret, spec] = text.splitn(3, '=').collect::<Vec<_>>()[..] else {
            return Err(
                "expected NAME=SECRET=RIGHTS, such as shop=shop-paxos=write:/shop/".to_owned()
            );
        };
        if name == OPERATOR {
            return Err(format!("{OPERATOR} is the name of paxos-ctl's own certificate"));
        }
        let permissions = spec.parse::<Rights>().map_err(|error| error.to_string())?;
        let secret = format!("{name}={secret}").parse()?;
        Ok(Application { secret, permissions, spec: spec.to_owned() })
    }
}

impl Application {
    /// Returns the change that [`Application::ensure`] would make to the application's permissions.
    pub fn change(&self, cluster: &Cluster) -> Option<Change> {
        change_of(cluster, &self.secret.application, Some(self.spec.clone()))
    }

    /// Issues a certificate for the application, unless the application already has one with the
    /// same permissions. If the permissions are narrowed, the earlier certificates are revoked. The
    /// caller must then run a renewal, which delivers the certificate and the revocation.
    ///
    /// An unchanged certificate is not replaced even if it has been revoked. Otherwise an
    /// unattended run would undo an operator's revocation. But a valid certificate that allows more
    /// than the chart's values, such as one from `keys issue`, is narrowed.
    pub fn ensure(&self, cluster: &Cluster, confirm: Confirm<'_>) -> Result<(), Failure> {
        let name = &self.secret.application;
        let grant = PersonGrant {
            name: name.clone(),
            rights: self.permissions.clone(),
            source_addresses: None,
            force_command: None,
        };
        let is_applied =
            self.change(cluster).is_none() && cluster.existing_keys()?.has_person(name)?;
        if is_applied && !exceeds(&cluster.existing_keys()?, &grant) {
            return Ok(());
        }
        let manager = KeyManager::of(cluster);
        let (mut issuer, report) = manager.issuer_for(&[name.as_str()])?;
        // The hosts may know that the certificate has been revoked or narrowed since.
        if is_applied && !exceeds(issuer.keys(), &grant) {
            return Ok(());
        }
        report.records.must_be_majority()?;
        if issuer.keys().narrowed_by(&grant)?.is_some() {
            issuer.prepare_to_narrow(name).map_err(|failure| {
                let role = shell_words::quote(&self.spec);
                failure.with_hint(ctl_hint!(
                    "with the root key, run {}; then deploy again",
                    "keys issue {name} --role {role} --valid 90d"
                ))
            })?;
            confirm(name)?;
            issuer.merge()?;
            issuer.issue_narrower(&grant, LIFETIME, None, None)?;
        } else {
            issuer.issue(&grant, LIFETIME, None, SystemTime::now())?;
        }
        let _exclusive = ClusterLock::of_installed(cluster, "k8s reconcile", false)?;
        cluster.write_records(issuer.keys(), Some(name))?.must_be_majority()?;
        Ok(write_text(&permissions_file(cluster, name), &self.spec)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::apply::rotation::test_cluster::{TestCluster, file, silent};
    use paxos_ssh_interface::transport::pki::certify::Certificate;
    use paxos_ssh_interface::transport::pki::identity;
    use paxos_ssh_interface::transport::pki::trust_bundle::Bundle;

    fn application(name: &str, permissions: &str) -> Application {
        format!("{name}={name}-paxos={permissions}").parse().unwrap()
    }

    /// Applies the permissions as `k8s reconcile` does, and returns the newest certificate.
    fn apply(fixture: &TestCluster, name: &str, permissions: &str) -> Result<Certificate, Failure> {
        application(name, permissions).ensure(&fixture.cluster, &silent)?;
        assert!(fixture.renew(&[])?.missed.is_empty());
        Ok(fixture.keys().last_certificate(name).unwrap())
    }

    fn is_revoked_on_hosts(fixture: &TestCluster, certificate: &Certificate) -> [bool; 3] {
        fixture.each(file(identity::BUNDLE)).map(|text| {
            let bundle = Bundle::verify_self_signed(str::from_utf8(&text).unwrap()).unwrap();
            bundle.revokes_certificate(CaRole::Operator, certificate).is_some()
        })
    }

    #[test]
    fn narrowing_or_removing_an_application_revokes_its_certificates() {
        let fixture = TestCluster::new();
        let wide = apply(&fixture, "shop", "write").unwrap();
        let narrow = apply(&fixture, "shop", "read").unwrap();
        assert_eq!(wide.public_key(), narrow.public_key());
        assert_eq!(is_revoked_on_hosts(&fixture, &wide), [true; 3]);
        assert_eq!(is_revoked_on_hosts(&fixture, &narrow), [false; 3]);

        let others = [application("web", "read")];
        assert!(removed(&fixture.cluster, &[]).unwrap().is_empty());
        assert!(removed(&fixture.cluster, &[application("shop", "read")]).unwrap().is_empty());
        assert_eq!(removed(&fixture.cluster, &others).unwrap(), ["shop"]);
        revoke(&fixture.cluster, "shop", &silent, &mut silent).unwrap();
        assert_eq!(is_revoked_on_hosts(&fixture, &narrow), [true; 3]);
        assert!(removed(&fixture.cluster, &others).unwrap().is_empty());

        let added_again = apply(&fixture, "shop", "read").unwrap();
        assert_ne!(added_again.public_key(), narrow.public_key());
        assert_eq!(is_revoked_on_hosts(&fixture, &added_again), [false; 3]);
    }

    #[test]
    fn only_withdrawing_access_needs_the_root_key() {
        let fixture = TestCluster::new();
        let [root, offline] = ["root", "offline"].map(|name| fixture.folder.path().join(name));
        fs::rename(&root, &offline).unwrap();
        apply(&fixture, "shop", "read").unwrap();
        let wide = apply(&fixture, "shop", "write").unwrap();
        let refused = apply(&fixture, "shop", "read").unwrap_err();
        assert!(refused.hint.contains("keys issue shop --role read"), "{refused:?}");
        assert_eq!(fixture.keys().last_certificate("shop"), Some(wide));
        let refused = revoke(&fixture.cluster, "shop", &silent, &mut silent).unwrap_err();
        assert!(refused.hint.contains("keys revoke shop"), "{refused:?}");

        fs::rename(&offline, &root).unwrap();
        fixture.revoke("shop").unwrap();
        fs::rename(&root, &offline).unwrap();
        revoke(&fixture.cluster, "shop", &silent, &mut silent).unwrap();
    }

    #[test]
    fn an_application_has_a_name_a_secret_and_rights() {
        let shop: Application = "shop=front/key=read,write:/a=b/".parse().unwrap();
        assert_eq!(
            (&*shop.secret.to_string(), &*shop.spec),
            ("shop=front/key", "read,write:/a=b/")
        );
        for text in ["shop", "shop=key", "shop=key=", "shop=Key=read", "operator=key=read"] {
            assert!(text.parse::<Application>().is_err(), "{text}");
        }
    }
}
