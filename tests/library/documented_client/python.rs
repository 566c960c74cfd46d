//! Runs the check of the Python client's signatures, which needs no cluster.

use std::path::Path;
use std::process::Command;
use support::skip::has_python_client;

#[test]
fn the_python_client_accepts_every_released_call() {
    if !has_python_client() {
        return;
    }
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("python/tests/signatures.py");
    let ran = Command::new("python3").arg(script).output().unwrap();
    assert!(ran.status.success(), "{}", String::from_utf8_lossy(&ran.stderr));
}
