//! Writes everything that a client needs into one folder: its private key, its certificate,
//! `known_hosts` and an `ssh_config`.
//!
//! A client may reread these files at any time while it runs, so each file is replaced atomically,
//! by a rename. All new files are written before the first rename, so that a full disk cannot leave
//! a new key with an old certificate. A client that reads between two renames succeeds at its next
//! attempt.
//!
//! Root may write to a folder that belongs to an application, which can change it at any moment. So
//! the folder is opened once, no symlink is followed, and an existing file is not read again
//! between checking its text and writing that text back.

use crate::facts::cluster::Cluster;
use crate::host::unless_missing;
use crate::keys::files::make_directory;
use crate::keys::{ClusterKeys, ConfigFiles, KeysError, own_lines};
use paxos_ssh_interface::files::environment;
use paxos_ssh_interface::transport::pki::certify::{self, IssueError, PrivateKey, PublicKey};
use paxos_ssh_interface::transport::pki::identity::is_person_name;
use paxos_ssh_interface::transport::pki::no_follow::{self, Confined};
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::fs::{self, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::str::FromStr;

/// Begins the line of an ssh_config that records `--files-in`, so that a renewal keeps the paths.
const FILES_IN: &str = "# Keep these files in the folder ";

const PRIVATE: u32 = 0o600;
const PUBLIC: u32 = 0o644;

/// The folder that holds the credentials of a person or an application.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CredentialsFolder {
    pub name: String,
    /// An absolute path.
    pub path: PathBuf,
}

/// Parses `NAME=DIR`.
impl FromStr for CredentialsFolder {
    type Err = String;

    fn from_str(text: &str) -> Result<CredentialsFolder, String> {
        let (name, path) = text.split_once('=').ok_or("expected NAME=DIR, such as app=/srv/app")?;
        CredentialsFolder::new(name, Path::new(path)).map_err(|failure| failure.message)
    }
}

/// Checks that an ssh_config can refer to `folder`, which is on another machine.
pub fn folder_in_config(folder: &str) -> Result<&Path, Failure> {
    let is_plain = |c: char| !c.is_control() && !matches!(c, '"' | '\'' | '\\' | '$' | '%');
    if folder.is_empty() || !folder.chars().all(is_plain) {
        let message = format!("{folder:?} cannot be used as a folder in an ssh_config");
        return Err(Failure::usage(
            message,
            "use a path that contains no quotes, such as '~/paxos'",
        ));
    }
    Ok(Path::new(folder))
}

fn refusal(path: &Path, reason: &str) -> Failure {
    let message = format!("cannot write the credentials, because {} {reason}", path.display());
    Failure::new(Code::BadSettings, message, "give --write-to a new folder for each name")
}

/// Returns the text and the mode of a file in `folder`. A missing file has an empty text.
fn read(folder: &Confined, path: &Path) -> Result<(String, u32), Failure> {
    let found = no_follow::split(path).and_then(|(_, name)| folder.read(name));
    let found = unless_missing(found)
        .map_err(|error| refusal(path, &format!("cannot be read: {error}")))?;
    let (bytes, mode) = found.unwrap_or_default();
    Ok((String::from_utf8_lossy(&bytes).into_owned(), mode))
}

/// The texts of the files that a folder already holds.
#[derive(Default)]
struct Installed {
    known_hosts: String,
    config: String,
    key: String,
}

impl CredentialsFolder {
    pub fn new(name: &str, path: &Path) -> Result<CredentialsFolder, Failure> {
        if !is_person_name(name) {
            return Err(KeysError::from(IssueError::Name(name.to_owned())).into());
        }
        // Most shells do not expand the tilde in `NAME=~/DIR`.
        let path = match (path.strip_prefix("~"), environment::path("HOME")) {
            (Ok(below), Some(home)) => home.join(below),
            _ => path.to_owned(),
        };
        let path = std::path::absolute(&path).map_err(|error| {
            Failure::usage(format!("invalid folder {path:?}: {error}"), "give the path of a folder")
        })?;
        // Drop a trailing slash, with which the kernel would follow a symlink.
        Ok(CredentialsFolder { name: name.to_owned(), path: path.components().collect() })
    }

    pub fn files(&self) -> ConfigFiles {
        ConfigFiles::in_folder(&self.path, &self.name)
    }

