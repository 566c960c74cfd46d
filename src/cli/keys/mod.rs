//! `paxos-ctl keys` issues, lists and revokes keys. `paxos-ctl ssh-config` prints an OpenSSH
//! configuration that uses these keys.
//!
//! The modules `issue`, `revoke`, `rotate`, `rotate_all`, `renew`, `repair` and `diagnose`
//! implement those subcommands.
//! `given_key` reads a public key file supplied by the user, and `passphrase` prompts for the
//! passphrase of a CA.

mod diagnose;
mod given_key;
mod issue;
pub(crate) mod passphrase;
pub(crate) mod renew;
mod repair;
pub(crate) mod revoke;
pub(crate) mod rotate;
mod rotate_all;

use super::exit;
use crate::ctl::audit::resumable;
use crate::ctl::deploy::Invocation;
use crate::ctl::positional::{InventoryArg, NodeArgs};
use crate::ctl::reply::Reply;
use crate::output::warn;
use clap::Subcommand;
use issue::{Issue, issue};
use paxos_ssh_controller::apply::credentials_folder::folder_in_config;
use paxos_ssh_controller::apply::nodes::exclusive::ClusterLock;
use paxos_ssh_controller::apply::rotation::commands::KeyManager;
use paxos_ssh_controller::apply::rotation::delivery::{Delivered, DeliveryState};
use paxos_ssh_controller::apply::rotation::rotate::Goal;
use paxos_ssh_controller::apply::rotation::rotate_all::Replacement;
use paxos_ssh_controller::apply::runs::operation::Operation;
use paxos_ssh_controller::facts::cluster::{Cluster, StepCallback};
use paxos_ssh_controller::keys::issued::{Issued, IssuedState};
use paxos_ssh_controller::keys::{ConfigFiles, OPERATOR};
use paxos_ssh_interface::command::show::report::table;
use paxos_ssh_interface::command::words::request::Format;
use paxos_ssh_interface::transport::pki::rights::Rights;
use paxos_ssh_interface::wire::error::{Code, Failure};
use renew::{PeopleArgs, schedule};
use rotate::{RotationArgs, stage};
use serde_json::{Value, json};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

