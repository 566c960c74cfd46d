//! Executes the controller's requests on a sidecar's host: inspecting, installing, starting and
//! removing the sidecar.
//!
//! A response must never contain a private key, a password or the sidecar's access token.

use super::call::{Files, Setup, SidecarCall, SidecarState, Task};
use super::paths::{ACCOUNT, CERTIFICATE, KEY, KNOWN_HOSTS, OWNER, SSH_CONFIG, SidecarPaths};
use super::report::Report;
use super::{client_cas, copies, lifecycle, paths};
use crate::host::agent::inspect::log_tail;
use crate::host::agent::local::context;
use crate::host::agent::{installed, service};
use crate::host::executable::{compare, describe, sha256};
use crate::host::found::FileState;
use crate::host::remove::remove_known;
use crate::host::service::Service;
use crate::host::wait::poll_until;
use crate::host::{system, unless_missing};
use paxos_ssh_interface::transport::pki::certify::{self, Certificate};
use paxos_ssh_interface::transport::pki::no_follow::Confined;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::os::unix::fs::{PermissionsExt, lchown};
use std::time::Duration;
use std::{fs, io};

/// How long to wait for a sidecar to connect to a node or to load new keys. A sidecar checks its
/// key files every two seconds, and waits up to five seconds for each node.
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The files that the controller sends, in the order in which they are written. The certificate is
/// last, so once a sidecar reports the new certificate, it has also loaded the other files.
const SENT: [&str; 3] = [SSH_CONFIG, KNOWN_HOSTS, CERTIFICATE];

pub(crate) fn execute(
    SidecarCall { paths, owners, action }: &SidecarCall,
) -> Result<SidecarState, Failure> {
    must_be_ours(paths, owners)?;
    match action {
        Task::Look(setup) => Ok(context(paths, "inspect it", inspect(paths, setup.as_ref()))?),
        Task::Prepare { owner } => Ok(context(paths, "generate its key", prepare(paths, owner))?),
        Task::Install { files, reload, refresh } => {
            let before = if *reload { Report::of(paths) } else { None };
            let changed = context(paths, "write its files", install(paths, files))?;
            let copies =
                copies::recorded(paths).and_then(|it| copies::compare(paths, &it, *refresh));
            let copies = context(paths, "copy its files", copies)?;
            let certificate = files.get(CERTIFICATE);
            let expected = Expected {
                // Expect one more reload if a file has changed.
                reloads: before.map(|before| before.reloads + u64::from(changed)),
                certificate: certificate.and_then(|it| Certificate::from_openssh(it.trim()).ok()),
                tls_checksums: if *refresh { copies::checksums(paths) } else { Vec::new() },
            };
            if *reload {
                wait_for_reload(paths, &expected)?;
            }
            Ok(SidecarState { copies, ..SidecarState::default() })
        }
        Task::Start(setup) => restart(paths, Some(setup)),
        Task::Restart => restart(paths, None),
        Task::Stop => {
            lifecycle::stop(paths)?;
            Ok(SidecarState::default())
        }
        Task::Log(lines) => {
            Ok(SidecarState { log: log_tail(paths.into(), *lines)?, ..SidecarState::default() })
        }
        Task::Remove => {
            service::remove_unit(paths.into())?;
            lifecycle::stop_process(paths)?;
            Ok(context(paths, "remove it", remove_files(paths))?)
        }
    }
}

/// Fails if the sidecar's `owner` file exists and matches none of `owners`, which means that the
/// sidecar was installed for another cluster or host.
fn must_be_ours(paths: &SidecarPaths, owners: &[String]) -> Result<(), Failure> {
    let name = &paths.name;
    let path = paths.file(OWNER);
    let owner = context(paths, "inspect it", unless_missing(fs::read_to_string(&path)))?;
    if owner.is_none_or(|owner| owners.contains(&owner)) {
        return Ok(());
    }
    let message = format!(
        "sidecar {name}: {} holds a sidecar that was deployed with other keys or for another host",
        paths.settings_directory().display()
    );
    let hint = format!(
        "remove it with its own inventory and keys; or, to take it over, delete {} on {name} and \
         repeat the command",
        path.display()
    );
    Err(Failure::new(Code::BadSettings, message, hint))
}

fn public_key(paths: &SidecarPaths) -> io::Result<Option<String>> {
    let path = paths.file(KEY);
    if !path.try_exists()? {
        return Ok(None);
    }
    let key = certify::load_private_key(&path).map_err(io::Error::other)?;
    Ok(Some(certify::public_line(key.public_key())))
}

