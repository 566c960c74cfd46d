//! The system-wide installation, which is used when the controller has root on a host.
//!
//! Nodes run under a dedicated account, versions are installed side by side, and `paxos` is on
//! every user's `PATH`.
//!
//! | path | contents |
//! |---|---|
//! | `/opt/paxos/VERSION-SUM/paxos` | an uploaded binary |
//! | `/opt/paxos/current` | a symlink to the current version, replaced atomically |
//! | `/usr/local/bin/paxos` | a symlink to the current binary; see `agent::command_link` |
//! | `/etc/paxos/CLUSTER.yaml` | the node's settings |
//! | `/etc/paxos/CLUSTER.program` | a symlink that systemd runs; see [`unit`](super::unit) |
//! | `/var/lib/paxos/CLUSTER/` | the data directory, private to the account `paxos` |
//!
//! Old versions are kept until the cluster is destroyed, so a rollback only has to change a
//! symlink.

use super::protocol::Digest;
use super::{Layout, NodePaths, names, unless_missing};
use paxos_ssh_interface::files::environment;
use paxos_ssh_interface::transport::pki::no_follow::{Account, Confined};
use paxos_ssh_interface::wire::local::{ACCOUNTS_ROOT, SOCKET_NAME, accounts_directory};
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The directory that holds the installed versions of the binary.
pub const VERSIONS: &str = "/opt/paxos";

/// The symlink to the directory of the current version.
pub const CURRENT: &str = "/opt/paxos/current";

/// The directory of settings files.
pub const SETTINGS: &str = "/etc/paxos";

/// The default parent of the data directories. An inventory can choose another location.
pub const STATE: &str = "/var/lib/paxos";

/// The account that runs the nodes and owns their files.
pub const ACCOUNT: &str = "paxos";

/// The mode of directories and executables that every user may access, but only the owner may
/// change.
const PUBLIC: u32 = 0o755;

/// The number of checksum digits used to distinguish builds of the same version.
const SUM_CHARS: usize = 12;

/// Field positions in a passwd(5) entry. The first two are the same in a group(5) entry.
const NAME_FIELD: usize = 0;
const ID_FIELD: usize = 2;
const HOME_FIELD: usize = 5;

/// Returns the installation path of the executable with this version and checksum.
pub fn version_path(version: &str, digest: &Digest) -> PathBuf {
    let name = format!("{version}-{}", hex::encode(&digest[..SUM_CHARS / 2]));
    Path::new(VERSIONS).join(name).join("paxos")
}

/// Returns the account that runs the nodes, if it exists.
pub fn account() -> Option<Account> {
    account_named(ACCOUNT)
}

fn account_named(name: &str) -> Option<Account> {
    let number = |flag: &str| -> Option<u32> {
        let output = Command::new("id").args([flag, name]).output().ok()?;
        String::from_utf8_lossy(&output.stdout).trim().parse().ok()
    };
    Some(Account { user: number("-u")?, group: number("-g")? })
}

/// Returns the user name for a UID, or a text such as "number 1001" if the host has no such user.
pub(crate) fn user_name(user: u32) -> String {
    passwd(user, NAME_FIELD).unwrap_or_else(|| format!("number {user}"))
}

/// Returns the home directory of a user.
pub(crate) fn home_of(user: u32) -> Option<PathBuf> {
    passwd(user, HOME_FIELD).map(PathBuf::from)
}

