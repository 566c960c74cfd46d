//! Tests what `paxos-ctl` does with clusters of old releases. It refuses running nodes of a release
//! before 0.7.0, and takes over the stopped data directories and the keys of any release.
//!
//! The logs are the stored samples in `tests/library/`. Those have no keys, so [`OldCluster`]
//! creates keys with `ssh-keygen`, in the layout of release 0.1.0.

use super::next_release::{self, THIS_VERSION};
use crate::exit::{BAD_SETTINGS, CHANGES_PENDING};
use crate::permit;
use serde_json::Value;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use support::samples::with_pattern;
use support::{ALL_ROLES, Cluster, Quorums, free_port, paxos_ctl, poll_until, run};

const OLD_VERSION: &str = "0.6.0";

/// Creates `keys`, a keys directory as release 0.1.0 wrote it, and installs the keys of node1. The
/// bundle lists no root key, and serial numbers come from a counter.
const MAKE_KEYS: &str = r#"
set -e; umask 077; cluster=$1 id=$2
mkdir -p keys/people keys/nodes/node1 node1/keys; cd keys
for key in root host-authority peer-authority operator-authority people/operator \
    ../node1/keys/node_key; do
    ssh-keygen -q -t ed25519 -N '' -C '' -f $key
done
printf 'paxos-trust-bundle 1\ncluster %s\ncluster-id %s\nepoch 1\n' $cluster $id >bundle
for role in host peer operator; do
    echo "authority $role current $(cut -d' ' -f1,2 $role-authority.pub)" >>bundle
done
signature=$(ssh-keygen -q -Y sign -n trust-bundle@paxos -f root <bundle)
echo "$signature" >>bundle

serial=1
certify() {
    role=$1 key=$2 name=$3 principals=$4; shift 4
    ssh-keygen -q -s $role-authority -I $name/$serial -z $serial -n $principals -V -1d:+60d \
        -O clear "$@" $key.pub
    print=$(ssh-keygen -lf $key.pub | cut -d' ' -f2) now=$(date +%s)
    echo "$serial $name/$serial $print $((now - 86400)) $((now + 60 * 86400))" >>issued
    serial=$((serial + 1))
}
node=nodes/node1
cp ../node1/keys/node_key.pub $node
certify host $node/node_key node1.$cluster.paxos node1.$cluster.paxos -h
mv $node/node_key-cert.pub $node/host-cert.pub
certify peer $node/node_key node:$cluster:1 node:$cluster:1
mv $node/node_key-cert.pub $node/peer-cert.pub
certify operator people/operator operator@$cluster person:$cluster:operator,right:$cluster:admin
echo $serial >serial

cp bundle root.pub $node/host-cert.pub $node/peer-cert.pub ../node1/keys
cp $node/peer-cert.pub ../node1/keys/members.pub
: >../node1/keys/people
"#;

/// The state file for the stored log of release 0.1.0, with the values from that log's first
/// record.
const FIRST_RELEASE_STATE: &str = "\
version: 1
cluster: first
cluster_id: eea650ca0d4f4f01e455504e34b52057
window: 4096
phase1: 1
phase2: 1
nodes:
- name: node1
  id: 1
  address: 127.0.0.1:27301
  proposer: 1
  generation: e68df68820297c4f
  learner: true
  genesis: given
";

fn sample(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/library").join(path)
}

/// Copies a binary with `install`. If this process wrote the file, another test's child could
/// inherit the open descriptor, which would prevent execution.
fn install(from: &Path, to: &Path) {
    run(Command::new("install").args(["-m", "755"]).arg(from).arg(to), b"").expect(0);
}

/// A stopped cluster at cluster version 1, of which only the directory of node1 exists.
struct OldCluster(Cluster);

