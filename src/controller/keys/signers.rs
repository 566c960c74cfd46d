//! Loads the private key of a CA for signing. These sources are tried in order:
//!
//! 1. An unencrypted key file.
//! 2. An ssh-agent that holds the key (`SSH_AUTH_SOCK`).
//! 3. An encrypted key file. Passphrases that the operator has already entered are tried before
//!    prompting. Each key is decrypted only once per run (invocation of `paxos-ctl`).
//!
//! A key is looked up by its public key, which comes from the trust bundle (the signed list of the
//! cluster's CAs). The operator is therefore free to change how the private key is stored between
//! runs, for example with `ssh-keygen -p` or `ssh-add`.
//!
//! A key file that other users can read is never used. When an encrypted key is rotated, the new
//! key (its *successor*) is always encrypted with the same passphrase.
//!
//! A decrypted key and its passphrase stay in this process's memory until the run ends. With an
//! ssh-agent, neither enters this process.

use super::KeysError;
use super::ca_stages::new_ca_file;
use super::files::{exists, is_vacant};
use super::issuer::ca_file;
use paxos_ssh_interface::files::environment;
use paxos_ssh_interface::transport::pki::bundle::{CaRole, CaStage, Signature};
use paxos_ssh_interface::transport::pki::ca_key::{Agent, CaKey, Signing};
use paxos_ssh_interface::transport::pki::certify::{self, IssueError, PrivateKey, PublicKey};
use paxos_ssh_interface::transport::pki::identity::TrustError;
use paxos_ssh_interface::transport::pki::trust_bundle::Bundle;
use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use zeroize::Zeroizing;

/// The same number of tries as in OpenSSH.
const PASSPHRASE_TRIES: u32 = 3;

/// The hint for a key that could not be decrypted.
const UNLOCK: &str = "add it to an ssh-agent with ssh-add, or retry in a terminal";

/// The hint shown if the old key's passphrase is needed to encrypt a new key. It does not suggest
/// an ssh-agent, because an agent cannot provide the passphrase.
const GIVE_PASSPHRASE: &str = "retry in a terminal, or with SSH_ASKPASS";

/// A passphrase that is erased from memory when dropped.
pub type Passphrase = Zeroizing<Vec<u8>>;

/// Prompts for a key file's passphrase. The `bool` argument is `true` if the previously entered
/// passphrase was wrong.
pub type AskPassphrase = fn(&Path, bool) -> Result<Passphrase, Unasked>;

/// Why a prompt returned no passphrase.
#[derive(Debug)]
pub enum Unasked {
    /// Prompting is impossible. Holds the reason.
    Nobody(String),
    /// The operator interrupted the prompt.
    Interrupted,
}

/// Implements [`AskPassphrase`] for runs without a terminal. Always fails.
pub fn nobody(_path: &Path, _again: bool) -> Result<Passphrase, Unasked> {
    Err(Unasked::Nobody("there is no terminal to ask for it".to_owned()))
}

/// Provides the private keys of a cluster's CAs, from key files or from an ssh-agent.
pub(crate) struct Signers {
    directory: PathBuf,
    prompt: AskPassphrase,
    /// The ssh-agent's key list, or the error from fetching it. Fetched once per run.
    agent: OnceLock<Result<Agent, String>>,
    /// The results of the passphrase prompts in this run.
    cache: Mutex<PromptCache>,
}

/// Answers to passphrase prompts, by the key's fingerprint.
#[derive(Default)]
struct PromptCache {
    open: BTreeMap<String, Unlocked>,
    /// Keys that stayed locked, and why. The operator is not asked for them again in this run.
    locked: BTreeMap<String, String>,
    /// Set once the operator interrupts a prompt. No further prompts are shown.
    is_interrupted: bool,
}

/// Omits keys and passphrases.
impl fmt::Debug for Signers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Signers").field("directory", &self.directory).finish_non_exhaustive()
    }
}

type Unlocked = (PrivateKey, Passphrase);

/// A private key, possibly encrypted, and its path.
pub(crate) struct KeyAt {
    path: PathBuf,
    key: PrivateKey,
}

impl Signers {
    pub(crate) fn of(directory: &Path, prompt: AskPassphrase) -> Signers {
        let directory = directory.to_owned();
        Signers { directory, prompt, agent: OnceLock::new(), cache: Mutex::default() }
    }

