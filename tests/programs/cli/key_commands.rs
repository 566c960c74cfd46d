//! Tests the files and the output of `paxos-ctl keys` and `paxos-ctl ssh-config`, for a cluster
//! that is not deployed.

use crate::cli::fixtures::{ctl, home_without_nodes};
use crate::fixtures::commands::{all_output, exit_code, text};
use serde_json::Value;
use std::fs;

#[test]
fn keys_are_created_next_to_the_inventory_with_a_gitignore() {
    let home = home_without_nodes();
    let init = ctl(home.path(), "keys init my.yaml");
    assert_eq!(exit_code(&init), 0, "{}", all_output(&init));
    let keys = home.path().join("keys/mine");
    assert!(keys.join("root").exists());
    assert_eq!(fs::read_to_string(keys.join(".gitignore")).unwrap(), "*\n");
    // A second run keeps the user's changes to the file.
    fs::write(keys.join(".gitignore"), "mine\n").unwrap();
    assert_eq!(exit_code(&ctl(home.path(), "keys init my.yaml")), 0);
    assert_eq!(fs::read_to_string(keys.join(".gitignore")).unwrap(), "mine\n");
}

#[test]
fn a_certificate_comes_with_an_ssh_config_that_uses_it() {
    let home = home_without_nodes();
    assert_eq!(exit_code(&ctl(home.path(), "keys init my.yaml")), 0);
    let issued = ctl(home.path(), "keys issue app my.yaml --role read -o json");
    assert_eq!(exit_code(&issued), 0, "{}", all_output(&issued));
    let issued: Value = serde_json::from_slice(&issued.stdout).unwrap();
    let file = issued["ssh_config"].as_str().unwrap();
    let config = fs::read_to_string(file).unwrap();
    assert!(config.contains("people/app-cert.pub") && !config.contains("operator"), "{config}");
    // `ssh-config` prints the same text as the file has from its first comment on.
    let printed = ctl(home.path(), "ssh-config my.yaml --person app");
    assert_eq!(config.find(text(&printed.stdout)), config.find("# How to reach"));
    let relocated = ctl(home.path(), "ssh-config my.yaml --person app --files-in '~/paxos'");
    let relocated = text(&relocated.stdout);
    for file in ["~/paxos/app\"", "~/paxos/app-cert.pub\"", "~/paxos/known_hosts\""] {
        assert!(relocated.contains(file), "{file}: {relocated}");
    }
    assert!(!relocated.contains("keys/mine"), "{relocated}");
    let unknown_user = ctl(home.path(), "ssh-config my.yaml --person nobody");
    assert_eq!(exit_code(&unknown_user), 3, "{}", all_output(&unknown_user));
}

#[test]
fn a_certificate_can_be_issued_for_an_existing_public_key() {
    let home = home_without_nodes();
    assert_eq!(exit_code(&ctl(home.path(), "keys init my.yaml")), 0);
    // This command only provides a key pair for the rest of the test.
    assert_eq!(exit_code(&ctl(home.path(), "keys issue app my.yaml --role read")), 0);
    // Save the public key as PowerShell does: in UTF-16, with a byte-order mark.
    let public = fs::read_to_string(home.path().join("keys/mine/people/app.pub")).unwrap();
    let utf16: Vec<u8> =
        format!("\u{feff}{public}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(home.path().join("app.pub"), utf16).unwrap();
    let line = "keys issue other my.yaml --role read --public-key app.pub";
    let issued = ctl(home.path(), line);
    assert_eq!(exit_code(&issued), 0, "{}", all_output(&issued));
    // If the private key lies next to the public key, the generated `ssh_config` refers to it.
    fs::copy(home.path().join("keys/mine/people/app"), home.path().join("app")).unwrap();
    assert_eq!(exit_code(&ctl(home.path(), line)), 0);
    let config = fs::read_to_string(home.path().join("keys/mine/people/other.ssh_config")).unwrap();
    let key = fs::canonicalize(home.path().join("app")).unwrap();
    assert!(config.contains(&format!("IdentityFile \"{}\"", key.display())), "{config}");
}

#[test]
fn control_characters_in_a_revocation_reason_are_escaped_in_the_table_but_not_in_json() {
    let home = home_without_nodes();
    assert_eq!(exit_code(&ctl(home.path(), "keys init my.yaml")), 0);
    assert_eq!(exit_code(&ctl(home.path(), "keys issue app my.yaml --role read")), 0);
    let reason = "lost\n9  \u{1b}[31m${HOME} \"%s\"";
    let line = format!("keys revoke app my.yaml --reason {}", shell_words::quote(reason));
    let revoked = ctl(home.path(), &line);
    assert_eq!(exit_code(&revoked), 0, "{}", all_output(&revoked));
    let listed = ctl(home.path(), "keys list --all my.yaml");
    let row = text(&listed.stdout).lines().find(|line| line.contains("app@mine")).unwrap();
    assert!(row.ends_with("lost\\n9  \\x1B[31m${HOME} \"%s\""), "{row:?}");
    let json = ctl(home.path(), "keys list --all my.yaml -o json");
    let json: Value = serde_json::from_slice(&json.stdout).unwrap();
    let reasons = json["issued"].as_array().unwrap().iter().map(|issued| &issued["reason"]);
    assert!(reasons.into_iter().any(|listed| listed == reason), "{json}");
}
