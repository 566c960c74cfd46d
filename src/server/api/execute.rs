//! Executes a parsed command (`Verb`) and returns its result (`CommandResult`). Data requests are
//! delegated to [`super::data`].

use super::access::Access;
use super::executor::{Attempt, Executor, failure, with_deadline};
use super::node::Backend;
use super::protocol::{EventFormatter, EventReader};
use super::recipes::RecipeClient;
use super::{data, health, settings, snapshot, status};
use crate::network::keyring::SignedBundle;
use crate::node::observe::node_status::NodeStatus;
use crate::node::observe::recorder::Recorded;
use crate::node::state::events::RequestError;
use crate::telemetry::metrics;
use crate::tenants::activity::connected;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::members::change::MemberChange;
use paxos_ssh_core::store::command::VALUE_BYTES_MAX;
use paxos_ssh_core::store::leases::holders::Visibility;
use paxos_ssh_core::store::operation::Operation;
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_core::store::range::Item;
use paxos_ssh_core::store::request::Record;
use paxos_ssh_interface::command::show::access::SIDECAR_PREFIX;
use paxos_ssh_interface::command::show::answer::CommandResult;
use paxos_ssh_interface::command::show::escape::printable;
use paxos_ssh_interface::command::show::report::StatusReport;
use paxos_ssh_interface::command::words::data_command::DataCommand;
use paxos_ssh_interface::command::words::help;
use paxos_ssh_interface::command::words::logs::LogQuery;
use paxos_ssh_interface::command::words::recipe::Recipe;
use paxos_ssh_interface::command::words::request::{Format, MetricsFormat, SnapshotCommand, Verb};
use paxos_ssh_interface::log::info;
use paxos_ssh_interface::recipes::command::take;
use paxos_ssh_interface::recipes::queue::Queue;
use paxos_ssh_interface::recipes::remainder;
use paxos_ssh_interface::wire::build::Build;
use paxos_ssh_interface::wire::client_request::ClientRequest;
use paxos_ssh_interface::wire::error::{Code, Failure, REPORT_DEFECT};
use std::sync::Arc;
use std::time::Instant;

impl<B: Backend> Executor<B> {
    /// Runs a command that has a single response. The command must not be a batch, stream its
    /// output, or read standard input.
    pub(super) async fn run(
        &self,
        access: &Access,
        verb: Verb,
        deadline: Instant,
    ) -> Result<CommandResult, Failure> {
        match verb {
            Verb::Data(command) => {
                self.admit_counted(access, &command.client_request)?;
                self.run_admitted(access, command, deadline).await
            }
            // A recipe is a command that takes several requests. These two have a single response:
            // `Take` acquires a lock, and `Show` lists its holder and waiters.
            Verb::Recipe(Recipe::Take(plan, lease), _) => {
                let timeout = deadline.saturating_duration_since(Instant::now());
                let node = RecipeClient::new(self, access, timeout);
                let taken = Box::pin(take(&node, &plan, lease, std::future::pending())).await?;
                Ok(taken.expect("the stop future never completes"))
            }
            Verb::Recipe(Recipe::Show { name, is_election }, _) => {
                let timeout = deadline.saturating_duration_since(Instant::now());
                let node = RecipeClient::new(self, access, timeout);
                Ok(Box::pin(Queue::read(&node, &name, is_election)).await?.shown())
            }
            Verb::Recipe(..) | Verb::Top(..) => {
                unreachable!("a batch cannot contain streaming commands")
            }
            Verb::Snapshot(SnapshotCommand::Confirm) => {
                Box::pin(self.last_backup.confirm(access)).await
            }
            verb => {
                let name = verb.name();
                let started = Instant::now();
                // Box this large future. Otherwise it would be stored inline in the future of
                // `run`, and every put and get would pay for its size.
                let result = Box::pin(self.run_node_command(access, verb, deadline)).await;
                self.count(name, started, result.as_ref().err());
                result
            }
        }
    }

    /// Like [`Executor::admit`], and also records a rejection in the metrics.
    pub(super) fn admit_counted(
        &self,
        access: &Access,
        request: &ClientRequest,
    ) -> Result<(), Failure> {
        let started = Instant::now();
        self.admit(access, request)
            .inspect_err(|it| self.count(data::name(request), started, Some(it)))
    }

