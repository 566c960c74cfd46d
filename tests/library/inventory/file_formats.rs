//! Tests inventories in the encodings and layouts that editors and Windows produce. Each must
//! either match the clean file or be rejected with the cause and the line.

use paxos_ssh_controller::desired::{NodeSpec, Topology};

const CLEAN: &str = "\
# Zürich
all:
  vars:
    paxos_cluster: three
    ansible_user: ops
    ansible_become: true
  hosts:
    node1:
      paxos_id: 1
      ansible_host: h1.example.org
    node2: {paxos_id: 2, paxos_zone: north}
";

/// Writes an inventory to a file with this name, and loads its nodes.
fn load_file(name: &str, bytes: &[u8]) -> Result<Vec<NodeSpec>, String> {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join(name);
    std::fs::write(&file, bytes).unwrap();
    let inventory = Topology::load(&file);
    inventory.map(|inventory| inventory.nodes).map_err(|error| error.to_string())
}

fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(bytes).collect()
}

/// Encodes text with one byte per character, as in Windows-1252.
fn cp1252(text: &str) -> Vec<u8> {
    text.chars().map(|c| u8::try_from(u32::from(c)).unwrap()).collect()
}

#[test]
fn encodings_and_whitespace_do_not_change_the_result() {
    let clean = load_file("i.yaml", CLEAN.as_bytes()).unwrap();
    let names: Vec<&str> = clean.iter().map(|node| node.name.as_str()).collect();
    assert_eq!(names, ["node1", "node2"]);
    assert_eq!(clean[0].connection.login().unwrap().host, "h1.example.org");
    let with_bom = |text: &str| format!("\u{feff}{text}");
    let crlf = CLEAN.replace('\n', "\r\n");
    let with_trailing = |space: &str| CLEAN.replace('\n', &format!("{space}\n"));
    let table: Vec<(&str, Vec<u8>)> = vec![
        ("a byte-order mark", with_bom(CLEAN).into()),
        ("a byte-order mark and Windows line ends", with_bom(&crlf).into()),
        ("UTF-16, little-endian", utf16(&with_bom(CLEAN), u16::to_le_bytes)),
        ("UTF-16, big-endian", utf16(&with_bom(&crlf), u16::to_be_bytes)),
        ("a code page, in a comment", cp1252(CLEAN)),
        ("Windows line ends", crlf.clone().into()),
        ("old Mac line ends", CLEAN.replace('\n', "\r").into()),
        ("mixed line ends", CLEAN.replacen('\n', "\r\n", 5).into()),
        ("no last line end", CLEAN.trim_end().into()),
        ("blank lines", format!("\n\n{CLEAN}\n\n   \n").into()),
        ("empty lines between", CLEAN.replace('\n', "\n\n").into()),
        ("lines of spaces between", CLEAN.replace('\n', "\n      \n").into()),
        ("trailing spaces", with_trailing("  ").into()),
        ("trailing tabs", with_trailing("\t").into()),
        ("a document marker", format!("---\n{CLEAN}...\n").into()),
        ("booleans in capitals", CLEAN.replace("true", "TRUE").into()),
        ("numbers as text", CLEAN.replace("paxos_id: 1", "paxos_id: '1'").into()),
        ("numbers with a point", CLEAN.replace("paxos_id: 1", "paxos_id: 1.0").into()),
        ("values in quotes", CLEAN.replace(": ops", ": \"ops\"").into()),
        ("a no-break space before a number", CLEAN.replace("_id: 1", "_id: \u{a0}1").into()),
    ];
    for (case, bytes) in table {
        assert_eq!(load_file("i.yaml", &bytes).as_ref(), Ok(&clean), "{case}");
    }
    let json = r#"{"all": {"vars": {"paxos_cluster": "three", "ansible_user": "ops",
        "ansible_become": true}, "hosts": {"node1": {"paxos_id": 1,
        "ansible_host": "h1.example.org"}, "node2": {"paxos_id": 2, "paxos_zone": "north"}}}}"#;
    assert_eq!(load_file("i.JSON", json.as_bytes()), Ok(clean), "JSON");
}

