//! Reads and validates a public key file supplied by a user.

use paxos_ssh_interface::files::encoding;
use paxos_ssh_interface::transport::pki::certify::PublicKey;
use paxos_ssh_interface::transport::pki::identity::check_person_key;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::path::Path;

/// Returns the file's public key as one line in OpenSSH format.
///
/// # Errors
/// Fails unless the file contains exactly one key, of a type that nodes accept.
pub(crate) fn read(path: &Path) -> Result<String, Failure> {
    let text = encoding::read_to_string(path).map_err(|error| {
        let message = format!("cannot read the public key {}: {error}", path.display());
        Failure::new(Code::NotFound, message, "give the path of a .pub file")
    })?;
    only_key(&text).map_err(|(reason, hint)| {
        let message = format!("{} is not usable: {reason}", path.display());
        Failure::new(Code::BadSettings, message, hint)
    })
}

/// Extracts the only key in `text`. The error contains a reason and a hint.
fn only_key(text: &str) -> Result<String, (String, &'static str)> {
    let fault = |reason: &str, hint| Err((reason.to_owned(), hint));
    if text.contains("PRIVATE KEY-----") {
        return fault(
            "it is a private key",
            "use the matching .pub file, and keep the private key secret",
        );
    }
    if text.contains("BEGIN SSH2 PUBLIC KEY") {
        let hint = "convert it: ssh-keygen -i -f FILE > NEW.pub";
        return fault("it is in RFC 4716 format", hint);
    }
    let has_content = |line: &&str| !line.is_empty() && !line.starts_with('#');
    let mut lines = text.lines().map(str::trim).filter(has_content);
    let Some(line) = lines.next() else {
        return fault("it is empty", "give the path of a .pub file");
    };
    if lines.any(|other| other != line) {
        return fault("it contains several lines", "use a file with a single key");
    }
    let key = PublicKey::from_openssh(line).map_err(|error| {
        let hint = "the line must begin with the key type, such as ssh-ed25519";
        (format!("invalid public key: {error}"), hint)
    })?;
    let hint = "generate a supported key: ssh-keygen -t ed25519";
    check_person_key(&key).map_err(|refusal| (refusal.to_string(), hint))?;
    Ok(line.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str =
        "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJdD7y3aLq454yWBdwLWbieU1ebz9/cu7/QEXn9OIeZJ ada@home";
    const RSA: &str = "ssh-rsa AAAAB3NzaC1yc2EAAAADAQABAAAAgQC1hKNHe2ix08kHvP6jOtJmFlQoe7LbLL\
                       G7RPTaxIQ48fLrLcfyXW+wCuY9atCBQbNGa1m8/qCr3lkxhJpq4WBeJaIaJWViXIkxBEf8\
                       QO1r/yD/7c8M7lruQMO6j4VxLXkj4YS4FP7S1dvb5hy5O2qC9WM260xcA7I0tB1bB1RKZQ\
                       == ada";

    #[test]
    fn a_key_is_found_however_it_was_saved() {
        for text in
            [KEY.to_owned(), format!("\n# ada's\n  {KEY}  \r\n\r\n"), format!("{KEY}\n{KEY}\n")]
        {
            assert_eq!(only_key(&text).as_deref(), Ok(KEY), "{text}");
        }
    }

    #[test]
    fn an_unsupported_key_is_refused_by_name() {
        let other = KEY.replace("JdD7y3a", "JdD7y3b");
        for (text, part) in [
            (String::new(), "empty"),
            (format!("{KEY}\n{other}\n"), "several"),
            (format!("no-pty {KEY}"), "invalid public key"),
            ("-----BEGIN OPENSSH PRIVATE KEY-----\n".to_owned(), "a private key"),
            (RSA.to_owned(), "ssh-rsa"),
            ("---- BEGIN SSH2 PUBLIC KEY ----\n".to_owned(), "RFC 4716"),
        ] {
            let (reason, _hint) = only_key(&text).unwrap_err();
            assert!(reason.contains(part), "{reason}");
        }
    }
}