    /// Runs a data request whose limits and permissions have already been checked. If the
    /// store leaves out a part of the response, fetches that part too.
    pub(super) async fn run_admitted(
        &self,
        access: &Access,
        DataCommand { client_request: call, raw, .. }: DataCommand,
        deadline: Instant,
    ) -> Result<CommandResult, Failure> {
        let request = call.request.clone();
        let name = data::name(&call);
        let started = Instant::now();
        let result = self.finish(access, call, deadline, None).await;
        self.count(name, started, result.as_ref().err());
        let mut response = result?;
        if remainder::is_partial(&request, &response) {
            // Waiting for the permit needs no timeout, because each request that holds a permit
            // fetches only a limited number of pages before releasing it.
            let _permit = self.completions.acquire().await;
            let page_timeout = deadline.saturating_duration_since(started);
            let node = RecipeClient::new(self, access, page_timeout);
            remainder::complete(&node, &request, &mut response, remainder::SERVED_BYTES_MAX)
                .await?;
        }
        Ok(CommandResult::of(request, response, raw))
    }

    /// Adds the key's lease to the result of a plain read. Returns `None` if this node cannot tell
    /// the lease, because it stores no data or the key has changed since the read.
    pub(super) fn add_lease(&self, result: CommandResult) -> Option<CommandResult> {
        let CommandResult::Value { record, .. } = &result else { return Some(result) };
        let Some(lease) = self.backend().lease_of(&record.key, record.revision)? else {
            return Some(result);
        };
        let Record { key, value, revision, create_revision, version } = record.clone();
        let value = value.unwrap_or_default();
        let item = Item::new(key, value, revision, create_revision, version, Some(lease));
        Some(CommandResult::Item(Box::new(item)))
    }

    async fn run_node_command(
        &self,
        access: &Access,
        verb: Verb,
        deadline: Instant,
    ) -> Result<CommandResult, Failure> {
        match verb {
            Verb::Status => Ok(self.status_result(access)),
            Verb::Health => {
                Ok(CommandResult::Health(status::health_report(&self.backend().status())))
            }
            Verb::Probe(probe) => {
                Ok(CommandResult::Probed(health::report(probe, &self.backend().status())))
            }
            Verb::Members => Ok(CommandResult::Members(status::members(&self.backend().status()))),
            Verb::Usage(prefix) => self.usage(access, prefix, deadline).await,
            Verb::Users => {
                let report = self.users(access, usize::MAX, deadline).await?;
                Ok(CommandResult::Users(report, access.tenant().to_string()))
            }
            Verb::Leader => self.leader(),
            Verb::Transfer { to } => self.transfer(access, to, deadline).await,
            Verb::ChangeMembers(change) => self.change_members(access, change, deadline).await,
            Verb::AcceptLog(name) => self.accept_log(access, &name, deadline).await,
            Verb::Metrics(format) => Ok(self.metrics(format)),
            Verb::Logs(query) => self.logs(access, query, deadline).await,
            Verb::Trace { slot } => self.trace(access, slot, deadline).await,
            Verb::TraceKey(key) => self.trace_key(access, key, deadline).await,
            Verb::Config(verb) => {
                let live = self.backend().settings();
                let lock = &self.settings_lock;
                settings::run(live, lock, access, verb, deadline).await
            }
            Verb::Snapshot(verb) => snapshot::run(&self.backend().status(), &verb),
            Verb::Version => Ok(version()),
            Verb::RaiseVersion { to } => self.raise_version(access, to, deadline).await,
            Verb::Trust => {
                let text = self.active_bundle()?.text.clone();
                Ok(CommandResult::Text { name: "bundle", text })
            }
            Verb::PublishTrust => self.publish_trust(access, deadline).await,
            Verb::Help(about) => Ok(help_response(about)),
            Verb::Batch { .. } | Verb::Data(_) | Verb::Recipe(..) | Verb::Top(..) => {
                unreachable!("these commands are dispatched before the node commands")
            }
        }
    }

    fn status_result(&self, access: &Access) -> CommandResult {
        let status = self.backend().status();
        let is_admin = matches!(access.caller().visibility(), Visibility::Admin);
        let mut users = self.backend().access_report();
        if is_admin && let Some(users) = users.as_mut() {
            users.sidecars.extend(connected(SIDECAR_PREFIX));
        }
        CommandResult::Status(Box::new(StatusReport {
            access: users,
            last_backup: Some(self.last_backup.report()),
            relay: status.relay.clone(),
            margin: status.margin.clone(),
            placement: status.placement.clone(),
            coordination: status::coordination(&self.coordination, is_admin),
            ..status::report(&status)
        }))
    }

    fn metrics(&self, format: MetricsFormat) -> CommandResult {
        let page = self.backend().metrics();
        let text = match format {
            MetricsFormat::OpenMetrics => page,
            MetricsFormat::Prometheus => metrics::to_prometheus(&page),
        };
        CommandResult::Text { name: "metrics", text }
    }