/// Looks up a user or group on behalf of the controller, which sends the query as a request to read
/// a virtual file. For example, the content of `/getent/passwd/ann` is the UID of the user `ann`.
///
/// Returns `None` if `file` starts with neither [`names::NUMBER_OF`] nor [`names::NAME_OF`].
pub(crate) fn look_up(file: &str) -> Option<io::Result<Option<Vec<u8>>>> {
    let parse_query = |prefix, field| Some((file.strip_prefix(prefix)?.split_once('/')?, field));
    let ((database, name), field) = parse_query(names::NUMBER_OF, ID_FIELD)
        .or_else(|| parse_query(names::NAME_OF, NAME_FIELD))?;
    // If the name to resolve is already a numeric ID, return it unchanged. Such an ID is valid even
    // without a passwd or group entry.
    if field == ID_FIELD && name.parse::<u32>().is_ok() {
        return Some(Ok(Some(name.into())));
    }
    Some(Command::new("getent").args([database, "--", name]).output().map(|output| {
        let found = output.stdout.split(|byte| *byte == b':').nth(field);
        found.filter(|found| !found.is_empty()).map(<[u8]>::to_vec)
    }))
}

/// Creates the directory for the Unix socket through which local users connect to the node.
///
/// The directory remains after the node exits, so a client that cannot connect can tell why. If the
/// directory exists, the node is down. If it does not, this socket is not enabled.
pub(crate) fn open_to_accounts(cluster: &str, account: Account) -> io::Result<()> {
    let directory = accounts_directory(cluster);
    make_public(&directory)?;
    std::os::unix::fs::lchown(&directory, Some(account.user), Some(account.group))
}

/// Removes the Unix socket through which local users connect to the node. Also removes the socket's
/// directory if it is then empty.
pub(crate) fn close_to_accounts(cluster: &str) {
    let directory = accounts_directory(cluster);
    let _missing = fs::remove_file(directory.join(SOCKET_NAME));
    let _not_empty = fs::remove_dir(directory).and_then(|()| fs::remove_dir(ACCOUNTS_ROOT));
}

/// Returns one field of a user's passwd(5) entry.
fn passwd(user: u32, field: usize) -> Option<String> {
    let output = Command::new("getent").args(["passwd", &user.to_string()]).output().ok()?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let value = text.lines().next()?.split(':').nth(field)?;
    (!value.is_empty()).then(|| value.to_owned())
}

/// Creates the nodes' account and the shared directories, unless they exist.
///
/// # Errors
/// Fails if the account or a directory cannot be created. If `useradd` failed, the error includes
/// its output.
pub fn prepare(paths: &NodePaths) -> io::Result<Account> {
    make_public(Path::new(SETTINGS))?;
    if let Some(parent) = paths.directory.parent() {
        make_public(parent)?;
    }
    let account = make_account(ACCOUNT, STATE)?;
    for directory in [SETTINGS, STATE] {
        allow_entry(Path::new(directory), account)?;
    }
    Ok(account)
}

/// Creates a directory and its missing parents with mode 0755. The mode is set explicitly, because
/// a restrictive umask would lock out the nodes' account. Existing directories are not changed.
pub(crate) fn make_public(directory: &Path) -> io::Result<()> {
    if directory.is_dir() {
        return Ok(());
    }
    if let Some(above) = directory.parent() {
        make_public(above)?;
    }
    match fs::create_dir(directory) {
        Ok(()) => set_mode(directory, PUBLIC),
        // The deployment of another node may have created the directory concurrently.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        Err(error) => Err(error),
    }
}

/// Ensures that `account` has permission to enter `directory`. A mode that already grants this
/// permission is left unchanged, because the operator may have set that mode deliberately.
fn allow_entry(directory: &Path, account: Account) -> io::Result<()> {
    match unless_missing(fs::metadata(directory))? {
        Some(found) if !mode_allows_entry(&found, Some(account)) => {
            set_mode(directory, found.mode() & 0o777 | PUBLIC)
        }
        _ => Ok(()),
    }
}

/// Returns whether a directory's mode bits let `account` enter it. If `account` is `None`, checks
/// the bits for other users.
pub(crate) fn mode_allows_entry(found: &fs::Metadata, account: Option<Account>) -> bool {
    let bit = match account {
        Some(account) if account.user == found.uid() => 0o100,
        Some(account) if account.group == found.gid() => 0o010,
        _ => 0o001,
    };
    found.mode() & bit != 0
}

