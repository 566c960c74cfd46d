//! Runs `kubectl`, mainly to read and write Secrets.
//!
//! Secrets are written with server-side apply, because client-side apply copies the object,
//! including its private keys, into an annotation.

use crate::host::pod::{KUBECTL, PROGRAM, Pod};
use crate::host::reach::child::{ChildGuard, ignoring_sigint};
use crate::host::reach::pipe::{StderrCollector, TimedReader};
use base64::prelude::{BASE64_STANDARD, Engine};
use paxos_ssh_interface::advice::rounded;
use paxos_ssh_interface::command::show::redact::{REDACTED, without_encoded};
use serde_json::Value;
use std::io::{self, Write};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// Timeout for kubectl. Its requests take milliseconds, but it may have to run a credential plugin
/// first.
const KUBECTL_TIMEOUT: Duration = Duration::from_secs(60);

/// A word in an error message is redacted if this many consecutive characters of the word also
/// occur in a private key.
const LEAK_MATCH_CHARS: usize = 8;

/// Limit on kubectl's output. It allows for a 1 MiB Secret plus base64 overhead and metadata.
const OBJECT_BYTES_MAX: usize = 4 << 20;

/// The annotation in which client-side apply stores a copy of the Secret. Earlier releases of
/// `paxos-ctl` used client-side apply, so existing Secrets may still have this annotation.
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// How many trailing lines of kubectl's stderr go into an error message.
const REASON_LINES: usize = 3;

/// Creates or updates a Secret and returns the stored object. `pod` selects the Kubernetes cluster
/// and the default namespace. Fails with kubectl's error message.
pub(crate) fn apply(
    object: &Value,
    pod: Option<&Pod>,
    namespace: Option<&str>,
) -> Result<Value, String> {
    let mut command = ignoring_sigint(KUBECTL);
    command.args(["apply", "--filename=-", "--server-side", "--force-conflicts"]);
    command.args(["--field-manager=paxos-ctl", "--output=json"]).args(target_args(pod, namespace));
    let result =
        run_piped(&mut command, as_stored(object).to_string().into_bytes(), KUBECTL_TIMEOUT);
    parsed(&result.map_err(|text| reason(&text, object))?)
}

/// Reads the named Secret from the pod's namespace. Returns `None` if it does not exist.
pub(crate) fn get(name: &str, pod: &Pod) -> Result<Option<Value>, String> {
    get_object(&format!("secret/{name}"), pod)
}

/// Reads the object `KIND/NAME` from the pod's namespace. Returns `None` if it does not exist.
pub(super) fn get_object(object: &str, pod: &Pod) -> Result<Option<Value>, String> {
    let mut command = ignoring_sigint(KUBECTL);
    command.args(["get", "--ignore-not-found", "--output=json"]).args(target_args(Some(pod), None));
    let text = run_piped(command.arg(object), Vec::new(), KUBECTL_TIMEOUT)?;
    if text.trim_ascii().is_empty() { Ok(None) } else { parsed(&text).map(Some) }
}

/// Tries to run the node binary in the pod, and returns the error if that fails.
pub(crate) fn why_not_running(pod: &Pod) -> Option<String> {
    let mut command = ignoring_sigint(KUBECTL);
    run_piped(command.args(pod.exec(&[PROGRAM, "--version"])), Vec::new(), KUBECTL_TIMEOUT).err()
}

fn parsed(text: &[u8]) -> Result<Value, String> {
    serde_json::from_slice(text).map_err(|_| format!("{KUBECTL} did not print valid JSON"))
}

/// Moves the Secret's files from `stringData` to `data`, so that they can be deleted later.
///
/// When a later update omits a file, server-side apply deletes that file only if `paxos-ctl` is
/// recorded as its field manager. Kubernetes records this only for files that were sent in `data`.
fn as_stored(object: &Value) -> Value {
    let mut stored = object.clone();
    let files = stored.as_object_mut().and_then(|fields| fields.remove("stringData"));
    for (name, text) in files.iter().filter_map(Value::as_object).flatten() {
        stored["data"][name] = BASE64_STANDARD.encode(text.as_str().unwrap_or_default()).into();
    }
    // Erase any copy of the Secret that a client-side apply has left in this annotation.
    stored["metadata"]["annotations"][LAST_APPLIED] = "".into();
    stored
}

