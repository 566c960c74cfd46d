//! Checks that the corpus in `fuzz/seeds` covers every enum variant. Request variants are encoded
//! by name, and a fuzzer would take a long time to guess the names.
//!
//! The seeds are encoded from test values, which come from generators (the implementations of
//! `Generate`). After changing a generator, run `UPDATE_SEEDS=1 cargo test --lib fuzz_seeds` to
//! rewrite the files. If the test fails although no generator has changed, then an encoding has
//! changed.

use super::generate::{Generate, Variant, for_all};
use super::written;
use crate::formats::log::record::{encode_checkpoint, encode_record};
use crate::formats::log::snapshot_head::encode_head;
use crate::formats::peer::call_back::encode_offer;
use crate::formats::peer::envelope::encode_peer;
use crate::formats::peer::gossip::encode_gossip;
use bytes::Bytes;
use paxos_ssh_core::codec::command::encode_command;
use paxos_ssh_core::codec::marks::{encode_renewal, encode_upkeep, marked};
use paxos_ssh_core::store::operation::Command;
use paxos_ssh_core::store::request::Response;
use paxos_ssh_interface::wire::error::Failure;
use paxos_ssh_interface::wire::rpc::{RequestFrame, encode_framed, encode_response};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// The file name prefix of generated seeds.
const GENERATED: &str = "generated-";

/// A fuzz target, and the first byte that selects its decoder; see `fuzz/checks/message.rs`.
type Target = (&'static str, &'static [u8]);

const PEER: Target = ("message", &[0]);
const RECORD: Target = ("message", &[2]);
const COMMAND: Target = ("message", &[3]);
const REQUEST: Target = ("message", &[4]);
const RESPONSE: Target = ("message", &[5]);

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join("fuzz/seeds")
}

#[derive(Default)]
struct Seeds {
    files: BTreeMap<PathBuf, Vec<u8>>,
    covered: BTreeSet<Variant>,
}

impl Seeds {
    /// Adds seeds until they cover every enum variant of `T` and of its nested types. `encode`
    /// returns `None` to skip a value.
    fn add<T: Generate>(
        &mut self,
        (target, selector): Target,
        name: &str,
        encode: fn(T) -> Option<Bytes>,
    ) {
        let mut candidates = Vec::new();
        let mut seen = self.covered.clone();
        for_all(0, |value, variants| {
            if variants.iter().any(|variant| !seen.contains(variant))
                && let Some(bytes) = encode(value)
            {
                seen.extend(variants);
                candidates.push((bytes, variants.to_vec()));
            }
        });
        // Keep only the candidates that cover a new variant. Go through them in reverse order,
        // which leaves fewer seeds: a candidate that was found late has a rare variant, and often
        // contains the common variants too.
        candidates.reverse();
        candidates.retain(|(_, variants)| {
            let before = self.covered.len();
            self.covered.extend(variants);
            self.covered.len() > before
        });
        for (index, (bytes, _)) in candidates.iter().enumerate() {
            let path = folder().join(target).join(format!("{GENERATED}{name}-{index:02}"));
            self.files.insert(path, [selector, bytes].concat());
        }
    }
}

fn generated() -> BTreeMap<PathBuf, Vec<u8>> {
    let mut seeds = Seeds::default();
    // Skip reads, because a command in the log cannot hold one.
    seeds.add(COMMAND, "command", |(command, left): (Command, _)| {
        let is_valid = command.operation.properties().is_none_or(|facts| facts.writes());
        is_valid.then(|| encode_command(&command, left))
    });
    seeds.add(COMMAND, "upkeep", |(mark, upkeep)| Some(marked(mark, &encode_upkeep(upkeep))));
    seeds.add(COMMAND, "renewal", |(renewal, left)| Some(encode_renewal(&renewal, left)));
    seeds.add(RECORD, "head", |head| Some(written(|out| encode_head(&head, out))));
    seeds.add(RECORD, "checkpoint", |point| Some(written(|out| encode_checkpoint(&point, out))));
    seeds.add(RECORD, "record", |record| Some(written(|out| encode_record(&record, out))));
    // Writes are encoded differently in RPC frames than in the log, so cover them again.
    seeds.covered.clear();
    seeds.add(REQUEST, "request", |RequestFrame { id, timeout, client_request: asked, .. }| {
        Some(written(|out| encode_framed(id, timeout, &asked, out)))
    });
    seeds.add(RESPONSE, "response", |(id, response): (_, Result<Response, Failure>)| {
        Some(written(|out| encode_response(id, response.as_ref(), out)))
    });
    seeds.add(PEER, "peer", |message| Some(encode_peer(&message)));
    seeds.add(("gossip", &[]), "gossip", |message| Some(encode_gossip(&message)));
    seeds.add(("call_back", &[]), "offer", |offer| Some(encode_offer(&offer)));
    seeds.files
}

fn stored() -> BTreeMap<PathBuf, Vec<u8>> {
    let entries =
        |folder: PathBuf| fs::read_dir(folder).expect("a folder of seeds").map(Result::unwrap);
    entries(folder())
        .flat_map(|target| entries(target.path()))
        .filter(|file| file.file_name().to_string_lossy().starts_with(GENERATED))
        .map(|file| (file.path(), fs::read(file.path()).expect("seeds are readable")))
        .collect()
}

#[test]
fn every_variant_has_a_seed() {
    let generated = generated();
    if paxos_ssh_interface::files::environment::variable("UPDATE_SEEDS").is_some() {
        stored().keys().for_each(|path| fs::remove_file(path).expect("seeds are writable"));
        generated
            .iter()
            .for_each(|(path, bytes)| fs::write(path, bytes).expect("seeds are writable"));
    }
    let stored = stored();
    for path in generated.keys().chain(stored.keys()) {
        let found = stored.get(path);
        let expected = generated.get(path);
        assert!(found == expected, "{} differs; see the top of {}", path.display(), file!());
    }
}