#[derive(Subcommand)]
pub(super) enum KeysVerb {
    /// Creates the root key, the CAs and the trust bundle, and deploys nothing
    Init {
        #[command(flatten)]
        words: InventoryArg,
    },
    /// Issues a certificate to a person or an application
    ///
    /// A name that has a certificate keeps its key, lifetime and restrictions, unless you specify
    /// others. If the user loses a permission with the new certificate, the command asks for
    /// confirmation, and revokes the user's earlier certificates.
    Issue(Issue),
    /// Lists the certificates of everyone who has access
    List {
        #[command(flatten)]
        words: InventoryArg,
        /// Also lists the certificates that were replaced or revoked
        #[arg(long)]
        all: bool,
    },
    /// Revokes a certificate or a key on every node, and closes its connections
    Revoke {
        /// What to revoke: a person or node name, a certificate's serial or key ID, a key's
        /// fingerprint, or a key or certificate file. Use person:NAME for a name that `keys list`
        /// does not show
        #[arg(value_name = "NAME|SERIAL|KEYFILE")]
        what: String,
        #[command(flatten)]
        words: InventoryArg,
        /// The reason to record in the list of revocations
        #[arg(long, value_name = "TEXT", default_value = "")]
        reason: String,
        /// Takes the host locks from a hung paxos-ctl
        #[arg(long)]
        take_over: bool,
    },
    /// Renews the certificates of the named nodes, or all that expire soon
    ///
    /// Suitable for cron and timers: with --yes it never prompts. Unreachable hosts are skipped,
    /// and reported at the end.
    Renew {
        #[command(flatten)]
        words: NodeArgs,
        #[command(flatten)]
        people: PeopleArgs,
        /// Renews the named users even if their CA has been replaced. Check their keys and
        /// permissions first, because anyone with that CA's key could have chosen them
        #[arg(long)]
        recertify: bool,
        /// Deliver over the hosts' own sshd; always on, kept for compatibility
        #[arg(long)]
        over_host_ssh: bool,
    },
    /// Prints a systemd service and timer that renew certificates every day on this machine
    Schedule {
        #[command(flatten)]
        words: InventoryArg,
        #[command(flatten)]
        people: PeopleArgs,
        /// Writes the units into this directory, such as /etc/systemd/system
        #[arg(long, value_name = "DIR")]
        into: Option<PathBuf>,
        /// Replaces the existing units even if they renew users that are not listed now
        #[arg(long)]
        replace: bool,
    },
    /// Replaces a CA, the key of a node or all keys, or renews all certificates of a kind,
    /// while the cluster runs
    Rotate {
        #[command(flatten)]
        words: InventoryArg,
        #[command(flatten)]
        what: RotationArgs,
        /// Pauses the rotation once all nodes trust the new CA (learned), or once the new CA signs
        /// certificates (switched)
        #[arg(long, value_name = "STAGE", conflicts_with_all = NOT_STAGED, value_parser = stage())]
        until: Option<Goal>,
        /// Does not wait for these nodes, separated by commas, even if that causes an outage
        #[arg(long, value_name = "NODE", value_delimiter = ',')]
        force: Vec<String>,
        /// Shows the steps and the users who will need new files, and changes nothing
        #[arg(long, conflicts_with_all = ["hosts", "peers", "operators"])]
        dry_run: bool,
        /// With --all, uses the *.new files in the keys directory as the new root key and CAs
        #[arg(long, requires = "all")]
        use_new_keys: bool,
    },
    /// Undoes a CA rotation, provided that every node still trusts the old CA
    Rollback {
        #[command(flatten)]
        words: InventoryArg,
        /// Does not wait for these nodes, separated by commas
        #[arg(long, value_name = "NODE", value_delimiter = ',')]
        force: Vec<String>,
    },
    /// Delivers the newest trust bundle and certificates to nodes that lack them, and continues a
    /// rotation
    Resume {
        #[command(flatten)]
        words: InventoryArg,
        /// Does not wait for these nodes, separated by commas, even if that causes an outage
        #[arg(long, value_name = "NODE", value_delimiter = ',')]
        force: Vec<String>,
        /// Takes the host locks from a hung paxos-ctl
        #[arg(long)]
        take_over: bool,
    },
    /// Restores trust with the root key: replaces lost CAs, ends an unfinished rotation, and
    /// certifies the nodes again
    Repair {
        #[command(flatten)]
        words: InventoryArg,
        /// Does not wait for these nodes, separated by commas, even if that causes an outage
        #[arg(long, value_name = "NODE", value_delimiter = ',')]
        force: Vec<String>,
    },
    /// Explains why a key or certificate is accepted or refused; exit 3 if refused
    Diagnose {
        /// A private key (with its certificate, if there is one next to it), a public key or a
        /// certificate
        #[arg(value_name = "KEYFILE")]
        file: PathBuf,
        #[command(flatten)]
        words: InventoryArg,
        /// Assumes that the client connects from this address
        #[arg(long, value_name = "ADDRESS")]
        from: Option<IpAddr>,
    },
}

/// The `keys rotate` options that conflict with `--until`. They select rotations that have no
/// intermediate stage at which `--until` could pause.
const NOT_STAGED: [&str; 5] = ["node", "hosts", "peers", "operators", "all"];

