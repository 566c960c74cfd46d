//! `paxos-ctl keys rotate`, `keys rollback` and `keys resume`: replace a CA or a node's key, renew
//! certificates, and continue an interrupted rotation.

use super::{KeysCommand, delivered_reply};
use crate::ctl::plan::{CHANGES_PENDING, steps_text};
use crate::ctl::reply::Reply;
use crate::output;
use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use paxos_ssh_controller::apply::rotation::catch_up::HostsReport;
use paxos_ssh_controller::apply::rotation::commands::KeyManager;
use paxos_ssh_controller::apply::rotation::delivery::DeliveryState;
use paxos_ssh_controller::apply::rotation::rotate::{Goal, Rotated};
use paxos_ssh_controller::apply::rotation::rotate_all::must_not_be_rotating_all;
use paxos_ssh_controller::apply::runs::operation::Operation;
use paxos_ssh_controller::facts::cluster::StepCallback;
use paxos_ssh_controller::keys::ca_stages::Phase;
use paxos_ssh_interface::command::words::request::Format;
use paxos_ssh_interface::transport::pki::bundle::CaRole;
use paxos_ssh_interface::transport::pki::certify;
use paxos_ssh_interface::wire::error::Failure;
use serde_json::json;

/// What is to be rotated.
#[derive(Args)]
#[group(required = true, multiple = false)]
pub(crate) struct RotationArgs {
    /// Replaces this CA
    #[arg(long, value_name = "ROLE", value_parser = ca_role())]
    ca: Option<CaRole>,
    /// Replaces the SSH key of this node; the new one is created on its host
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    /// Reissues the host certificates of all nodes, with the same CA
    #[arg(long, help_heading = "Advanced")]
    hosts: bool,
    /// Reissues the peer certificates of all nodes, with the same CA
    #[arg(long, help_heading = "Advanced")]
    peers: bool,
    /// Reissues the certificates of people in the keys directory, with the same CA
    #[arg(long, help_heading = "Advanced")]
    operators: bool,
    /// Replaces every key, so that a lost copy of the keys directory becomes worthless
    #[arg(long)]
    pub(super) all: bool,
}

fn ca_role() -> impl TypedValueParser<Value = CaRole> {
    let names = PossibleValuesParser::new(["host", "peer", "operator", "root"]);
    names.map(|name| CaRole::from_name(&name).expect("clap validated the name"))
}

/// Returns the parser for `--until`, the stage at which a CA rotation pauses.
pub(crate) fn stage() -> impl TypedValueParser<Value = Goal> {
    let names = PossibleValuesParser::new(["learned", "switched"]);
    names.map(|name| Goal::named(&name).expect("clap validated the name"))
}

