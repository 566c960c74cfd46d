//! Runs `paxos-ctl plan` on the kinds of inventory that it reads through `ansible-inventory`.

use super::python_of_ansible;
use crate::fixtures::commands::{all_output, exit_code};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use support::free_port;
use support::skip::skip;

const SECRET: &str = "hunter2";

const YAML: &str = "paxos:\n  hosts:\n    n1: {paxos_id: 1}\n";
const INI: &str = "[web]\nWWW1\n[paxos]\nn1 paxos_id=1\n";
const SCRIPT: &str = r#"#!/bin/sh
echo '{"paxos": {"hosts": ["n1"]}, "_meta": {"hostvars": {"n1": {"paxos_id": 1}}}}'
"#;

/// A project whose `inventory/group_vars/` describes the local cluster `fleet`.
struct Project(tempfile::TempDir);

impl Project {
    fn new() -> Project {
        let project = Project(tempfile::tempdir().unwrap());
        let port = free_port();
        project.write(
            "inventory/group_vars/paxos/cluster.yml",
            &format!(
                "paxos_cluster: fleet\nansible_connection: local\npaxos_port: {port}\n\
                 paxos_http: off\npaxos_settings: {{autopilot: {{mode: off}}}}\n"
            ),
        );
        project.write("ansible.cfg", "");
        project.write("password", "password\n");
        project
    }

    /// Returns `None`, and skips the test, if Ansible is not installed.
    fn with_ansible() -> Option<Project> {
        if python_of_ansible().is_none() {
            skip("there is no ansible-inventory on the PATH; scripts/ansible installs it");
            return None;
        }
        Some(Project::new())
    }

    fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.0.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        if text.starts_with("#!") {
            fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        }
        path
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap()).env("LANG", "C.UTF-8");
        command.env("HOME", self.0.path()).current_dir(self.0.path()).stdin(Stdio::null());
        command
    }

    fn encrypt(&self, text: &str) {
        let file = self.write("inventory/group_vars/paxos/vault.yml", text);
        let mut vault = self.command("ansible-vault");
        let output =
            vault.env("ANSIBLE_VAULT_PASSWORD_FILE", "password").arg("encrypt").arg(file).output();
        assert!(output.unwrap().status.success());
    }

    /// Runs `plan`, checks its exit code, and returns its output.
    #[track_caller]
    fn plan(&self, inventory: &str, variables: &[(&str, &str)], expected: i32) -> String {
        let mut ctl = self.command(env!("CARGO_BIN_EXE_paxos-ctl"));
        let output =
            ctl.args(["plan", inventory]).envs(variables.iter().copied()).output().unwrap();
        let printed = all_output(&output);
        assert_eq!(exit_code(&output), expected, "{inventory}: {printed}");
        assert!(!printed.contains(SECRET), "{printed}");
        printed
    }
}

#[test]
fn every_form_of_an_inventory_gives_the_same_plan() {
    let Some(project) = Project::with_ansible() else { return };
    let yaml = project.write("inventory/hosts.yml", YAML);
    let expected = project.plan("inventory/hosts.yml", &[], 2);
    fs::remove_file(yaml).unwrap();
    project.write("inventory/hosts", INI);
    // The variable files of the working directory do not belong to the inventory.
    project.write("group_vars/paxos.yml", "paxos_cluster: other\n");
    // With this setting, Ansible would leave the variables with their groups.
    assert_eq!(project.plan("inventory/hosts", &[("ANSIBLE_INVENTORY_EXPORT", "1")], 2), expected);
    assert_eq!(project.plan("inventory", &[], 2), expected);
    project.write("inventory/cloud", SCRIPT);
    assert_eq!(project.plan("inventory/cloud", &[], 2), expected);
    let mut list = project.command("ansible-inventory");
    list.args(["--list", "-i", "inventory/cloud", "--playbook-dir=inventory"]);
    assert!(list.args(["--output", "inventory/saved.json"]).output().unwrap().status.success());
    assert_eq!(project.plan("inventory/saved.json", &[], 2), expected);
}

