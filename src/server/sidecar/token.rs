//! Authenticates HTTP requests over TCP by their `Authorization: Bearer TOKEN` header.
//!
//! The token file is read for each request, so a new token takes effect immediately.

use paxos_ssh_interface::files::{bounded, encoding};
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;
use subtle::ConstantTimeEq;

/// The authentication scheme that precedes the token in the header.
const SCHEME: &str = "bearer ";

/// How often the token of an open stream is checked again.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Reads the token from `file`, trimming surrounding whitespace.
pub(super) async fn read(file: &Path) -> Result<Vec<u8>, Failure> {
    read_secret(file).await.map_err(|reason| {
        let message = format!("cannot use the token file {}: {reason}", file.display());
        let hint = "put the token in the file, on a single line";
        Failure::new(Code::BadSettings, message, hint)
    })
}

/// Reads a token or password from `file`, trimming surrounding whitespace. The error does not
/// include the path.
pub(super) async fn read_secret(file: &Path) -> io::Result<Vec<u8>> {
    let path = file.to_owned();
    let text = tokio::task::spawn_blocking(move || bounded::read_text(&path)).await??;
    encoding::decode_secret(&text)
}

/// Checks an `Authorization` header against the token in `file`.
///
/// # Errors
/// Returns `denied` if the request's token is missing or wrong; the message does not reveal which.
/// Returns `bad_settings` if the file is unreadable or empty.
pub async fn check(file: &Path, authorization: Option<&[u8]>) -> Result<(), Failure> {
    let expected = read(file).await?;
    let given = authorization.and_then(|given| {
        let (scheme, token) = given.split_at_checked(SCHEME.len())?;
        scheme.eq_ignore_ascii_case(SCHEME.as_bytes()).then(|| token.trim_ascii())
    });
    if given.is_some_and(|given| given.ct_eq(&expected).into()) {
        Ok(())
    } else {
        Err(Failure::new(
            Code::Denied,
            "the request does not carry the sidecar's token",
            "send the header Authorization: Bearer TOKEN, with the token from the token file",
        ))
    }
}

/// Waits until the token in `file` no longer matches the `Authorization` header, and then returns
/// the `denied` error. If the file is unreadable, the wait continues, because the file may be in
/// the middle of being rewritten.
pub(super) async fn replaced(file: PathBuf, authorization: Vec<u8>) -> Failure {
    loop {
        tokio::time::sleep(RECHECK_INTERVAL).await;
        match check(&file, Some(&authorization)).await {
            Err(failure) if failure.code == Code::Denied => return failure,
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_replaced_token_holds_from_the_next_request_on() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("token");
        let code = async |given: Option<&str>| {
            let checked = check(&file, given.map(str::as_bytes)).await;
            checked.map_err(|failure| failure.code)
        };
        assert_eq!(code(Some("Bearer one")).await, Err(Code::BadSettings), "there is no file");
        std::fs::write(&file, "one\n").unwrap();
        assert_eq!(code(Some("Bearer one")).await, Ok(()));
        assert_eq!(code(Some("bearer  one ")).await, Ok(()));
        for wrong in [None, Some("one"), Some("Bearer on"), Some("Bearer"), Some("Basic one")] {
            assert_eq!(code(wrong).await, Err(Code::Denied), "{wrong:?}");
        }
        std::fs::write(&file, "two").unwrap();
        assert_eq!(code(Some("Bearer one")).await, Err(Code::Denied));
        assert_eq!(code(Some("Bearer two")).await, Ok(()));
        std::fs::write(&file, "\n").unwrap();
        assert_eq!(code(Some("Bearer ")).await, Err(Code::BadSettings), "an empty token");
    }
}