impl KeysVerb {
    pub(super) fn positional(&self) -> &[String] {
        match self {
            KeysVerb::Renew { words, .. } => &words.words,
            KeysVerb::Init { words }
            | KeysVerb::Issue(Issue { words, .. })
            | KeysVerb::List { words, .. }
            | KeysVerb::Revoke { words, .. }
            | KeysVerb::Schedule { words, .. }
            | KeysVerb::Rotate { words, .. }
            | KeysVerb::Rollback { words, .. }
            | KeysVerb::Resume { words, .. }
            | KeysVerb::Repair { words, .. }
            | KeysVerb::Diagnose { words, .. } => &words.words,
        }
    }

    /// Fails if the user omitted the subcommand's first argument, so that the inventory took its
    /// place.
    pub(super) fn check_first_argument(&self) -> Result<(), Failure> {
        let (given, usage) = match self {
            KeysVerb::Issue(it) => {
                (Path::new(&it.name), ctl_hint!("use {}", "keys issue NAME --role ROLE"))
            }
            KeysVerb::Revoke { what, .. } => {
                (Path::new(what), ctl_hint!("use {}", "keys revoke NAME"))
            }
            KeysVerb::Diagnose { file, .. } => {
                (file.as_path(), ctl_hint!("use {}", "keys diagnose KEYFILE"))
            }
            _ => return Ok(()),
        };
        if given.extension().is_some_and(|it| it == "yaml" || it == "yml") && given.is_file() {
            let given = shell_words::quote(&given.to_string_lossy()).into_owned();
            let message = format!("an argument is missing before the inventory {given}");
            return Err(Failure::usage(message, format!("{usage} {given}")));
        }
        Ok(())
    }

    /// Returns whether the subcommand accepts node names as positional arguments.
    pub(super) fn takes_names(&self) -> bool {
        matches!(self, KeysVerb::Renew { .. })
    }
}

/// Generates the ssh_config for `person`, who is the operator or another certificate holder. With
/// `has_own_key`, the file names no key, so that `ssh` offers the user's default keys. `files_in`
/// is the folder that will hold the key files on that person's machine.
pub(super) fn ssh_config(
    cluster: &Cluster,
    person: &str,
    has_own_key: bool,
    files_in: Option<&str>,
) -> Result<Reply, Failure> {
    let keys = cluster.existing_keys()?;
    if person != OPERATOR && !is_known_user(cluster, person)? {
        let message =
            format!("no certificate for {person:?} found in {}", keys.directory().display());
        let hint = ctl_hint!("issue one: {}", "keys issue NAME --role ROLE");
        return Err(Failure::new(Code::NotFound, message, hint));
    }
    let files = match files_in {
        Some(folder) => ConfigFiles::in_folder(folder_in_config(folder)?, person),
        None => keys.config_files(person),
    };
    let mut targets = cluster.ssh_targets();
    if files_in.is_some() {
        // This configuration is for another machine, such as an application's pod, which may lack
        // kubectl. Connect to the nodes' pods directly instead of tunnelling through kubectl.
        cluster.without_kubectl(&mut targets);
    }
    let text = match has_own_key {
        true => keys.ssh_config_for_own_key(&targets, &files)?,
        false => keys.ssh_config(&targets, person, &files)?,
    };
    let json = json!({"ok": true, "ssh_config": text});
    Ok(Reply { exit: exit::DONE, text, json })
}

/// Returns whether a certificate was issued to `name`. Asks the hosts only if this copy has none.
fn is_known_user(cluster: &Cluster, name: &str) -> Result<bool, Failure> {
    Ok(cluster.existing_keys()?.has_person(name)? || cluster.current_keys()?.0.has_person(name)?)
}

/// The context of a `keys` subcommand. The subcommand records its steps in a journal file, so that
/// it can be resumed after an interruption.
#[derive(Clone, Copy)]
pub(super) struct KeysCommand<'a> {
    pub(super) cluster: &'a Cluster,
    /// The nodes that the command does not wait for (`--force`).
    pub(super) left_out: &'a [String],
    pub(super) format: Format,
}

