//! Reloads the settings of a running node, on request and whenever the settings file changes. A new
//! file is applied completely or not at all.
//!
//! A dedicated watcher thread polls the file. Other threads read the file only when a user runs
//! `paxos config reload` or `paxos config diff`. The watcher detects changes by comparing the
//! file's contents. This also works for a Kubernetes ConfigMap, which is updated by swapping the
//! symlink `..data`.
//!
//! To avoid loading a half-written file, a change is applied only after two consecutive reads
//! return the same bytes. This rule also holds for a requested reload.

use super::definitions::{DEFINITIONS, Definition};
use super::{Environment, Loaded, Settings, SettingsError, Source, read_file};
use crate::telemetry::metrics::ConfigMetrics;
use arc_swap::ArcSwap;
use paxos_ssh_interface::log::{error, info, warn};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

/// How often the file is polled. This delay is small compared with that of Kubernetes, which takes
/// up to a minute to write a changed ConfigMap to the file.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The pause between two reads during a requested reload. Writing a settings file takes much less
/// time than this.
const RELOAD_PAUSE: Duration = Duration::from_millis(500);

/// The maximum number of reads during a requested reload. If the file is still changing after that,
/// the reload fails. The pauses between the reads add up to three seconds, so the reload finishes
/// within the usual timeout of `paxos config reload`.
const RELOAD_READS_MAX: u32 = 7;

#[expect(clippy::disallowed_methods, reason = "the interval at which the file is polled")]
fn pause(length: Duration) {
    std::thread::sleep(length);
}

/// A setting whose value in the file differs from the value in effect.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Change {
    /// The setting.
    pub definition: &'static Definition,
    /// The value in effect before the change.
    pub before: String,
    /// The new value.
    pub after: String,
}

/// The settings in effect, and the changes in the file that have not been applied.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Standing {
    /// The settings in effect.
    pub loaded: Loaded,
    /// Changes in the file that take effect at the next restart.
    pub waiting: Vec<Change>,
    /// Why the current file was rejected, or `None` if it was accepted.
    pub refused: Option<String>,
}

/// The hooks through which a reload updates the running node.
struct NodeHooks {
    /// Applies new settings to the node's components.
    apply: Box<dyn Fn(&Settings) + Send>,
    metrics: ConfigMetrics,
}

/// The file's bytes, or the read error.
type Content = Result<Vec<u8>, String>;

/// The reload state. Its mutex is held throughout a reload, so that reloads run one at a time.
struct ReloadState {
    /// `None` until `LiveSettings::connect` is called during startup.
    node: Option<NodeHooks>,
    /// The file content that was last applied or rejected.
    last_processed: Content,
    /// Changed content that has been read once, and still needs a second read to confirm it.
    unconfirmed: Option<Content>,
}

/// The reloadable settings of a running node.
pub struct LiveSettings {
    path: PathBuf,
    environment: Environment,
    standing: ArcSwap<Standing>,
    state: Mutex<ReloadState>,
}

impl LiveSettings {
    /// Reads the settings with which a node starts.
    ///
    /// # Errors
    /// Fails if the file is unreadable or invalid. The error lists each problem with its location.
    pub fn open(path: &Path, environment: Environment) -> Result<LiveSettings, SettingsError> {
        let bytes = read_file(path)
            .map_err(|source| SettingsError::Read { path: path.to_owned(), source })?;
        let loaded = Loaded::parse(&bytes, &environment)
            .map_err(|problems| SettingsError::Mistakes { path: path.to_owned(), problems })?;
        let state = ReloadState { node: None, last_processed: Ok(bytes), unconfirmed: None };
        Ok(LiveSettings {
            path: path.to_owned(),
            environment,
            standing: ArcSwap::from_pointee(Standing {
                loaded,
                waiting: Vec::new(),
                refused: None,
            }),
            state: Mutex::new(state),
        })
    }

    /// Returns the path of the settings file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the settings in effect and any unapplied changes. Never blocks.
    pub fn standing(&self) -> Arc<Standing> {
        self.standing.load_full()
    }

    /// Registers `apply`, which is called with the settings now and after each change. Reloads are
    /// counted in `metrics`.
    pub fn connect(&self, metrics: ConfigMetrics, apply: impl Fn(&Settings) + Send + 'static) {
        let mut state = self.state();
        apply(&self.standing.load().loaded.settings);
        state.node = Some(NodeHooks { apply: Box::new(apply), metrics });
    }

