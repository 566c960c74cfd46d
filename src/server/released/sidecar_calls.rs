//! Backward-compatible wrappers for the sidecar's functions. They convert errors to the version of
//! [`Failure`] that earlier releases of `paxos-ssh` exposed.

use super::sidecar_types::{Settings, Way};
use super::wire_failure::Failure;
use super::wire_request::{Format, Request, Verb};
use crate::client::Client;
use crate::client::endpoint::AskError;
use crate::sidecar as current;
use crate::sidecar::cluster::{Cluster, JsonResponse};
use crate::sidecar::metrics::Metrics;
use crate::sidecar::settings::Values;
use crate::sidecar::target::{Query, Resource};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Runs the sidecar until `stopped` resolves and the requests in progress have finished.
pub async fn run(settings: Settings, stopped: impl Future<Output = ()>) -> Result<(), Failure> {
    Ok(current::run_until(settings.current(), None, stopped).await?)
}

pub mod cluster {
    use super::*;

    /// Runs a command on a node. Use it only for commands that read no standard input and whose
    /// response is short.
    pub async fn ask(
        client: &Client,
        verb: Verb,
        timeout: Duration,
    ) -> Result<JsonResponse, Failure> {
        let line = Request { verb, timeout, format: Some(Format::Json) }.to_line();
        Ok(current::cluster::query_json(client, &line, timeout).await?)
    }

    /// Converts an `AskError`, which means that no node accepted a command, into a `Failure`.
    pub fn unasked(error: AskError) -> Failure {
        current::cluster::command_failure(error).into()
    }
}

pub mod target {
    use super::*;

    /// Parses the path of an HTTP request.
    pub fn place(path: &str) -> Result<Resource, Failure> {
        Ok(current::target::resource(path)?)
    }
}

impl Cluster {
    /// Reads the ssh_config and the key files that it refers to. Does not connect yet.
    pub fn open(ssh_config: &Path, metrics: Arc<Metrics>) -> Result<Cluster, Failure> {
        Ok(Cluster::from_config(ssh_config, metrics)?)
    }
}

impl Metrics {
    /// Records a completed request in the metrics.
    pub fn answered(&self, way: Way, failure: Option<&Failure>, took: Duration) {
        self.count_response(way.current(), failure.map(Failure::current).as_ref(), took);
    }
}

impl Values {
    /// Adds the values from a YAML settings file, which has one key and value per line.
    pub fn add_file(&mut self, path: &Path) -> Result<(), Failure> {
        Ok(self.read_file(path)?)
    }

    /// Adds the values from environment variables.
    pub fn add_environment(
        &mut self,
        variables: impl Iterator<Item = (String, String)>,
    ) -> Result<(), Failure> {
        Ok(self.read_environment(variables)?)
    }

    /// Sets a value, replacing any earlier value. `place` describes where the value came from.
    pub fn add(&mut self, key: &str, text: String, place: String) -> Result<(), Failure> {
        Ok(self.set(key, text, place)?)
    }

    /// Builds the settings, using defaults for unset values.
    pub fn settings(&self) -> Result<Settings, Failure> {
        Ok(Settings::of(self.without_etcd()?))
    }
}

impl Query {
    /// Parses a query string. Only the parameters in `known` are allowed, each at most once.
    pub fn parse(query: &str, known: &[&'static str]) -> Result<Query, Failure> {
        Ok(Query::read(query, known)?)
    }

    /// Returns the value of a boolean parameter.
    pub fn is_on(&self, name: &str) -> Result<bool, Failure> {
        Ok(self.switch(name)?)
    }
}
