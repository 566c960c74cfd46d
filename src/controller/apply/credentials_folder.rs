//! Writes everything that a client needs into one folder: its private key, its certificate,
//! `known_hosts` and an `ssh_config`.
//!
//! Running clients read these files again, so every file is replaced by a rename. All new files are
//! written before the first rename, so that a full disk cannot leave a new key with an old
//! certificate. A client that reads between two renames succeeds at its next attempt.

use crate::facts::cluster::Cluster;
use crate::files::{bounded, environment};
use crate::host::unless_missing;
use crate::keys::files::make_directory;
use crate::keys::{ClusterKeys, ConfigFiles, KeysError, own_lines};
use crate::transport::pki::certify::{self, IssueError, PrivateKey, PublicKey};
use crate::transport::pki::identity::is_person_name;
use crate::wire::error::{Code, Failure};
use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use tempfile::NamedTempFile;

/// Begins the line of an ssh_config that records `--files-in`, so that a renewal keeps the paths.
const FILES_IN: &str = "# Keep these files in the folder ";

const PRIVATE: u32 = 0o600;
const PUBLIC: u32 = 0o644;

/// The folder that holds the credentials of a person or an application.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CredentialsFolder {
    pub(crate) name: String,
    /// An absolute path.
    pub(crate) path: PathBuf,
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
pub(crate) fn folder_in_config(folder: &str) -> Result<&Path, Failure> {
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

/// Returns the text of a file in the folder, or an empty text if the file is missing.
fn read(path: &Path) -> Result<String, Failure> {
    match unless_missing(fs::symlink_metadata(path)).map_err(KeysError::file("access", path))? {
        None => Ok(String::new()),
        Some(found) if !found.is_file() => Err(refusal(path, "is not a regular file")),
        Some(_) => {
            let bytes = bounded::read_text(path).map_err(KeysError::file("read", path))?;
            Ok(String::from_utf8_lossy(&bytes).into_owned())
        }
    }
}

impl CredentialsFolder {
    pub(crate) fn new(name: &str, path: &Path) -> Result<CredentialsFolder, Failure> {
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
        Ok(CredentialsFolder { name: name.to_owned(), path })
    }

    pub(crate) fn files(&self) -> ConfigFiles {
        ConfigFiles::in_folder(&self.path, &self.name)
    }

    /// Fails if writing the credentials would overwrite someone else's file, or leave a key that
    /// does not match the certificate. `subject` is the certified key, unless it is yet to be
    /// generated.
    pub(crate) fn check(
        &self,
        keys: &ClusterKeys,
        subject: Option<&PublicKey>,
    ) -> Result<(), Failure> {
        let (name, files) = (&self.name, self.files());
        let cluster = &keys.trust_bundle().cluster;
        if files.key == files.known_hosts || files.key == files.config {
            return Err(refusal(&files.key, "would also be the private key"));
        }
        let resolved = fs::canonicalize(&self.path).unwrap_or_else(|_| self.path.clone());
        if resolved == keys.directory() || resolved == keys.directory().join("people") {
            return Err(refusal(&self.path, "belongs to the keys directory"));
        }
        if fs::metadata(&self.path).is_ok_and(|found| found.mode() & 0o002 != 0) {
            return Err(refusal(&self.path, "can be written by all users"));
        }
        let ours = format!(" *.{cluster}.paxos ");
        if read(&files.known_hosts)?.lines().any(|line| !line.is_empty() && !line.contains(&ours)) {
            return Err(refusal(&files.known_hosts, "lists other hosts"));
        }
        let config = read(&files.config)?;
        if !config.is_empty() && !config.contains(&format!("/{name}-cert.pub")) {
            return Err(refusal(&files.config, &format!("is not the ssh_config of {name}")));
        }
        let has_private_key = subject.is_none_or(|key| keys.has_private_key(name, key));
        let text = read(&files.key)?;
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
    pub(crate) fn ssh_config(
        &self,
        cluster: &Cluster,
        keys: &ClusterKeys,
        files_in: Option<&str>,
    ) -> Result<String, Failure> {
        let installed = read(&self.files().config)?;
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
    pub(crate) fn write(
        &self,
        cluster: &Cluster,
        keys: &ClusterKeys,
        files_in: Option<&str>,
    ) -> Result<(), Failure> {
        let certificate = keys.deliverable_certificate(&self.name)?;
        let subject = PublicKey::from(certificate.public_key().clone());
        self.check(keys, Some(&subject))?;
        let files = self.files();
        let mut wanted = vec![(files.known_hosts, keys.known_hosts()?, PUBLIC)];
        let before = Some(read(&files.config)?).filter(|text| !text.is_empty());
        let generated = self.ssh_config(cluster, keys, files_in)?;
        let (config, is_edited) = own_lines::updated(before.as_deref(), &generated);
        if let Some(before) = before
            && is_edited
        {
            let copy = format!("{}{}", files.config.display(), own_lines::COPY_SUFFIX);
            wanted.push((copy.into(), before, PUBLIC));
        }
        wanted.push((files.config, config, PUBLIC));
        // Leave a matching key as it is, because its owner may have added a passphrase.
        let installed = read(&files.key)?;
        let key = PrivateKey::from_openssh(installed.trim());
        if key.is_ok_and(|key| key.public_key().key_data() == subject.key_data()) {
            wanted.push((files.key, installed, PRIVATE));
        } else if let Some(text) = keys.private_key_text(&self.name, &subject)? {
            wanted.push((files.key, text, PRIVATE));
        }
        wanted.push((files.certificate, certify::certificate_line(&certificate), PUBLIC));
        self.replace(wanted)
    }

    /// Replaces the files that differ, in order. Each entry is a path, its text and its mode.
    fn replace(&self, wanted: Vec<(PathBuf, String, u32)>) -> Result<(), Failure> {
        make_directory(&self.path)?;
        let mut staged = Vec::new();
        for (path, text, mode) in wanted {
            let is_exposed =
                mode == PRIVATE && fs::metadata(&path).is_ok_and(|found| found.mode() & 0o077 != 0);
            if read(&path)? != text || is_exposed {
                let file =
                    self.stage(&path, &text, mode).map_err(KeysError::file("write", &path))?;
                staged.push((file, path));
            }
        }
        for (file, path) in staged {
            file.persist(&path).map_err(|it| KeysError::file("write", &path)(it.error))?;
        }
        let synced = File::open(&self.path).and_then(|folder| folder.sync_all());
        Ok(synced.map_err(KeysError::file("write", &self.path))?)
    }

    /// Writes the temporary file that will replace `path`.
    fn stage(&self, path: &Path, text: &str, mode: u32) -> io::Result<NamedTempFile> {
        let mut file = NamedTempFile::new_in(&self.path)?;
        if mode == PRIVATE && file.as_file().metadata()?.mode() & 0o077 != 0 {
            return Err(io::Error::other("this file system lets other users read it"));
        }
        file.as_file().set_permissions(Permissions::from_mode(mode))?;
        // An application must still be able to read its key after root has replaced it.
        if rustix::process::geteuid().is_root() {
            let like = fs::symlink_metadata(path).or_else(|_| fs::metadata(&self.path))?;
            fchown(file.as_file(), Some(like.uid()), Some(like.gid()))?;
        }
        file.write_all(text.as_bytes())?;
        file.as_file().sync_data()?;
        Ok(file)
    }
}