    fn state(&self) -> MutexGuard<'_, ReloadState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reloads the file and returns the changes. Blocks on disk I/O, and waits until the file has
    /// stopped changing.
    ///
    /// # Errors
    /// Fails if the file is invalid or does not stop changing in time. The previous settings then
    /// stay in effect.
    pub fn reload(&self) -> Result<Vec<Change>, SettingsError> {
        self.reload_after(|| pause(RELOAD_PAUSE))
    }

    /// Like [`LiveSettings::reload`], but calls `pause` to wait between two reads.
    fn reload_after(&self, mut pause: impl FnMut()) -> Result<Vec<Change>, SettingsError> {
        let mut state = self.state();
        // Two reads with the same result show that the file is stable only if there was a pause
        // between them. The watcher thread may have read the file a moment ago, so discard its
        // result and start with a new read.
        state.unconfirmed = None;
        for _ in 0..RELOAD_READS_MAX {
            if let Some(read) = self.read_if_stable(&mut state) {
                return self.apply_file(&mut state, read);
            }
            pause();
        }
        let error = SettingsError::Unfinished { path: self.path.clone() };
        warn!("settings not reloaded: {error}");
        Err(error)
    }

    /// Returns the differences between the file and the settings in effect. Blocks on disk I/O.
    ///
    /// # Errors
    /// Fails if the file is unreadable or invalid.
    pub fn compare(&self) -> Result<Vec<Change>, SettingsError> {
        let new = Loaded::read(&self.path, &self.environment)?;
        Ok(changes(&self.standing.load().loaded, &new))
    }

    /// Starts the watcher thread, which polls the file until these settings are dropped.
    ///
    /// # Errors
    /// Fails if the thread cannot be started.
    pub fn watch(self: &Arc<LiveSettings>) -> io::Result<()> {
        let settings: Weak<LiveSettings> = Arc::downgrade(self);
        let poll = move || {
            while let Some(settings) = settings.upgrade() {
                settings.poll();
                drop(settings);
                pause(POLL_INTERVAL);
            }
        };
        std::thread::Builder::new().name("settings".to_owned()).spawn(poll).map(|_| ())
    }

    /// Polls the file once, and applies it if it has changed and is now stable.
    fn poll(&self) {
        let mut state = self.state();
        match self.read_if_stable(&mut state) {
            Some(read) if content(&read) == state.last_processed => state.unconfirmed = None,
            // `apply_file` already reports the result in the log, the status and the metrics.
            Some(read) => _ = self.apply_file(&mut state, read),
            None => {}
        }
    }

    /// Reads the file. Returns `None` if the content has changed since the previous read, because
    /// the file may then be half-written.
    fn read_if_stable(&self, state: &mut ReloadState) -> Option<io::Result<Vec<u8>>> {
        let read = read_file(&self.path);
        let content = content(&read);
        if content == state.last_processed || state.unconfirmed.as_ref() == Some(&content) {
            return Some(read);
        }
        state.unconfirmed = Some(content);
        None
    }

    fn apply_file(
        &self,
        state: &mut ReloadState,
        read: io::Result<Vec<u8>>,
    ) -> Result<Vec<Change>, SettingsError> {
        state.last_processed = content(&read);
        state.unconfirmed = None;
        let path = || self.path.clone();
        let parsed = match read {
            Ok(bytes) => Loaded::parse(&bytes, &self.environment)
                .map_err(|problems| SettingsError::Mistakes { path: path(), problems }),
            Err(source) => Err(SettingsError::Read { path: path(), source }),
        };
        if let Some(node) = &state.node {
            node.metrics.reloaded(parsed.is_ok());
        }
        let before = self.standing.load_full();
        let new = match parsed {
            Ok(new) => new,
            Err(error) => {
                error!("settings refused, the previous values stay in effect: {error}");
                // Every client can see this error in `status` and `config show`. Omit the names of
                // tenants (users), so that the error does not reveal them to other users.
                let refused = Some(error.without_tenants().as_ref().unwrap_or(&error).in_short());
                self.standing.store(Arc::new(Standing { refused, ..Standing::clone(&before) }));
                return Err(error);
            }
        };

        let changes = changes(&before.loaded, &new);
        let loaded = merge(&before.loaded, new);
        if loaded.settings != before.loaded.settings
            && let Some(node) = &state.node
        {
            (node.apply)(&loaded.settings);
        }

        let listed = |reloads: bool| {
            let listed = changes.iter().filter(|change| change.definition.reloads == reloads);
            listed
                .map(|change| format!("{}={}", change.definition.key, change.after))
                .collect::<Vec<_>>()
                .join(" ")
        };
        info!(changed = listed(true), waits_for_restart = listed(false), "settings reloaded");
        let waiting = changes.iter().filter(|change| !change.definition.reloads).cloned().collect();
        self.standing.store(Arc::new(Standing { loaded, waiting, refused: None }));
        Ok(changes)
    }
}

