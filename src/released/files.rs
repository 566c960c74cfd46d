//! The released paths in `paxos_ssh::files`.

pub mod encoding {
    pub use paxos_ssh_protocol::files::encoding::{
        Decoder, NotUtf8, check, decode, decode_lossy, read_to_string,
    };
}
pub mod file_lock {
    pub use paxos_ssh_protocol::files::file_lock::FileLock;
}
pub mod home_path {
    pub use paxos_ssh_protocol::files::home_path::{deserialize, resolved};
}
pub mod yaml {
    pub use paxos_ssh_protocol::files::yaml::{
        DEPTH_MAX, Entry, FILE_BYTES_MAX, Form, NODES_MAX, Node, ParseError, Scalar, Value,
        YamlFault, parse,
    };
}
pub mod yaml_slips {
    pub use paxos_ssh_protocol::files::yaml_slips::find;
}