    /// Raises the cluster version by one. The cluster version determines which formats nodes may
    /// write. The caller must give the new version as `to`, so that a retry cannot raise the
    /// version twice. The request also succeeds if the cluster version is already above `to`. The
    /// nodes raise a low cluster version automatically, so they may have passed `to` before the
    /// request is applied.
    async fn raise_version(
        &self,
        access: &Access,
        to: u16,
        deadline: Instant,
    ) -> Result<CommandResult, Failure> {
        access.check_admin("raise the cluster version")?;
        let (oldest, newest) = Build::own().cluster_versions;
        if to > newest {
            let message =
                format!("this binary supports cluster versions {oldest} to {newest}, not {to}");
            return Err(Failure::new(Code::BadSettings, message, "upgrade the nodes first"));
        }
        info!(principal = access.name(), to, "cluster version increase requested");
        let overdue =
            || RequestError::UnknownOutcome("the node did not respond in time".to_owned());
        let operation = Operation::RaiseVersion { to };
        let raise = self.backend().replicate(access.name(), operation, deadline);
        let outcome = with_deadline(deadline, raise, overdue).await;
        match outcome.map_err(|error| failure(error, Attempt::Other))? {
            Outcome::ClusterVersion(version) if version >= to => {
                Ok(CommandResult::Text { name: "cluster_version", text: version.to_string() })
            }
            Outcome::ClusterVersion(version) => {
                let message = format!("cannot raise the cluster version from {version} to {to}");
                Err(Failure::new(Code::ConditionFailed, message, "raise it one version at a time"))
            }
            other => Err(Failure::new(
                Code::Internal,
                format!("unexpected outcome of raising the cluster version: {other:?}"),
                format!("see `paxos status` for the version, and {REPORT_DEFECT}"),
            )),
        }
    }

    fn active_bundle(&self) -> Result<Arc<SignedBundle>, Failure> {
        self.backend().bundle().ok_or_else(|| {
            let message = "this node has no credentials, so no trust bundle is active";
            Failure::new(Code::NotFound, message, "connect to a node that has been deployed")
        })
    }

    /// Publishes the node's active trust bundle (trusted CAs and revocations) through the
    /// replicated log. The client cannot supply a bundle, so every published bundle has been
    /// validated by a node.
    async fn publish_trust(
        &self,
        access: &Access,
        deadline: Instant,
    ) -> Result<CommandResult, Failure> {
        access.check_admin("publish the trust bundle")?;
        let bundle = self.active_bundle()?;
        let response =
            |epoch: u64| CommandResult::Text { name: "bundle_epoch", text: epoch.to_string() };
        // The epoch is a bundle's version number. Skip the write if the log is already up to date.
        let in_log = self.backend().status().keys.as_ref().and_then(|keys| keys.in_log);
        if in_log.is_some_and(|in_log| in_log >= bundle.epoch) {
            return Ok(response(bundle.epoch));
        }
        let signed = Bytes::from(bundle.text.clone());
        let operation = Operation::PublishBundle { epoch: bundle.epoch, signed };
        operation.check_limits(VALUE_BYTES_MAX).map_err(|error| {
            let hint = "paxos-ctl still copies the bundle to each reachable node, but the other \
                nodes do not get it";
            Failure::new(Code::TooLarge, error.to_string(), hint)
        })?;
        info!(principal = access.name(), epoch = bundle.epoch, "publishing the bundle");
        let overdue =
            || RequestError::UnknownOutcome("the node did not respond in time".to_owned());
        let publish = self.backend().replicate(access.name(), operation, deadline);
        match with_deadline(deadline, publish, overdue)
            .await
            .map_err(|error| failure(error, Attempt::Other))?
        {
            Outcome::BundleEpoch(epoch) => Ok(response(epoch)),
            other => Err(Failure::new(
                Code::Internal,
                format!("unexpected outcome of publishing the bundle: {other:?}"),
                format!("see `paxos status` for what is in the log, and {REPORT_DEFECT}"),
            )),
        }
    }

    fn leader(&self) -> Result<CommandResult, Failure> {
        let status = self.backend().status();
        match &status.leader {
            Some((id, name)) => Ok(CommandResult::Leader { name: name.clone(), id: id.0 }),
            None => Err(Failure::new(
                Code::NotFound,
                format!("{} currently has no leader", status.node),
                "\"paxos status\" shows the reason and what to do",
            )),
        }
    }

