//! Stops, starts and restarts sidecars, which an operator specifies as `sidecar@HOST` on the
//! command line. These commands do not change a sidecar's installed binary or settings.

use super::sidecars::RECONNECT_PAUSE;
use crate::apply::nodes::exclusive::ClusterLock;
use crate::desired::sidecars::key_name;
use crate::facts::cluster::{Cluster, StepCallback};
use crate::facts::sidecar_ports::PortSettings;
use crate::facts::sidecars::Sidecar;
use crate::host::sidecar::call::{SidecarState, Task};
use crate::host::wait::in_parallel;
use crate::keys::ClusterKeys;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::time::Duration;

/// Removes the names of sidecars from `names`, and returns those sidecars.
pub fn take_named(cluster: &Cluster, names: &mut Vec<String>) -> Result<Vec<Sidecar>, Failure> {
    let all = Sidecar::all(cluster)?;
    let mut sidecars = Vec::new();
    for name in names.extract_if(.., |name| is_sidecar(name)) {
        let Some(sidecar) = all.iter().find(|it| it.key_name() == name) else {
            let hint = match Vec::from_iter(all.iter().map(Sidecar::key_name)).join(", ") {
                known if known.is_empty() => "the inventory has no sidecars".to_owned(),
                known => format!("the sidecars are {known}"),
            };
            return Err(Failure::usage(format!("unknown sidecar {name:?}"), hint));
        };
        if !sidecars.contains(sidecar) {
            sidecars.push(sidecar.clone());
        }
    }
    Ok(sidecars)
}

/// Returns whether `name` has the form `sidecar@HOST`.
pub fn is_sidecar(name: &str) -> bool {
    name.starts_with(&key_name(""))
}

/// Inspects a sidecar. Fails if the sidecar is not installed.
fn inspect(
    cluster: &Cluster,
    keys: Option<&ClusterKeys>,
    sidecar: &Sidecar,
) -> Result<SidecarState, Failure> {
    let name = sidecar.name();
    let found = sidecar.execute(cluster, keys, Task::Look(None))?;
    if found.settings.is_none() && found.pid.is_none() {
        let hint = ctl_hint!("deploy it first: {}", "deploy");
        return Err(Failure::new(Code::NotFound, format!("sidecar {name} is not installed"), hint));
    }
    Ok(found)
}

/// Stops the sidecars in parallel, and returns the pid of each that was running. If one fails, the
/// others are still stopped.
pub fn stop(cluster: &Cluster, sidecars: &[Sidecar]) -> Result<Vec<Option<u32>>, Failure> {
    let _exclusive = ClusterLock::of_installed_unchecked(cluster, "stop", false)?;
    let keys = cluster.open_keys().ok().flatten();
    let stopped = in_parallel(sidecars, |sidecar| {
        let pid = inspect(cluster, keys.as_ref(), sidecar)?.pid;
        sidecar.execute(cluster, keys.as_ref(), Task::Stop).map(|_| pid)
    });
    stopped.into_iter().collect()
}

/// Starts the sidecars one at a time, and returns the names of those that it started. A running
/// sidecar is skipped unless `restarts` is set. After a failure, the remaining ones are left alone.
#[expect(clippy::disallowed_methods, reason = "a sidecar cannot know who will reconnect")]
pub fn start(
    cluster: &Cluster,
    sidecars: &[Sidecar],
    restarts: bool,
    on_step: StepCallback<'_>,
) -> Result<Vec<String>, Failure> {
    let verb = if restarts { "restart" } else { "start" };
    let _exclusive = ClusterLock::of_installed_unchecked(cluster, verb, false)?;
    let keys = cluster.open_keys()?;
    let mut started = Vec::new();
    let mut pause = Duration::ZERO;
    for sidecar in sidecars {
        let found = inspect(cluster, keys.as_ref(), sidecar)?;
        if found.pid.is_some() && !restarts {
            continue;
        }
        let ports = PortSettings::parse(&found.settings.unwrap_or_default()).etcd_listen;
        // Pause between restarts of sidecars that serve etcd clients, so that those clients can
        // reconnect. `pause` is zero before the first restart.
        if restarts && ports.is_some() {
            std::thread::sleep(std::mem::replace(&mut pause, RECONNECT_PAUSE));
        }
        on_step(&format!("{verb} {}", sidecar.key_name()))?;
        sidecar.execute(cluster, keys.as_ref(), Task::Restart)?;
        started.push(sidecar.key_name());
    }
    Ok(started)
}
