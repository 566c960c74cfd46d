//! Runs the check of the Python client's signatures, which needs no cluster.

use std::io::ErrorKind;
use std::path::Path;
use std::process::Command;
use support::skip::skip;

#[test]
fn the_python_client_accepts_every_released_call() {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("python/tests/signatures.py");
    let ran = match Command::new("python3").arg(script).output() {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            return skip("python3 is not installed");
        }
        ran => ran.unwrap(),
    };
    assert!(ran.status.success(), "{}", String::from_utf8_lossy(&ran.stderr));
}
