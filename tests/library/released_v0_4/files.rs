//! The shapes of the items in `files`.

use super::names::*;
use paxos_ssh::files;

structs! {
    NotUtf8 { line: u64, column: usize, byte: u8 }
    YamlEntry { key: String, line: u64, node: YamlNode }
    YamlNode { line: u64, value: YamlValue }
    ParseError { line: u64, fault: YamlFault }
    Scalar { text: String, form: Form }
}

enums! {
    Form { Plain, Quoted, Vault }
    YamlValue { Null, Scalar { 0: Scalar }, List { 0: Vec<YamlNode> }, Map { 0: Vec<YamlEntry> } }
    YamlFault { Syntax { 0: String }, Limit { what: &'static str, max: usize }, Merge {
        found: &'static str } }
}

constants! {
    files::yaml::DEPTH_MAX: usize;
    files::yaml::FILE_BYTES_MAX: u64;
    files::yaml::NODES_MAX: usize;
}

functions! {
    Decoder::of_bytes() -> Decoder;
    Decoder::is_text(&Decoder) -> bool;
    Decoder::push(&mut Decoder, &[u8], &mut Vec<u8>) -> ();
    Decoder::end(&mut Decoder, &mut Vec<u8>) -> ();
    files::encoding::check(&[u8], u64) -> Result<&str, NotUtf8>;
    files::encoding::decode(&[u8]) -> Result<String, NotUtf8>;
    files::encoding::decode_lossy(&[u8]) -> String;
    files::encoding::read_to_string(&Path) -> IoResult<String>;
    FileLock::try_new(File) -> IoResult<Option<FileLock>>;
    FileLock::file(&FileLock) -> &File;
    ['de, D: Deserializer<'de>] files::home_path::deserialize(D) -> Result<PathBuf, D::Error>;
    files::home_path::resolved(&str) -> PathBuf;
    Scalar::whole(&Scalar) -> Option<i64>;
    Scalar::whole_or_truth(&Scalar) -> Option<i64>;
    Scalar::to_text(&Scalar) -> Option<String>;
    Scalar::truth(&Scalar) -> Option<bool>;
    Scalar::count(&Scalar) -> Option<u64>;
    YamlValue::kind(&YamlValue) -> &'static str;
    files::yaml::parse(&str) -> Result<YamlNode, ParseError>;
    files::yaml_slips::find(&str, u64) -> Option<(u64, String)>;
}

traits! {
    Decoder: [Default + Send + Sync + Debug];
    NotUtf8: [Clone + Copy + Eq + PartialEq + Send + Sync + ErrorError + Display + Debug];
    FileLock: [Send + Sync + Debug];
    YamlEntry YamlNode YamlValue: [Clone + PartialEq + Send + Sync + Debug];
    Form: [Clone + Copy + Eq + PartialEq + Send + Sync + Debug];
    ParseError Scalar: [Clone + Eq + PartialEq + Send + Sync + Debug];
    YamlFault: [Clone + Eq + PartialEq + Send + Sync + ErrorError + Display + Debug];
}
