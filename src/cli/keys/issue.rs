//! `paxos-ctl keys issue`: signs a certificate for a person or an application.

use super::{delivered_reply, given_key, time};
use crate::ctl::audit::resumable;
use crate::ctl::deploy::{Invocation, confirm};
use crate::ctl::positional::InventoryArg;
use crate::ctl::reply::Reply;
use crate::exit;
use crate::output::{self, warn};
use clap::Args;
use paxos_ssh_controller::apply::credentials_folder::CredentialsFolder;
use paxos_ssh_controller::apply::nodes::exclusive::ClusterLock;
use paxos_ssh_controller::apply::rotation::commands::KeyManager;
use paxos_ssh_controller::apply::rotation::delivery::Delivered;
use paxos_ssh_controller::apply::runs::operation::Operation;
use paxos_ssh_controller::facts::cluster::Cluster;
use paxos_ssh_controller::facts::record::HostRecords;
use paxos_ssh_controller::keys::files::parse_public;
use paxos_ssh_controller::keys::issued::{RevocationCause, new_request};
use paxos_ssh_controller::keys::narrowing::REASON;
use paxos_ssh_controller::keys::people::{IssuedPerson, new_key_note};
use paxos_ssh_controller::keys::{ClusterKeys, Issuer};
use paxos_ssh_interface::command::show::escape::harmless;
use paxos_ssh_interface::command::words::request::Format;
use paxos_ssh_interface::files::quantity;
use paxos_ssh_interface::transport::pki::bundle::fingerprint;
use paxos_ssh_interface::transport::pki::certify::{self, Certificate, PersonGrant, PublicKey};
use paxos_ssh_interface::transport::pki::rights::Rights;
use paxos_ssh_interface::wire::error::Failure;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// How long the certificate of a new name is valid by default: a working day.
const VALID_DEFAULT: Duration = Duration::from_secs(12 * 3600);

#[derive(Args)]
pub(crate) struct Issue {
    /// The name of the person or application
    pub(super) name: String,
    #[command(flatten)]
    pub(super) words: InventoryArg,
    /// Permissions, separated by commas: admin, write, read, write:app1/, backup, compact
    #[arg(long, value_name = "RIGHTS")]
    role: String,
    /// How long the certificate is valid, such as 8h or 30d [default: as before, or 12h]
    #[arg(long, value_name = "TIME")]
    valid: Option<String>,
    /// Certifies this public key [default: the name's key, or a new key pair]
    #[arg(long, value_name = "FILE")]
    public_key: Option<PathBuf>,
    /// Allows logins only from these addresses, like OpenSSH's source-address
    #[arg(long, value_name = "CIDR")]
    source_address: Option<String>,
    /// Allows only this command, like OpenSSH's force-command
    #[arg(long, value_name = "COMMAND")]
    force_command: Option<String>,
    /// Removes the name's restriction to source addresses
    #[arg(long, conflicts_with = "source_address")]
    no_source_address: bool,
    /// Removes the name's restriction to one command
    #[arg(long, conflicts_with = "force_command")]
    no_force_command: bool,
    /// Issues the certificate even if no majority of the hosts can be reached
    #[arg(long)]
    offline: bool,
    /// Also writes the key, the certificate, known_hosts and an ssh_config into this folder
    #[arg(long, value_name = "DIR")]
    write_to: Option<PathBuf>,
    /// With --write-to, the path that the folder will have on another machine
    #[arg(long, value_name = "FOLDER", requires = "write_to")]
    files_in: Option<String>,
}

impl Issue {
    fn rights(&self) -> Result<Rights, Failure> {
        let rights = self.role.parse::<Rights>().map_err(|error| {
            Failure::usage(error.to_string(), "for example, use --role admin or read,write:app1/")
        })?;
        warn(&rights.warnings());
        Ok(rights)
    }