    /// Returns the private key for `wanted`. Fails if the key is neither in a file nor in the
    /// agent, is readable by other users, or cannot be decrypted.
    pub(crate) fn find(&self, role: CaRole, wanted: &PublicKey) -> Result<CaKey, KeysError> {
        // `locked` is the encrypted key file, if there is one. An error from reading it matters
        // only if the ssh-agent lacks the key too.
        let locked = match self.file_of(role, wanted) {
            Ok(Some(file)) if !file.key.is_encrypted() => {
                return Ok(CaKey::Here(Box::new(file.key)));
            }
            Err(error @ KeysError::Load(TrustError::Exposed { .. })) => return Err(error),
            file => file,
        };
        if let Ok(Some(file)) = &locked
            && let Some((key, _)) = self.unlocked(&file.key)
        {
            return Ok(CaKey::Here(Box::new(key)));
        }

        let why_not_in_agent = match self.agent.get_or_init(query_agent) {
            Ok(agent) => match agent.key(wanted) {
                Some(key) => return Ok(CaKey::InAgent(key)),
                None => "the ssh-agent does not hold it, or is locked".to_owned(),
            },
            Err(why) => why.clone(),
        };
        match locked? {
            Some(file) => {
                Ok(CaKey::Here(Box::new(self.unlock(&file, &why_not_in_agent, UNLOCK)?.0)))
            }
            None => {
                let print = certify::print(wanted);
                let paths = self.paths(role).to_vec();
                Err(KeysError::NoSigner { role, print, paths, agent: why_not_in_agent })
            }
        }
    }

    /// Returns the private keys that sign `bundle`, given its root keys. During a root key
    /// rotation, both the old and the new key sign, because some nodes might trust only one of the
    /// two.
    ///
    /// Until the new key is the signer, it is left out if this directory lacks it, so that another
    /// copy can still revoke. The old key is never left out. Without its signature, an older copy
    /// could not verify the bundle, and `keys repair` from there would undo the revocations in it.
    pub(crate) fn root_keys(
        &self,
        bundle: &Bundle,
        roots: &[&PublicKey],
    ) -> Result<Vec<CaKey>, KeysError> {
        let is_optional = |root: &PublicKey| {
            bundle.ca_keys.iter().any(|ca| ca.key == *root && ca.stage == CaStage::Next)
        };
        let mut keys = Vec::new();
        for root in roots {
            match self.find(CaRole::Root, root) {
                Err(KeysError::NoSigner { .. }) if is_optional(root) => {}
                key => keys.push(key?),
            }
        }
        Ok(keys)
    }

    /// Signs a trust bundle with its [`Signers::root_keys`]. `path` is used in error messages.
    pub(crate) fn sign(
        &self,
        bundle: &Bundle,
        roots: &[&PublicKey],
        path: &Path,
    ) -> Result<String, KeysError> {
        let unsigned = |source| KeysError::Bundle { path: path.to_owned(), source };
        let sign = |key: &CaKey| {
            bundle.signature(key).map_err(|source| match key.refusal() {
                None => unsigned(source),
                Some(reason) => {
                    let what = format!("the trust bundle of epoch {}", bundle.epoch);
                    IssueError::Refused { what, reason }.into()
                }
            })
        };
        let keys = self.root_keys(bundle, roots)?;
        let signatures: Vec<Signature> = keys.iter().map(sign).collect::<Result<_, _>>()?;
        bundle.signed_by(&signatures).map_err(unsigned)
    }

    /// Returns the paths of the CA's private key and of its successor, which exists only during a
    /// rotation.
    fn paths(&self, role: CaRole) -> [PathBuf; 2] {
        [ca_file(role), new_ca_file(role)].map(|name| self.directory.join(name))
    }

    /// Returns the file that holds the private key for `wanted`, if any. An unreadable key file
    /// causes an error only if the key is not found in another file. A key file that other users
    /// can read causes an error immediately.
    fn file_of(&self, role: CaRole, wanted: &PublicKey) -> Result<Option<KeyAt>, KeysError> {
        let mut unusable = Ok(None);
        for path in self.paths(role) {
            if !exists(&path)? {
                continue;
            }
            match certify::load_key_file(&path) {
                Ok(key) if key.public_key().key_data() == wanted.key_data() => {
                    return Ok(Some(KeyAt { path, key }));
                }
                // During a rotation there are two key files, and only one holds `wanted`.
                Ok(_) => {}
                Err(error @ TrustError::Exposed { .. }) => return Err(error.into()),
                Err(error) => unusable = Err(error.into()),
            }
        }
        unusable
    }

    fn unlocked(&self, key: &PrivateKey) -> Option<Unlocked> {
        self.cache().open.get(&fingerprint_of(key)).cloned()
    }

    fn keep(&self, key: &PrivateKey, passphrase: &Passphrase) {
        self.cache().open.insert(fingerprint_of(key), (key.clone(), passphrase.clone()));
    }