/// Returns kubectl's error message `stderr`, with the contents of the Secret `object` redacted.
/// Errors from kubectl and from admission webhooks can quote a whole object or patch, formatted as
/// JSON, as Go values, or in base64.
fn reason(stderr: &str, object: &Value) -> String {
    let values = object["stringData"].as_object().into_iter().flat_map(|files| files.values());
    let keys = values.filter_map(Value::as_str).filter(|text| text.contains("PRIVATE KEY"));
    let encodings: Vec<String> =
        keys.flat_map(|key| [key.replace('\n', ""), BASE64_STANDARD.encode(key)]).collect();
    let is_secret = |word: &str| {
        let mut windows =
            (LEAK_MATCH_CHARS..=word.len()).map(|end| &word[end - LEAK_MATCH_CHARS..end]);
        windows.any(|window| encodings.iter().any(|encoded| encoded.contains(window)))
    };
    let lines = stderr.lines().map(|line| without_encoded(&without_objects(line), is_secret));
    let lines: Vec<String> = lines.filter(|line| !line.trim().is_empty()).collect();
    lines[lines.len().saturating_sub(REASON_LINES)..].join("\n")
}

/// Redacts the text between the outermost brackets of a line. If the first bracket is a closing
/// one, the redaction begins at the start of the line. If there is no closing bracket, it extends
/// to the end of the line.
fn without_objects(line: &str) -> String {
    let first_open = line.find(['{', '[']);
    let last_close = line.rfind(['}', ']']);
    let first_close = line.find(['}', ']']);
    let (start, end) = match (first_open, last_close) {
        (None, None) => return line.to_owned(),
        (Some(start), None) => (start, line.len()),
        (Some(start), Some(end)) if Some(start) < first_close => (start, end + 1),
        (_, Some(end)) => (0, end + 1),
    };
    format!("{}{REDACTED}{}", &line[..start], &line[end..])
}

/// Returns the kubectl options that select the pod's Kubernetes cluster and namespace. `namespace`
/// overrides the pod's namespace.
fn target_args(pod: Option<&Pod>, namespace: Option<&str>) -> Vec<String> {
    let options = pod.into_iter().flat_map(Pod::scope);
    let options = options.filter(|(name, _)| *name != "namespace" || namespace.is_none());
    let args = options.map(|(name, value)| format!("--{name}={value}"));
    args.chain(namespace.map(|name| format!("--namespace={name}"))).collect()
}

/// Runs a command with `input` on stdin and returns its stdout. Fails unless it exits successfully
/// within `limit`.
fn run_piped(command: &mut Command, input: Vec<u8>, limit: Duration) -> Result<Vec<u8>, String> {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(|error| format!("it cannot be started: {error}"))?;
    let pipes = (child.stdin.take(), child.stdout.take(), child.stderr.take());
    let mut child = ChildGuard::new(child);
    let (Some(mut stdin), Some(stdout), Some(stderr)) = pipes else {
        return Err("cannot open pipes to the process".to_owned());
    };
    let mut output = TimedReader::new(stdout);
    let stderr_tail = StderrCollector::new(stderr);
    // Write from a thread, so that a child that does not read cannot block us. The write returns
    // when the child exits. Its error is ignored, because the exit status is checked below.
    std::thread::spawn(move || {
        let _ = stdin.write_all(&input);
    });
    let read = output.read_tail(OBJECT_BYTES_MAX, Instant::now() + limit);
    if read.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::TimedOut) {
        return Err(format!("{KUBECTL} timed out after {}", rounded(limit)));
    }
    child.must_have_succeeded().map_err(|ended| {
        stderr_tail.finish();
        let text = stderr_tail.text();
        if text.is_empty() { format!("{KUBECTL} {ended}") } else { text }
    })?;
    read.map(Vec::from).map_err(|error| format!("cannot read its output: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::pod::tests::pod;

    #[test]
    fn the_secret_goes_where_the_pods_are_unless_another_namespace_is_named() {
        let pod = Pod { context: Some("prod".to_owned()), ..pod() };
        let args = |pod, namespace| target_args(pod, namespace).join(" ");
        assert_eq!(args(Some(&pod), None), "--context=prod --namespace=demo");
        assert_eq!(args(Some(&pod), Some("shop")), "--context=prod --namespace=shop");
        assert_eq!(
            (args(None, Some("shop")), args(None, None)),
            ("--namespace=shop".into(), "".into())
        );
    }

    #[test]
    fn kubectl_gets_the_object_and_its_error_is_reported() {
        let run = |script: &str, limit| {
            run_piped(Command::new("sh").args(["-c", script]), b"{}".to_vec(), limit)
        };
        let long = Duration::from_secs(30);
        assert_eq!(run("[ \"$(cat)\" = {} ]", long), Ok(Vec::new()));
        assert_eq!(run("echo no such host >&2; exit 1", long), Err("no such host".to_owned()));
        assert!(run("exit 3", long).unwrap_err().contains("exit status: 3"));
        let late = run("exec sleep 600", Duration::from_millis(50));
        assert!(late.unwrap_err().contains("timed out after 50ms"));
    }
}