/// Returns the sidecar's state. Given a `setup`, also checks whether the sidecar runs with it.
fn inspect(paths: &SidecarPaths, setup: Option<&Setup>) -> io::Result<SidecarState> {
    let pid = Service::Sidecar(paths).pid();
    let report = pid.and_then(|_| Report::of(paths));
    let mut state =
        SidecarState { pid, report, key: public_key(paths)?, ..lifecycle::read_settings(paths)? };
    state.supports_log = true;
    state.installed_clusters = installed::clusters().into_iter().map(|it| it.name).collect();
    let recorded = copies::recorded(paths)?;
    state.copies = copies::compare(paths, setup.map_or(&recorded, |setup| &setup.copies), false)?;
    state.ca_warnings = client_cas::inspect(&state);

    let read = |name| unless_missing(fs::read_to_string(paths.file(name)));
    for name in SENT {
        state.files.extend(read(name)?.map(|text| (name.to_owned(), text)));
    }
    state.users = read(copies::USERS)?;
    state.sources = Some(recorded.clone());

    let Some(setup) = setup else { return Ok(state) };
    // Compare `setup` with the configuration on disk. A running sidecar has that same
    // configuration, because its settings are replaced only while it is stopped.
    let has_setup = state.settings.as_ref() == Some(&setup.settings)
        && state.users == setup.users
        && state.group() == setup.group.as_deref()
        && recorded == setup.copies
        && state.copies.iter().all(|copy| !copy.differs && copy.fault.is_none())
        && (!setup.needs_token || paths.file(paths::TOKEN).try_exists()?)
        && lifecycle::has_unit(paths, setup)?;
    if let Some(digest) = unless_missing(sha256(&paths.program()))? {
        state.program = Some(hex::encode(digest));
        state.binary = describe(&paths.program());
        // The process may have exited since it was found.
        let runs = unless_missing(compare(&paths.program(), pid, &digest))?;
        state.is_current = has_setup && runs == Some(FileState::Same);
    }
    Ok(state)
}

/// Creates the sidecar's account, directories, `owner` file and key, and returns the public key.
fn prepare(paths: &SidecarPaths, owner: &str) -> io::Result<SidecarState> {
    let mut account = None;
    if paths.is_system_wide() {
        account = Some(system::make_account(ACCOUNT, "/nonexistent")?);
        system::make_public(&paths.settings_directory())?;
        // Make these directories accessible to all users. The binary upload created them, possibly
        // under a restrictive umask set by sudo.
        for directory in paths.program_directory().ancestors().take(2) {
            fs::set_permissions(directory, fs::Permissions::from_mode(0o755))?;
        }
    }
    Confined::open_own(&paths.settings_directory())?.write(OWNER, owner.as_bytes(), 0o644)?;
    let path = paths.file(KEY);
    if !path.try_exists()? {
        let key = certify::new_key(&format!("sidecar on {}", paths.name));
        key.and_then(|key| certify::write_private_key(&path, &key)).map_err(io::Error::other)?;
    }
    if let Some(account) = account {
        lchown(&path, Some(account.user), Some(account.group))?;
    }
    Ok(SidecarState { key: public_key(paths)?, ..SidecarState::default() })
}

/// Writes the files that the controller sent. Returns whether any file in `SENT` changed.
fn install(paths: &SidecarPaths, files: &Files) -> io::Result<bool> {
    // A request that only refreshes the TLS and password files has no files. Do not open the
    // directory then, because it may have been deleted.
    if files.is_empty() {
        return Ok(false);
    }
    let directory = Confined::open_own(&paths.settings_directory())?;
    if let Some(users) = files.get(copies::USERS) {
        copies::write(paths, copies::USERS, users.as_bytes())?;
    }
    let mut changed = false;
    for (name, text) in SENT.iter().filter_map(|name| Some((name, files.get(*name)?))) {
        if directory.read_optional(name)?.as_deref() != Some(text.as_bytes()) {
            directory.write(name, text.as_bytes(), 0o644)?;
            changed = true;
        }
    }
    Ok(changed)
}

fn not_working(paths: &SidecarPaths, what: &str) -> Failure {
    let message = format!("sidecar {}: {what}", paths.name);
    Failure::new(Code::Internal, message, lifecycle::log_hint(paths))
}