fn set_mode(path: &Path, mode: u32) -> io::Result<()> {
    fs::set_permissions(path, fs::Permissions::from_mode(mode))
}

/// Makes an executable below [`VERSIONS`] runnable by every account, regardless of the umask that
/// it was uploaded with.
pub fn open_version(executable: &Path) -> io::Result<()> {
    let version = executable.parent().unwrap_or(executable);
    for path in [Path::new(VERSIONS), version, executable] {
        let mode = fs::metadata(path)?.mode() & 0o777;
        if mode & PUBLIC != PUBLIC {
            set_mode(path, mode | PUBLIC)?;
        }
    }
    Ok(())
}

/// Returns a `useradd` command. Falls back to `/usr/sbin`, which may be missing from `PATH`, for
/// example after `su`.
fn useradd() -> Command {
    const IN_SBIN: &str = "/usr/sbin/useradd";
    let folders = environment::variable("PATH").unwrap_or_default();
    let is_found = std::env::split_paths(&folders).any(|folder| folder.join("useradd").is_file());
    Command::new(if is_found { "useradd" } else { IN_SBIN })
}

/// Returns whether `useradd` is installed.
pub(crate) fn can_make_account() -> bool {
    useradd().arg("--help").output().is_ok()
}

/// Creates a system account with a group of the same name, unless the account exists.
pub(crate) fn make_account(name: &str, home: &str) -> io::Result<Account> {
    if let Some(account) = account_named(name) {
        return Ok(account);
    }
    let mut command = useradd();
    command.args(["--system", "--user-group", "--no-create-home", "--home-dir", home]);
    let output = command.args(["--shell", "/usr/sbin/nologin", name]).output()?;
    account_named(name).ok_or_else(|| {
        let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        io::Error::other(format!("cannot create the account {name}: {stderr}"))
    })
}

/// Creates a directory if necessary and makes `account` its owner. An existing directory must be
/// empty or already belong to `account`.
///
/// # Errors
/// Fails if the directory is in use by another user, is a symlink, or cannot be created.
pub fn take_directory(path: &Path, account: Account) -> io::Result<Confined> {
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    let directory = Confined::open(path)?;
    directory.take(account).map_err(|error| {
        let message = format!("{error}; set paxos_data_dir to a dedicated directory");
        io::Error::new(error.kind(), message)
    })?;
    Ok(directory.owned_by(Some(account)))
}

/// Returns the real path of the current version's executable, after making it accessible to every
/// account.
///
/// # Errors
/// Fails if there is no current version, or if its permissions cannot be set.
pub(crate) fn current() -> io::Result<PathBuf> {
    let executable = fs::canonicalize(Path::new(CURRENT).join("paxos"))?;
    open_version(&executable)?;
    Ok(executable)
}

/// Atomically creates or replaces a symlink.
pub fn replace_link(target: &Path, link: &Path) -> io::Result<()> {
    let mut new = link.as_os_str().to_owned();
    new.push(".new");
    unless_missing(fs::remove_file(&new))?;
    symlink(target, &new)?;
    fs::rename(&new, link)
}

/// Removes the shared binaries and directories if no cluster is installed on this host any more.
/// Returns false, and removes nothing, if a cluster remains.
pub fn remove_shared() -> io::Result<bool> {
    let is_settings = |entry: &fs::DirEntry| {
        entry.path().extension().is_some_and(|extension| extension == "yaml")
    };
    let mut settings = unless_missing(fs::read_dir(SETTINGS))?.into_iter().flatten();
    if settings.any(|entry| entry.is_ok_and(|entry| is_settings(&entry))) {
        return Ok(false);
    }
    for entry in fs::read_dir(VERSIONS).into_iter().flatten().flatten() {
        let version = entry.path();
        if version == Path::new(CURRENT) {
            fs::remove_file(&version)?;
        } else if version.join("paxos").is_file() {
            fs::remove_file(version.join("paxos"))?;
            let _not_empty = fs::remove_dir(&version);
        }
    }
    for directory in [VERSIONS, SETTINGS, STATE] {
        // Keep a directory that still contains other files.
        let _not_empty = fs::remove_dir(directory);
    }
    Ok(true)
}