    /// Returns the grant to sign. A restriction that was not mentioned stays as it was `before`.
    fn grant(&self, rights: Rights, before: Option<&PersonGrant>) -> PersonGrant {
        let mut grant = PersonGrant {
            name: self.name.clone(),
            rights,
            source_addresses: self.source_address.clone(),
            force_command: self.force_command.clone(),
        };
        let Some(before) = before else { return grant };
        if grant.source_addresses.is_none() && !self.no_source_address {
            grant.source_addresses.clone_from(&before.source_addresses);
        }
        if grant.force_command.is_none() && !self.no_force_command {
            grant.force_command.clone_from(&before.force_command);
        }
        grant
    }

    fn lifetime(&self) -> Result<Option<Duration>, Failure> {
        let Some(valid) = &self.valid else { return Ok(None) };
        quantity::duration(valid).map(Some).ok_or_else(|| {
            let message = format!("invalid duration {valid:?}");
            let example = "for example, use --valid 8h or --valid 30d";
            Failure::usage(message, quantity::ambiguity(valid).unwrap_or(example))
        })
    }

    /// Fails unless a majority of the hosts has been reached, or `--offline` was given.
    fn check_majority(&self, records: &HostRecords) -> Result<(), Failure> {
        match records.must_be_majority() {
            Err(failure) if !self.offline => {
                let hint = format!("{}; or add --offline", failure.hint);
                Err(failure.with_hint(hint))
            }
            _ => Ok(()),
        }
    }

    fn given_key(&self) -> Result<Option<PublicKey>, Failure> {
        let Some(path) = &self.public_key else { return Ok(None) };
        Ok(Some(parse_public(path, &given_key::read(path)?)?))
    }

    /// Returns the folder of `--write-to`, after checking that the credentials can be written
    /// there. `subject` is the key to certify. If it is `None`, the key in the keys directory is
    /// certified.
    fn folder(
        &self,
        cluster: &Cluster,
        keys: &ClusterKeys,
        subject: Option<&PublicKey>,
    ) -> Result<Option<CredentialsFolder>, Failure> {
        let Some(path) = &self.write_to else { return Ok(None) };
        let folder = CredentialsFolder::new(&self.name, path)?;
        folder.check(keys, subject.or(keys.generated_key(&self.name).as_ref()))?;
        // Only check that an ssh_config can be generated. The text is not needed yet.
        folder.ssh_config(cluster, keys, self.files_in.as_deref())?;
        Ok(Some(folder))
    }
}

