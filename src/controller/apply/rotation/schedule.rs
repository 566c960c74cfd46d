//! Generates the systemd units that renew a cluster's certificates or back up its data. Each job
//! has a service that runs `paxos-ctl`, and a timer that starts the service.
//!
//! The units are installed on the machine that has the cluster's keys directory. The service runs
//! as the owner of that directory, and uses that user's ssh settings.

use crate::facts::cluster::Cluster;
use crate::host::agent::ownership;
use crate::host::unit::{MARK, quoted};
use crate::keys::KeysError;
use crate::keys::files::write_text;
use paxos_ssh_interface::files::environment;
use paxos_ssh_interface::wire::error::Failure;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Timeout for the service, so that a hung run cannot block the next run. It is long enough to
/// renew the largest cluster even if every host times out.
const RUN_TIMEOUT: Duration = Duration::from_secs(3600);

/// The renewal starts at midnight plus a random delay of at most this length. The delay keeps it
/// from coinciding with other daily jobs and with the renewals of other clusters.
const DELAY_MAX: Duration = Duration::from_secs(6 * 3600);

/// The systemd directory for administrator-installed units.
pub const UNIT_DIRECTORY: &str = "/etc/systemd/system";

/// A unit file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unit {
    /// The file name.
    pub name: String,
    /// The file content.
    pub text: String,
}

/// A scheduled job.
struct Job<'a> {
    /// The job name. Units are called `paxos-{name}-{cluster}{suffix}`.
    name: &'a str,
    /// Distinguishes multiple schedules of the same job.
    suffix: &'a str,
    /// The start of the unit description. The cluster name is appended.
    description: &'a str,
    /// The `OnCalendar` expression; see systemd.time(7).
    calendar: &'a str,
    /// The maximum random delay that is added to each start.
    delay: Duration,
}

const RENEW: Job<'static> = Job {
    name: "renew",
    suffix: "",
    description: "Renew the certificates of",
    calendar: "daily",
    delay: DELAY_MAX,
};

/// Returns a renewal service that runs `program` with the arguments `args` as `user`, and its
/// timer.
pub fn units(cluster: &str, user: &str, program: &Path, args: &[String]) -> [Unit; 2] {
    units_for(&RENEW, cluster, user, program, args)
}

fn units_for(
    job: &Job<'_>,
    cluster: &str,
    user: &str,
    program: &Path,
    args: &[String],
) -> [Unit; 2] {
    let Job { name, suffix, description, calendar, delay } = job;
    let name = format!("paxos-{name}-{cluster}{suffix}");
    let program = quote_arg(&program.to_string_lossy());
    // Escape `$`, because systemd expands variables in arguments (but not in the program path).
    let args: String =
        args.iter().map(|text| format!(" {}", quote_arg(text).replace('$', "$$"))).collect();
    let limit = RUN_TIMEOUT.as_secs();
    let delay = delay.as_secs();
    let head = |kind: &str| {
        format!(
            "{MARK}, which writes it anew. Put your changes into a drop-in:\n\
                 # systemctl edit {name}.{kind}\n\n[Unit]\n"
        )
    };
    let service = format!(
        "{}Description={description} Paxos cluster {cluster}
Wants=network-online.target
After=network-online.target

[Service]
Type=oneshot
User={user}
ExecStart={program}{args}
TimeoutStartSec={limit}
",
        head("service")
    );
    let timer = format!(
        "{}Description={description} Paxos cluster {cluster} on a schedule

[Timer]
OnCalendar={calendar}
RandomizedDelaySec={delay}
# A run that was missed while the machine was off is made up for when it starts.
Persistent=true

[Install]
WantedBy=timers.target
",
        head("timer")
    );
    [
        Unit { name: format!("{name}.service"), text: service },
        Unit { name: format!("{name}.timer"), text: timer },
    ]
}

/// Quotes a command-line argument for systemd if necessary.
fn quote_arg(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./=,:@+".contains(c);
    if text.chars().all(is_plain) { text.to_owned() } else { quoted(text) }
}

/// Returns the cluster's renewal units. `more` holds extra arguments for `keys renew`.
pub fn units_of(cluster: &Cluster, more: &[String]) -> Result<[Unit; 2], Failure> {
    of_cluster(cluster, &RENEW, &["keys", "renew", "--yes"], more)
}

/// Returns the units that run `paxos-ctl backup` with the extra arguments `more` on the schedule
/// `calendar`. `suffix` is appended to the unit names.
pub fn backup_units(
    cluster: &Cluster,
    calendar: &str,
    suffix: &str,
    more: &[String],
) -> Result<[Unit; 2], Failure> {
    let job =
        Job { name: "backup", suffix, description: "Back up", calendar, delay: Duration::ZERO };
    of_cluster(cluster, &job, &["backup"], more)
}