/// Returns the path of the settings file for this host's node of `cluster`.
pub fn settings_path(cluster: &str) -> PathBuf {
    Path::new(SETTINGS).join(format!("{cluster}.yaml"))
}

/// Returns whether `executable` has the form of an installed version's path, `/opt/paxos/*/paxos`.
pub fn is_version(executable: &Path) -> bool {
    let below = executable.strip_prefix(VERSIONS);
    below.is_ok_and(|rest| rest.components().count() == 2 && rest.ends_with("paxos"))
}

/// Returns the dedicated account that runs nodes in the system-wide layout, or `None` for other
/// layouts.
///
/// # Errors
/// Fails if the layout needs the account but the account does not exist.
pub fn account_of(layout: &Layout) -> io::Result<Option<Account>> {
    if !matches!(layout, Layout::System { .. }) {
        return Ok(None);
    }
    let missing = || io::Error::other(format!("there is no account {ACCOUNT}; deploy again"));
    account().ok_or_else(missing).map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_of_installed_versions_are_recognised() {
        let path = version_path("0.2.0", &[0xab; 32]);
        assert!(
            path.to_string_lossy().ends_with("/0.2.0-abababababab/paxos"),
            "{}",
            path.display()
        );
        assert!(is_version(&path));
        for other in ["/opt/paxos/paxos", "/opt/paxos/1/x/paxos", "/opt/paxos/1/vi", "/bin/paxos"] {
            assert!(!is_version(Path::new(other)), "{other}");
        }
    }

    #[test]
    fn a_directory_of_another_user_is_not_taken_over() {
        let folder = tempfile::tempdir().unwrap();
        let me = fs::metadata(folder.path()).unwrap();
        let account = Account { user: me.uid(), group: me.gid() };
        let other = Account { user: me.uid() + 1, ..account };
        let path = folder.path().join("data");
        take_directory(&path, account).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o700);
        fs::write(path.join("thesis.tex"), "x").unwrap();
        take_directory(&path, account).unwrap();
        assert!(take_directory(&path, other).is_err(), "it contains another user's files");
        let link = folder.path().join("link");
        symlink(&path, &link).unwrap();
        assert!(take_directory(&link, account).is_err(), "symlinks are rejected");
    }

    #[test]
    fn what_every_account_needs_is_open_whatever_the_umask_was() {
        let folder = tempfile::tempdir().unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().mode() & 0o777;
        let made = folder.path().join("a/b");
        make_public(&made).unwrap();
        make_public(&made).unwrap();
        assert_eq!((mode(&made), mode(made.parent().unwrap())), (PUBLIC, PUBLIC));
        let me = fs::metadata(&made).unwrap();
        let other = me.uid() + 1;
        let group = me.gid() + 1;
        for (before, account, after) in [
            (0o750, Account { user: other, group }, 0o755),
            (0o750, Account { user: other, group: me.gid() }, 0o750),
            (0o700, Account { user: other, group: me.gid() }, 0o755),
            (0o711, Account { user: other, group }, 0o711),
        ] {
            set_mode(&made, before).unwrap();
            allow_entry(&made, account).unwrap();
            assert_eq!(mode(&made), after, "{before:o}");
        }
        allow_entry(&folder.path().join("missing"), Account { user: 1, group: 1 }).unwrap();
    }

    #[test]
    fn a_link_replaces_an_older_one() {
        let folder = tempfile::tempdir().unwrap();
        let link = folder.path().join("current");
        for target in ["/a", "/b"] {
            replace_link(Path::new(target), &link).unwrap();
            assert_eq!(fs::read_link(&link).unwrap(), Path::new(target));
        }
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }
}