impl KeysCommand<'_> {
    pub(super) fn rotate_what(self, what: &RotationArgs, goal: Goal) -> Result<Reply, Failure> {
        if what.ca.is_some() {
            must_not_be_rotating_all(&self.cluster.existing_keys()?)?;
        }
        match what {
            RotationArgs { ca: Some(role), .. } => self.rotate(*role, goal),
            RotationArgs { node: Some(node), .. } => self.rotate_node(node),
            RotationArgs { hosts: true, .. } => self.renew_all(CaRole::Host),
            RotationArgs { peers: true, .. } => self.renew_all(CaRole::Peer),
            RotationArgs { .. } => self.renew_all(CaRole::Operator),
        }
    }

    pub(crate) fn rotate_node(self, node: &str) -> Result<Reply, Failure> {
        let epoch = self.catch_up()?;
        let operation = Operation::RotateNode { node: node.to_owned(), epoch: Some(epoch) };
        let replaced = self.run(&operation, |keys, on_step| keys.rotate_node(node, on_step))?;
        let key = &replaced.key;
        let revoked = &replaced.revoked;
        let epoch = revoked.epoch;
        let text = format!(
            "done: the key of {node} is now {key}, and its old key is revoked (trust bundle \
             {epoch})\n"
        );
        let json = json!({
            "node": node,
            "key": key,
            "revoked": revoked.lines(),
            "epoch": epoch,
            "holders": replaced.holders.names(),
        });
        let mut reply = delivered_reply(text, json, &replaced.delivered);
        if replaced.holders.is_empty() {
            reply.text.push_str(&format!(
                "next: if other machines have a copy of {}, update it\n",
                self.cluster.keys_dir.join("known_hosts").display()
            ));
        } else {
            reply.text.push_str("these users accept the old key until they get new files:\n");
            reply.text.push_str(&replaced.holders.describe(self.cluster));
        }
        Ok(reply)
    }

    /// Shows the steps of a rotation, and the users who will need new files.
    pub(super) fn dry_run(self, what: &RotationArgs, goal: Goal) -> Result<Reply, Failure> {
        let manager = KeyManager::of(self.cluster).leaving_out(self.left_out)?;
        let (steps, holders) = match (what.ca, &what.node) {
            (Some(role), _) => manager.preview_rotation(role, goal)?,
            (None, node) => manager.preview_node_rotation(node.as_deref().unwrap_or_default())?,
        };
        let mut text = steps_text(&steps, &self.cluster.topology.cluster);
        if !holders.is_empty() {
            text.push_str("these users will need new files:\n");
            text.push_str(&holders.describe(self.cluster));
        }
        let json = json!({"ok": true, "steps": steps, "holders": holders.names()});
        Ok(Reply { exit: CHANGES_PENDING, text, json })
    }

    pub(crate) fn renew_all(self, role: CaRole) -> Result<Reply, Failure> {
        self.catch_up()?;
        let operation = Operation::RenewAll(role);
        let renewed = self.run(&operation, |keys, on_step| keys.renew_all(role, on_step))?;
        let text = if renewed.names.is_empty() {
            format!("there are no {role} certificates to renew\n")
        } else {
            format!(
                "renewed the {role} certificates of {}; the old ones are valid until they expire\n",
                renewed.names.join(", ")
            )
        };
        let json = json!({"kind": role.name(), "renewed": renewed.names});
        Ok(delivered_reply(text, json, &renewed.delivered))
    }

    pub(crate) fn rotate(self, role: CaRole, goal: Goal) -> Result<Reply, Failure> {
        let epoch = self.catch_up()?;
        let operation = Operation::RotateCa { role, goal, epoch: Some(epoch) };
        self.run_rotation(&operation, |keys, on_step| keys.rotate(role, goal, on_step))
    }

    /// Runs a rotation or its rollback, and then updates the sidecars unless it has paused.
    fn run_rotation(
        self,
        operation: &Operation,
        work: impl FnOnce(KeyManager<'_>, StepCallback<'_>) -> Result<Rotated, Failure>,
    ) -> Result<Reply, Failure> {
        let rotated = self.run_journaled(operation, |keys, on_step| {
            let rotated = work(keys, on_step)?;
            if !rotated.is_paused {
                keys.deliver_to_sidecars(on_step)?;
            }
            Ok(rotated)
        })?;
        self.rotated(&rotated)
    }

    pub(crate) fn roll_back(self) -> Result<Reply, Failure> {
        let epoch = self.catch_up()?;
        let operation = Operation::UndoRotation { epoch: Some(epoch) };
        self.run_rotation(&operation, |keys, on_step| keys.roll_back(on_step))
    }

    pub(crate) fn resume(self, goal: Goal, take_over: bool) -> Result<Reply, Failure> {
        self.catch_up()?;
        let work = self.run_journaled(&Operation::ResumeKeys(goal), |keys, on_step| {
            let (rotated, delivered) = keys.resume(goal, take_over, on_step)?;
            if rotated.as_ref().is_none_or(|it| !it.is_paused) {
                keys.deliver_to_sidecars(on_step)?;
            }
            Ok((rotated, delivered))
        });
        let (rotated, delivered) = work?;
        if let Some(rotated) = rotated {
            return self.rotated(&rotated);
        }
        Ok(delivered_reply(String::new(), json!({}), &delivered))
    }

    /// Updates the keys directory from the hosts, and prints what that has changed unless the
    /// output format is JSON. Returns the epoch (version) of the trust bundle that the operation
    /// starts from.
    fn catch_up(self) -> Result<u64, Failure> {
        let manager = KeyManager::of(self.cluster).leaving_out(self.left_out)?;
        // An error is ignored here. The operation repeats this step, and then reports the error and
        // records it in the journal.
        let report = manager.open_issuer().and_then(|mut issuer| manager.catch_up(&mut issuer));
        let Ok(HostsReport { catch_up, .. }) = report else {
            return Ok(self.cluster.existing_keys()?.trust_bundle().epoch);
        };
        if self.format == Format::Table {
            let text: String = catch_up.notes.iter().map(|it| format!("note: {it}\n")).collect();
            output::stdout(text.as_bytes());
        }
        Ok(catch_up.keys.trust_bundle().epoch)
    }

    /// Builds the reply that reports which stage a CA rotation has reached.
    fn rotated(self, rotated: &Rotated) -> Result<Reply, Failure> {
        let keys = self.cluster.existing_keys()?;
        let role = rotated.role;
        let epoch = keys.trust_bundle().epoch;
        let signer = certify::print(keys.signing_key(role)?);
        let nodes = if rotated.delivered.iter().any(|one| one.reached == DeliveryState::LeftOut) {
            "every node that was not left out"
        } else {
            "every node"
        };
        let ca = role.title();
        let result = match rotated.phase {
            Phase::Learning => {
                format!("{nodes} trusts the new {ca}; the old one, {signer}, still signs")
            }
            Phase::Switched => format!("the new {ca} {signer} signs; the old one is still trusted"),
            Phase::Returning => {
                format!("the old {ca} {signer} signs again; the new one is still trusted")
            }
            _ if rotated.is_undone => format!("done: the {ca} is {signer} again"),
            _ => format!("done: the {ca} was replaced, and is now {signer}"),
        };
        let text = format!("{result} (trust bundle {epoch})\n");
        let json = json!({
            "authority": role.name(),
            "stage": phase_name(rotated.phase),
            "signs": signer,
            "epoch": epoch,
            "people": rotated.people,
            "holders": rotated.holders.names(),
        });
        let mut reply = delivered_reply(text, json, &rotated.delivered);
        let is_settled = rotated.phase == Phase::Settled;
        if !rotated.people.is_empty() {
            let people = rotated.people.join(", ");
            let since =
                if is_settled { "no longer works" } else { "stops working when its CA is dropped" };
            reply.text.push_str(&format!(
                "new certificates for {people}; a copy of an older certificate {since}\n"
            ));
        }
        if !rotated.holders.is_empty() {
            reply
                .text
                .push_str("the next step locks out these users, unless they get new files:\n");
            reply.text.push_str(&rotated.holders.describe(self.cluster));
        }
        if rotated.is_paused {
            reply.exit = CHANGES_PENDING;
        }
        if rotated.phase == Phase::Returning {
            reply.text.push_str(&ctl_hint!("finish the rollback: {}\n", "keys resume"));
        } else if !is_settled {
            let next = ctl_hint!("continue: {}; or undo: {}\n", "keys resume", "keys rollback");
            reply.text.push_str(&next);
        } else if !rotated.is_undone {
            reply.text.push_str(&format!(
                "next: back up {} again, because earlier backups lack the new key\n",
                self.cluster.keys_dir.display()
            ));
        }
        Ok(reply)
    }
}

fn phase_name(phase: Phase) -> &'static str {
    match phase {
        Phase::Settled => "settled",
        Phase::Learning => "learned",
        Phase::Switched => "switched",
        Phase::Returning => "returning",
        Phase::DroppingOld => "forgetting",
        Phase::DroppingNew => "dropping",
    }
}