    /// Opens the folder if it exists. Fails if it must not hold credentials.
    fn open(&self, keys: &ClusterKeys) -> Result<Option<Confined>, Failure> {
        if self.path.is_symlink() {
            return Err(refusal(&self.path, "is a symbolic link"));
        }
        let folder = unless_missing(Confined::open(&self.path))
            .map_err(KeysError::file("open", &self.path))?;
        let held = folder.as_ref().map_or_else(|| self.path.clone(), Confined::held_path);
        let resolved = fs::canonicalize(&held).unwrap_or_else(|_| self.path.clone());
        if resolved == keys.directory() || resolved == keys.directory().join("people") {
            return Err(refusal(&self.path, "belongs to the keys directory"));
        }
        if fs::metadata(&held).is_ok_and(|found| found.mode() & 0o022 != 0) {
            let failure = refusal(&self.path, "can be written by its group or by all users");
            return Err(failure.with_hint("remove that permission with chmod go-w".to_owned()));
        }
        Ok(folder)
    }

    fn installed(&self, folder: Option<&Confined>) -> Result<Installed, Failure> {
        let Some(folder) = folder else { return Ok(Installed::default()) };
        let files = self.files();
        Ok(Installed {
            known_hosts: read(folder, &files.known_hosts)?.0,
            config: read(folder, &files.config)?.0,
            key: read(folder, &files.key)?.0,
        })
    }

    /// Fails if writing the credentials would overwrite someone else's file, or leave a key that
    /// does not match the certificate. `subject` is the key to be certified, or `None` if that key
    /// has not been generated yet.
    pub fn check(&self, keys: &ClusterKeys, subject: Option<&PublicKey>) -> Result<(), Failure> {
        self.check_installed(keys, subject, &self.installed(self.open(keys)?.as_ref())?)
    }

    fn check_installed(
        &self,
        keys: &ClusterKeys,
        subject: Option<&PublicKey>,
        installed: &Installed,
    ) -> Result<(), Failure> {
        let name = &self.name;
        let files = self.files();
        let cluster = &keys.trust_bundle().cluster;
        if files.key == files.known_hosts || files.key == files.config {
            return Err(refusal(&files.key, "would also be the private key"));
        }
        let our_hosts = format!(" *.{cluster}.paxos ");
        let is_foreign = |line: &str| !line.is_empty() && !line.contains(&our_hosts);
        if installed.known_hosts.lines().any(is_foreign) {
            return Err(refusal(&files.known_hosts, "lists other hosts"));
        }
        let config = &installed.config;
        if !config.is_empty() && !config.contains(&format!("/{name}-cert.pub")) {
            return Err(refusal(&files.config, &format!("is not the ssh_config of {name}")));
        }

        let has_private_key = subject.is_none_or(|key| keys.has_private_key(name, key));
        let text = &installed.key;
        // Accept the key file if it holds the certified key. If `write` can supply that key, also
        // accept an earlier key that was generated for this name. A file that cannot be parsed is
        // accepted only if it is empty or will not be overwritten.
        let is_usable = match PrivateKey::from_openssh(text.trim()) {
            Ok(key) if subject.is_some_and(|it| it.key_data() == key.public_key().key_data()) => {
                true
            }
            Ok(key) => {
                has_private_key
                    && key.comment().as_bytes() == format!("{name}@{cluster}").as_bytes()
            }
            Err(_) => text.is_empty() || !has_private_key,
        };
        if is_usable { Ok(()) } else { Err(refusal(&files.key, "holds another key")) }
    }

    /// Generates the ssh_config. `files_in` is the folder's path on the machine that will use it.
    pub fn ssh_config(
        &self,
        cluster: &Cluster,
        keys: &ClusterKeys,
        files_in: Option<&str>,
    ) -> Result<String, Failure> {
        let installed = self.installed(self.open(keys)?.as_ref())?;
        self.ssh_config_after(&installed.config, cluster, keys, files_in)
    }

    /// Generates the ssh_config that replaces the text `installed`.
    fn ssh_config_after(
        &self,
        installed: &str,
        cluster: &Cluster,
        keys: &ClusterKeys,
        files_in: Option<&str>,
    ) -> Result<String, Failure> {
        let recorded = installed.lines().find_map(|line| line.strip_prefix(FILES_IN));
        let mut targets = cluster.ssh_targets();
        let Some(folder) = files_in.or(recorded) else {
            return Ok(keys.ssh_config(&targets, &self.name, &self.files())?);
        };
        cluster.without_kubectl(&mut targets);
        let files = ConfigFiles::in_folder(folder_in_config(folder)?, &self.name);
        Ok(format!("{FILES_IN}{folder}\n{}", keys.ssh_config(&targets, &self.name, &files)?))
    }

