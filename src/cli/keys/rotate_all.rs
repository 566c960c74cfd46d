//! `paxos-ctl keys rotate --all`: replaces every key, so that a lost copy of the keys directory
//! becomes worthless. It runs the other rotations one after the other.

use super::KeysCommand;
use crate::ctl::deploy::{Invocation, confirm, deploy};
use crate::ctl::plan::{CHANGES_PENDING, steps_text};
use crate::ctl::reply::Reply;
use crate::{exit, output};
use paxos_ssh_controller::apply::rotation::commands::KeyManager;
use paxos_ssh_controller::apply::rotation::rotate::Goal;
use paxos_ssh_controller::apply::rotation::rotate_all::Replacement;
use paxos_ssh_controller::apply::runs::operation::{DeployOptions, Operation};
use paxos_ssh_interface::command::show::escape::harmless;
use paxos_ssh_interface::command::words::request::Format;
use paxos_ssh_interface::transport::pki::bundle::CaRole;
use paxos_ssh_interface::wire::error::Failure;
use serde_json::json;

const FIRST: &str = "first remove that person's logins on the hosts of all nodes and sidecars, \
    their access to Kubernetes, and their entries in paxos_people, paxos_accounts and your \
    company's CA\n";

const CAS: [CaRole; 3] = [CaRole::Peer, CaRole::Host, CaRole::Operator];

impl KeysCommand<'_> {
    /// Shows the plan and asks for confirmation, unless an earlier command has already begun.
    pub(super) fn rotate_all(
        self,
        given: Invocation<'_>,
        uses_new_keys: bool,
        is_dry_run: bool,
    ) -> Result<Reply, Failure> {
        let manager = KeyManager::of(self.cluster).leaving_out(self.left_out)?;
        let wanted = match Replacement::unfinished(self.cluster)? {
            Some(wanted) if !is_dry_run => return self.continue_rotating_all(given, &wanted),
            Some(wanted) => wanted,
            None => manager.plan_replacement(uses_new_keys)?,
        };

        let nodes = manager.nodes_to_replace(&wanted)?;
        let mut steps = Vec::from_iter(nodes.iter().map(|it| format!("{it}: replace its key")));
        let sidecars = manager.sidecars_to_replace(&wanted).into_iter();
        steps.extend(
            sidecars.map(|it| format!("sidecar {it}: install it with a new key and token")),
        );
        steps.push("replace the root key".to_owned());
        steps.push("revoke the private keys in the keys directory".to_owned());
        steps.extend(CAS.map(|role| format!("replace the {role} CA")));
        let mut text = format!(
            "this makes another person's copy of the keys directory worthless\n{FIRST}{}",
            steps_text(&steps, &self.cluster.topology.cluster)
        );
        text.push_str(&self.users_to_let_in(&wanted)?);
        if is_dry_run {
            let json = json!({"ok": true, "steps": steps, "holders": names(&wanted)});
            return Ok(Reply { exit: CHANGES_PENDING, text, json });
        }
        match self.format {
            Format::Table => _ = output::stdout(harmless(&text).as_bytes()),
            Format::Json => output::stderr(harmless(&text).as_bytes()),
        }
        if !given.yes {
            confirm()?;
        }
        wanted.begin(self.cluster)?;
        self.continue_rotating_all(given, &wanted)
    }

    /// Does the steps of `keys rotate --all` that are not done yet.
    pub(crate) fn continue_rotating_all(
        self,
        given: Invocation<'_>,
        wanted: &Replacement,
    ) -> Result<Reply, Failure> {
        let cluster = self.cluster;
        let manager = KeyManager::of(cluster).leaving_out(self.left_out)?;
        // The steps that are not rotations of their own only have a delivery left to resume.
        let step = Operation::ResumeKeys(Goal::Done);
        // Finish the rotation in which an earlier command was interrupted.
        self.run_journaled(&step, |keys, on_step| keys.resume(Goal::Done, false, on_step))?;

        for node in manager.nodes_to_replace(wanted)? {
            self.rotate_node(&node)?;
        }
        for name in manager.sidecars_to_replace(wanted) {
            self.run_journaled(&step, |keys, on_step| keys.retire_sidecar(wanted, name, on_step))?;
            let options = DeployOptions { limit: Some(name.clone()), ..Default::default() };
            deploy(cluster, Invocation { yes: true, ..given }, options)?;
        }
        if wanted.includes_ca(cluster, CaRole::Root)? {
            self.rotate(CaRole::Root, Goal::Done)?;
        }
        self.run(&step, |keys, on_step| keys.revoke_remaining(wanted, on_step))?;
        for role in CAS {
            if wanted.includes_ca(cluster, role)? {
                self.rotate(role, Goal::Done)?;
            }
        }

        let epoch = cluster.existing_keys()?.trust_bundle().epoch;
        let text = format!(
            "done: all keys are replaced (trust bundle {epoch})\n{}next: back up the keys \
             directory, and replace its other copies\n",
            self.users_to_let_in(wanted)?
        );
        wanted.finish(cluster)?;
        let json = json!({"ok": true, "epoch": epoch, "holders": names(wanted)});
        Ok(Reply { exit: exit::DONE, text, json })
    }

    /// Lists the users who lose access, and how each gets it back.
    fn users_to_let_in(self, wanted: &Replacement) -> Result<String, Failure> {
        let keys = self.cluster.existing_keys()?;
        let holders = KeyManager::of(self.cluster).holders(&keys, CaRole::Host)?;
        let users = wanted.describe_users() + &holders.without_certificate().describe(self.cluster);
        Ok(match users.is_empty() {
            true => users,
            false => format!("these users have no access until they get new files:\n{users}"),
        })
    }
}

fn names(wanted: &Replacement) -> Vec<&str> {
    wanted.users.iter().map(|user| user.name.as_str()).collect()
}
