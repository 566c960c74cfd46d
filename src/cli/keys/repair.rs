//! `paxos-ctl keys repair`: shows the plan, asks for confirmation, and reports the result.

use super::{KeysCommand, delivered_reply};
use crate::ctl::audit::journaled;
use crate::ctl::deploy::confirm;
use crate::ctl::plan::steps_text;
use crate::ctl::reply::Reply;
use crate::output;
use paxos_ssh_controller::apply::rotation::commands::KeyManager;
use paxos_ssh_controller::apply::rotation::repair::REPAIR;
use paxos_ssh_interface::command::show::escape::harmless;
use paxos_ssh_interface::command::words::request::Format;
use paxos_ssh_interface::wire::error::{Code, Failure};
use serde_json::json;

impl KeysCommand<'_> {
    pub(super) fn repair(self, yes: bool) -> Result<Reply, Failure> {
        let manager = KeyManager::of(self.cluster).leaving_out(self.left_out)?;
        let mut issuer = manager.open_issuer()?;
        let mut repair = manager.plan_repair(&issuer)?;
        let mut holders = repair.holders.describe(self.cluster);
        if !holders.is_empty() {
            holders.insert_str(0, "after the repair, these users need new files:\n");
        }
        let changes = repair.changes();
        let plan = harmless(&(steps_text(&changes, &self.cluster.topology.cluster) + &holders));
        match self.format {
            Format::Table => _ = output::stdout(plan.as_bytes()),
            Format::Json if !yes => output::stderr(plan.as_bytes()),
            Format::Json => {}
        }
        if !yes {
            // Release the lock, so that other commands are not blocked while the operator reads the
            // plan. They may change the trust bundle in that time, so plan again afterwards.
            drop(issuer);
            confirm()?;
            issuer = manager.open_issuer()?;
            repair = manager.plan_repair(&issuer)?;
            if repair.changes() != changes {
                let message = "the trust bundle has changed since the plan was made";
                let hint = ctl_hint!("review the new plan: {}", "keys repair");
                return Err(Failure::new(Code::Busy, message, hint));
            }
        }
        let delivered = journaled(self.cluster, REPAIR, &[], self.format, |on_step| {
            let delivered = manager.repair(issuer, &repair, on_step)?;
            manager.deliver_to_sidecars(on_step).map(|()| delivered)
        })?;
        let epoch = self.cluster.existing_keys()?.trust_bundle().epoch;
        let json = json!({"epoch": epoch, "steps": changes, "holders": repair.holders.names()});
        let text = format!("trust is restored; trust bundle {epoch}\n");
        let mut reply = delivered_reply(text, json, &delivered);
        reply.text.push_str(&holders);
        Ok(reply)
    }
}
