//! `paxos-ctl keys renew` and `paxos-ctl keys schedule`: renew certificates now, or every day.

use super::{KeysCommand, delivered_reply, is_known_user, time};
use crate::backups::schedules::{existing, value};
use crate::ctl::reply::Reply;
use crate::{exit, output};
use clap::Args;
use paxos_ssh_controller::apply::credentials_folder::CredentialsFolder;
use paxos_ssh_controller::apply::kubernetes::ApplicationSecret;
use paxos_ssh_controller::apply::rotation::renewal::{Renewal, RenewalRequest};
use paxos_ssh_controller::apply::rotation::schedule::{UNIT_DIRECTORY, Unit, install, units_of};
use paxos_ssh_controller::apply::runs::operation::Operation;
use paxos_ssh_controller::facts::cluster::Cluster;
use paxos_ssh_controller::keys::KeysError;
use paxos_ssh_interface::command::show::escape::harmless;
use paxos_ssh_interface::command::words::request::Format;
use paxos_ssh_interface::wire::error::{Code, Failure};
use serde_json::json;
use std::path::{Path, PathBuf};

/// The people and applications whose certificates are renewed together with those of the nodes.
#[derive(Args, Clone, Default)]
pub(crate) struct PeopleArgs {
    /// Also renews the certificate of this person or application, if it expires soon
    #[arg(long = "person", value_name = "NAME,…", value_delimiter = ',')]
    people: Vec<String>,
    /// Also renews the certificate of this application, if it expires soon, and writes its
    /// credentials to this Kubernetes Secret
    #[arg(long = "secret", value_name = "APPLICATION=[NAMESPACE/]SECRET,…", value_delimiter = ',')]
    secrets: Vec<ApplicationSecret>,
    /// Also renews the certificate of this person or application, if it expires soon, and writes
    /// its key, certificate, known_hosts and ssh_config into this folder
    #[arg(long = "write-to", value_name = "NAME=DIR,…", value_delimiter = ',')]
    folders: Vec<CredentialsFolder>,
    /// With --write-to, the path that each folder will have on another machine [default: the one
    /// that was last given for the folder]
    #[arg(long, value_name = "FOLDER", requires = "folders")]
    files_in: Option<String>,
}

/// The flags of [`PeopleArgs`] as they are written on the command line, as in `--person=alice`. A
/// renewal saves its command-line arguments in a journal file, so that it can be resumed after an
/// interruption.
const PERSON: &str = "--person=";
const SECRET: &str = "--secret=";
const WRITE_TO: &str = "--write-to=";
const FILES_IN: &str = "--files-in=";

impl PeopleArgs {
    /// Converts these options back into command-line arguments, for a journal or a systemd unit.
    fn args(&self) -> Vec<String> {
        let people = self.people.iter().map(|name| format!("{PERSON}{name}"));
        let secrets = self.secrets.iter().map(|secret| format!("{SECRET}{secret}"));
        let folders =
            self.folders.iter().map(|it| format!("{WRITE_TO}{}={}", it.name, it.path.display()));
        let files_in = self.files_in.iter().map(|folder| format!("{FILES_IN}{folder}"));
        people.chain(secrets).chain(folders).chain(files_in).collect()
    }

    pub(super) fn request(&self, nodes: &[String]) -> RenewalRequest {
        let PeopleArgs { people, secrets, folders, files_in } = self.clone();
        RenewalRequest { nodes: nodes.to_vec(), people, secrets, folders, files_in }
    }

    /// Parses the arguments recorded in a journal into node names and flags.
    fn split(args: &[String]) -> (Vec<String>, PeopleArgs) {
        let mut nodes = Vec::new();
        let mut given = PeopleArgs::default();
        for word in args {
            if let Some(name) = word.strip_prefix(PERSON) {
                given.people.push(name.to_owned());
            } else if let Some(secret) = word.strip_prefix(SECRET) {
                given.secrets.extend(secret.parse().ok());
            } else if let Some(folder) = word.strip_prefix(WRITE_TO) {
                given.folders.extend(folder.parse().ok());
            } else if let Some(folder) = word.strip_prefix(FILES_IN) {
                given.files_in = Some(folder.to_owned());
            } else {
                nodes.push(word.clone());
            }
        }
        (nodes, given)
    }
}