fn content(read: &io::Result<Vec<u8>>) -> Content {
    match read {
        Ok(bytes) => Ok(bytes.clone()),
        Err(error) => Err(error.to_string()),
    }
}

/// Returns the settings whose values differ, except those that use their default in both `old` and
/// `new`. Such a default can change if it is computed from another setting, but only that other
/// setting is reported.
fn changes(old: &Loaded, new: &Loaded) -> Vec<Change> {
    let change = |definition: &'static Definition| {
        let before = old.value(definition);
        let after = new.value(definition);
        let is_given = [old, new].iter().any(|loaded| loaded.source(definition) != Source::Default);
        (before != after && is_given).then_some(Change { definition, before, after })
    };
    DEFINITIONS.iter().filter_map(change).collect()
}

/// Combines the new values of reloadable settings with the old values of all other settings.
fn merge(old: &Loaded, mut new: Loaded) -> Loaded {
    let mut merged = old.clone();
    for definition in DEFINITIONS.iter().filter(|definition| definition.reloads) {
        definition.kind.copy(&mut new.settings, &mut merged.settings);
        match new.sources.get(definition.key) {
            Some(source) => merged.sources.insert(definition.key, *source),
            None => merged.sources.remove(definition.key),
        };
    }
    merged.settings.is_store_limit_given = new.settings.is_store_limit_given;
    merged
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::metrics::Metrics;
    use std::fs;
    use std::os::unix::fs::symlink;
    use std::sync::atomic::{AtomicUsize, Ordering};

    const REQUIRED: &str = "cluster: c\nnode: n1\nid: 1\nlisten: ['127.0.0.1:1']\ndata_dir: /d\n";

    /// Writes a file with the required settings plus `more`, and opens it. Also returns a counter
    /// of how often the settings were applied.
    fn open(path: &Path, more: &str) -> (LiveSettings, Arc<AtomicUsize>) {
        fs::write(path, format!("{REQUIRED}{more}")).unwrap();
        let live = LiveSettings::open(path, Environment::default()).unwrap();
        let applied: Arc<AtomicUsize> = Arc::default();
        let count = Arc::clone(&applied);
        let metrics = Metrics::new("c", "n1").config.clone();
        live.connect(metrics, move |_| _ = count.fetch_add(1, Ordering::Relaxed));
        (live, applied)
    }

    fn level(live: &LiveSettings) -> String {
        live.standing().loaded.settings.log_level.clone()
    }

    #[test]
    fn a_file_is_applied_completely_or_not_at_all() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("config.yaml");
        let (live, applied) = open(&path, "");
        for _ in 0..100 {
            assert!(live.reload_after(|| ()).unwrap().is_empty());
        }
        assert_eq!(
            applied.load(Ordering::Relaxed),
            1,
            "a reload without a change notifies no part of the node"
        );

        fs::write(&path, format!("{REQUIRED}log_level: debug\nconnections_max: none\n")).unwrap();
        assert!(live.reload_after(|| ()).is_err());
        assert_eq!((level(&live).as_str(), applied.load(Ordering::Relaxed)), ("info", 1));
        let refused = live.standing().refused.clone().unwrap();
        assert!(refused.contains("config.yaml:7: connections_max is \"none\""), "{refused}");

        fs::write(&path, format!("{REQUIRED}log_level: debug\nlog_segment: 32MiB\n")).unwrap();
        let changes = live.reload_after(|| ()).unwrap();
        let changed: Vec<&str> = changes.iter().map(|change| change.definition.key).collect();
        assert_eq!(changed, ["log_level", "log_segment"]);
        let standing = live.standing();
        assert_eq!((level(&live).as_str(), applied.load(Ordering::Relaxed)), ("debug", 2));
        assert_eq!(standing.loaded.settings.log_segment, 16 << 20, "it waits for a restart");
        assert_eq!(standing.waiting[0].after, "32MiB");
        assert_eq!(standing.refused, None);
        let left = live.compare().unwrap();
        assert_eq!(left.len(), 1, "what waits is still another value: {left:?}");
    }

    #[test]
    fn a_changed_file_is_applied_once_it_is_completely_written() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("config.yaml");
        let (live, applied) = open(&path, "log_level: info\n");
        live.poll();
        // Simulate a half-written file. It parses without errors, but must not be applied.
        fs::write(&path, REQUIRED).unwrap();
        live.poll();
        fs::write(&path, format!("{REQUIRED}log_level: warn\n")).unwrap();
        live.poll();
        assert_eq!((level(&live).as_str(), applied.load(Ordering::Relaxed)), ("info", 1));
        live.poll();
        assert_eq!((level(&live).as_str(), applied.load(Ordering::Relaxed)), ("warn", 2));

        fs::remove_file(&path).unwrap();
        (0..3).for_each(|_| live.poll());
        assert!(live.standing().refused.clone().unwrap().contains("cannot read"));
        assert_eq!(level(&live), "warn");
        fs::write(&path, format!("{REQUIRED}log_level: warn\n")).unwrap();
        (0..2).for_each(|_| live.poll());
        assert_eq!((&live.standing().refused, applied.load(Ordering::Relaxed)), (&None, 2));
    }

    #[test]
    fn a_reload_waits_until_the_file_is_completely_written() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("config.yaml");
        let (live, applied) = open(&path, "log_level: info\n");
        fs::write(&path, REQUIRED).unwrap();
        // This poll and the reload's first read see the same bytes. There is no pause between them,
        // so the reload must not conclude that the file is complete.
        live.poll();
        let whole = format!("{REQUIRED}log_level: warn\n");
        let changes = live.reload_after(|| fs::write(&path, &whole).unwrap()).unwrap();
        assert_eq!((changes.len(), level(&live).as_str()), (1, "warn"));

        let mut lines = format!("{whole}# more\n");
        fs::write(&path, &lines).unwrap();
        let refused = live.reload_after(|| {
            lines.push_str("# more\n");
            fs::write(&path, &lines).unwrap();
        });
        assert!(matches!(refused, Err(SettingsError::Unfinished { .. })), "{refused:?}");
        assert_eq!((level(&live).as_str(), applied.load(Ordering::Relaxed)), ("warn", 2));
        assert_eq!(live.standing().refused, None, "no mistake was found in it");
    }

    #[test]
    fn quorum_sizes_of_a_file_are_not_reported_as_in_force() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("config.yaml");
        let (live, _) = open(&path, "");
        fs::write(&path, format!("{REQUIRED}quorum: {{phase1: 3, phase2: 1}}\n")).unwrap();
        let changes = live.reload_after(|| ()).unwrap();
        for was_reloaded in [false, true] {
            let report = crate::config::report::changes(&live, &changes, was_reloaded, true);
            let shown: Vec<&str> = report.changes.iter().map(|one| one.in_force.as_str()).collect();
            assert_eq!(shown, ["never: the log decides"; 2]);
        }
    }

    /// Imitates the kubelet: the settings file is a symlink into `..data`, and `..data` is itself a
    /// symlink that is replaced on each update.
    #[test]
    fn the_swap_of_a_config_map_is_seen() {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name);
        let swap = |version: &str, level: &str| {
            fs::create_dir(at(version)).unwrap();
            let text = format!("{REQUIRED}log_level: {level}\n");
            fs::write(at(version).join("config.yaml"), text).unwrap();
            symlink(version, at("..data_tmp")).unwrap();
            fs::rename(at("..data_tmp"), at("..data")).unwrap();
        };
        swap("..1", "info");
        symlink("..data/config.yaml", at("config.yaml")).unwrap();
        let live = LiveSettings::open(&at("config.yaml"), Environment::default()).unwrap();
        swap("..2", "warn");
        fs::remove_dir_all(at("..1")).unwrap();
        live.poll();
        // Swap again before the first swap has been applied.
        swap("..3", "error");
        (0..2).for_each(|_| live.poll());
        assert_eq!(level(&live), "error");
    }
}