#[test]
fn a_source_that_ansible_cannot_read_is_an_error() {
    let Some(project) = Project::with_ansible() else { return };
    // This script is also a valid INI file, with the host `false`.
    project.write("failing", "#!/bin/sh\nfalse\n");
    let printed = project.plan("failing", &[], 78);
    assert!(printed.contains("ansible-inventory failed"), "{printed}");
    project.write("inventory/hosts", INI);
    project.write("inventory/second", "[paxos\nn2 paxos_id=2\n");
    let printed = project.plan("inventory", &[], 78);
    assert!(printed.contains("inventory/second"), "{printed}");
}

#[test]
fn a_source_that_fails_inside_a_directory_is_an_error() {
    let Some(project) = Project::with_ansible() else { return };
    project.write("inventory/hosts", INI);
    // Ansible would read each of these files as valid INI or YAML.
    for (name, text, mode, expected) in [
        ("people.sh", "#!/bin/sh\nfalse\n", 0o755, "people.sh --list"),
        ("people.sh", "#!/bin/sh\ntrue\n", 0o644, "chmod +x"),
        ("people.json", "{\"all\":{\"vars\"", 0o644, "people.json is not valid JSON"),
        ("people.json", "", 0o644, "people.json is not valid JSON"),
        ("more/people", "#!/bin/sh\nfalse 'Accept: json'\n", 0o755, "more/people --list"),
    ] {
        let file = project.write(&format!("inventory/{name}"), text);
        fs::set_permissions(&file, fs::Permissions::from_mode(mode)).unwrap();
        let printed = project.plan("--inventory=inventory", &[], 78);
        assert!(printed.contains(expected), "{printed}");
        fs::remove_file(file).unwrap();
    }
}

