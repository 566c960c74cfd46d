//! Handwritten fuzzer seeds, one for each kind of input, so that the fuzzer need not discover the
//! format of a certificate or a configuration. The seeds for messages, requests and records are
//! generated in `src/server/formats/properties`.

use super::checks::memory_files::MemoryFiles;
use super::checks::{certificate, snapshot};
use bytes::{Bytes, BytesMut};
use paxos_ssh_core::gossip::message::{AgedRecord, Ages, Buckets, Digest, GossipMessage, Version};
use paxos_ssh_core::gossip::record::{Health, Record as GossipRecord, Report, Stamp};
use paxos_ssh_core::internal::apply;
use paxos_ssh_core::paxos::ballot::*;
use paxos_ssh_core::paxos::configuration::*;
use paxos_ssh_core::paxos::quorum::QuorumSystem;
use paxos_ssh_core::paxos::snapshot::SnapshotPoint;
use paxos_ssh_core::store::Store;
use paxos_ssh_core::store::command::{Condition, SessionId};
use paxos_ssh_core::store::operation::{Command, Operation};
use paxos_ssh_interface::wire::frame::{FrameKind, Hello, encode_hello, put_frame};
use paxos_ssh_server::disk::engine::MemoryEngine;
use paxos_ssh_server::disk::snapshots::thread::open_stepped;
use paxos_ssh_server::disk::snapshots::{Snapshot, SnapshotHead, Snapshots};
use paxos_ssh_server::formats::peer::gossip::encode_gossip;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

type Seed = (&'static str, String, Vec<u8>);

/// Returns every seed as (target, file name, bytes).
pub(crate) fn all() -> Vec<Seed> {
    let mut seeds = Vec::new();
    let mut add = |target: &'static str, inputs: Vec<Vec<u8>>| {
        for (index, bytes) in inputs.into_iter().enumerate() {
            seeds.push((target, format!("made-{index:02}"), bytes));
        }
    };
    add("certificate", certificates());
    add("frame", frames());
    add("gossip", gossip());
    add("grammar", GRAMMAR.iter().map(|line| line.as_bytes().to_vec()).collect());
    add("http", HTTP.iter().map(|text| text.as_bytes().to_vec()).collect());
    add("inventory", INVENTORIES.iter().map(|text| text.as_bytes().to_vec()).collect());
    add("log_recovery", logs());
    add("settings", SETTINGS.iter().map(|text| text.as_bytes().to_vec()).collect());
    add("snapshot", snapshots());
    seeds
}

fn with_prefix(prefix: &[u8], bytes: &[u8]) -> Vec<u8> {
    [prefix, bytes].concat()
}

/// Returns inputs for `fuzz/checks/certificate.rs`. The first byte selects what is tested: `r` is a
/// raw certificate, `b` a trust bundle, `e` a list of edits to a valid certificate, `d` a validity
/// date and source address, and `p` a line with users, permissions or addresses.
fn certificates() -> Vec<Vec<u8>> {
    let encoded = certificate::certificates();
    let mut inputs: Vec<_> = encoded.iter().map(|bytes| with_prefix(b"r", bytes)).collect();
    inputs.push(with_prefix(b"b", certificate::signed_bundle().as_bytes()));
    let key = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIMr8mCnMZ8iqP8V5FUoNcRk1eLwLGFfHwqFyW5KJj5pQ";
    inputs.extend([
        // Certificate edits: change a byte, insert one, remove one, and splice in another
        // certificate.
        b"e\0\0\0\0\x40\x01".to_vec(),
        b"e\0\0\x02\0\x40\x01".to_vec(),
        b"e\0\x01\x03\0\x40".to_vec(),
        b"e\0\x02\x05\0\x80\0\x04\0\xff".to_vec(),
        b"d\0\0\x01\x03\x0a\x01\x02\x03".to_vec(),
        b"d\0\x03\x01\x01\x0a\x01\x02\x03".to_vec(),
        b"d\0\x03\x00\x02\x0b\x01\x02\x03".to_vec(),
        format!("pann write:/a/,read {key}").into_bytes(),
        b"padmin,write:/a/,read".to_vec(),
        b"p10.0.0.0/8,2001:db8::/32,127.0.0.1".to_vec(),
    ]);
    inputs
}

