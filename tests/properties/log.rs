//! Tests the write-ahead log against a model, which is a plain list of records. After any sequence
//! of appends, writer steps, kills and power cuts, recovery must return a prefix of the list that
//! includes every record reported as durable.
//!
//! The real log is compacted and its old segments are deleted, while the list is never compacted.
//! The two must still agree, except for values that a snapshot covers.

use crate::power_cut_disk::PowerCutDisk;
use crate::replica_harness;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::*;
use paxos_ssh_core::paxos::configuration::{Configuration, ConfigurationNumber, Genesis};
use paxos_ssh_core::paxos::message::{Entry, Payload, Vote};
use paxos_ssh_core::paxos::quorum::QuorumSystem;
use paxos_ssh_core::paxos::record::{Record, Recovered};
use paxos_ssh_core::paxos::snapshot::SnapshotPoint;
use paxos_ssh_server::disk::log::writer::{Step, Writer};
use paxos_ssh_server::disk::log::{DiskLog, LogSettings, open_stepped};
use paxos_ssh_server::disk::{Log, LogError, LogOwner, watched};
use paxos_ssh_server::telemetry::metrics::LogMetrics;
use paxos_ssh_server::telemetry::watchdog::Watchdog;
use proptest::collection::vec;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

/// The smallest allowed segment size, so that the tests often cross segment boundaries.
const SETTINGS: LogSettings = LogSettings { segment_bytes: 8 * 1024 };

/// The random numbers from which the model builds a record.
#[derive(Debug, Clone)]
struct RecordSeed {
    /// Selects the type of the record, and how far its ballot is above the promised ballot.
    kind: u8,
    /// Selects the slot and the payload.
    number: u8,
    /// The size of the value.
    bytes: usize,
}

/// One step of a generated test.
#[derive(Debug, Clone)]
enum Action {
    /// Appends records that are built from these seeds.
    Append(Vec<RecordSeed>),
    /// Runs the writer for this many steps.
    RunWriter(u8),
    /// Runs the writer until it is idle.
    RunWriterUntilIdle,
    /// Prepares the next segment, if the writer requests that.
    PrepareSegment,
    /// Deletes up to this many old segments.
    DeleteSegments(u8),
    /// Kills the process. The files stay as they are.
    Kill,
    /// Cuts the power. The random numbers decide which unsynced writes survive.
    PowerCut(Vec<u16>),
    /// Reads all chosen entries and compares them with the model.
    Read,
}

fn action() -> impl Strategy<Value = Action> {
    let record = (any::<u8>(), any::<u8>(), prop_oneof![3 => 0..40usize, 2 => 0..2500usize])
        .prop_map(|(kind, number, bytes)| RecordSeed { kind, number, bytes });
    prop_oneof![
        8 => vec(record, 1..6).prop_map(Action::Append),
        4 => (1..8u8).prop_map(Action::RunWriter),
        3 => Just(Action::RunWriterUntilIdle),
        1 => Just(Action::PrepareSegment),
        2 => (1..4u8).prop_map(Action::DeleteSegments),
        2 => Just(Action::Kill),
        2 => vec(any::<u16>(), 0..12).prop_map(Action::PowerCut),
        1 => Just(Action::Read),
    ]
}

/// The list of records, and how many of them are known to be durable.
#[derive(Default)]
struct Model {
    records: Vec<Record<Bytes>>,
    /// The state that results from replaying `records`.
    state: Recovered<Bytes>,
    durable: usize,
}

impl Model {
    fn push(&mut self, record: Record<Bytes>) {
        self.state.replay(record.clone()).unwrap();
        self.records.push(record);
    }

    /// Truncates the model to the `count` records that recovery found.
    fn truncate(&mut self, count: usize) {
        self.records.truncate(count);
        self.durable = count;
        self.state = Recovered::default();
        for record in &self.records {
            self.state.replay(record.clone()).unwrap();
        }
    }

    fn configuration(number: u64) -> Configuration {
        let quorums = QuorumSystem::majority(1).unwrap();
        let mut configuration = replica_harness::configuration(&[1], &[1], quorums);
        configuration.number = ConfigurationNumber(number);
        configuration
    }