impl KeysCommand<'_> {
    /// Runs `work` as a journaled operation, and then delivers any changed credentials to the
    /// sidecars.
    pub(super) fn run<T>(
        self,
        operation: &Operation,
        work: impl FnOnce(KeyManager<'_>, StepCallback<'_>) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        self.run_journaled(operation, |manager, on_step| {
            let done = work(manager, on_step)?;
            manager.deliver_to_sidecars(on_step).map(|()| done)
        })
    }

    /// Runs `work` as a journaled operation.
    fn run_journaled<T>(
        self,
        operation: &Operation,
        work: impl FnOnce(KeyManager<'_>, StepCallback<'_>) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        resumable(self.cluster, operation, self.format, |on_step| {
            work(KeyManager::of(self.cluster).leaving_out(self.left_out)?, on_step)
        })
    }
}

/// Runs a `keys` subcommand. `names` holds the node names that were given to `keys renew`.
pub(super) fn keys(
    cluster: &Cluster,
    given: Invocation<'_>,
    verb: &KeysVerb,
    names: &[String],
) -> Result<Reply, Failure> {
    let Invocation { desired, format, yes, .. } = given;
    if !matches!(verb, KeysVerb::Init { .. }) {
        // Fail early if the cluster has no keys, so that no keys or journal are created as a side
        // effect.
        cluster.existing_keys()?;
    }
    let command = KeysCommand { cluster, left_out: &[], format };
    match verb {
        KeysVerb::Init { .. } => init(cluster),
        KeysVerb::Issue(wanted) => issue(cluster, wanted, given),
        KeysVerb::List { all, .. } => list(cluster, *all),
        KeysVerb::Revoke { what, reason, take_over, .. } => {
            command.revoke(what, reason, None, *take_over, &desired.people)
        }
        KeysVerb::Renew { people, recertify, .. } => {
            if *recertify {
                KeyManager::of(cluster).recertify(&people.request(&[]))?;
            }
            command.renew(names, people)
        }
        KeysVerb::Schedule { people, into, replace, .. } => {
            schedule(cluster, people, into.as_deref(), *replace)
        }
        KeysVerb::Rotate { what, force, dry_run, use_new_keys, .. } if what.all => {
            KeysCommand { left_out: force, ..command }.rotate_all(given, *use_new_keys, *dry_run)
        }
        KeysVerb::Rotate { what, until, force, dry_run: true, .. } => {
            KeysCommand { left_out: force, ..command }.dry_run(what, until.unwrap_or(Goal::Done))
        }
        KeysVerb::Rotate { what, until, force, .. } => KeysCommand { left_out: force, ..command }
            .rotate_what(what, until.unwrap_or(Goal::Done)),
        KeysVerb::Rollback { force, .. } => KeysCommand { left_out: force, ..command }.roll_back(),
        KeysVerb::Resume { force, take_over, .. } => {
            let command = KeysCommand { left_out: force, ..command };
            let reply = command.resume(Goal::Done, *take_over)?;
            match Replacement::unfinished(cluster)? {
                Some(wanted) => command.continue_rotating_all(given, &wanted),
                None => Ok(reply),
            }
        }
        KeysVerb::Repair { force, .. } => KeysCommand { left_out: force, ..command }.repair(yes),
        KeysVerb::Diagnose { file, from, .. } => diagnose::diagnose(cluster, desired, file, *from),
    }
}

fn init(cluster: &Cluster) -> Result<Reply, Failure> {
    let name = &cluster.topology.cluster;
    let known = cluster.open_keys()?.is_some();
    let issuer = cluster.open_or_make_keys()?;
    let keys = issuer.keys();
    let directory = keys.directory();
    let made = if known { "already exist" } else { "were created" };
    let text = format!(
        "the keys of cluster {name} {made} in {}\ncluster id {}, trust bundle {}\n",
        directory.display(),
        keys.cluster_id(),
        keys.trust_bundle().epoch
    );
    let json = json!({
        "ok": true,
        "changed": !known,
        "directory": directory,
        "cluster_id": keys.cluster_id().to_string(),
        "epoch": keys.trust_bundle().epoch,
    });
    Ok(Reply { exit: exit::DONE, text, json })
}