#[test]
fn a_directory_is_read_with_the_plugins_that_the_user_has_configured() {
    let Some(project) = Project::with_ansible() else { return };
    project.write(
        "ansible.cfg",
        "[defaults]\ninventory_plugins = plugins\nverbosity = 3\nforce_color = true\n\
         [inventory]\nenable_plugins = zones, yaml, script\nignore_patterns = ^retired\n",
    );
    project.write(
        "plugins/zones.py",
        r#"
from ansible.plugins.inventory import BaseInventoryPlugin
class InventoryModule(BaseInventoryPlugin):
    def verify_file(self, path):
        return path.endswith(".zones")
    def parse(self, inventory, loader, path, cache=True):
        print("a plugin may print anything")
        inventory.set_variable("n1", "paxos_cluster", "plugged")
"#,
    );
    project.write("inventory/cloud.sh", SCRIPT);
    project.write("inventory/extra.json", r#"{"web": {"hosts": {"www1": null}}}"#);
    project.write("inventory/last.zones", "");
    project.write("inventory/retired.sh", "#!/bin/sh\nfalse\n");
    assert!(project.plan("--inventory=inventory", &[], 2).contains("keys/plugged"));
}

#[test]
fn the_settings_of_ansible_neither_change_the_listing_nor_log_it() {
    let Some(project) = Project::with_ansible() else { return };
    project.write("inventory/hosts", INI);
    let expected = project.plan("inventory/hosts", &[], 2);
    project.write(
        "ansible.cfg",
        "[defaults]\nvault_password_file = password\nlog_path = log\nverbosity = 4\ndebug = true\n\
         force_color = true\nfact_caching = jsonfile\nfact_caching_connection = facts\n",
    );
    let mut cache = project.command("ansible");
    cache.args(["n1", "-i", "inventory/hosts", "-m", "set_fact"]);
    assert!(
        cache.args(["-a", "paxos_cluster=stale cacheable=true"]).output().unwrap().status.success()
    );
    // From version 2.22, Ansible masks these values wherever they occur in what it prints.
    project.encrypt(&format!("database: fleet\nnumber: 1\npassword: {SECRET}\n"));
    project.write("inventory/host_vars/WWW1.yml", "limits: [.inf, -.inf, .nan]\n");
    let log = project.write("log", "");
    assert_eq!(project.plan("inventory/hosts", &[], 2), expected);
    assert_eq!(fs::read_to_string(&log).unwrap(), "");

    // Ansible's error quotes this value.
    project.encrypt(&format!("word: !{SECRET} x\n"));
    project.write("log", "");
    project.plan("inventory/hosts", &[], 78);
    assert_eq!(fs::read_to_string(log).unwrap(), "");
}

#[test]
fn an_encrypted_file_is_read_or_refused_and_never_shown() {
    let Some(project) = Project::with_ansible() else { return };
    let (inventory, password) =
        ("inventory/hosts.yml", [("ANSIBLE_VAULT_PASSWORD_FILE", "password")]);
    project.write(inventory, YAML);
    project.encrypt(&format!("paxos_cluster: hidden\nansible_password: {SECRET}\n"));
    assert!(project.plan(inventory, &[], 78).contains("ANSIBLE_VAULT_PASSWORD_FILE"));
    assert!(project.plan(inventory, &password, 2).contains("keys/hidden"));
    // paxos-ctl would quote the first value in its error, and Ansible the second.
    for text in [format!("paxos_port: {SECRET}\n"), format!("word: !{SECRET} x\n")] {
        project.encrypt(&text);
        project.plan(inventory, &password, 78);
    }
}

#[test]
fn without_ansible_an_inventory_that_needs_it_is_refused() {
    let project = Project::new();
    project.write("inventory/group_vars/all.yml", "$ANSIBLE_VAULT;1.1;AES256\n3132\n");
    for (name, text) in
        [("", ""), ("a.ini", INI), ("b", SCRIPT), ("c.yml", "plugin: x\n"), ("d.yml", YAML)]
    {
        let inventory = format!("inventory/{name}");
        if !name.is_empty() {
            project.write(&inventory, text);
        }
        let printed = project.plan(&inventory, &[("PATH", "/nonexistent")], 78);
        assert!(printed.contains("install Ansible"), "{printed}");
    }
}

#[test]
fn a_mistyped_argument_runs_no_program() {
    let project = Project::new();
    project.write("inventory/hosts.yml", YAML);
    project.write("web/bin/start", "#!/bin/sh\n: >ran\n");
    let binary = project.write("paxos-new", "\x7fELF");
    fs::set_permissions(binary, fs::Permissions::from_mode(0o755)).unwrap();
    for argument in [".", "web", "./paxos-new"] {
        assert!(project.plan(argument, &[], 64).contains("pass it as -i"), "{argument}");
    }
    for argument in ["inventory/", "web/bin/start"] {
        let printed = project.plan(argument, &[("PAXOS_INVENTORY", "inventory/hosts.yml")], 64);
        assert!(printed.contains("pass it as -i"), "{printed}");
    }
    assert!(!project.0.path().join("ran").exists());
}

#[test]
fn only_the_encrypted_files_of_nodes_and_sidecars_need_ansible() {
    let project = Project::new();
    let vault = "$ANSIBLE_VAULT;1.1;AES256\n3132\n";
    let inventory = "inventory/hosts.yml";
    let no_ansible = [("PATH", "/nonexistent")];
    project.write(inventory, &format!("{YAML}web:\n  hosts:\n    www7:\n"));
    project.write("inventory/host_vars/www7/vault.yml", vault);
    project.write("inventory/group_vars/web.yml", vault);
    project.plan(inventory, &[], 2);
    project.write(inventory, &format!("{YAML}paxos_sidecars:\n  hosts:\n    www7:\n"));
    assert!(project.plan(inventory, &no_ansible, 78).contains("install Ansible"));
    project.write(inventory, YAML);
    project.write("inventory/host_vars/n1.yml", vault);
    assert!(project.plan(inventory, &no_ansible, 78).contains("install Ansible"));
}
