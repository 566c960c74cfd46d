//! Runs Ansible's programs so that the user's `ansible.cfg` cannot distort or leak a listing.
//!
//! Settings that define what an inventory means still apply. These include vault passwords, the
//! settings of plugins, `hash_behaviour` and `precedence`.

use crate::host::reach::capture::{CaptureError, capture};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

pub(super) const PROGRAM: &str = "ansible-inventory";

/// The timeout for a listing. A plugin may query a cloud, and Ansible may ask for a password.
pub(super) const TIMEOUT: Duration = Duration::from_secs(300);

/// Makes Ansible fail for a source that it cannot parse. By default it warns, and lists the rest.
pub(super) const STRICT: (&str, &str) = ("ANSIBLE_INVENTORY_ANY_UNPARSED_IS_FAILED", "1");

/// Disables Ansible's log, which receives error messages that can quote a decrypted file.
pub(super) const NO_LOG: (&str, &str) = ("ANSIBLE_LOG_PATH", "/dev/null");

/// Selects the plugins that may read a source.
pub(super) const PLUGINS: &str = "ANSIBLE_INVENTORY_ENABLED";

/// The settings that are overridden in every run.
const OVERRIDES: [(&str, &str); 8] = [
    STRICT,
    NO_LOG,
    // Fail for an empty directory, which `STRICT` does not cover.
    ("ANSIBLE_INVENTORY_UNPARSED_FAILED", "1"),
    // Resolve the variables of groups for each host.
    ("ANSIBLE_INVENTORY_EXPORT", "0"),
    // Facts that a playbook has cached would take precedence over the inventory's variables.
    ("ANSIBLE_INJECT_FACT_VARS", "0"),
    // Keep progress messages and colours out of the output.
    ("ANSIBLE_VERBOSITY", "0"),
    ("ANSIBLE_DEBUG", "0"),
    ("ANSIBLE_FORCE_COLOR", "0"),
];

/// A shell script that gives the listing a file descriptor of its own.
///
/// Ansible logs what it prints, and from version 2.22 also masks every value of a vault in it.
/// Neither applies to the file given with `--output`. That file is not standard output, because any
/// plugin can print there.
const LIST: &str = r#"exec "$0" "$@" --list --output /dev/fd/9 9>&1 1>&2"#;

/// Returns a command that runs `program` with the overridden settings.
pub(super) fn with_overrides(program: &str) -> Command {
    let mut command = Command::new(program);
    command.envs(OVERRIDES);
    command
}

/// Returns Ansible's JSON for the inventory `source`, whose variable files are in `folder`.
/// `variables` are added to Ansible's environment.
pub(super) fn list(
    source: &Path,
    folder: &Path,
    variables: &[(&str, String)],
) -> Result<Vec<u8>, CaptureError> {
    let mut command = with_overrides("/bin/sh");
    command.args(["-c", LIST, PROGRAM]).arg("--inventory").arg(Path::new(".").join(source));
    // Without this option, the variable files in the working directory would override those of the
    // inventory.
    command.arg("--playbook-dir").arg(folder);
    command.envs(variables.iter().cloned());
    capture(&mut command, TIMEOUT)
}
