//! Startup behaviour for a node in a Kubernetes pod, which runs with `--wait-for-keys`.
//!
//! Such a node does not exit if its keys are missing, or if the settings do not list it as a
//! member. It waits instead. Exiting would put the container into a crash loop, and `paxos-ctl`
//! needs a running container to deliver files to the pod's volume.

use super::instruments::Instruments;
use super::internal;
use crate::api::health::Stage;
use crate::config::{Environment, Loaded, Settings};
use paxos_ssh_interface::files::waiting;
use paxos_ssh_interface::log::{info, warn};
use paxos_ssh_interface::transport::pki::certify::write_file;
use paxos_ssh_interface::transport::pki::identity::NODE_KEY;
use paxos_ssh_interface::transport::pki::node_key::NEXT_NODE_KEY;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use tokio::signal::unix::SignalKind;
use zeroize::Zeroizing;

/// How often a pod that is not a member rereads its settings.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Loads the settings without requiring this host to be in their member list. Returns `None` if the
/// settings are invalid for another reason, or list no members.
pub(super) fn hostless_settings(config: &Path) -> Option<Settings> {
    let loaded = Loaded::read(config, &Environment::of_no_host()).ok()?;
    (!loaded.settings.members.is_empty()).then_some(loaded.settings)
}

/// Serves the health probes until the settings list this host as a member, then re-executes the
/// binary.
///
/// Returns early if the process receives SIGTERM. The signal needs an explicit handler, because the
/// node is PID 1 in its container, and PID 1 ignores SIGTERM by default.
pub(super) async fn wait_for_membership(config: &Path, hostless: &Settings) -> Result<(), Failure> {
    let mut terminate = super::listen_for(SignalKind::terminate())?;
    let node = Environment::of_process().host.unwrap_or_default();
    let why = format!("{node} is not among the members in {}", config.display());
    let settings = Settings { node, ..hostless.clone() };
    let _served = Instruments::start(&settings, Stage::WaitsForKeys(why.clone()));
    info!(why, "waiting to be added");
    let note = format!(
        "this node is waiting to be added: {why}; add it to the inventory and the manifests and \
         deploy, or scale the StatefulSet back"
    );
    waiting::write(&settings.data_dir, &note);
    while Loaded::read(config, &Environment::of_process()).is_err() {
        tokio::select! {
            _ = terminate.recv() => return Ok(()),
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
    }
    let program = std::env::current_exe();
    let program = program.map_err(|error| internal("cannot find the running binary", &error))?;
    let error = Command::new(program).args(std::env::args_os().skip(1)).exec();
    Err(internal("cannot re-execute the binary", &error))
}

/// Makes the private keys accessible only to their owner again. When `fsGroup` is set, the kubelet
/// grants the group access to every file on the volume.
///
/// Each key file is replaced with a new copy instead of being changed with `chmod`. Only a file's
/// owner may use `chmod`, and the pod's UID may have changed since the file was created.
pub(super) fn protect_private_keys(keys_dir: &Path) {
    for path in [NODE_KEY, NEXT_NODE_KEY].map(|name| keys_dir.join(name)) {
        // Repair only the mode that the kubelet sets: read and write for the group, nothing for
        // others.
        let is_of_group = |mode: u32| mode & 0o077 == 0o060;
        if !fs::symlink_metadata(&path).is_ok_and(|found| is_of_group(found.mode())) {
            continue;
        }
        let key = fs::read(&path).map(Zeroizing::new).map_err(|error| error.to_string());
        match key.and_then(|key| write_file(&path, &key, 0o600).map_err(|e| e.to_string())) {
            Ok(()) => info!(path = %path.display(), "made the key private again"),
            Err(error) => warn!(path = %path.display(), error, "cannot make the key private"),
        }
    }
}

/// Replaces the hint of a startup failure with advice that works without a shell or a running
/// container.
pub(super) fn with_hint_for_pods(failure: Failure, is_of_settings: bool) -> Failure {
    let pod = Environment::of_process().host.unwrap_or_default();
    let replace = format!(
        "replace its volume, while the other pods have a quorum: kubectl delete -n NAMESPACE \
         pvc/data-{pod} pod/{pod}; then: `paxos-ctl k8s reconcile --replace {pod}`"
    );
    let hint = match failure.code {
        _ if is_of_settings => format!(
            "correct the settings in the manifests or the chart's values and apply them; then: \
             kubectl delete -n NAMESPACE pod/{pod}"
        ),
        Code::Corrupt => replace,
        Code::BadSettings => {
            "restore the image, settings and user id that this pod last ran with".to_owned()
        }
        _ => format!("Kubernetes will restart it; see: kubectl describe -n NAMESPACE pod/{pod}"),
    };
    failure.with_hint(hint)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn only_the_mode_that_the_kubelet_sets_is_taken_back() {
        let folder = tempfile::tempdir().unwrap();
        let key = folder.path().join(NODE_KEY);
        for (before, after) in [(0o660, 0o600), (0o600, 0o600), (0o664, 0o664), (0o440, 0o440)] {
            write_file(&key, b"secret", 0o600).unwrap();
            fs::set_permissions(&key, fs::Permissions::from_mode(before)).unwrap();
            protect_private_keys(folder.path());
            assert_eq!(fs::metadata(&key).unwrap().mode() & 0o777, after, "{before:o}");
            assert_eq!(fs::read(&key).unwrap(), b"secret");
        }
    }
}