pub(super) fn time(time: SystemTime) -> String {
    humantime::format_rfc3339_seconds(time).to_string()
}

fn list(cluster: &Cluster, all: bool) -> Result<Reply, Failure> {
    let (keys, records) = cluster.current_keys()?;
    if let Err(failure) = records.must_be_majority() {
        warn(&[format!("the list may be incomplete: {}", failure.message)]);
    }
    // Give the hosts the certificates that only this copy has. If another command has locked them,
    // leave that to the next command.
    if records.lack_any_of(&keys)?
        && let Ok(_exclusive) = ClusterLock::of_installed(cluster, "keys list", false)
    {
        cluster.write_records(&keys, None)?;
    }
    let now = SystemTime::now();
    let issued = if all { keys.issued()? } else { keys.issued_and_current(now)? };
    let state = |certificate: &Issued| match certificate.state(now) {
        IssuedState::Valid => "valid",
        IssuedState::NotValidYet => "not valid yet",
        IssuedState::Expired => "ran out",
        IssuedState::Revoked => "revoked",
        IssuedState::CaDropped => "CA dropped",
        IssuedState::CaUnknown => "CA unknown",
    };
    let rows = issued.iter().map(|certificate| {
        let id = certificate.key_id.clone();
        let role = certificate.role.name().to_owned();
        let reason = certificate.reason.clone().unwrap_or_default();
        let state = state(certificate).to_owned();
        let rights = match (&certificate.permissions, &certificate.person) {
            (Some(rights), _) => rights.to_string(),
            (None, Some(_)) => "unknown".to_owned(),
            (None, None) => "-".to_owned(),
        };
        [
            certificate.serial.to_string(),
            id,
            role,
            time(certificate.valid_before),
            state,
            rights,
            reason,
        ]
    });
    let header = ["SERIAL", "KEY ID", "CA", "VALID UNTIL", "STATE", "PERMISSIONS", "REASON"];
    let text = table(header, rows);
    let entry = |certificate: &Issued| {
        json!({
            "serial": certificate.serial.to_string(),
            "key_id": certificate.key_id,
            "role": certificate.role.name(),
            "person": certificate.person,
            "key": certificate.key,
            "valid_before": time(certificate.valid_before),
            "state": state(certificate).replace(' ', "_").to_lowercase(),
            "rights": certificate.permissions.as_ref().map(Rights::to_string),
            "revoked": certificate.revoked_by.is_some(),
            "revoked_by": certificate.revoked_by,
            "reason": certificate.reason,
        })
    };
    let json = json!({
        "ok": true,
        "epoch": keys.trust_bundle().epoch,
        "issued": issued.iter().map(entry).collect::<Vec<_>>(),
    });
    Ok(Reply { exit: exit::DONE, text, json })
}

/// Builds a reply from `text` and `json`, adding the key delivery status of each node.
pub(super) fn delivered_reply(mut text: String, mut json: Value, delivered: &[Delivered]) -> Reply {
    let mut nodes = Vec::new();
    let active = delivered.iter().filter(|one| one.reached == DeliveryState::Active);
    let active: Vec<&str> = active.map(|one| one.node.as_str()).collect();
    if !active.is_empty() {
        text.push_str(&format!("the change is in effect on {}\n", active.join(", ")));
    }
    for Delivered { node, reached } in delivered {
        let (word, words) = reached.describe();
        if *reached != DeliveryState::Active {
            text.push_str(&format!("{node}: {words}\n"));
        }
        nodes.push(json!({"name": node, "reached": word}));
    }
    json["nodes"] = nodes.into();
    json["ok"] = true.into();
    Reply { exit: exit::DONE, text, json }
}