impl OldCluster {
    /// `state` is the controller's state file, and `log` is the sample of node1's log. The node
    /// gets a free port instead of the one in the sample.
    fn new(state: &str, log: &str) -> OldCluster {
        let field = |name: &'static str| state.lines().filter_map(move |it| it.strip_prefix(name));
        let name = field("cluster: ").next().unwrap();
        let cluster = Cluster::undeployed(vec!["node1"]);
        let mut make_keys = Command::new("sh");
        make_keys.args(["-c", MAKE_KEYS, "sh", name, field("cluster_id: ").next().unwrap()]);
        run(make_keys.current_dir(cluster.path("")), b"").expect(0);

        let address = format!("127.0.0.1:{}", free_port());
        let state_file = state.replace(field("  address: ").next().unwrap(), &address);
        fs::write(cluster.path("keys/state.yaml"), &state_file).unwrap();
        let mut inventory = format!(
            "all:\n  vars: {{paxos_cluster: {name}, ansible_connection: local, \
             paxos_address: 127.0.0.1}}\n  hosts:\n"
        );
        let ports = state_file.lines().filter_map(|it| it.strip_prefix("  address: 127.0.0.1:"));
        for (id, port) in (1..).zip(ports) {
            let directory = cluster.path(&format!("node{id}"));
            inventory += &format!(
                "    node{id}: {{paxos_id: {id}, paxos_port: {port}, paxos_data_dir: {}}}\n",
                directory.display()
            );
        }
        fs::write(cluster.path("inventory.yaml"), inventory).unwrap();

        let directory = cluster.path("node1");
        let settings = format!(
            "cluster: {name}\nnode: node1\nid: 1\nlisten: [\"{address}\"]\ndata_dir: {0}\n\
             keys_dir: {0}/keys\npeers: []\n",
            directory.display()
        );
        fs::write(directory.join("config.yaml"), settings).unwrap();
        fs::create_dir(directory.join("log")).unwrap();
        let segment = directory.join("log/00000000000000000001.log");
        fs::write(&segment, with_pattern(&fs::read(sample(log)).unwrap())).unwrap();
        fs::set_permissions(segment, PermissionsExt::from_mode(0o600)).unwrap();
        OldCluster(cluster)
    }

    fn json(&self, command: &str) -> Value {
        self.0.paxos("node1", &format!("{command} -o json --timeout 20s")).expect(0).json()
    }

    /// Asserts that the node has the keys and revisions of the stored output of `paxos list`, that
    /// it continues at the next revision, and that it has raised the cluster version.
    fn assert_continues(&self, list: &str) {
        let expected: Value = serde_json::from_slice(&fs::read(sample(list)).unwrap()).unwrap();
        let mut found = self.json("list");
        for item in found["items"].as_array_mut().unwrap() {
            item.as_object_mut().unwrap().retain(|_, value| !value.is_null());
        }
        assert_eq!(found["items"], expected["items"]);
        let next = expected["revision"].as_u64().unwrap() + 1;
        assert_eq!(self.json("put new value --ttl 1h")["revision"], next);
        assert_eq!(self.0.paxos("node1", "status -o json").json()["cluster_version"], 8);
    }
}

#[test]
fn a_deployment_takes_over_the_stopped_directory_and_the_keys_of_the_first_release() {
    let _permit = permit::ordinary();
    let old = OldCluster::new(FIRST_RELEASE_STATE, "first_release/log");
    let cluster = &old.0;
    let old_binary = next_release::relabelled(cluster, "0.1.0", 1);
    install(&old_binary, &cluster.path("node1/paxos"));
    let credentials = || {
        ["keys/bundle", "keys/people/operator-cert.pub", "node1/keys/node_key"]
            .map(|file| fs::read(cluster.path(file)).unwrap())
    };
    let before = credentials();
    cluster.deploy().expect(0);
    old.assert_continues("first_release/list");
    assert_eq!(credentials(), before);
}

