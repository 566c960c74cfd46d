//! Preserves the public API that earlier releases had for the reloadable settings of a running
//! node. The types here wrap those in `config::live`.

use super::definitions::{Definition, named};
use super::{Environment, Loaded, Settings, SettingsError};
use crate::config::{definitions, live};
use crate::node::runtime::handle::NodeHandle;
use crate::released::v0_4::status::NodeStatus;
use crate::telemetry::metrics::ConfigMetrics;
use std::io;
use std::path::Path;
use std::sync::Arc;

/// A setting whose value in the file has changed.
#[derive(Debug, Clone)]
pub struct Change {
    /// The setting.
    pub definition: &'static Definition,
    /// The value currently in effect.
    pub before: String,
    /// The new value.
    pub after: String,
}

fn released(changes: Vec<live::Change>) -> Vec<Change> {
    let convert = |live::Change { definition, before, after }| {
        Some(Change { definition: named(definition.key)?, before, after })
    };
    changes.into_iter().filter_map(convert).collect()
}

pub(super) fn current(changes: &[Change]) -> Vec<live::Change> {
    let convert = |Change { definition, before, after }| {
        Some(live::Change { definition: definitions::named(definition.key)?, before, after })
    };
    changes.iter().cloned().filter_map(convert).collect()
}

/// The settings in effect, and any changes in the settings file that have not been applied.
#[derive(Debug, Clone)]
pub struct Standing {
    /// The values currently in effect.
    pub loaded: Loaded,
    /// The changes that take effect at the next restart.
    pub waiting: Vec<Change>,
    /// The reason why the current file was rejected, or `None` if it was accepted.
    pub refused: Option<String>,
}

/// The reloadable settings of a running node.
pub struct LiveSettings(Arc<live::LiveSettings>);

impl LiveSettings {
    /// Reads the settings with which a node starts.
    pub fn open(path: &Path, environment: Environment) -> Result<LiveSettings, SettingsError> {
        Ok(LiveSettings(Arc::new(live::LiveSettings::open(path, environment)?)))
    }

    /// Returns the path of the settings file.
    pub fn path(&self) -> &Path {
        self.0.path()
    }

    /// Returns the settings in effect and the pending changes. Never blocks.
    pub fn standing(&self) -> Arc<Standing> {
        let live::Standing { loaded, waiting, refused } = live::Standing::clone(&self.0.standing());
        Arc::new(Standing { loaded: Loaded::of(loaded), waiting: released(waiting), refused })
    }

    /// Calls `apply` with the effective settings, immediately and after each change.
    pub fn connect(&self, metrics: ConfigMetrics, apply: impl Fn(&Settings) + Send + 'static) {
        self.0.connect(metrics, move |settings| apply(&Settings::of(settings.clone())));
    }

    /// Reloads the file and returns the changes.
    pub fn reload(&self) -> Result<Vec<Change>, SettingsError> {
        self.0.reload().map(released)
    }

    /// Returns the differences between the file and the settings in effect.
    pub fn compare(&self) -> Result<Vec<Change>, SettingsError> {
        self.0.compare().map(released)
    }

    /// Starts a thread that polls the file for changes. The thread exits when the `LiveSettings`
    /// are dropped.
    pub fn watch(self: &Arc<LiveSettings>) -> io::Result<()> {
        self.0.watch()
    }

    pub(in crate::released) fn current(&self) -> Arc<live::LiveSettings> {
        Arc::clone(&self.0)
    }
}

#[doc(hidden)]
impl NodeHandle {
    /// Makes `settings` available through this `NodeHandle` and all its clones, so that status
    /// reports and clients can read them.
    pub fn set_settings(&self, settings: Arc<LiveSettings>) {
        self.attach_settings(settings.current());
    }

    /// Returns the settings, or `None` if the node has no settings file.
    pub fn settings(&self) -> Option<Arc<LiveSettings>> {
        self.live_settings().map(|settings| Arc::new(LiveSettings(settings)))
    }
}

#[doc(hidden)]
impl NodeStatus {
    /// Adds any settings-related problems to the status.
    pub fn with_settings(self, settings: &Standing) -> NodeStatus {
        let settings = live::Standing {
            loaded: settings.loaded.current(),
            waiting: current(&settings.waiting),
            refused: settings.refused.clone(),
        };
        self.current().with_settings_problems(&settings).into()
    }
}