#[test]
fn an_unreadable_inventory_is_rejected_with_the_cause_and_the_line() {
    let change = |from: &str, to: &str| CLEAN.replacen(from, to, 1).into_bytes();
    // Each row has a description, the file, the line of the error (0 for none), and a part of its
    // message.
    let table: Vec<(&str, Vec<u8>, u64, &str)> = vec![
        (
            "a code page, in a value",
            cp1252(&CLEAN.replace("north", "nörd")),
            11,
            "save the file as UTF-8",
        ),
        (
            "a Markdown code fence",
            format!("```yaml\n{CLEAN}```\n").into(),
            1,
            "unexpected character",
        ),
        ("a tab", change("    node1:", "\tnode1:"), 8, "tab"),
        ("UTF-16 without a mark", utf16(CLEAN, u16::to_le_bytes), 1, "without a byte-order mark"),
        (
            "a no-break space after a key",
            change("paxos_id: 1", "paxos_id:\u{a0}1"),
            9,
            "special whitespace character (U+00A0)",
        ),
        ("no-break spaces as indentation", change("    node1", "  \u{a0}\u{a0}node1"), 8, "U+00A0"),
        (
            "a variable in capitals",
            change("ansible_host", "Ansible_Host"),
            10,
            "mean ansible_host?",
        ),
        ("a paxos variable in capitals", change("paxos_id", "PAXOS_ID"), 9, "mean paxos_id?"),
        ("a variable with a dash", change("ansible_user", "ansible-user"), 5, "mean ansible_user?"),
        (
            "a variable with an invisible letter",
            change("ansible_user", "\"ansible_user\u{200b}\""),
            5,
            "ansible_user\\u{200b}; did you mean ansible_user?",
        ),
        (
            "a section in capitals",
            change("hosts:", "Hosts:"),
            7,
            "\"Hosts\" in group all; use only hosts",
        ),
        ("a period after a value", change("true", "true."), 6, "must be true or false"),
        ("full-width letters", change("true", "ｔｒｕｅ"), 6, "must be true or false"),
        ("a host in capitals", change("node1", "Node1"), 8, "lower-case letters"),
        ("an empty file", Vec::new(), 0, "no host has paxos_cluster"),
    ];
    for (case, bytes, line, expected) in table {
        let error = load_file("i.yaml", &bytes).expect_err(case);
        let location = if line == 0 { "i.yaml: ".to_owned() } else { format!("i.yaml:{line}: ") };
        let is_reported =
            error.lines().any(|message| message.contains(&location) && message.contains(expected));
        assert!(is_reported, "{case}: no {expected:?} at {location:?} in:\n{error}");
    }
}

#[test]
fn an_inventory_that_exceeds_a_limit_is_rejected_with_that_limit() {
    let bytes = vec![b'#'; (8 << 20) + 1];
    assert!(
        load_file("i.yaml", &bytes).unwrap_err().contains("more than 8388608 bytes in one file")
    );
    let text = format!("all: {{vars: {{x: {}{}}}}}", "[".repeat(80), "]".repeat(80));
    assert!(load_file("i.yaml", text.as_bytes()).unwrap_err().contains("more than 64 levels"));
    let text = "all: {hosts: {'n[1:10001]': }}";
    assert!(load_file("i.yaml", text.as_bytes()).unwrap_err().contains("more than 10000 hosts"));
    let mut chain = String::new();
    for n in 1..100 {
        chain.push_str(&format!("g{n}: {{children: {{g{}: }}}}\n", n + 1));
    }
    let error = load_file("i.yaml", chain.as_bytes()).unwrap_err();
    assert!(error.contains("more than 64 levels of nested groups"), "{error}");
}

#[test]
fn a_path_may_contain_spaces_and_non_ascii_characters() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("Dateien (Kopie 2) 煌沪/in ventory.YAML");
    std::fs::create_dir_all(file.parent().unwrap()).unwrap();
    std::fs::write(&file, CLEAN).unwrap();
    assert_eq!(Topology::load(&file).unwrap().nodes.len(), 2);
}