/// Returns inputs for `fuzz/checks/frame.rs`: a prefix that selects how the stream is split into
/// chunks, followed by a valid, truncated or malformed stream.
fn frames() -> Vec<Vec<u8>> {
    let hello = Hello {
        protocol: (1, 1),
        cluster: "c".to_owned(),
        node: 1,
        software: "paxos 0.1.0".to_owned(),
    };
    let mut stream = BytesMut::new();
    put_frame(&mut stream, FrameKind::Hello, &encode_hello(&hello));
    put_frame(&mut stream, FrameKind::Message, b"abc");
    put_frame(&mut stream, FrameKind::Request, b"");
    put_frame(&mut stream, FrameKind::Answer, &[7; 40]);
    vec![
        with_prefix(b"\x03\x01\x05\x0b", &stream),
        with_prefix(b"\0", &stream[..stream.len() - 9]),
        b"\0\x01\0\0\x01\x01\x02".to_vec(),
        b"\0\0\0\0\x01\x01\x02".to_vec(),
        b"\0\0\0\0\x02\x09\x02".to_vec(),
        b"\0\0\0\0\x02\x01\x63".to_vec(),
        with_prefix(b"\0", &encode_hello(&hello)),
    ]
}

fn gossip() -> Vec<Vec<u8>> {
    let stamp = Stamp { incarnation: 5, version: 6 };
    let record = |id, health, applied| {
        let (address, program) = ("10.0.0.1:7022".to_owned(), "0.1.0".to_owned());
        let report = Report { health, address, program, applied };
        AgedRecord { record: Arc::new(GossipRecord { id: NodeId(id), stamp, report }), age: 7 }
    };
    let versions = [1, 4, 77].map(|id| Version { id: NodeId(id), stamp, age: 9 }).to_vec();
    let ages = Ages { buckets: Buckets(1), unit: 1, ages: vec![3] };
    let messages = [
        GossipMessage::Digest(Digest([7; 32])),
        GossipMessage::Versions { buckets: Buckets(u32::MAX), versions, ages },
        GossipMessage::Records {
            records: vec![
                record(4, Health::Healthy, None),
                record(1, Health::NoQuorum, Some(Slot(3))),
            ],
            wanted: vec![NodeId(1), NodeId(5)],
        },
    ];
    messages.iter().map(|message| encode_gossip(message).to_vec()).collect()
}

/// Command lines, and lines of a batch.
const GRAMMAR: &[&str] = &[
    "paxos status",
    "paxos put --if-absent --request-id r1 -- k 'two words'",
    "paxos put k - --if-value \"a \\\"b\\\"\" --timeout 500ms",
    "paxos delete k --if-revision 7 -o json",
    "paxos get --raw --consistency local k",
    "paxos list /a/ --limit 10 --after /a/b --keys-only --json",
    "paxos batch --window 64",
    "paxos leader transfer node2",
    "paxos leader resign --timeout 1m30s",
    "paxos logs -f --protocol --grep Accept --lines 7 --node a1",
    "paxos trace 8 --timeout 0.5",
    "paxos help put",
    "paxos --help",
    "@7 put k v",
    "# a comment",
    "paxos puts k v",
    "paxos put 'k",
    "paxos put k v --ttl 10s",
    "paxos get k --revision 7",
    "paxos delete --prefix /a/",
    "paxos watch --prefix /a/",
    "paxos watch k -- echo changed",
    "paxos lease grant 10s",
    "paxos lease list",
    "paxos lock job --ttl 10s -- sleep 1",
    "paxos elect leader me",
    "paxos register /s/a addr -- sleep 1",
    "paxos history k",
    "paxos undo 7",
    "paxos compact 7",
    "paxos export /a/",
    "paxos import",
    "paxos txn",
    "paxos usage /a/",
    "paxos top",
    "paxos snapshot save backups/ --keep 3",
];

/// Request targets, optionally followed by the values of request headers, one per line.
const HTTP: &[&str] = &[
    "/v1/kv/a%2Fb//../%FF?consistency=local&timeout=500ms",
    "/v1/kv/k?revision=7&timeout=2",
    "/v1/kv/k\n\"7\"\n\n\"job-7\"",
    "/v1/kv/k\n\n*\njob-7",
    "/v1/kv/?prefix=%2Fa+b&limit=10&after=%FF&keys_only=true",
    "/v1/kv/%2",
    "/v1/cluster/members?timeout=1s",
    "/readyz?verbose",
];

