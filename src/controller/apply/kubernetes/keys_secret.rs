//! Stores the keys directory in a Kubernetes Secret, so that human operators can share it with a
//! Kubernetes Job that runs `paxos-ctl`.
//!
//! The local directory is a working copy. It is updated from the Secret before a command, and
//! written back before each change to a pod and when the command finishes. Writes are conditional
//! on the Secret's `resourceVersion`, so one of two concurrent runs fails.
//!
//! Invariants:
//!
//! * A pod never gets a certificate from a CA that is not saved in the Secret.
//! * A directory is never overwritten with another cluster's keys.
//! * If a CA's private key exists only in the directory or only in the Secret, synchronizing does
//!   not delete it.

use super::apply::{apply, get, why_not_running};
use crate::facts::cluster::Cluster;
use crate::facts::journal::RUNS;
use crate::host::NodePaths;
use crate::host::error::HostError;
use crate::host::examine::{Examined, Unexamined};
use crate::host::interface::Host;
use crate::host::pod::{Pod, is_pod_name};
use crate::host::protocol::{Answer, Call};
use crate::host::service::Service;
use crate::keys::KeysError;
use crate::keys::files::{list, make_directory, write_text};
use crate::keys::own_lines::COPY_SUFFIX;
use base64::prelude::{BASE64_STANDARD, Engine};
use paxos_ssh_interface::transport::pki::certify::write_file;
use paxos_ssh_interface::wire::error::{Code, Failure};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::{fs, io};

/// The file in which a working copy records which Secret it came from.
const ORIGIN: &str = "secret.json";

/// The name of the Secret's only entry. Its value is a JSON object that maps the path of each file
/// to its text.
const FILES: &str = "keys.json";

/// Kubernetes refuses a larger Secret.
const SECRET_BYTES_MAX: usize = 1 << 20;

/// The private keys of the CAs. The root key may be kept offline.
const CA_KEYS: [&str; 4] = ["root", "host-authority", "peer-authority", "operator-authority"];

type Files = BTreeMap<String, String>;

/// Identifies the Secret that a working copy was last synchronized with.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Origin {
    name: String,
    namespace: Option<String>,
    /// Empty until the Secret exists.
    uid: String,
    version: String,
    /// Checksum of the files at the last synchronization.
    checksum: String,
    /// True if the Secret was created without the root key. The root key is then never uploaded.
    is_root_offline: bool,
}

fn origin_of(directory: &Path) -> Option<Origin> {
    serde_json::from_slice(&fs::read(directory.join(ORIGIN)).ok()?).ok()
}

/// Returns the namespace and the name of the Secret that this keys directory is a copy of.
pub(crate) fn secret_of(directory: &Path) -> Option<(Option<String>, String)> {
    origin_of(directory).map(|origin| (origin.namespace, origin.name))
}

/// The Secret that holds a keys directory.
pub struct KeysSecret {
    directory: PathBuf,
    pod: Pod,
    origin: Mutex<Origin>,
    /// The wrapped `Host`, to which calls are forwarded.
    host: Arc<dyn Host>,
}

impl KeysSecret {
    /// Updates the keys directory from the Secret `name`, which defaults to the Secret that the
    /// directory was copied from. Returns `None` if no Secret is in use.
    ///
    /// Also replaces `cluster.host` with a wrapper that saves the directory to the Secret before
    /// each call that changes a pod.
    pub fn attach(
        cluster: &mut Cluster,
        name: Option<&str>,
    ) -> Result<Option<Arc<KeysSecret>>, Failure> {
        let directory = cluster.keys_dir.clone();
        let saved = origin_of(&directory);
        let Some(wanted) = name.or(saved.as_ref().map(|saved| &*saved.name)) else {
            return Ok(None);
        };
        let pod = cluster.topology.nodes.first().and_then(|node| node.connection.pod());
        let pod = if is_pod_name(wanted) { pod.cloned() } else { None };
        let Some(pod) = pod else {
            let message = format!("cannot store the keys in a Secret named {wanted:?}");
            let hint = "use an inventory of pods, and a name such as paxos-keys";
            return Err(Failure::usage(message, hint));
        };
        let wanted = wanted.to_owned();
        let namespace = pod.namespace.clone();
        let origin = Mutex::new(Origin { name: wanted, namespace, ..Origin::default() });
        let secret = KeysSecret { directory, pod, origin, host: Arc::clone(&cluster.host) };
        secret.update(saved, name.is_some())?;
        let secret = Arc::new(secret);
        cluster.host = secret.clone();
        Ok(Some(secret))
    }