/// The values that a sidecar's status report should show once it has loaded the installed files.
struct Expected {
    /// The sidecar counts how often it has reloaded its keys. This is the value that the counter
    /// must reach, or `None` if the counter could not be read before the installation.
    reloads: Option<u64>,
    certificate: Option<Certificate>,
    tls_checksums: Vec<(&'static str, i64)>,
}

impl Expected {
    /// Compares `report` with the expected values. Returns a description of the first mismatch, or
    /// `None` if the sidecar is up to date.
    fn missing_in(&self, report: Option<Report>) -> Option<String> {
        let Some(report) = report else {
            let why = "it is running but does not respond, so it may still use old certificates";
            let has_certificates = self.certificate.is_some() || !self.tls_checksums.is_empty();
            return has_certificates.then(|| why.to_owned());
        };
        if report.refuses_keys
            || self.reloads.is_some_and(|expected| report.reloads < expected)
            || self.certificate.as_ref().is_some_and(|certificate| !report.uses(certificate))
        {
            return Some("it has received new keys, but still uses the old ones".to_owned());
        }
        self.tls_checksums.iter().find_map(|(name, installed)| {
            let differs = report.tls_checksums.get(*name)? != installed;
            differs.then(|| format!("it has a new {name}, but still serves the old one"))
        })
    }
}

/// Waits until the sidecar has loaded the installed files. Returns immediately if the sidecar is
/// stopped, because it will load the files when it starts.
fn wait_for_reload(paths: &SidecarPaths, expected: &Expected) -> Result<(), Failure> {
    if expected.reloads.is_none() && Service::Sidecar(paths).pid().is_none() {
        return Ok(());
    }
    let mut missing = None;
    poll_until(WAIT_TIMEOUT, POLL_INTERVAL, || {
        missing = expected.missing_in(Report::of(paths));
        Ok::<_, Failure>(missing.is_none().then_some(()))
    })?;
    missing.map_or(Ok(()), |what| Err(not_working(paths, &what)))
}

/// Restarts the sidecar and waits until it has connected to a node. It does not wait for a quorum,
/// because a cluster outage does not mean that the sidecar was installed incorrectly.
fn restart(paths: &SidecarPaths, setup: Option<&Setup>) -> Result<SidecarState, Failure> {
    lifecycle::restart(paths, setup)?;
    let mut trouble = None;
    let poll = || match Report::of(paths) {
        Some(report) => {
            trouble = report.trouble;
            Ok(report.is_connected.then(SidecarState::default))
        }
        None if Service::Sidecar(paths).pid().is_none() => {
            Err(not_working(paths, "it exited right after starting"))
        }
        None => Ok(None),
    };
    poll_until(WAIT_TIMEOUT, POLL_INTERVAL, poll)?.ok_or_else(|| {
        let why = trouble.as_deref().unwrap_or("it does not respond");
        not_working(paths, &format!("it could not reach any node within {WAIT_TIMEOUT:?}: {why}"))
    })
}

fn remove_files(paths: &SidecarPaths) -> io::Result<SidecarState> {
    let mut directories = vec![
        paths.run_directory(),
        paths.state_directory(),
        paths.settings_directory(),
        paths.program_directory(),
    ];
    directories.dedup();
    let mut left = Vec::new();
    let copies = Vec::from_iter(copies::names());
    let names: Vec<&str> = copies.iter().map(String::as_str).chain(paths::ALL).collect();
    for directory in &directories {
        let others = remove_known(Confined::open(directory), &names)?;
        left.extend(others.iter().map(|path| path.display().to_string()));
        let _not_empty = directory.parent().map(fs::remove_dir);
    }
    lifecycle::update_command(paths);
    Ok(SidecarState { left, ..SidecarState::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_group_is_read_from_the_settings() {
        let folder = tempfile::tempdir().unwrap();
        let directory = folder.path().join("sidecar");
        fs::create_dir(&directory).unwrap();
        let paths = SidecarPaths {
            name: "h".into(),
            cluster: "c".into(),
            directory: Some(directory.clone()),
            supervised: false,
            connection: Default::default(),
        };
        let group = || inspect(&paths, None).unwrap().group().map(str::to_owned);
        let write = |text| fs::write(paths.file(paths::SETTINGS), text).unwrap();
        let setup = Setup { group: Some("web".into()), ..Setup::default() };

        write("# The sockets belong to the group web.\n");
        assert_eq!(group().as_deref(), Some("web"));
        assert!(!inspect(&paths, None).unwrap().changes_group(&setup));

        write("# The sockets belong to the group db.\n");
        assert_eq!(group().as_deref(), Some("db"));
        assert!(inspect(&paths, None).unwrap().changes_group(&setup));
        write("");
        assert_eq!(group(), None);

        // The agent of 0.6.0 also recorded the group in a file.
        fs::write(paths.file(".sidecar.yaml.group"), "{}").unwrap();
        remove_known(Confined::open(&directory), &[paths::SETTINGS]).unwrap();
        assert!(!directory.exists(), "the record was left behind");
    }
}