impl KeysCommand<'_> {
    /// Renews the certificates of `nodes`. If `nodes` is empty, renews all certificates that expire
    /// soon.
    pub(super) fn renew(self, nodes: &[String], people: &PeopleArgs) -> Result<Reply, Failure> {
        let keys = self.cluster.existing_keys()?;
        let is_person = |name: &&String| {
            self.cluster.topology.node(name).is_none() && keys.has_person(name).unwrap_or(false)
        };
        if let Some(name) = nodes.iter().find(is_person) {
            let hint = ctl_hint!("use {}", "keys renew --person {name}");
            return Err(Failure::new(
                Code::NotFound,
                format!("{name} is a person, not a node"),
                hint,
            ));
        }
        let wanted = people.request(nodes);
        let args = [nodes, &people.args()].concat();
        let mut renewal = None;
        // If any certificate could not be renewed, the journal records the run as failed.
        let ran = self.run(&Operation::Renew(args), |keys, on_step| {
            let renewal = renewal.insert(keys.renew(&wanted, on_step)?);
            renewal.failure().map_or(Ok(()), Err)
        });
        match (renewal, ran) {
            (Some(renewal), Ok(())) => Ok(reply(&renewal)),
            (Some(renewal), Err(failure)) => self.partial_reply(&renewal, failure),
            (None, ran) => Err(ran.expect_err("only a failed run has no result")),
        }
    }

    /// Like [`KeysCommand::renew`], but takes the arguments from the journal of an interrupted run.
    pub(crate) fn renew_again(self, args: &[String]) -> Result<Reply, Failure> {
        let (nodes, people) = PeopleArgs::split(args);
        self.renew(&nodes, &people)
    }

    /// Reports a renewal in which some certificates could not be renewed. With JSON output, one
    /// object holds both the list of renewed certificates and the error. With text output, the list
    /// goes to standard output and the error goes to standard error.
    fn partial_reply(self, renewal: &Renewal, failure: Failure) -> Result<Reply, Failure> {
        let mut reply = reply(renewal);
        if self.format == Format::Table {
            output::stdout(harmless(&reply.text).as_bytes());
            return Err(failure);
        }
        reply.exit = failure.code.exit();
        reply.json["ok"] = false.into();
        reply.json["error"] = json!(failure);
        Ok(reply)
    }
}

/// Renews the certificates that expire soon, and writes each application's credentials to its
/// Kubernetes Secret.
pub(crate) fn renew_into(
    cluster: &Cluster,
    secrets: Vec<ApplicationSecret>,
    format: Format,
) -> Result<Reply, Failure> {
    let people = PeopleArgs { secrets, ..PeopleArgs::default() };
    KeysCommand { cluster, left_out: &[], format }.renew(&[], &people)
}

fn reply(renewal: &Renewal) -> Reply {
    let next_due = renewal.next_due.map(time);
    let mut text = if !renewal.renewed.is_empty() {
        format!("renewed the certificates of {}\n", renewal.renewed.join(", "))
    } else if renewal.missed.is_empty() {
        "no certificate is due for renewal\n".to_owned()
    } else {
        String::new()
    };
    if renewal.missed.is_empty()
        && let Some(next_due) = &next_due
    {
        text.push_str(&format!("the next one is due on {next_due}\n"));
    }
    let missed = renewal.missed.iter().map(|one| {
        let Failure { code, message, hint, .. } = &one.why;
        json!({"name": one.name, "code": code.name(), "message": message, "hint": hint})
    });
    let missed: Vec<_> = missed.collect();
    let json = json!({"renewed": renewal.renewed, "failed": missed, "next_due": next_due});
    delivered_reply(text, json, &renewal.delivered)
}