    /// Updates the keys directory from the Secret. `saved` records the last synchronization, if
    /// there was one. If `may_create` is set, the Secret may be missing, and `save` creates it.
    fn update(&self, saved: Option<Origin>, may_create: bool) -> Result<(), Failure> {
        let mut origin = self.origin.lock().unwrap_or_else(PoisonError::into_inner);
        let name = origin.name.clone();
        let directory = self.directory.display();
        let mismatch = || {
            let message = format!(
                "the keys in {directory} differ from those in Secret {name}, and may belong to \
                 another cluster; nothing was changed"
            );
            Failure::new(Code::BadSettings, message, "specify an empty directory with --keys-dir")
        };
        if saved.as_ref().is_some_and(|it| (&it.name, &it.namespace) != (&name, &origin.namespace))
        {
            return Err(mismatch());
        }

        let stored = get(&name, &self.pod).map_err(|why| self.access_error("read", &name, &why))?;
        let Some(stored) = stored else {
            let message = format!("{directory} is a copy of Secret {name}, which no longer exists");
            let hint = ctl_hint!(
                "check the context: kubectl config current-context; if the pods run there, \
                 recreate the Secret: {}; if the cluster was destroyed, move the copy away",
                "status --keys-secret {name}"
            );
            // If the Secret existed before, recreate it only if the pods are running. If they are
            // missing too, kubectl may be pointing at the wrong Kubernetes cluster.
            return if may_create && (saved.is_none() || why_not_running(&self.pod).is_none()) {
                Ok(())
            } else {
                Err(Failure::new(Code::NotFound, message, hint))
            };
        };

        let secret_files = files_of(&stored).ok_or_else(|| {
            let message = format!("Secret {name} is not a keys directory; nothing was changed");
            Failure::new(Code::BadSettings, message, "give --keys-secret another name")
        })?;
        let local_files = read(&self.directory)?;
        let now = origin.of(&stored, &secret_files);
        match saved {
            // The Secret is unchanged. Keep any unsaved local changes, which this run will save.
            Some(saved) if (&saved.uid, &saved.version) == (&now.uid, &now.version) => {
                // Restore only the CA keys that are missing locally.
                let mut lacking = secret_files.clone();
                lacking.retain(|name, _| {
                    CA_KEYS.contains(&&**name) && !local_files.contains_key(name)
                });
                replace(&self.directory, &Files::new(), &lacking)?;
            }
            // Another run has changed the Secret, so its files replace the local ones.
            Some(saved) if saved.uid == now.uid => {
                replace(&self.directory, &local_files, &secret_files)?
            }
            // The directory is not a copy of this Secret yet. Adopt it only if no file would be
            // lost.
            _ if local_files.is_empty() || local_files == secret_files => {
                replace(&self.directory, &local_files, &secret_files)?
            }
            _ => return Err(mismatch()),
        }
        *origin = now;
        origin.write(&self.directory)
    }

    /// Writes the directory to the Secret, if it has changed.
    pub fn save(&self) -> Result<(), Failure> {
        let mut origin = self.origin.lock().unwrap_or_else(PoisonError::into_inner);
        let mut files = read(&self.directory)?;
        files.retain(|name, _| !(origin.is_root_offline && name == "root"));
        if files.is_empty() || checksum(&files) == origin.checksum {
            return Ok(());
        }
        let name = origin.name.clone();
        let text = json!(files).to_string();
        if text.len() > SECRET_BYTES_MAX {
            let message = format!("the keys are too large for a Secret ({} bytes)", text.len());
            let hint = format!("remove unrelated files from {}", self.directory.display());
            return Err(Failure::new(Code::BadSettings, message, hint));
        }
        let mut object = json!({
            "apiVersion": "v1",
            "kind": "Secret",
            "metadata": {"name": name, "labels": {"app.kubernetes.io/name": "paxos"}},
            "stringData": {FILES: text},
        });
        // Send `resourceVersion` 1 for a new Secret, so that the write fails if another run has
        // created the Secret first. The server ignores the version when it creates a Secret, but
        // reports a conflict if one exists with a different version.
        let version = if origin.uid.is_empty() { "1" } else { &origin.version };
        object["metadata"]["resourceVersion"] = json!(version);
        let stored = apply(&object, Some(&self.pod), None);
        let stored = stored.map_err(|why| self.access_error("write", &name, &why))?;
        *origin = origin.of(&stored, &files);
        origin.write(&self.directory)
    }

    fn access_error(&self, verb: &str, name: &str, why: &str) -> Failure {
        let message = format!("cannot {verb} the keys in Secret {name}: {why}");
        let check = self.pod.command(&format!("auth can-i patch secret/{name}"));
        let hint = format!("if another paxos-ctl changed it, retry; otherwise check: {check}");
        Failure::new(Code::Internal, message, hint)
    }
}

impl Origin {
    /// Returns the origin after a synchronization with the Secret `stored`, which holds `files`.
    fn of(&self, stored: &Value, files: &Files) -> Origin {
        let field = |name: &str| stored["metadata"][name].as_str().unwrap_or_default().to_owned();
        let uid = field("uid");
        let version = field("resourceVersion");
        let is_root_offline = files.contains_key("root.pub") && !files.contains_key("root");
        Origin { uid, version, checksum: checksum(files), is_root_offline, ..self.clone() }
    }

    fn write(&self, directory: &Path) -> Result<(), Failure> {
        Ok(write_text(&directory.join(ORIGIN), &json!(self).to_string())?)
    }
}