    async fn transfer(
        &self,
        access: &Access,
        to: Option<String>,
        deadline: Instant,
    ) -> Result<CommandResult, Failure> {
        access.check_admin("transfer leadership")?;
        let status = self.backend().status();
        let to = to.map(|name| member(&status, &name)).transpose()?;
        info!(principal = access.name(), to = to.map(|id| id.0), "leadership transfer requested");
        let overdue = || {
            RequestError::UnknownOutcome(
                "the node did not respond to a leadership transfer".to_owned(),
            )
        };
        let id = with_deadline(deadline, self.backend().transfer(to, deadline), overdue)
            .await
            .map_err(|error| failure(error, Attempt::LeadershipTransfer))?;
        let status = self.backend().status();
        let name = status.members.iter().find(|member| member.id == id);
        // Fall back to the id if this node does not know the leader's name.
        let name = name.map_or_else(|| id.0.to_string(), |member| member.name.clone());
        Ok(CommandResult::Leader { name, id: id.0 })
    }

    async fn change_members(
        &self,
        access: &Access,
        change: MemberChange,
        deadline: Instant,
    ) -> Result<CommandResult, Failure> {
        access.check_admin("change the members")?;
        info!(
            principal = access.name(),
            change = change.to_string(),
            "membership change requested"
        );
        let overdue =
            || RequestError::UnknownOutcome("the node did not respond in time".to_owned());
        let changed = self.backend().change_members(change, deadline);
        let changed = with_deadline(deadline, changed, overdue).await;
        changed
            .map_err(|error| failure(error, Attempt::MemberChange))?
            .map(CommandResult::MembersChanged)
    }

    async fn accept_log(
        &self,
        access: &Access,
        name: &str,
        deadline: Instant,
    ) -> Result<CommandResult, Failure> {
        access.check_admin("accept a copied log")?;
        let status = self.backend().status();
        if !status.members.iter().any(|member| member.name == name) {
            let message = format!("no member is named \"{}\"", printable(name.as_bytes()));
            return Err(Failure::new(Code::NotFound, message, "\"paxos members\" lists them"));
        }
        if name != status.node {
            // This code makes the `paxos` command try its next node.
            let message = format!("this node is {}, not {name}; nothing was changed", status.node);
            return Err(Failure::new(
                Code::NoQuorum,
                message,
                format!("run the command at {name}"),
            ));
        }
        info!(principal = access.name(), "asked to accept this node's log unchecked");
        let accepted = self.backend().accept_log(deadline).await;
        let text = if accepted.map_err(|error| failure(error, Attempt::MemberChange))? {
            format!(
                "{name} votes again with an unchecked log; if that log is outdated, writes that \
                 were acknowledged since it was copied may be lost, and their revisions and \
                 fencing tokens may be issued again\n"
            )
        } else {
            format!("{name} is not waiting to check its log; nothing was changed\n")
        };
        Ok(CommandResult::Text { name: "message", text })
    }

    /// Returns the last log lines or protocol events as a single in-memory response. Longer output
    /// and `--follow` are streamed by [`super::logs`].
    async fn logs(
        &self,
        access: &Access,
        query: LogQuery,
        deadline: Instant,
    ) -> Result<CommandResult, Failure> {
        self.may_read_logs(access, &query)?;
        if !query.protocol {
            return Ok(CommandResult::Lines(self.log_file().last(&query).await?.0));
        }
        let formatter = EventFormatter::new(Format::Json, self.backend().status());
        let mut reader = EventReader::new(self.backend());
        let wanted = |recorded: &(u64, Recorded)| formatter.wants(&query, recorded);
        let last = reader.last(query.lines, wanted, deadline).await?;
        Ok(CommandResult::Events(last.iter().map(|recorded| formatter.event(recorded)).collect()))
    }
}

/// Returns the output of `paxos version`.
pub(super) fn version() -> CommandResult {
    CommandResult::Text { name: "version", text: Build::own().version.clone() }
}

/// Returns the output of `paxos help`.
fn help_response(
    about: Option<&'static paxos_ssh_interface::command::words::grammar::VerbSpec>,
) -> CommandResult {
    CommandResult::Text { name: "help", text: about.map_or_else(help::overview, help::about) }
}

/// Finds a member by name or by numeric id.
fn member(status: &NodeStatus, name: &str) -> Result<NodeId, Failure> {
    let by_name = status.members.iter().find(|member| member.name == name);
    let by_id = || status.members.iter().find(|member| member.id.0.to_string() == name);
    by_name.or_else(by_id).map(|member| member.id).ok_or_else(|| {
        let names: Vec<&str> = status.members.iter().map(|m| m.name.as_str()).collect();
        Failure::new(
            Code::NotFound,
            format!("unknown member \"{}\"", printable(name.as_bytes())),
            format!("the members are {}", names.join(", ")),
        )
    })
}
