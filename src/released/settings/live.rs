//! Settings of a running node.

use super::definitions::{Definition, named};
use super::{Environment, Loaded, Settings, SettingsError};
use crate::config::{definitions, live};
use crate::node::observe::status::NodeStatus;
use crate::node::runtime::handle::NodeHandle;
use crate::telemetry::metrics::ConfigMetrics;
use std::io;
use std::path::Path;
use std::sync::Arc;

/// A setting whose value differs between two readings.
#[derive(Debug, Clone)]
pub struct Change {
    /// The setting.
    pub definition: &'static Definition,
    /// The value in force.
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

pub(super) fn today(changes: &[Change]) -> Vec<live::Change> {
    let convert = |Change { definition, before, after }| {
        Some(live::Change { definition: definitions::named(definition.key)?, before, after })
    };
    changes.iter().cloned().filter_map(convert).collect()
}

/// The values in force, and the file's values that are not.
#[derive(Debug, Clone)]
pub struct Standing {
    /// The values in force.
    pub loaded: Loaded,
    /// Values of the file that wait for the next start.
    pub waiting: Vec<Change>,
    /// Why the file as it is now was refused; none if it was not.
    pub refused: Option<String>,
}

/// The settings in force at a running node.
pub struct LiveSettings(Arc<live::LiveSettings>);

impl LiveSettings {
    /// Reads the settings with which a node starts.
    pub fn open(path: &Path, environment: Environment) -> Result<LiveSettings, SettingsError> {
        Ok(LiveSettings(Arc::new(live::LiveSettings::open(path, environment)?)))
    }

    /// The file.
    pub fn path(&self) -> &Path {
        self.0.path()
    }

    /// The values in force, and those that are not. Never blocks.
    pub fn standing(&self) -> Arc<Standing> {
        let live::Standing { loaded, waiting, refused } = live::Standing::clone(&self.0.standing());
        Arc::new(Standing { loaded: Loaded::of(loaded), waiting: released(waiting), refused })
    }

    /// Applies the values in force to the parts of the node, now and after each change.
    pub fn connect(&self, metrics: ConfigMetrics, apply: impl Fn(&Settings) + Send + 'static) {
        self.0.connect(metrics, move |settings| apply(&Settings::of(settings.clone())));
    }

    /// Reloads the file and returns what changed.
    pub fn reload(&self) -> Result<Vec<Change>, SettingsError> {
        self.0.reload().map(released)
    }

    /// How the file differs from the values in force.
    pub fn compare(&self) -> Result<Vec<Change>, SettingsError> {
        self.0.compare().map(released)
    }

    /// Polls the file in a thread of its own until the settings are dropped.
    pub fn watch(self: &Arc<LiveSettings>) -> io::Result<()> {
        self.0.watch()
    }

    pub(in crate::released) fn today(&self) -> Arc<live::LiveSettings> {
        Arc::clone(&self.0)
    }
}

#[doc(hidden)]
impl NodeHandle {
    /// Makes these settings known to the status and to clients, through all handles.
    pub fn set_settings(&self, settings: Arc<LiveSettings>) {
        self.attach_settings(settings.today());
    }

    /// The settings; none if there is no file of them.
    pub fn settings(&self) -> Option<Arc<LiveSettings>> {
        self.live_settings().map(|settings| Arc::new(LiveSettings(settings)))
    }
}

#[doc(hidden)]
impl NodeStatus {
    /// Adds problems with the settings.
    pub fn with_settings(self, settings: &Standing) -> NodeStatus {
        let settings = live::Standing {
            loaded: settings.loaded.today(),
            waiting: today(&settings.waiting),
            refused: settings.refused.clone(),
        };
        self.today().with_settings_problems(&settings).into()
    }
}