/// Runs `keys issue`.
///
/// A *name* identifies a person or an application. If an earlier certificate for the same name
/// allows more than the new one, the command *narrows* the name's permissions: it also revokes the
/// earlier certificates, and delivers that revocation to the nodes.
pub(super) fn issue(
    cluster: &Cluster,
    wanted: &Issue,
    given: Invocation<'_>,
) -> Result<Reply, Failure> {
    let name = &wanted.name;
    let rights = wanted.rights()?;
    let lifetime = wanted.lifetime()?;
    let given_key = wanted.given_key()?;

    let (mut issuer, report) = KeyManager::of(cluster).issuer_for(&[name.as_str()])?;
    wanted.check_majority(&report.records)?;
    // Whatever the operator has not mentioned stays as the name has it.
    let before = issuer.keys().terms_of(name)?;
    let grant = wanted.grant(rights, before.as_ref().map(|it| &it.grant));
    let lifetime = lifetime.or(before.as_ref().map(|it| it.lifetime)).unwrap_or(VALID_DEFAULT);
    // The key to certify. `None` stands for the key that this keys directory generates.
    let kept_key = before.and_then(|it| it.key);
    let subject = given_key.or(kept_key.filter(|key| !issuer.keys().has_private_key(name, key)));
    // `wider` is an earlier certificate that allows more than `grant`, if there is one.
    let wider = issuer.keys().narrowed_by(&grant)?;
    let folder = wanted.folder(cluster, issuer.keys(), subject.as_ref())?;

    // `request` identifies this command, so that a resumed run finds the revocation that it signed.
    let request = new_request();
    let undelivered = issuer.keys().undelivered_narrowing(name, &report.bundles)?;
    let must_deliver = wider.is_some() || undelivered.is_some();
    if let Some(wider) = &wider {
        confirm_narrowing(&issuer, name, wider, subject.as_ref(), given.yes)?;
    }
    issuer.prepare_to_issue()?;
    let _exclusive = ClusterLock::of_installed(cluster, "keys issue", false)?;
    if wider.is_some() {
        issuer.merge()?;
    } else if let Some(revocation) = undelivered {
        // An earlier `keys issue` signed a revocation, but failed or was interrupted before every
        // host had it. This command completes the delivery.
        issuer.resume_narrowing(revocation, &request)?;
    }

    // Write the ssh_config before signing the certificate. Writing fails if a path cannot be
    // expressed in ssh_config syntax, and no certificate should be issued in that case.
    let kept_key = if wanted.public_key.is_none() { subject.as_ref() } else { None };
    let private = match kept_key {
        Some(_) => issuer.key_outside(name)?,
        None => wanted.public_key.as_deref().and_then(private_half),
    };
    let (ssh_config, edited) =
        issuer.write_ssh_config_of(name, private.as_deref(), &cluster.ssh_targets())?;
    let mut warnings = Vec::from_iter(edited);
    if subject.is_none() && issuer.keys().must_replace_key(name, &cluster.plain_keys) {
        warnings.push(new_key_note(name));
    }
    if let (Some(key), None) = (kept_key, &private) {
        warnings.push(format!(
            "{name} keeps the key {}, whose private half is not in this keys directory",
            fingerprint(key)
        ));
    }
    let public_key_line = subject.as_ref().map(certify::public_line);
    let issued = match wider {
        Some(_) => {
            issuer.issue_narrower(&grant, lifetime, public_key_line.as_deref(), Some(&request))?
        }
        None => issuer.issue(&grant, lifetime, public_key_line.as_deref(), SystemTime::now())?,
    };

    // The certificate is recorded before it leaves the keys directory, and the holder gets it
    // before the old one stops working. Neither step may hold up the revocation by failing.
    let recorded = cluster.write_records(issuer.keys(), Some(name));
    let written = recorded.clone().and_then(|records| {
        wanted.check_majority(&records)?;
        let files_in = wanted.files_in.as_deref();
        folder.iter().try_for_each(|it| it.write(cluster, issuer.keys(), files_in))
    });
    let delivered = must_deliver
        .then(|| deliver_revocation(cluster, &mut issuer, name, &request, given.format));
    if wanted.offline
        && let Err(Failure { message, .. }) = recorded.and_then(|it| it.must_be_majority())
    {
        warnings.push(format!(
            "{message}. The nodes may refuse the new certificate, or accept an earlier one with \
             more permissions. The next command with this keys directory records it"
        ));
    }
    if issuer.keys().needs_merge {
        warnings.push(ctl_hint!(
            "this keys directory and the hosts have different revocations or CAs; merge them: {}",
            "keys resume"
        ));
    }
    warn(&warnings);

    // The certificate exists even if delivering or writing has failed, so the error mentions it.
    let mention_certificate = |failure: Failure| {
        let message = format!("issued {}, but {}", issued.key_id, failure.message);
        failure.with_message(message)
    };
    let delivered = delivered.transpose().map_err(mention_certificate)?;
    written.map_err(mention_certificate)?;
    let output = Output { issued, ssh_config, private, folder, delivered, warnings };
    Ok(output.reply(cluster, wanted))
}

/// Checks that the root key is available to revoke the earlier certificates of `name`. Then asks
/// the operator for confirmation, unless `is_confirmed` (`--yes`) is set. The question shows
/// `wider`, an earlier certificate that allows more than the new one.
fn confirm_narrowing(
    issuer: &Issuer,
    name: &str,
    wider: &Certificate,
    subject: Option<&PublicKey>,
    is_confirmed: bool,
) -> Result<(), Failure> {
    issuer.prepare_to_narrow(name)?;
    if !is_confirmed {
        let before = issuer.keys().grant_of(wider).map(|it| it.rights).unwrap_or_default();
        let key = subject.map_or_else(|| "in this keys directory".to_owned(), fingerprint);
        let question = format!(
            "the new certificate allows less than {} (permissions: {before}), so every earlier \
             certificate of {name} will be revoked\nthe new certificate is for the key {key}\n",
            wider.key_id()
        );
        output::stderr(harmless(&question).as_bytes());
        confirm()?;
    }
    Ok(())
}