    fn cache(&self) -> MutexGuard<'_, PromptCache> {
        // Poisoning is harmless, because a panic cannot leave a partial entry.
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Decrypts a key with a passphrase that was entered earlier, or else prompts for the
    /// passphrase. Two arguments are used only in error messages: `why` states why the passphrase
    /// is needed, and `next` tells the operator what to do.
    fn unlock(
        &self,
        KeyAt { path, key }: &KeyAt,
        why: &str,
        next: &'static str,
    ) -> Result<Unlocked, KeysError> {
        if let Some(unlocked) = self.unlocked(key) {
            return Ok(unlocked);
        }
        let locked = |why| KeysError::Locked { path: path.clone(), why, next };

        // Like ssh-add, try known passphrases first, because keys often share a passphrase.
        let known: Vec<_> = self.cache().open.values().map(|(_, known)| known.clone()).collect();
        for passphrase in known {
            if let Ok(key) = key.decrypt(&*passphrase) {
                self.keep(&key, &passphrase);
                return Ok((key, passphrase));
            }
        }
        if let Some(why) = self.cache().locked.get(&fingerprint_of(key)) {
            return Err(locked(why.clone()));
        }
        let mut reason = String::new();
        for attempt in 0..PASSPHRASE_TRIES {
            if self.cache().is_interrupted {
                return Err(KeysError::Interrupted);
            }
            let given = (self.prompt)(path, attempt > 0).map_err(|cause| match cause {
                Unasked::Nobody(cause) => {
                    let why = format!("{why}, and {cause}");
                    self.cache().locked.insert(fingerprint_of(key), why.clone());
                    locked(why)
                }
                Unasked::Interrupted => {
                    self.cache().is_interrupted = true;
                    KeysError::Interrupted
                }
            })?;
            match key.decrypt(&*given) {
                Ok(key) => {
                    self.keep(&key, &given);
                    return Ok((key, given));
                }
                Err(error) => reason = error.to_string(),
            }
        }
        let why = format!("{PASSPHRASE_TRIES} incorrect passphrase attempts ({reason})");
        self.cache().locked.insert(fingerprint_of(key), why.clone());
        Err(locked(why))
    }

    /// Returns the role's key file, if it is encrypted. The key in the file may be outdated, if the
    /// CA was rotated from another copy of the keys directory. Even then, the file shows that the
    /// operator protects this role's key with a passphrase.
    fn encrypted_file(&self, role: CaRole) -> Option<KeyAt> {
        let [path, _] = self.paths(role);
        let key = certify::load_key_file(&path).ok().filter(PrivateKey::is_encrypted)?;
        Some(KeyAt { path, key })
    }

    /// Returns the role's key file and its passphrase, or `None` if the file is not encrypted.
    pub(crate) fn passphrase(
        &self,
        role: CaRole,
    ) -> Result<Option<(KeyAt, Passphrase)>, KeysError> {
        let Some(file) = self.encrypted_file(role) else { return Ok(None) };
        let why = "it is needed to encrypt the new key";
        let (_, passphrase) = self.unlock(&file, why, GIVE_PASSPHRASE)?;
        Ok(Some((file, passphrase)))
    }

    /// Creates the successor key (`ROLE-authority.new` or `root.new`) unless it exists, and returns
    /// its public key. `replaces` lists the old keys. Fails if one of them is only in the
    /// ssh-agent, because a generated key would lack the protection that the operator has chosen.
    pub(super) fn successor(
        &self,
        role: CaRole,
        comment: &str,
        replaces: &[&PublicKey],
    ) -> Result<PublicKey, KeysError> {
        let [_, path] = self.paths(role);
        if !is_vacant(&path)? {
            self.protect_successor(role)?;
            return Ok(certify::load_key_file(&path)?.public_key().clone());
        }
        let is_in_agent = |key: &&PublicKey| matches!(self.find(role, key), Ok(CaKey::InAgent(_)));
        if self.encrypted_file(role).is_none() && replaces.iter().any(is_in_agent) {
            return Err(KeysError::NeedsSuccessor { role, path });
        }
        let key = certify::new_key(comment)?;
        // If the old key's file is lost, only the root key shows how the operator protects keys.
        let [old, _] = self.paths(role);
        let model = if certify::load_key_file(&old).is_ok() { role } else { CaRole::Root };
        self.write_successor(role, &key, model)?;
        Ok(key.public_key().clone())
    }

    /// Encrypts the successor key with the passphrase of the old key, if that has one. Does nothing
    /// if the successor is already encrypted.
    pub(super) fn protect_successor(&self, role: CaRole) -> Result<(), KeysError> {
        let [_, path] = self.paths(role);
        if !exists(&path)? || self.encrypted_file(role).is_none() {
            return Ok(());
        }
        let key = certify::load_key_file(&path)?;
        if key.is_encrypted() { Ok(()) } else { self.write_successor(role, &key, role) }
    }

    /// Writes the successor key. If the key of the role `model` is encrypted, the successor is
    /// encrypted with the same passphrase.
    fn write_successor(
        &self,
        role: CaRole,
        key: &PrivateKey,
        model: CaRole,
    ) -> Result<(), KeysError> {
        let [_, path] = self.paths(role);
        let Some((model_file, passphrase)) = self.passphrase(model)? else {
            return Ok(certify::write_private_key(&path, key)?);
        };
        let locked = certify::with_passphrase(key, &passphrase, &model_file.key)?;
        certify::write_private_key(&path, &locked)?;
        self.keep(key, &passphrase);
        Ok(())
    }
}

fn query_agent() -> Result<Agent, String> {
    match environment::variable("SSH_AUTH_SOCK") {
        None => Err("there is no ssh-agent (SSH_AUTH_SOCK)".to_owned()),
        Some(socket) => Agent::look(Path::new(&socket)),
    }
}

fn fingerprint_of(key: &PrivateKey) -> String {
    certify::print(key.public_key())
}