    /// Builds a record that is valid after the existing records.
    fn next_record(&self, RecordSeed { kind, number, bytes }: RecordSeed) -> Record<Bytes> {
        let (state, variant) = (&self.state, u64::from(number));
        if state.genesis.is_none() {
            let genesis = Genesis {
                cluster: ClusterId(5),
                configuration: Model::configuration(1),
                window: 100,
            };
            return Record::Genesis { genesis, generation: Some(replica_harness::generation(1)) };
        }
        let slot = Slot((state.chosen.0 + variant % 5).max(1));
        // Generate no configuration for a slot that already has a learned value. The real Paxos
        // core logs the learned value again before it marks the slot as chosen, so such a
        // configuration is never the slot's last record.
        let is_command = !number.is_multiple_of(8) || state.learned.contains_key(&slot);
        let payload = match is_command {
            true => Payload::Command(Bytes::from(vec![number; bytes])),
            false => Payload::Configuration(Model::configuration(variant)),
        };
        let entry = Arc::new(Entry { stamp: ClusterTime(u64::from(kind)), payload });
        let higher = state.promised.number.value() + u64::from(kind >> 5);
        let ballot = Ballot { number: ProposalNumber::from_raw(higher), ..state.promised };
        match kind % 16 {
            0 | 1 => Record::Promised(ballot),
            2..=5 => Record::Accepted(Vote { slot, ballot, entry }),
            6..=8 => Record::Learned { slot, entry },
            9..=12 => {
                let has_value = |slot: Slot| {
                    state.votes.contains_key(&slot) || state.learned.contains_key(&slot)
                };
                let mut last = state.chosen;
                while has_value(last.next()) {
                    last = last.next();
                }
                Record::Chosen(last)
            }
            13 | 14 => Record::TruncationPoint(Slot((state.chosen.0 + 1 - variant % 2).max(1))),
            _ if variant < 16 => Record::Fenced,
            _ => {
                let configurations = vec![(Slot(1), Model::configuration(variant))];
                let slot = Slot(state.chosen.0 + 1 + variant % 3);
                Record::Installed(SnapshotPoint { slot, configurations })
            }
        }
    }

    /// Returns the chosen values that no snapshot covers. A slot's value is its learned value or,
    /// failing that, the last value accepted before the slot was marked as chosen.
    fn chosen_values(&self) -> BTreeMap<Slot, Arc<Entry<Bytes>>> {
        let (mut votes, mut learned) = (BTreeMap::new(), BTreeMap::new());
        let (mut chosen, mut end) = (BTreeMap::new(), Slot(0));
        for record in &self.records {
            match record {
                Record::Accepted(vote) => _ = votes.insert(vote.slot, vote.entry.clone()),
                Record::Learned { slot, entry } => _ = learned.insert(*slot, entry.clone()),
                Record::Chosen(up_to) => {
                    while end < *up_to {
                        end = end.next();
                        let value = learned.get(&end).unwrap_or_else(|| &votes[&end]);
                        chosen.insert(end, value.clone());
                    }
                }
                Record::TruncationPoint(first) => chosen = chosen.split_off(first),
                Record::Installed(point) => (chosen, end) = (BTreeMap::new(), point.slot),
                Record::Genesis { .. }
                | Record::Promised(_)
                | Record::Voter(_)
                | Record::Fenced => {}
            }
        }
        chosen
    }
}

/// Clears the fields that are set only if old segments were deleted.
fn ignoring_truncation(recovered: &Recovered<Bytes>) -> Recovered<Bytes> {
    Recovered { is_cut: false, missing: None, ..recovered.clone() }
}

fn open(disk: &PowerCutDisk) -> (DiskLog, Writer, Recovered<Bytes>) {
    let owner = LogOwner { cluster_name: "test".into(), node: NodeId(1) };
    let beat = Watchdog::default().watch(watched());
    let (storage, metrics) = (Arc::new(disk.clone()), LogMetrics::default());
    open_stepped(Path::new("log"), owner, SETTINGS, storage, metrics, beat)
        .unwrap_or_else(|error| panic!("the undamaged log does not open: {error}"))
}

/// Runs the writer for one step. Returns false if the writer was idle.
fn step(writer: &mut Writer, model: &mut Model) -> bool {
    match writer.step().unwrap() {
        Step::Idle => return false,
        Step::Durable(position) => model.durable = position.0 as usize,
        Step::Written | Step::SegmentFull | Step::Rotated => {}
        Step::NoRoom => panic!("the writer reports a full disk"),
        Step::Blocked => panic!("the writer cannot add a segment"),
    }
    true
}

/// Checks that every chosen value can be read, and that the slots just outside that range cannot.
fn check_reads(log: &mut DiskLog, model: &Model) -> Result<(), TestCaseError> {
    let mut chosen = model.chosen_values().into_iter().peekable();
    while let Some((first, _)) = chosen.peek() {
        let read = log.read(*first, Slot(u64::MAX), 1000).unwrap();
        prop_assert!(!read.is_empty());
        for entry in read {
            let (slot, value) = chosen.next().unwrap();
            prop_assert_eq!(&entry, &value, "slot {}", slot);
        }
    }
    for slot in [model.state.truncation_point.previous(), model.state.chosen.next()] {
        let read = log.read(slot, slot, 1000);
        prop_assert!(matches!(read, Err(LogError::Missing { .. })), "slot {}: {:?}", slot, read);
    }
    Ok(())
}

