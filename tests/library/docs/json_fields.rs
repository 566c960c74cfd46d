//! Extracts the JSON fields of a type, with their doc comments.
//!
//! The comments exist only in the source, so this module parses it. It expects a struct as
//! `rustfmt` formats it: one named field per line, preceded by its comment and attributes.

use std::path::Path;

/// A field as it appears in JSON.
pub struct Field {
    /// The field's full path, such as `quorum.phase1` or `members[].name`.
    pub name: String,
    /// The field's JSON type.
    pub kind: String,
    /// The field's doc comment.
    pub meaning: String,
}

/// Returns the fields of a struct, including those of nested structs defined in the same file.
pub fn of_struct(file: &str, name: &str) -> Vec<Field> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(file);
    let source = std::fs::read_to_string(&path)
        .unwrap_or_else(|error| panic!("cannot read {}: {error}", path.display()));
    let mut fields = Vec::new();
    collect(&source, name, "", &mut fields);
    assert!(!fields.is_empty(), "{file} has no struct {name} with fields");
    fields
}

/// Appends the fields of the struct `name`, if `source` defines it. Their paths start with
/// `prefix`.
fn collect(source: &str, name: &str, prefix: &str, fields: &mut Vec<Field>) {
    let start = format!("\npub struct {name} {{\n");
    let Some((_, body)) = source.split_once(&start) else { return };
    let body = body.split("\n}").next().unwrap_or_default();
    let (mut meaning, mut renamed) = (String::new(), None);
    let mut is_omitted = false;
    for line in body.lines().map(str::trim) {
        if let Some(text) = line.strip_prefix("///") {
            meaning.push_str(text);
        } else if let Some(rest) = line.strip_prefix("#[serde(rename = \"") {
            renamed = rest.split('"').next().map(str::to_owned);
        } else if line.contains("skip_serializing_if") {
            is_omitted = true;
        } else if let Some((field, kind)) =
            line.strip_prefix("pub ").and_then(|declaration| declaration.split_once(": "))
        {
            let field = renamed.take().unwrap_or_else(|| field.to_owned());
            let (mut kind, inner) = json_kind(kind.trim_end_matches(','));
            if std::mem::take(&mut is_omitted) {
                kind = kind.replace(" or null", ", if present");
            }
            let list = if kind.starts_with("array") { "[]" } else { "" };
            let name = format!("{prefix}{field}");
            let meaning = std::mem::take(&mut meaning).trim().to_owned();
            fields.push(Field { name: name.clone(), kind, meaning });
            collect(source, inner, &format!("{name}{list}."), fields);
        }
    }
}

/// Returns the JSON name of a Rust type, and the type inside any `Option` or `Vec`.
fn json_kind(kind: &str) -> (String, &str) {
    let strip_wrapper =
        |start: &str| kind.strip_prefix(start).and_then(|rest| rest.strip_suffix('>'));
    if let Some(inner) = strip_wrapper("Option<") {
        let (kind, inner) = json_kind(inner);
        return (format!("{kind} or null"), inner);
    }
    if let Some(inner) = strip_wrapper("Vec<") {
        return ("array".to_owned(), json_kind(inner).1);
    }
    let name = match kind {
        "String" | "JsonId" | "VoteWait" => "string",
        "bool" => "boolean",
        "u8" | "u16" | "u32" | "u64" | "i64" | "f64" => "number",
        tuple if tuple.starts_with('(') => "array",
        _ => "object",
    };
    (name.to_owned(), kind)
}