/// Prints the systemd units for daily renewal, or writes them into `directory`. Unless
/// `replaces` is set, they must renew everything that the existing units renew.
pub(crate) fn schedule(
    cluster: &Cluster,
    people: &PeopleArgs,
    directory: Option<&Path>,
    replaces: bool,
) -> Result<Reply, Failure> {
    let wanted = people.request(&[]);
    for name in wanted.people() {
        if !is_known_user(cluster, name)? {
            return Err(KeysError::NotIssued(name.to_owned()).into());
        }
    }
    let units = units_of(cluster, &people.args())?;
    let dropped = if replaces { Vec::new() } else { dropped_flags(&units[0], directory) };
    if !dropped.is_empty() {
        let message = format!("the existing {} renews more; nothing was written", units[0].name);
        let hint = format!("keep that by adding {}; or add --replace", shell_words::join(dropped));
        return Err(Failure::usage(message, hint));
    }
    print_or_install(units, directory)
}

/// Returns the flags for users that an existing version of `service` has, and `service` lacks.
fn dropped_flags(service: &Unit, directory: Option<&Path>) -> Vec<String> {
    let flags = |unit: &Unit| {
        let line = value(unit, "ExecStart=").unwrap_or_default();
        let line = line.replace("%%", "%").replace("$$", "$");
        let mut words = shell_words::split(&line).unwrap_or_default();
        words.retain(|word| [PERSON, SECRET, WRITE_TO].iter().any(|flag| word.starts_with(flag)));
        words
    };
    let directories = Vec::from_iter(directory.into_iter().chain([Path::new(UNIT_DIRECTORY)]));
    let old = existing(&directories, &service.name).into_iter().find(|it| it.name == service.name);
    let new = flags(service);
    old.iter().flat_map(flags).filter(|flag| !new.contains(flag)).collect()
}

/// Prints a service and its timer, or writes them into a directory.
pub(crate) fn print_or_install(
    units: [Unit; 2],
    directory: Option<&Path>,
) -> Result<Reply, Failure> {
    let [_, Unit { name: timer, .. }] = &units;
    let text = match directory {
        None => units.iter().map(|unit| format!("# {}\n{}\n", unit.name, unit.text)).collect(),
        Some(directory) => {
            let paths = install(&units, directory)?;
            let lines = paths.iter().map(|path| format!("wrote {}\n", path.display()));
            lines.chain([how_to_start(directory, &paths, timer)]).collect()
        }
    };
    let units = units.iter().map(|unit| json!({"name": unit.name, "text": unit.text}));
    let json = json!({"ok": true, "units": units.collect::<Vec<_>>(), "directory": directory});
    Ok(Reply { exit: exit::DONE, text, json })
}

/// Returns instructions for starting a timer whose unit files are in `directory`.
fn how_to_start(directory: &Path, units: &[PathBuf], timer: &str) -> String {
    let start = format!("start it: sudo systemctl enable --now {timer}\n");
    if directory.canonicalize().as_deref().unwrap_or(directory) == Path::new(UNIT_DIRECTORY) {
        return start;
    }
    let units = shell_words::join(units.iter().map(|path| path.to_string_lossy()));
    format!("install it: sudo cp {units} {UNIT_DIRECTORY}/\n{start}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_are_copied_to_where_systemd_finds_them_before_they_are_enabled() {
        let hint = |directory: &str| {
            let directory = Path::new(directory);
            how_to_start(directory, &["r.service", "r.timer"].map(|n| directory.join(n)), "r.timer")
        };
        let start = "start it: sudo systemctl enable --now r.timer\n";
        assert_eq!(hint("/etc/systemd/system/"), start);
        let copy = "install it: sudo cp 'a b/r.service' 'a b/r.timer' /etc/systemd/system/\n";
        assert_eq!(hint("a b"), format!("{copy}{start}"));
    }

    #[test]
    fn a_journal_keeps_whose_certificates_were_to_be_renewed() {
        let secret = "app=shop/paxos-client";
        let given = PeopleArgs {
            people: vec!["alice".to_owned()],
            secrets: vec![secret.parse().unwrap()],
            folders: vec!["web=/srv/web".parse().unwrap()],
            files_in: Some("~/paxos".to_owned()),
        };
        let args = [vec!["node1".to_owned()], given.args()].concat();
        assert_eq!(args[..3], ["node1", "--person=alice", "--secret=app=shop/paxos-client"]);
        assert_eq!(args[3..], ["--write-to=web=/srv/web", "--files-in=~/paxos"]);
        let (nodes, again) = PeopleArgs::split(&args);
        assert_eq!((nodes, again.args()), (vec!["node1".to_owned()], given.args()));
    }
}