/// Reopens the log after a crash, and checks that it holds a prefix of the model's records.
fn reopen(disk: &PowerCutDisk, model: &mut Model) -> Result<(DiskLog, Writer), TestCaseError> {
    let (mut log, writer, recovered) = open(disk);
    let count = recovered.end.0 as usize;
    prop_assert!(
        model.durable <= count,
        "only {} of {} durable records remain",
        count,
        model.durable
    );
    prop_assert!(count <= model.records.len());
    // From now on, all recovered records count as durable.
    model.truncate(count);
    prop_assert_eq!(ignoring_truncation(&recovered), model.state.clone());
    check_reads(&mut log, model)?;
    Ok((log, writer))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1024))]

    #[test]
    fn recovery_returns_a_prefix_that_includes_every_durable_record(
        actions in vec(action(), 1..60),
        allows_sparse: bool,
    ) {
        let disk = PowerCutDisk::default();
        let mut model = Model::default();
        let (mut log, mut writer, _) = open(&disk);
        for action in actions {
            if allows_sparse {
                log.allow_sparse_segments();
            }
            match action {
                Action::Append(seeds) => {
                    let mut records = Vec::new();
                    for seed in seeds {
                        let record = model.next_record(seed);
                        model.push(record.clone());
                        records.push(record);
                    }
                    log.append(records);
                    log.sync();
                }
                Action::RunWriter(count) => {
                    for _ in 0..count {
                        step(&mut writer, &mut model);
                    }
                }
                Action::RunWriterUntilIdle => {
                    while step(&mut writer, &mut model) {}
                    prop_assert_eq!(model.durable, model.records.len());
                }
                Action::PrepareSegment => {
                    if let Some(prepare) = writer.preparation() {
                        writer.provide(prepare().unwrap());
                    }
                }
                Action::DeleteSegments(count) => {
                    if let Some(mut removal) = writer.removal() {
                        (0..count).for_each(|_| _ = removal.step().unwrap());
                    }
                }
                Action::Read => check_reads(&mut log, &model)?,
                Action::Kill | Action::PowerCut(_) => {
                    drop(log);
                    if let Action::PowerCut(numbers) = action {
                        let mut numbers = numbers.into_iter();
                        disk.cut_power(|| numbers.next().unwrap_or(0));
                    }
                    (log, writer) = reopen(&disk, &mut model)?;
                }
            }
        }
        check_reads(&mut log, &model)?;
    }
}

/// How often the log is crashed and reopened. Each crash comes one write or deletion step later
/// than the previous crash, in a cycle of 23.
const CRASHES: u64 = 300;

#[test]
fn a_repeatedly_truncated_log_matches_its_full_history() {
    let disk = PowerCutDisk::default();
    let mut model = Model::default();
    let (mut log, mut writer, _) = open(&disk);
    // A linear congruential generator with a fixed seed.
    let mut seed = 1u64;
    let mut random = move || {
        seed = seed.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e_f767_814f);
        (seed >> 33) as u16
    };
    let (mut files_max, mut deleted) = (0, 0);
    for crash in 0..CRASHES {
        // Run this many write and deletion steps. Append more records whenever the writer is idle.
        let mut steps = crash % 23;
        while steps > 0 {
            if !step(&mut writer, &mut model) {
                for _ in 0..4 {
                    let record = model.next_record(RecordSeed {
                        kind: random() as u8,
                        number: random() as u8,
                        bytes: random() as usize % 900,
                    });
                    model.push(record.clone());
                    log.append(vec![record]);
                }
                continue;
            }
            steps -= 1;
            let Some(mut removal) = writer.removal() else { continue };
            while steps > 0 && removal.step().unwrap() {
                (steps, deleted) = (steps - 1, deleted + 1);
            }
        }
        drop(log);
        // Alternate between power cuts and kills.
        if crash % 2 == 0 {
            disk.cut_power(&mut random);
        }
        (log, writer) = reopen(&disk, &mut model).unwrap();
        files_max = files_max.max(disk.file_count());
    }
    assert!(model.state.chosen > Slot(500) && deleted > 100, "{deleted} segments were deleted");
    assert!(files_max < 30, "there were {files_max} files");
}
