//! The shapes of the items in `files` that `released_v0_4/` does not check.

use super::names::*;
use paxos_ssh::{controller, wire};

functions! {
    identity(wire::encoding::Decoder) -> Decoder;
    identity(wire::encoding::NotUtf8) -> NotUtf8;
    identity(wire::file_lock::FileLock) -> FileLock;
    identity(controller::inventory::yaml::Entry) -> YamlEntry;
    identity(wire::yaml::Entry) -> YamlEntry;
    identity(controller::inventory::yaml::Form) -> Form;
    identity(wire::yaml::Form) -> Form;
    identity(controller::inventory::yaml::Node) -> YamlNode;
    identity(wire::yaml::Node) -> YamlNode;
    identity(controller::inventory::yaml::ParseError) -> ParseError;
    identity(wire::yaml::ParseError) -> ParseError;
    identity(controller::inventory::yaml::Scalar) -> Scalar;
    identity(wire::yaml::Scalar) -> Scalar;
    identity(controller::inventory::yaml::Value) -> YamlValue;
    identity(wire::yaml::Value) -> YamlValue;
    identity(controller::inventory::yaml::YamlFault) -> YamlFault;
    identity(wire::yaml::YamlFault) -> YamlFault;
}
