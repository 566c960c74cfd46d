//! Creates a cluster that trusts a company's SSH certificate authority, and SSH configurations for
//! its tenants. File names are relative to the cluster's directory.

use crate::coordination::sh;
use std::fs;
use support::{Cluster, Quorums, free_port, inventory};

/// Creates the key pair `file`, and returns its public key.
pub fn new_key(cluster: &Cluster, file: &str) -> String {
    let script = format!("ssh-keygen -q -N '' -C '' -t ed25519 -f {file} && cat {file}.pub");
    sh(cluster, &script).expect(0).stdout().trim().to_owned()
}

/// Returns the inventory with one more line in its `vars`.
pub fn with_variable(inventory: &str, variable: &str) -> String {
    inventory.replacen("vars:\n", &format!("vars:\n    {variable}\n"), 1)
}

/// Deploys a cluster that trusts the CA `company`. `nodes` has names and roles, and `variable`
/// returns one more line for the inventory.
pub fn deploy_with_company_ca(
    nodes: &[(&'static str, &str)],
    variable: impl Fn(&Cluster) -> String,
) -> Cluster {
    let cluster = Cluster::undeployed(nodes.iter().map(|(name, _)| *name).collect());
    let ports: Vec<u16> = nodes.iter().map(|_| free_port()).collect();
    let key = new_key(&cluster, "company");
    let cas = format!("paxos_user_cas: {{company: {{key: '{key}', principals: {{dev: admin}}}}}}");
    let text = with_variable(&inventory(nodes, &ports, Quorums::Majority), &cas);
    cluster.deploy_inventory(&with_variable(&text, &variable(&cluster)));
    cluster
}

/// Writes an SSH configuration that logs in to `node` with the key `file`, and returns its name.
pub fn write_ssh_config(cluster: &Cluster, file: &str, node: &str) -> String {
    let ssh_config = format!("\n{}", fs::read_to_string(cluster.ssh_config()).unwrap());
    let block = ssh_config.split("\nHost ").find(|block| block.starts_with(node)).unwrap();
    let is_identity =
        |line: &str| line.contains("IdentityFile") || line.contains("CertificateFile");
    let block = Vec::from_iter(block.lines().filter(|line| !is_identity(line))).join("\n");
    let (name, key) = (format!("{file}.config"), cluster.path(file));
    let text = format!("Host {block}\n  IdentityFile {}\n", key.display());
    fs::write(cluster.path(&name), text).unwrap();
    name
}

/// Like [`write_ssh_config`], with a new key that the company's CA signs for `key_id`. Its holder
/// is the tenant `ca:company/KEY_ID`.
pub fn write_company_ssh_config(cluster: &Cluster, file: &str, key_id: &str, node: &str) -> String {
    new_key(cluster, file);
    let sign = format!("ssh-keygen -q -s company -I '{key_id}' -n dev -V -5m:+1h {file}.pub");
    sh(cluster, &sign).expect(0);
    write_ssh_config(cluster, file, node)
}
