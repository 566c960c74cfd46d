//! Tests the copy of the log and store that a node makes before it follows a history that it cannot
//! compare.

use super::{CLUSTER, LARGE_VALUE, SnapshotNode, StoreFixture};
use paxos_ssh_server::disk::files::{Handle, Kernel};
use paxos_ssh_server::disk::snapshots::backup::store_in;
use paxos_ssh_server::disk::snapshots::set_aside::SetAsideRequest;
use paxos_ssh_server::disk::snapshots::thread::open_stepped;
use paxos_ssh_server::disk::snapshots::{SnapshotEvent, Snapshots};
use rustix::io::Errno;
use std::fs::{self, File};
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use support::disk::{Faults, faulty};

fn request(source: &StoreFixture, seconds: u64) -> SetAsideRequest {
    SetAsideRequest::Write(Box::new(source.snapshot()), Duration::from_secs(seconds))
}

#[test]
fn the_one_copy_holds_the_log_and_a_backup_of_the_store() {
    let data = tempfile::tempdir().unwrap();
    let (log, store) = (data.path().join("log"), data.path().join("store"));
    for directory in [&log, &store] {
        fs::create_dir(directory).unwrap();
    }
    let segment = log.join("00000000000000000007.log");
    fs::write(&segment, "votes").unwrap();
    let open = || open_stepped(&store, CLUSTER, true, Arc::new(Kernel)).unwrap();
    let (mut snapshots, mut worker) = open();
    let mut source = StoreFixture::new();
    for seconds in [100, 200] {
        source.put_keys(seconds..seconds + 6, LARGE_VALUE);
        snapshots.set_aside(request(&source, seconds));
        let event =
            std::iter::repeat_with(|| worker.step(Duration::ZERO)).take(100).flatten().next();
        assert!(matches!(event, Some(SnapshotEvent::SetAside(Ok(())))), "{event:?}");
    }
    fs::remove_file(&segment).unwrap();

    assert_eq!(fs::read_dir(&store).unwrap().count(), 2);
    assert_eq!(fs::read(store.join("set-aside-200.segment-7")).unwrap(), b"votes");
    let backup = store.join("set-aside-200.backup");
    let (kept, _) = store_in(&backup, Arc::new(File::open(&backup).unwrap())).unwrap();
    assert!(kept.view().get(b"key205").is_some());

    let (mut snapshots, mut worker) = open();
    assert_eq!(snapshots.set_aside_at(), Some(Duration::from_secs(200)));
    snapshots.set_aside(SetAsideRequest::Remove);
    worker.step(Duration::ZERO);
    assert_eq!(fs::read_dir(&store).unwrap().count(), 0);
}

/// A disk whose writes fail while an error is set.
#[derive(Default)]
struct FailingWrites(Mutex<Option<Errno>>);

impl Faults for FailingWrites {
    fn write(&self, file: &dyn Handle, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.0.lock().unwrap().map_or_else(|| file.write(bytes, offset), |errno| Err(errno.into()))
    }
}

fn node_with_copy(source: &StoreFixture, then: Errno) -> SnapshotNode {
    let disk = Arc::new(FailingWrites::default());
    let mut node = SnapshotNode::on_disk(faulty(Arc::clone(&disk)));
    node.snapshots.set_aside(request(source, 100));
    node.run_worker();
    assert_eq!(node.file_names(), ["set-aside-100.backup"]);
    *disk.0.lock().unwrap() = Some(then);
    node
}

#[test]
fn the_copy_gives_up_its_space_when_the_disk_is_full() {
    let (source, mut peer) = (StoreFixture::new(), SnapshotNode::with_store());
    peer.take(source.snapshot());
    let chunk = peer.read_chunk(None, 0);
    let writes: [&dyn Fn(&mut SnapshotNode); 3] = [
        &|node| node.snapshots.take(source.snapshot()),
        &|node| node.snapshots.receive(chunk.clone()),
        &|node| _ = node.snapshots.set_aside(request(&source, 200)),
    ];
    for write in writes {
        let mut node = node_with_copy(&source, Errno::NOSPC);
        write(&mut node);
        node.run_worker();
        assert_eq!(node.file_names(), [""; 0]);
    }
}

#[test]
fn only_a_full_disk_lets_the_node_go_on_without_a_copy() {
    let source = StoreFixture::new();
    for errno in [Errno::NOSPC, Errno::IO] {
        let mut node = node_with_copy(&source, errno);
        node.snapshots.set_aside(request(&source, 200));
        let events = node.run_worker();
        let may_go_on = matches!(events[..], [SnapshotEvent::SetAside(Ok(()))]);
        assert_eq!(may_go_on, errno == Errno::NOSPC, "{events:?}");
        let has_earlier_copy = node.file_names().iter().any(|name| name == "set-aside-100.backup");
        assert_eq!(has_earlier_copy, errno == Errno::IO);
    }
}

/// A disk on which writes succeed, but which has little free space.
struct NearlyFull;

impl Faults for NearlyFull {
    fn free_bytes(&self) -> Option<u64> {
        Some(1 << 20)
    }
}

#[test]
fn no_copy_is_begun_on_a_disk_that_is_nearly_full() {
    let mut node = SnapshotNode::on_disk(faulty(Arc::new(NearlyFull)));
    node.snapshots.set_aside(request(&StoreFixture::new(), 100));
    let events = node.run_worker();
    assert!(matches!(events[..], [SnapshotEvent::SetAside(Ok(()))]), "{events:?}");
    assert!(node.file_names().is_empty());
}
