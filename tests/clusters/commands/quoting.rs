//! Sends random values to a node by every route, and checks that each is stored byte for byte. The
//! values are quoted by bash's `printf %q` and Python's `shlex.quote`, and not by imitations.

use crate::coordination::{one_node, shell};
use crate::{exit, permit};
use paxos_ssh_client::blocking::Client;
use paxos_ssh_interface::wire::local::{PieceKind, piece_header};
use serde_json::{Value, json};
use std::ffi::OsStr;
use std::io::{Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::process::Command;
use support::random::Random;
use support::skip::has_python_client;
use support::{Cluster, CommandOutput, run};

const SEED: u64 = 7;

/// The number of random values. Stock `ssh` sends only every `SSH_STEP`th value, because a login
/// is slow.
const VALUES: usize = 120;
const SSH_STEP: usize = 10;

/// Shell commands that print each of their arguments in quoted form, followed by NUL.
const QUOTERS: [&str; 3] = [
    r#"LC_ALL=C bash -c 'printf "%q\0" "$@"' - "$@""#,
    r#"LC_ALL=C.UTF-8 bash -c 'printf "%q\0" "$@"' - "$@""#,
    r#"python3 -c 'import os, shlex, sys
for word in sys.argv[1:]: sys.stdout.buffer.write(os.fsencode(shlex.quote(word)) + b"\0")' "$@""#,
];

const PYTHON_CLIENT: &str = r#"exec python3 -Bc 'import os, sys, paxos
with paxos.Client("ssh_config", timeout=30) as client:
    for number, value in enumerate(sys.argv[1:]): client.put(f"python/{number}", os.fsencode(value))
' "$@""#;

/// Returns text that is rich in the characters that need quoting. It has no NUL, which no argument
/// can hold.
fn random_text(random: &mut Random) -> Vec<u8> {
    const PARTS: [&str; 20] = [
        " ", "'", "\"", "\\", "$", "$'", "\n", "\r", "\t", "#", "~", "-", "--a=", "a", "n", "7",
        "é", "\u{a0}", "{", "*",
    ];
    let mut text = Vec::new();
    for _ in 0..random.below(7) {
        match PARTS.get(random.below(24) as usize) {
            Some(part) => text.extend(part.bytes()),
            None => text.push(random.between(1, 255) as u8),
        }
    }
    text
}

fn random_values() -> Vec<Vec<u8>> {
    let mut random = Random::new(SEED);
    // The argument `-` stands for standard input.
    let texts = std::iter::repeat_with(|| random_text(&mut random)).filter(|text| text != b"-");
    let written = ["two\nlines", "ends in a space ", "it's", r#"{"a":"\d"}"#].map(Vec::from);
    written.into_iter().chain(texts).take(VALUES).collect()
}

fn with_arguments(cluster: &Cluster, script: &str, values: &[Vec<u8>]) -> Command {
    let mut command = shell(cluster, script);
    command.arg("sh").args(values.iter().map(|value| OsStr::from_bytes(value)));
    command
}

fn over_ssh(cluster: &Cluster, line: &[u8], input: &[u8]) -> CommandOutput {
    run(cluster.ssh_with(&cluster.ssh_config()).arg("node1").arg(OsStr::from_bytes(line)), input)
}

/// Sends a command line to the node's socket, and returns the exit status.
fn over_socket(cluster: &Cluster, line: &[u8]) -> u8 {
    let mut socket = UnixStream::connect(cluster.directory("node1").join("paxos.sock")).unwrap();
    socket.set_read_timeout(Some(support::WAIT_TIMEOUT)).unwrap();
    socket.write_all(&[&piece_header(PieceKind::Command, line.len()), line].concat()).unwrap();
    let mut response = Vec::new();
    socket.read_to_end(&mut response).unwrap();
    response.pop().unwrap()
}

/// Returns `START put -- ROUTE/NUMBER WORD` and a line end.
fn put_line(start: &str, route: &str, number: usize, word: &[u8]) -> Vec<u8> {
    [format!("{start} put -- {route}/{number} ").as_bytes(), word, b"\n"].concat()
}

#[track_caller]
fn assert_stored(client: &Client, route: &str, number: usize, value: &[u8]) {
    let stored = client.get(format!("{route}/{number}")).map(|entry| entry.value);
    let stored = stored.ok().map(|value| value.escape_ascii().to_string());
    assert_eq!(stored, Some(value.escape_ascii().to_string()), "{route}/{number}");
}

#[test]
fn quoted_values_are_stored_byte_for_byte() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let client = Client::open(cluster.ssh_config()).unwrap();
    let values = random_values();
    for quoter in QUOTERS {
        client.delete_prefix("q-").unwrap();
        let quoted = run(&mut with_arguments(&cluster, quoter, &values), b"").expect(0).stdout;
        let words = Vec::from_iter(quoted.split(|byte| *byte == 0).take(VALUES).enumerate());
        for &(number, word) in &words {
            assert_eq!(over_socket(&cluster, &put_line("paxos", "q-socket", number, word)), 0);
            assert_stored(&client, "q-socket", number, &values[number]);
            if number % SSH_STEP == 0 {
                over_ssh(&cluster, &put_line("paxos", "q-ssh", number, word), b"").expect(0);
                assert_stored(&client, "q-ssh", number, &values[number]);
            }
        }
        for (command, start, route) in [("batch", "", "q-batch"), ("txn", "then", "q-txn")] {
            // A transaction cannot span lines, and `shlex.quote` leaves line breaks as they are.
            let accepted =
                || words.iter().filter(|(_, word)| command == "batch" || !word.contains(&b'\n'));
            let lines = accepted().flat_map(|&(at, word)| put_line(start, route, at, word));
            cluster
                .ssh_input("node1", &format!("paxos {command}"), &Vec::from_iter(lines))
                .expect(0);
            accepted().for_each(|&(at, _)| assert_stored(&client, route, at, &values[at]));
        }
    }
}

#[test]
fn the_clients_store_values_byte_for_byte() {
    if !has_python_client() {
        return;
    }
    let _permit = permit::ordinary();
    let cluster = one_node();
    let client = Client::open(cluster.ssh_config()).unwrap();
    let values = random_values();
    let mut python = with_arguments(&cluster, PYTHON_CLIENT, &values);
    run(python.env("PYTHONPATH", concat!(env!("CARGO_MANIFEST_DIR"), "/python")), b"").expect(0);
    let script = r#"n=0; for value; do
        paxos --socket "$SOCKET" put -- local/$n "$value" || exit; n=$((n + 1)); done"#;
    let mut local = with_arguments(&cluster, script, &values);
    run(local.env("SOCKET", cluster.directory("node1").join("paxos.sock")), b"").expect(0);
    for (number, value) in values.iter().enumerate() {
        client.put(format!("rust/{number}"), value).unwrap();
        for route in ["python", "local", "rust"] {
            assert_stored(&client, route, number, value);
        }
        if number % SSH_STEP == 0 {
            cluster.ssh_input("node1", &format!("paxos put stdin/{number} -"), value).expect(0);
            assert_stored(&client, "stdin", number, value);
        }
    }
}

/// Returns a JSON object or array if `depth` is 0, and otherwise any JSON value.
fn random_json(random: &mut Random, depth: u32) -> Value {
    let text = |random: &mut Random| String::from_utf8_lossy(&random_text(random)).into_owned();
    let length = if depth < 3 { random.below(3) } else { 0 };
    match random.below(if depth == 0 { 2 } else { 5 }) {
        0 => (0..length).map(|_| random_json(random, depth + 1)).collect(),
        1 => (0..length).map(|_| (text(random), random_json(random, depth + 1))).collect(),
        2 => json!(random.below(100) as i64 - 50),
        3 => Value::Null,
        _ => json!(text(random)),
    }
}

#[test]
fn json_that_was_quoted_only_once_is_stored_unchanged_or_refused() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let client = Client::open(cluster.ssh_config()).unwrap();
    let mut random = Random::new(SEED);
    let documents = Vec::from_iter((0..VALUES).map(|_| random_json(&mut random, 0)));
    let texts =
        documents.iter().flat_map(|it| [format!("{it}"), format!("{it:#}").replace('\n', " ")]);
    let texts = Vec::from_iter(texts.enumerate());
    let mut refused = 0;
    for (number, text) in &texts {
        // This is the line that `ssh` sends after the shell has removed the quotes.
        let line = format!("paxos put line/{number} {text}");
        let status = match number % SSH_STEP {
            0 => over_ssh(&cluster, line.as_bytes(), b"").code(),
            _ => over_socket(&cluster, line.as_bytes()).into(),
        };
        // A line that cannot be split ends its batch, so each line needs a batch of its own.
        let mut batch = Command::new(env!("CARGO_BIN_EXE_paxos"));
        batch.arg("--socket").arg(cluster.directory("node1").join("paxos.sock")).arg("batch");
        run(&mut batch, format!("put batch/{number} {text}\n").as_bytes());
        for route in ["line", "batch"] {
            if status == 0 {
                assert_stored(&client, route, *number, text.as_bytes());
            } else {
                assert_eq!(status, exit::USAGE, "{text}");
                assert!(client.get(format!("{route}/{number}")).is_err(), "{text}");
            }
        }
        refused += usize::from(status != 0);
    }
    assert!((1..texts.len()).contains(&refused), "{refused} were refused");
}