fn of_cluster(
    cluster: &Cluster,
    job: &Job<'_>,
    verb: &[&str],
    more: &[String],
) -> Result<[Unit; 2], Failure> {
    let user = ownership::user_of_directory(&cluster.keys_dir);
    let user = user.unwrap_or_else(ownership::this_user);
    let mut args: Vec<String> = verb.iter().map(|arg| (*arg).to_owned()).collect();
    args.push(format!("--inventory={}", cluster.file.display()));
    args.push(format!("--keys-dir={}", cluster.keys_dir.display()));
    args.extend_from_slice(more);
    let [mut service, timer] =
        units_for(job, &cluster.topology.cluster, &user, &cluster.own_binary, &args);
    if cluster.topology.origin.needs_ansible {
        service.text.push_str(&ansible_settings()?);
    }
    Ok([service, timer])
}

/// Returns the unit lines that let a service find Ansible, its configuration and its vault password
/// in the same way as this process. Only variables that hold paths are copied, because every user
/// can read a unit file.
fn ansible_settings() -> Result<String, Failure> {
    let mut lines = String::new();
    if let Ok(directory) = std::env::current_dir() {
        lines.push_str(&working_directory_line(&directory.to_string_lossy())?);
    }
    for name in
        ["PATH", "ANSIBLE_CONFIG", "ANSIBLE_VAULT_PASSWORD_FILE", "ANSIBLE_VAULT_IDENTITY_LIST"]
    {
        if let Some(value) = environment::text(name) {
            lines.push_str(&format!("Environment={}\n", quoted(&format!("{name}={value}"))));
        }
    }
    Ok(lines)
}

/// Returns the `WorkingDirectory=` line. That setting has no quotes or escapes, so it cannot hold
/// every path.
fn working_directory_line(directory: &str) -> Result<String, Failure> {
    if directory.contains(['\n', '\r']) || directory.ends_with(['\\', ' ', '\t']) {
        let message = format!("a systemd unit cannot have the working directory {directory:?}");
        return Err(Failure::usage(message, "run this command in another directory"));
    }
    // With the `-`, the service also starts after the directory was deleted.
    Ok(format!("WorkingDirectory=-{}\n", directory.replace('%', "%%")))
}

/// Writes units into a directory, and returns their paths.
pub fn install(units: &[Unit], directory: &Path) -> Result<Vec<PathBuf>, KeysError> {
    let write = |unit: &Unit| {
        let path = directory.join(&unit.name);
        write_text(&path, &unit.text).map(|()| path)
    };
    units.iter().map(write).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_path_adds_a_line_to_a_unit_or_removes_one() {
        // A backslash at the end of a line joins it with the next line.
        let line_count = |text: &str| text.replace("\\\n", "").split(['\n', '\r']).count() - 1;
        let lines_with = |path: &str| {
            let [service, _] = units("c", "ana", Path::new(path), &[format!("--keys-dir={path}")]);
            line_count(&service.text)
        };
        for character in (1..128).map(char::from) {
            let path = format!("/srv/{character}User=root{character}");
            assert_eq!(lines_with(&path), lines_with("/srv"), "{character:?}");
            match working_directory_line(&path) {
                Ok(line) => assert_eq!(line_count(&line), 1, "{character:?}"),
                Err(_) => assert!(!character.is_ascii_alphanumeric()),
            }
        }
    }

    #[test]
    fn the_service_runs_the_command_as_it_was_given() {
        let args = ["keys", "renew", "--inventory=/srv/my nodes 100%/$a.yaml"].map(str::to_owned);
        let [service, timer] = units("c", "ana", Path::new("/opt/paxos-ctl"), &args);
        assert_eq!(
            (&*service.name, &*timer.name),
            ("paxos-renew-c.service", "paxos-renew-c.timer")
        );
        for line in [
            r#"ExecStart=/opt/paxos-ctl keys renew "--inventory=/srv/my nodes 100%%/$$a.yaml""#,
            "User=ana",
            "Type=oneshot",
        ] {
            assert!(service.text.lines().any(|found| found == line), "{line}:\n{}", service.text);
        }
        for line in ["Persistent=true", "RandomizedDelaySec=21600", "WantedBy=timers.target"] {
            assert!(timer.text.lines().any(|found| found == line), "{line}:\n{}", timer.text);
        }
    }
}