/// Delivers the revocation that was signed for `request`. The journal records this as a run of
/// `keys revoke`. Resuming that run finds the signed revocation, and only delivers it.
fn deliver_revocation(
    cluster: &Cluster,
    issuer: &mut Issuer,
    name: &str,
    request: &str,
    format: Format,
) -> Result<Vec<Delivered>, Failure> {
    let operation = Operation::Revoke {
        target: format!("person:{name}"),
        reason: REASON.to_owned(),
        request: request.to_owned(),
    };
    let cause = RevocationCause::of_request(REASON, Some(request));
    resumable(cluster, &operation, format, |on_step| {
        KeyManager::of(cluster).deliver_narrowing(issuer, name, cause, on_step)
    })
}

/// What `keys issue` reports.
struct Output {
    issued: IssuedPerson,
    /// The ssh_config in the keys directory.
    ssh_config: PathBuf,
    /// The private key next to the file of `--public-key`.
    private: Option<PathBuf>,
    folder: Option<CredentialsFolder>,
    /// The nodes that got the revocation, if the name was narrowed.
    delivered: Option<Vec<Delivered>>,
    warnings: Vec<String>,
}

impl Output {
    fn reply(self, cluster: &Cluster, wanted: &Issue) -> Reply {
        let Output { issued, ssh_config, private, folder, delivered, warnings } = self;
        let until = time(issued.valid_before);
        let mut text = format!("issued {} until {until}\n", issued.key_id);
        // An ssh_config that works on this machine.
        let mut usable = None;
        if let Some(folder) = &folder {
            let files = folder.files();
            text.push_str(&format!("wrote the credentials to {}\n", folder.path.display()));
            if !files.key.exists() {
                text.push_str(&format!("add the private key to it as the file {}\n", folder.name));
            } else if wanted.files_in.is_none() {
                usable = Some(files.config);
            }
        } else {
            text.push_str(&format!("certificate {}\n", issued.certificate.display()));
            text.extend(issued.key.iter().map(|key| format!("key {}\n", key.display())));
            text.push_str(&format!("ssh_config {}\n", ssh_config.display()));
            if issued.key.is_some() || private.is_some() {
                usable = Some(ssh_config.clone());
            }
        }
        let json = json!({
            "ok": true,
            "key_id": issued.key_id,
            "serial": issued.serial.to_string(),
            "certificate": issued.certificate,
            "key": issued.key,
            "ssh_config": ssh_config,
            "folder": folder.map(|it| it.path),
            "narrowed": delivered.is_some(),
            "valid_before": until,
            "warnings": warnings,
        });
        let mut reply = match delivered {
            Some(delivered) => {
                text.push_str(&format!("revoked the earlier certificates of {}\n", wanted.name));
                delivered_reply(text, json, &delivered)
            }
            None => Reply { exit: exit::DONE, text, json },
        };
        if let (Some(config), Some(node)) = (usable, cluster.topology.nodes.first()) {
            let file = shell_words::quote(&config.to_string_lossy()).into_owned();
            let command = format!("ssh -F {file} {} paxos status", node.name);
            reply.text.push_str(&format!("\ntry next:\n  {command}\n"));
        }
        reply
    }
}

/// Returns the private key next to a `.pub` file, if the key exists and its path can be written in
/// an ssh_config.
fn private_half(public: &Path) -> Option<PathBuf> {
    let is_public = public.extension().is_some_and(|extension| extension == "pub");
    let private = std::fs::canonicalize(public.with_extension("")).ok()?;
    let text = private.to_str()?;
    // If an ssh_config cannot represent the path, the user has to add the key manually.
    let is_writable = !text.contains("${") && !text.contains(char::is_control);
    (is_public && is_writable && private.is_file()).then_some(private)
}
