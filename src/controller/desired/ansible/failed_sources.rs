//! Detects a source that has failed inside an inventory directory.
//!
//! Ansible tries its plugins on each file until one succeeds. If a script fails, Ansible therefore
//! reads the script's own text as YAML or INI. That often succeeds, and the listing then silently
//! lacks the script's hosts and variables. No setting prevents it, and running each script a second
//! time would miss an intermittent failure. So we add a plugin, `failed_sources.py`, that takes
//! such a file before the other plugins do.

use super::command::{PLUGINS, TIMEOUT, with_overrides};
use crate::desired::problem::Fault;
use crate::host::reach::capture::capture;
use serde_json::Value as Json;
use std::ffi::OsStr;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use tempfile::TempDir;

const PLUGIN: &str = "paxos_failed_sources";

/// The names under which users can enable Ansible's plugin for scripts.
const SCRIPT_PLUGIN: [&str; 3] = ["script", "ansible.builtin.script", "ansible.legacy.script"];

/// Our plugin, installed in a temporary directory for one run of Ansible.
pub(super) struct FailedSources(TempDir);

impl FailedSources {
    pub(super) fn install() -> Result<FailedSources, Fault> {
        let install = || {
            let private = fs::Permissions::from_mode(0o700);
            let folder = tempfile::Builder::new().permissions(private).tempdir()?;
            let file = folder.path().join(format!("{PLUGIN}.py"));
            fs::write(file, include_str!("failed_sources.py"))?;
            Ok(FailedSources(folder))
        };
        install().map_err(|error: io::Error| Fault::AnsiblePlugin(error.to_string()))
    }

    /// Returns the environment variables that add our plugin to those that the user has configured.
    pub(super) fn variables(&self) -> Result<Vec<(&'static str, String)>, Fault> {
        let settings = user_settings().map_err(Fault::AnsibleSettings)?;
        let list = |name: &str| {
            let setting = settings.iter().find(|setting| setting["name"] == name);
            let items = setting.and_then(|setting| setting["value"].as_array());
            let items = items.ok_or_else(|| Fault::AnsibleSettings(format!("omits {name}")))?;
            Ok::<Vec<&str>, Fault>(items.iter().filter_map(Json::as_str).collect())
        };
        let (scripts, others): (Vec<&str>, Vec<&str>) =
            list("INVENTORY_ENABLED")?.into_iter().partition(|name| SCRIPT_PLUGIN.contains(name));
        let plugins = [scripts, vec![PLUGIN], others].concat();

        let folder = self.0.path().to_string_lossy();
        let folders = [vec![&*folder], list("DEFAULT_INVENTORY_PLUGIN_PATH")?].concat();
        Ok(vec![(PLUGINS, plugins.join(",")), ("ANSIBLE_INVENTORY_PLUGINS", folders.join(":"))])
    }

    /// Returns the first source that has failed, once Ansible has exited.
    ///
    /// # Errors
    /// Fails if Ansible has not loaded the plugin.
    pub(super) fn first(&self) -> Result<Option<PathBuf>, Fault> {
        let record = fs::read(self.0.path().join("failed"))
            .map_err(|_| Fault::AnsiblePlugin("Ansible did not load it".to_owned()))?;
        let first = record.split(|byte| *byte == 0).find(|path| !path.is_empty());
        Ok(first.map(|path| OsStr::from_bytes(path).into()))
    }
}

/// Returns Ansible's settings, each as an object with a `name` and a `value`.
fn user_settings() -> Result<Vec<Json>, String> {
    let mut command = with_overrides("ansible-config");
    command.args(["dump", "--type", "base", "--format", "json"]);
    let json = capture(&mut command, TIMEOUT).map_err(|error| error.to_string())?;
    serde_json::from_slice(&json).map_err(|error| format!("printed invalid JSON: {error}"))
}