/// Valid and invalid inventories. A line `#file NAME` starts a variable file.
const INVENTORIES: &[&str] = &[
    "all:\n  vars: {paxos_cluster: c, ansible_connection: local}\n  hosts:\n    n[1:3]:\n    n1: \
     {paxos_id: 1, paxos_port: 7101}\n    n2: {paxos_id: 2, paxos_port: 7102}\n    n3: {paxos_id: \
     3, paxos_port: 7103}\n",
    "all:\n  vars:\n    paxos_cluster: c\n    paxos_quorum_phase1: 2\n    paxos_quorum_phase2: 1\n\
     \x20 children:\n    paxos_proposers:\n      hosts: {p1: {paxos_id: 1, paxos_address: \
     10.0.0.1}}\n    paxos_acceptors:\n      hosts:\n        a1: {paxos_id: 2, paxos_address: \
     '[::1]', paxos_listen: ['::1', '127.0.0.1:9']}\n        a2: {paxos_id: 3, paxos_zone: x}\n    \
     paxos_learners:\n      hosts:\n        l1: {paxos_id: 4, paxos_data_dir: /d, paxos_binary: \
     /b}\n    paxos_clients:\n      hosts: {c1: {paxos_id: 105, ansible_host: h}}\n",
    "all:\n  hosts: {n1: }\n#file group_vars/all\npaxos_cluster: c\n#file host_vars/n1\npaxos_id: \
     200\npaxos_proposer_id: 7\npaxos_port: 7000\n",
    "all:\n  hosts: {n1: {paxos_id: 1, paxos_idd: 2, paxos_port: x}, n2: {paxos_id: '{{ x }}'}}\n  \
     children: {a: {children: {b: {children: {a: }}}}}\n",
    "all:\n  hosts:\n    n[a:c]x[01:03]: {paxos_id: &i 1}\n    m[3:1]: *i\n    k: [\n",
];

/// Returns scenarios in the format of `fuzz/checks/log_recovery.rs`: the kind of scenario, the
/// records of each write, how the last write is torn, and any further damage.
fn logs() -> Vec<Vec<u8>> {
    // The first write has the genesis and a vote. The second has a learned value, and marks both
    // slots as chosen.
    let two_writes: &[u8] = b"\0\x01\x01\x01\x01\x05\x02\x03abc\x01\x02\x02\0\x02\x03xyz\x03";
    let after_two_writes = |rest: &[u8]| [two_writes, rest].concat();
    let large = [b"\0\x06\x06\x01\x01\x01\x05\x07\xff".as_slice(), &[7; 255]].concat();
    let segments = large.repeat(3).into_iter().filter(|byte| *byte != 0);
    vec![
        // The process restarts and continues writing.
        after_two_writes(b"\x10\x02\0\x07\x01\0\x01\0\x01\x04\x02\0"),
        // The last write is torn at a byte, not at all, or by sectors.
        after_two_writes(b"\0\x01\0\x28"),
        after_two_writes(b"\0\x01\xff\xff"),
        [&large[..], b"\0\x02\x55\x55"].concat(),
        // A bit is flipped in the first write, in the last write, or after the last write.
        after_two_writes(b"\0\0\0\0\x10\x24\x01"),
        after_two_writes(b"\0\0\0\0\x11\x04\x01"),
        after_two_writes(b"\0\0\0\0\x1f\0\x01"),
        // A file is truncated, deleted, or partly zeroed.
        after_two_writes(b"\0\0\0\x04\x10\x20"),
        after_two_writes(b"\0\0\0\x05\0\0"),
        after_two_writes(b"\0\0\0\x07\x10\0\0\x80"),
        // Several segments, two of which are swapped.
        [&[0], &segments.collect::<Vec<u8>>()[..], b"\0\0\0\x06\0\x01"].concat(),
        // Raw segments with consistent, contradictory or invalid records, or with false block
        // headers.
        b"\x01\0\0\0\x01\x05\0\x01\x07\x01\x01\x01\x09\x02\x05\x03\x03abc\x03\x01\x01\x01\0"
            .to_vec(),
        b"\x01\x01\0\0\x02\x02\x03\x05\x01\x01\0\x03\x07\x03xyz\0".to_vec(),
        b"\x01\0\0\0\x01\x01\x07\x03\x01\x63\x90\0".to_vec(),
        b"\x01\0\0\0\x01\x01\0\x01\x07\x01\xd0\x28\0".to_vec(),
        b"\x01\0\0\xf5\x01\x01\0\x01\x07\x01\xc0\x29\x28aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa"
            .to_vec(),
    ]
}