/// Without a quorum, the nodes cannot raise the cluster version before the recovery.
#[test]
fn a_directory_at_cluster_version_1_is_recovered_after_the_loss_of_its_quorum() {
    let _permit = permit::ordinary();
    let state = fs::read_to_string(sample("release_0_6/lost_quorum/state.yaml")).unwrap();
    let old = OldCluster::new(&state, "release_0_6/lost_quorum/log/00000000000000000001.log");
    let cluster = &old.0;
    install(paxos_ctl(), &cluster.path("node1/paxos"));
    let preview = cluster.ctl(&["recover"]).expect(CHANGES_PENDING).stdout();
    let output = cluster.run_suggested(&preview, "recover").expect(0).stdout();
    assert!(output.contains("cannot be skipped"), "{output}");
    old.assert_continues("release_0_6/lost_quorum/list.json");
}

#[test]
fn running_nodes_before_0_7_0_are_refused_until_they_are_stopped() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start_with(&[("node1", ALL_ROLES)], Quorums::Majority);
    cluster.ssh("node1", "paxos put k before").expect(0);
    let old_binary = next_release::relabelled(&cluster, OLD_VERSION, 9);
    let refused = cluster.ctl(&["upgrade", "--yes", "--binary", old_binary.to_str().unwrap()]);
    assert!(refused.expect(BAD_SETTINGS).output().contains("0.7.0 or later is needed"));

    // Leave the cluster as an upgrade to the old release would have left it.
    cluster.kill("node1");
    install(&old_binary, &cluster.directory("node1").join("paxos"));
    let selected =
        format!("program: {{version: {OLD_VERSION}, sum: ab, cluster_versions: [1, 7]}}");
    let state = fs::read_to_string(cluster.path("keys/state.yaml")).unwrap();
    fs::write(cluster.path("keys/state.yaml"), format!("{state}{selected}\n")).unwrap();
    cluster.start_node("node1");
    poll_until("the old node responds", || cluster.status("node1"));

    let pid = cluster.pid("node1");
    let advice = format!("node1 runs release {OLD_VERSION}");
    let commands: [&[&str]; 5] = [
        &["plan"],
        &["deploy", "--yes"],
        &["upgrade", "--yes"],
        &["upgrade", "--raise"],
        &["restart"],
    ];
    let outputs = commands.map(|command| cluster.ctl(command)).into_iter();
    let mut output = String::new();
    for refused in outputs.chain([cluster.keys(&["revoke", "person:alice"])]) {
        output = refused.expect(BAD_SETTINGS).output();
        assert!(output.contains(&advice) && output.contains("upgrade to 0.7.0 first"), "{output}");
    }
    assert!(cluster.ctl(&["status"]).output().contains(&advice));
    assert_eq!(cluster.pid("node1"), pid);

    assert!(output.contains("stop all nodes and deploy"), "{output}");
    cluster.ctl(&["stop", "--yes"]).expect(0);
    cluster.deploy().expect(0);
    assert_eq!(cluster.status("node1").unwrap()["version"], THIS_VERSION);
    assert_eq!(cluster.ssh("node1", "paxos get k").expect(0).stdout(), "before\n");
}

#[test]
fn a_new_cluster_needs_a_supported_binary_and_a_newer_one_does_not_raise_its_version() {
    let _permit = permit::ordinary();
    let cluster = Cluster::undeployed(vec!["node1"]);
    let inventory = support::inventory(&[("node1", ALL_ROLES)], &[free_port()], Quorums::Majority);
    let with_binary = |binary: &Path| {
        inventory
            .replace("  vars:\n", &format!("  vars:\n    paxos_binary: {}\n", binary.display()))
    };
    let too_old = next_release::relabelled(&cluster, OLD_VERSION, 7);
    fs::write(cluster.path("inventory.yaml"), with_binary(&too_old)).unwrap();
    assert!(cluster.deploy().expect(BAD_SETTINGS).output().contains("0.7.0 or later is needed"));

    let up_to_9 = with_binary(paxos_ctl());
    let up_to_10 = with_binary(&next_release::binary(&cluster));
    let version = || cluster.status("node1").unwrap()["cluster_version"].clone();
    cluster.deploy_inventory(&up_to_9);
    assert_eq!(version(), 9);
    // In an existing cluster, a newer binary does not raise the version.
    cluster.deploy_inventory(&up_to_10);
    assert_eq!(version(), 9);
}
