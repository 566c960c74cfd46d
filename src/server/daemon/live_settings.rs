//! Applies changed settings to a running node.

use crate::api::connections::Connections;
use crate::config::live::LiveSettings;
use crate::config::{Environment, Settings, SettingsError};
use crate::disk::log::DiskLog;
use crate::logging::LogFilter;
use crate::logging::lines;
use crate::network::peers::Peers;
use crate::network::server::Server;
use crate::node::runtime::clock::SystemWorld;
use crate::node::runtime::departures::Departures;
use crate::node::runtime::event_loop::Runner;
use crate::node::runtime::handle::NodeHandle;
use crate::node::state::events::Event;
use crate::node::state::settings::transport;
use crate::telemetry::log_file;
use paxos_ssh_interface::log::warn;
use std::path::Path;
use std::sync::Arc;

/// The settings of this process, and the log filter that they control.
#[derive(Clone)]
pub(crate) struct SettingsReloader {
    file: Arc<LiveSettings>,
    log: LogFilter,
}

impl SettingsReloader {
    /// Reads the initial settings and configures logging from them.
    pub(crate) fn open(config: &Path, log: LogFilter) -> Result<SettingsReloader, SettingsError> {
        let file = Arc::new(LiveSettings::open(config, Environment::of_process())?);
        let current = file.standing();
        let settings = &current.loaded.settings;
        set_log_level(&log, settings);
        let path = settings.data_dir.join(log_file::NODE_LOG);
        lines::rotate(&path, settings.log_file_bytes_max as u64);
        Ok(SettingsReloader { file, log })
    }

    /// Returns the settings that are currently in effect.
    pub(crate) fn settings(&self) -> Settings {
        self.file.standing().loaded.settings.clone()
    }

    /// Applies the current settings to the node's components, and starts watching the settings file
    /// so that later changes are applied too.
    pub(crate) fn connect(
        &self,
        handle: &NodeHandle,
        runner: &Runner<DiskLog, Departures, SystemWorld>,
        server: &Server,
        links: &Arc<Peers>,
        clients: &Arc<Connections>,
    ) {
        let log = self.log.clone();
        let inbox = Arc::clone(&runner.inbox);
        let clients = Arc::clone(clients);
        let transports = [server.settings(), links.settings()].map(Arc::clone);
        let links = Arc::downgrade(links);
        self.file.connect(runner.metrics.config.clone(), move |settings| {
            set_log_level(&log, settings);
            lines::set_file_bytes_max(settings.log_file_bytes_max as u64);
            let new = Arc::new(transport(settings));
            transports.iter().for_each(|in_force| in_force.store(Arc::clone(&new)));
            links.upgrade().inspect(|links| links.set_dials_out(settings.dials_out));
            clients.set_max(settings.local_connections_max);
            inbox.push_news(Event::Timeouts(settings.timeouts()));
            inbox.push_news(Event::StoreLimit(settings.store_limit()));
            inbox.push_news(Event::HistoryLimit(settings.history_bytes_max as u64));
            inbox.push_news(Event::HistoryKeep(settings.history_keep));
            inbox.push_news(Event::ProbeSlowAfter(settings.probe_slow_after));
            inbox.push_news(Event::TenantLimits(settings.tenants.clone()));
            inbox.push_news(Event::Leader(settings.leader.clone()));
            inbox.push_news(Event::Autopilot(settings.autopilot.clone()));
        });
        handle.attach_settings(Arc::clone(&self.file));
        if let Err(error) = self.file.watch() {
            warn!(%error, "changed settings apply only after SIGHUP or `paxos config reload`");
        }
    }

    /// Reloads the settings file, using blocking I/O. Success or failure is reported in the node's
    /// log, status and metrics.
    pub(super) fn reload(&self) {
        let _reported = self.file.reload();
    }
}

fn set_log_level(log: &LogFilter, settings: &Settings) {
    if let Err(error) = log.set(&settings.log_level) {
        warn!(%error, "cannot apply log_level");
    }
}