/// Files that are read at startup. The first letter selects the parser: `s` for the settings of a
/// node, `g` for a genesis file, `c` for the state of `paxos-ctl`, and `h` for an `ssh_config`.
const SETTINGS: &[&str] = &[
    "scluster: c\nnode: n1\nid: 1\nlisten: ['127.0.0.1:7101']\ndata_dir: /d\nkeys_dir: /k\npeers:\n\
     - {name: n2, id: 2, address: 'h:1'}\nelection_timeout: {min: 250ms, max: 5s}\n",
    "scluster: c\nnode: n1\nid: 0\nlisten: []\ndata_dir: /d\nkeys_dir: /k\n",
    "gversion: 1\ncluster_id: 0000000000000000000000000000000f\nwindow: 4096\ngeneration: \
     0000000000000009\nphase1: 1\nphase2: 1\nmembers:\n- {name: n1, id: 1, address: 'h:1', \
     proposer: 1, acceptor: '0000000000000009', learner: true}\n- {name: n2, id: 2, address: \
     'h:2', proposer: null, acceptor: null, learner: false}\n",
    "cversion: 1\ncluster: c\ncluster_id: 0000000000000000000000000000000f\nwindow: 4096\nphase1: \
     1\nphase2: 1\nnodes:\n- {name: n1, id: 1, address: 'h:1', proposer: 1, generation: \
     '0000000000000009', learner: true, genesis: pending}\n",
    "hHost node1\n    HostName 127.0.0.1\n    Port 7101\n    HostKeyAlias node1.c.paxos\n    \
     UserKnownHostsFile \"/k d/known_hosts\"\n    IdentityFile ~/id\n    CertificateFile=/c\n\
     Host node2\n    ProxyJump none\n",
    "hMatch all\nInclude x\nHost *\n",
];

fn configuration() -> Configuration {
    let roles = Roles {
        proposer: ProposerId::new(7).ok(),
        acceptor: Some(VoterGeneration(8)),
        learner: true,
    };
    let member = |name: &str, roles| Member { name: name.into(), address: "h:1".into(), roles };
    let members = BTreeMap::from([
        (NodeId(1), member("a", roles)),
        (NodeId(2), member("b", Roles::default())),
    ]);
    let quorums = QuorumSystem::flexible(1, 1, 1).unwrap();
    Configuration::new(ConfigurationNumber(3), members, quorums).unwrap()
}

/// Returns one snapshot with rows in every key space, and one without a store. Their format may
/// change only together with a version number in the file.
fn snapshots() -> Vec<Vec<u8>> {
    let mut store = Store::new(MemoryEngine::new());
    let operations = [
        Operation::OpenSession { nonce: 1 },
        Operation::RaiseVersion { to: 2 },
        Operation::RaiseVersion { to: 3 },
        Operation::PublishBundle { epoch: 4, signed: Bytes::from_static(b"signed") },
        Operation::put("k".into(), "v".into(), Condition::Always),
        Operation::put("l".into(), "w".into(), Condition::Always),
    ];
    for (slot, operation) in (1..).zip(operations) {
        let command = Command {
            session: SessionId(u64::from(slot > 1)),
            sequence: slot,
            acknowledged_below: 0,
            principal: "alice".to_owned(),
            requester: None,
            request_id: (slot > 1).then(|| slot.to_string()),
            operation,
        };
        apply(&mut store, Slot(slot), ClusterTime(slot), Some(command));
    }
    apply(&mut store, snapshot::SLOT, ClusterTime(9), None);
    let configurations = vec![(Slot(1), configuration())];
    let head = SnapshotHead {
        cluster: snapshot::CLUSTER,
        point: SnapshotPoint { slot: snapshot::SLOT, configurations },
        time: store.time(),
        cluster_version: store.cluster_version(),
        bundles: store.bundles(),
        counted: 0,
        entry_checksums: Bytes::new(),
    };
    let input = |store| {
        let files = MemoryFiles::default();
        let storage = Arc::new(files.clone());
        let opened = open_stepped(Path::new("store"), snapshot::CLUSTER, true, storage);
        let (mut snapshots, mut worker) = opened.unwrap();
        snapshots.take(Snapshot { head: head.clone(), store });
        while worker.is_wanted() {
            worker.step(Duration::ZERO);
        }
        snapshot::input_of(&files.contents()[&snapshot::name()])
    };
    vec![input(Some(store.view())), input(None)]
}
