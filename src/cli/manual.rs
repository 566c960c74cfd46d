//! Generates the man pages and shell completions that are packaged with `paxos` and `paxos-ctl`.
//!
//! The generators need a clap definition, but `paxos` has its own argument parser. This module
//! therefore converts the grammar of `paxos` to a clap definition, which is never used for parsing.

use super::{exit, output};
use clap::{Arg, ArgAction, Command, ValueHint};
use clap_complete::Shell;
use paxos_ssh_interface::command::words::grammar::{COMMON_FLAGS, FlagSpec, VERBS, VerbSpec};
use paxos_ssh_interface::wire::error::Code;
use std::ffi::OsString;
use std::path::Path;

/// The internal subcommand `paxos write-manual FOLDER`.
pub(super) const WRITE_MANUAL: &str = "write-manual";

fn flag(spec: &'static FlagSpec) -> Arg {
    let name = spec.long.trim_start_matches('-');
    let short = spec.short.and_then(|short| short.chars().last());
    let flag = Arg::new(name).long(name).short(short).help(spec.summary);
    match spec.value {
        Some(value) => flag.value_name(value),
        None => flag.action(ArgAction::SetTrue),
    }
}

fn verb(spec: &'static VerbSpec) -> Command {
    let forms = spec.forms.iter().map(|form| format!("paxos {} {form}\n\n", spec.name));
    let text = format!("{}\n\n{}{}", spec.summary, forms.collect::<String>(), spec.details);
    let operands = (spec.operands.1 > 0).then(|| Arg::new("OPERANDS").num_args(0..));
    let verb = Command::new(spec.name).about(spec.summary).long_about(text);
    verb.args(spec.flags.iter().map(flag)).args(operands)
}

fn paxos() -> Command {
    let option = |name: &'static str, value, help| Arg::new(name).value_name(value).help(help);
    let file = ValueHint::FilePath;
    let route_flags = [
        option("ssh-config", "SSH_CONFIG", "connect to the nodes in this file")
            .short('F')
            .value_hint(file),
        option("nodes", "NODE[,NODE]", "use only these nodes").long("to"),
        option("socket", "PATH", "use the socket of a local node or sidecar")
            .long("socket")
            .value_hint(file),
    ];
    let config =
        option("config", "FILE", "the node's settings file").long("config").value_hint(file);
    Command::new("paxos")
        .about("client, node and sidecar of a coordination service over SSH")
        .version(env!("CARGO_PKG_VERSION"))
        .disable_help_flag(true)
        .disable_help_subcommand(true)
        .args(route_flags)
        .args(COMMON_FLAGS.iter().map(|spec| flag(spec).global(true)))
        .subcommands(VERBS.iter().map(verb))
        .subcommand(Command::new("node").about("run a node").arg(config))
        .subcommand(super::sidecar::grammar().name("sidecar"))
}

/// Writes the files under `folder`, using the layout of `/usr/share` on Debian.
fn write_all(folder: &Path, controller: Command) -> std::io::Result<()> {
    let made =
        |below: &str| std::fs::create_dir_all(folder.join(below)).map(|()| folder.join(below));
    for (name, mut program) in [("paxos", paxos()), ("paxos-ctl", controller)] {
        clap_mangen::generate_to(program.clone(), made("man/man1")?)?;
        for (shell, below, file) in [
            (Shell::Bash, "bash-completion/completions", name.to_owned()),
            (Shell::Zsh, "zsh/vendor-completions", format!("_{name}")),
            (Shell::Fish, "fish/vendor_completions.d", format!("{name}.fish")),
        ] {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut program, name, &mut script);
            std::fs::write(made(below)?.join(file), script)?;
        }
    }
    Ok(())
}

pub(super) fn run(args: &[OsString], controller: Command) -> u8 {
    let written = match args {
        [folder] => write_all(Path::new(folder), controller),
        _ => Err(std::io::Error::other("expected one folder")),
    };
    written.map_or_else(
        |error| {
            output::stderr(format!("paxos: cannot write the manual: {error}\n").as_bytes());
            Code::Internal.exit()
        },
        |()| exit::DONE,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_verb_has_a_page_and_is_completed() {
        paxos().debug_assert();
        let folder = tempfile::tempdir().unwrap();
        write_all(folder.path(), crate::ctl::grammar()).unwrap();
        let read = |path: &str| std::fs::read_to_string(folder.path().join(path)).unwrap();
        let completions = read("bash-completion/completions/paxos");
        for VerbSpec { name, .. } in VERBS {
            assert!(read(&format!("man/man1/paxos-{name}.1")).contains(&format!("paxos {name}")));
            assert!(completions.contains(&format!("paxos,{name})")), "{name}");
        }
        assert!(read("man/man1/paxos-sidecar.1").contains("etcd\\-listen"));
        assert!(completions.contains("--etcd-listen"));
        assert!(read("man/man1/paxos-ctl-deploy.1").contains("dry"));
    }
}