    /// Brings the folder up to date. The private key is written only if it is in the keys
    /// directory. Fails if the certificate is revoked.
    pub fn write(
        &self,
        cluster: &Cluster,
        keys: &ClusterKeys,
        files_in: Option<&str>,
    ) -> Result<(), Failure> {
        let certificate = keys.deliverable_certificate(&self.name)?;
        let subject = PublicKey::from(certificate.public_key().clone());
        if self.open(keys)?.is_none() {
            make_directory(&self.path)?;
        }
        let folder = self.open(keys)?.ok_or_else(|| refusal(&self.path, "was removed"))?;
        let installed = self.installed(Some(&folder))?;
        self.check_installed(keys, Some(&subject), &installed)?;

        let files = self.files();
        let mut wanted = vec![(files.known_hosts, keys.known_hosts()?, PUBLIC)];
        let generated = self.ssh_config_after(&installed.config, cluster, keys, files_in)?;
        let before = Some(installed.config).filter(|text| !text.is_empty());
        let (config, is_edited) = own_lines::updated(before.as_deref(), &generated);
        // Keep a copy of an ssh_config that was edited by hand.
        if let Some(before) = before
            && is_edited
        {
            let copy = format!("{}{}", files.config.display(), own_lines::COPY_SUFFIX);
            wanted.push((copy.into(), before, PUBLIC));
        }
        wanted.push((files.config, config, PUBLIC));

        // Leave a matching key as it is, because its owner may have added a passphrase.
        let key = PrivateKey::from_openssh(installed.key.trim());
        if key.is_ok_and(|key| key.public_key().key_data() == subject.key_data()) {
            wanted.push((files.key, installed.key, PRIVATE));
        } else if let Some(text) = keys.private_key_text(&self.name, &subject)? {
            wanted.push((files.key, text, PRIVATE));
        }
        wanted.push((files.certificate, certify::certificate_line(&certificate), PUBLIC));
        replace(&folder, &wanted)
    }
}

/// Replaces the files that differ, in order. Each entry is a path, its text and its mode.
fn replace(folder: &Confined, wanted: &[(PathBuf, String, u32)]) -> Result<(), Failure> {
    let mut staged = Vec::new();
    for (path, text, mode) in wanted {
        let (old_text, old_mode) = read(folder, path)?;
        let is_exposed = *mode == PRIVATE && old_mode & 0o077 != 0;
        if old_text != *text || is_exposed {
            let file =
                Staged::write(folder, text, *mode).map_err(KeysError::file("write", path))?;
            staged.push((file, path));
        }
    }
    for (file, path) in staged {
        let renamed = no_follow::split(path).and_then(|(_, name)| folder.rename(&file.name, name));
        renamed.map_err(KeysError::file("write", path))?;
    }
    Ok(())
}

/// A temporary file, which is deleted unless it has been renamed.
struct Staged<'a> {
    folder: &'a Confined,
    name: String,
}

impl<'a> Staged<'a> {
    fn write(folder: &'a Confined, text: &str, mode: u32) -> io::Result<Staged<'a>> {
        let name = format!(".new.{:016x}", rand::random::<u64>());
        let mut file = folder.create(&name, PRIVATE)?;
        let staged = Staged { folder, name };
        if mode == PRIVATE && file.metadata()?.mode() & 0o077 != 0 {
            return Err(io::Error::other("this file system lets other users read it"));
        }
        file.set_permissions(Permissions::from_mode(mode))?;
        // An application must still be able to read its key after root has replaced it.
        if rustix::process::geteuid().is_root() {
            let owner = fs::metadata(folder.held_path())?;
            fchown(&file, Some(owner.uid()), Some(owner.gid()))?;
        }
        file.write_all(text.as_bytes())?;
        file.sync_data()?;
        Ok(staged)
    }
}

impl Drop for Staged<'_> {
    fn drop(&mut self) {
        let _ = self.folder.remove(&self.name);
    }
}
