//! The extra steps of `paxos-ctl k8s reconcile`, which runs a deployment without an operator
//! present.

use super::operation::DeployOptions;
use crate::advice::rounded;
use crate::apply::kubernetes::ApplicationSecret;
use crate::apply::kubernetes::apply::why_not_running;
use crate::apply::kubernetes::workload::Workload;
use crate::apply::rotation::commands::KeyManager;
use crate::facts::cluster::Cluster;
use crate::facts::placement::host_records::recorded_nodes;
use crate::host::wait::poll_until;
use crate::keys::files::write_text;
use crate::keys::{DAY, OPERATOR};
use crate::plan::MemberOptions;
use crate::plan::access::Change;
use crate::transport::pki::certify::PersonGrant;
use crate::transport::pki::rights::Rights;
use crate::wire::error::{Code, Failure};
use std::fs;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::{Duration, SystemTime};

/// Timeout for the pods to start. Kubernetes may have to boot a machine and pull the image first.
const PODS_TIMEOUT: Duration = Duration::from_secs(600);

/// Interval for polling the pods. Each poll runs `kubectl`.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Lifetime of an application's certificate, the same as for node certificates.
const LIFETIME: Duration = DAY.saturating_mul(90);

/// Waits until a command can be run in every pod, reporting progress through `on_step`.
pub(crate) fn wait_for_pods(
    cluster: &Cluster,
    on_step: &mut dyn FnMut(&str),
) -> Result<(), Failure> {
    let mut waiting = Workload::of(&cluster.topology)?.nodes;
    let mut last = String::new();
    let poll = || -> Result<Option<()>, Failure> {
        while let Some(node) = waiting.last() {
            if let Some(why) = node.connection.pod().and_then(why_not_running) {
                let line = format!("waiting for pod {}: {why}", node.name);
                if line != last {
                    on_step(&line);
                    last = line;
                }
                return Ok(None);
            }
            waiting.pop();
        }
        Ok(Some(()))
    };
    let found = poll_until(PODS_TIMEOUT, POLL_INTERVAL, poll)?;
    found.ok_or_else(|| {
        let pod = waiting.last().and_then(|node| node.connection.pod());
        let hint = pod.map(|pod| pod.to_command("describe pod")).unwrap_or_default();
        let message = format!("timed out after {} {last}", rounded(PODS_TIMEOUT));
        Failure::new(Code::Busy, message, format!("see why: {hint}"))
    })
}

/// Returns the deployment options. With `prune`, members missing from the inventory are removed.
pub(crate) fn options(
    cluster: &Cluster,
    replace: &[String],
    prune: bool,
) -> Result<DeployOptions, Failure> {
    if prune && cluster.topology.origin.is_dynamic {
        let message =
            "--prune is refused for a dynamic inventory, which may omit a host by accident";
        let hint = ctl_hint!("name the members to remove: {}", "deploy --remove NODE");
        return Err(Failure::usage(message, hint));
    }
    let mut remove = Vec::new();
    if prune && let Some(state) = cluster.state()? {
        remove.extend(cluster.unlisted_members()?.into_iter().map(|(name, _)| name));
        // An interrupted run may have removed a member without revoking its key.
        if let Some(keys) = cluster.open_keys()? {
            let mut former = recorded_nodes(cluster);
            former.retain(|it| keys.is_trusted_as(it, &state.removed));
            remove.extend(former);
            let recorded = state.known().members.into_iter().map(|member| member.name);
            remove.extend(recorded.filter(|name| keys.unrevoked_key(name).is_some()));
        }
        remove.sort();
        remove.dedup();
        remove.retain(|name| cluster.topology.node(name).is_none());
    }
    Ok(DeployOptions {
        limit: None,
        members: MemberOptions { remove, replace: replace.to_vec(), ..MemberOptions::default() },
    })
}

/// An application whose certificate is delivered in a Kubernetes Secret.
#[derive(Clone)]
pub(crate) struct Application {
    pub(crate) secret: ApplicationSecret,
    pub(crate) permissions: Rights,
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
    fn permissions_file(&self, cluster: &Cluster) -> PathBuf {
        cluster.keys_dir.join("people").join(format!("{}.rights", self.secret.application))
    }

    /// Returns the change that [`Application::ensure`] would make to the application's permissions.
    pub(crate) fn change(&self, cluster: &Cluster) -> Option<Change> {
        let (before, after) =
            (fs::read_to_string(self.permissions_file(cluster)).ok(), Some(self.spec.clone()));
        let who = format!("application {}", self.secret.application);
        (before != after).then_some(Change { who, before, after })
    }

    /// Issues a certificate for the application, unless the application already has one with the
    /// same permissions.
    ///
    /// Such a certificate is not replaced even if it has been revoked. Otherwise an unattended run
    /// would undo an operator's revocation.
    pub(crate) fn ensure(&self, cluster: &Cluster) -> Result<(), Failure> {
        let name = &self.secret.application;
        if self.change(cluster).is_none() && cluster.existing_keys()?.has_person(name)? {
            return Ok(());
        }
        let (name, permissions) = (name.clone(), self.permissions.clone());
        let grant =
            PersonGrant { name, rights: permissions, source_addresses: None, force_command: None };
        let (issuer, _) = KeyManager::of(cluster).issuer()?;
        issuer.issue(&grant, LIFETIME, None, SystemTime::now())?;
        Ok(write_text(&self.permissions_file(cluster), &self.spec)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
