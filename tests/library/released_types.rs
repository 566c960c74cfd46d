//! Released types that the product no longer uses still do their work.

use paxos_ssh::config;
use paxos_ssh::settings::definitions::named;
use paxos_ssh::settings::live::LiveSettings;
use paxos_ssh::settings::{DEFINITIONS, Environment, Loaded, Source, report};
use std::fs;

const SETTINGS: &str = "cluster: c\nnode: n1\nid: 1\nlisten: ['127.0.0.1:7101']\ndata_dir: /d\n\
                        autopilot: {zones: [n1=north]}\nhistory_bytes_max: 1MiB\n";

#[test]
fn released_settings_have_todays_values_and_texts() {
    let environment = Environment::default();
    let released = Loaded::parse(SETTINGS.as_bytes(), &environment).unwrap();
    let today = config::Loaded::parse(SETTINGS.as_bytes(), &environment).unwrap();
    assert_eq!(DEFINITIONS.len(), 39);
    for old in DEFINITIONS {
        let new = config::definitions::named(old.key).unwrap();
        assert_eq!(released.value(old), today.value(new), "{}", old.key);
        assert_eq!(released.source(old), today.source(new), "{}", old.key);
        assert_eq!((old.kind.wanted(), old.kind.bounds()), (new.kind.wanted(), new.kind.bounds()));
    }
    assert_eq!(released.fixed_values(), today.fixed_values());
    assert_eq!(released.settings.timeouts(), today.settings.timeouts());
}

#[test]
fn released_settings_are_reloaded() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("config.yaml");
    fs::write(&path, SETTINGS).unwrap();
    let live = LiveSettings::open(&path, Environment::default()).unwrap();
    fs::write(&path, format!("{SETTINGS}connections_max: 7\n")).unwrap();
    let changes = live.reload().unwrap();
    assert_eq!(report::changes(&live, &changes, true).changes[0].key, "connections_max");
    let loaded = &live.standing().loaded;
    assert_eq!(loaded.settings.connections_max, 7);
    assert_eq!(loaded.source(named("connections_max").unwrap()), Source::File);
}