impl Host for KeysSecret {
    fn call(&self, call: Call) -> Result<Answer, HostError> {
        use Call::{Find, LogTail, Probe, Release, Renew, Status};
        // Save the keys before any call that may deliver credentials or otherwise change a pod.
        if !matches!(call, Find { .. } | LogTail(..) | Probe(_) | Release(_) | Renew(_) | Status(_))
        {
            let (node, what) = call.subject();
            self.save().map_err(|why| HostError::new(node, what, why.message, why.hint))?;
        }
        self.host.call(call)
    }

    fn upload(&self, service: Service<'_>, source: &Path) -> Result<(), HostError> {
        self.host.upload(service, source)
    }

    fn architecture(&self, paths: &NodePaths) -> Option<String> {
        self.host.architecture(paths)
    }

    fn examine(&self, paths: &NodePaths, source: &Path) -> Result<Examined, Unexamined> {
        self.host.examine(paths, source)
    }
}

fn checksum(files: &Files) -> String {
    BASE64_STANDARD.encode(Sha256::digest(json!(files).to_string()))
}

/// Returns whether a relative path belongs in the Secret. Journals, locks, temporary files and
/// ssh_configs stay local.
fn is_shared(path: &str) -> bool {
    let is_plain =
        |part| matches!(part, Component::Normal(name) if name.as_encoded_bytes()[0] != b'.');
    let first = path.split('/').next().unwrap_or_default();
    Path::new(path).components().all(is_plain)
        && !["", ORIGIN, RUNS, "lock"].contains(&first)
        && !path.trim_end_matches(COPY_SUFFIX).ends_with("ssh_config")
}

fn files_of(secret: &Value) -> Option<Files> {
    let bytes = BASE64_STANDARD.decode(secret["data"][FILES].as_str()?).ok()?;
    let files: Files = serde_json::from_slice(&bytes).ok()?;
    files.keys().all(|path| is_shared(path)).then_some(files)
}

fn read(directory: &Path) -> Result<Files, Failure> {
    let mut files = Files::new();
    let mut folders = vec![directory.to_owned()];
    while let Some(folder) = folders.pop() {
        for path in list(&folder)? {
            let name = path.strip_prefix(directory).unwrap_or(&path).to_string_lossy().into_owned();
            if !is_shared(&name) {
                continue;
            }
            match fs::symlink_metadata(&path).map(|found| found.file_type()) {
                Ok(kind) if kind.is_dir() => folders.push(path),
                Ok(kind) if kind.is_file() => {
                    files.insert(name, fs::read_to_string(&path).map_err(|e| bad_file(&path, &e))?);
                }
                _ => {}
            }
        }
    }
    Ok(files)
}

/// Changes the files in `directory` from `old` to `new`. Never deletes a CA's private key.
fn replace(directory: &Path, old: &Files, new: &Files) -> Result<(), Failure> {
    make_directory(directory)?;
    for (name, text) in new.iter().filter(|(name, text)| old.get(*name) != Some(text)) {
        let path = directory.join(name);
        path.parent().map(make_directory).transpose()?;
        write_file(&path, text.as_bytes(), 0o600).map_err(KeysError::from)?;
    }
    let is_gone = |name: &&String| !new.contains_key(*name) && !CA_KEYS.contains(&name.as_str());
    for path in old.keys().filter(is_gone).map(|name| directory.join(name)) {
        fs::remove_file(&path).map_err(|error| bad_file(&path, &error))?;
    }
    Ok(())
}

fn bad_file(path: &Path, error: &io::Error) -> Failure {
    let message = format!("cannot store {} in a Secret: {error}", path.display());
    Failure::new(Code::BadSettings, message, "check its permissions, or move it elsewhere")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(pairs: &[(&str, &str)]) -> Files {
        pairs.iter().map(|(path, text)| ((*path).to_owned(), (*text).to_owned())).collect()
    }

    #[test]
    fn a_copy_becomes_what_the_secret_holds_and_keeps_its_own_files() {
        let folder = tempfile::tempdir().unwrap();
        let directory = folder.path().join("keys");
        let first = files(&[("root", "a"), ("root.new", "b"), ("nodes/n1/host.yaml", "c")]);
        replace(&directory, &Files::new(), &first).unwrap();
        fs::write(directory.join("ssh_config"), "mine").unwrap();
        assert_eq!(read(&directory).unwrap(), first);
        let second = files(&[("root", "b"), ("people/me@home", "d")]);
        replace(&directory, &first, &second).unwrap();
        assert_eq!(read(&directory).unwrap(), second);
        assert!(directory.join("ssh_config").exists());
        replace(&directory, &second, &Files::new()).unwrap();
        assert_eq!(read(&directory).unwrap(), files(&[("root", "b")]), "a CA's key stays");
    }

    #[test]
    fn a_secret_cannot_write_outside_of_the_directory() {
        let secret = |path: &str| {
            let text = BASE64_STANDARD.encode(json!({path: "x"}).to_string());
            files_of(&json!({"data": {FILES: text}}))
        };
        assert!(secret("people/me").is_some());
        for path in ["../x", "/etc/x", "people/../../x", "", ".ssh/config", ORIGIN] {
            assert_eq!(secret(path), None, "{path}");
        }
    }
}
