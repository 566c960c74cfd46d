//! The macros that write log lines: `error!`, `warn!`, `info!` and `debug!`.
//!
//! They take the same arguments as the macros of `tracing`, and differ only in the *target*: the
//! module path that each line shows, and that a filter such as `paxos_ssh::transport=debug`
//! selects. Users rely on the targets, so a module keeps its target when it moves.

pub use tracing;

/// Prefixes of module paths, and the prefixes that replace them in targets. The first match wins.
const TARGETS: &[(&str, &str)] = &[
    ("paxos_ssh_server::daemon::sidecar", "paxos_ssh::cli::sidecar"),
    ("paxos_ssh_server::daemon", "paxos_ssh::cli::daemon"),
    ("paxos_ssh_server::network::keyring", "paxos_ssh::transport::pki::keyring"),
    ("paxos_ssh_server::network", "paxos_ssh::transport"),
    ("paxos_ssh_server", "paxos_ssh"),
    ("paxos_ssh_client", "paxos_ssh::client"),
    ("paxos_ssh_interface", "paxos_ssh"),
];

/// Splits the target of a module into its replaced prefix and the rest of the module's path.
const fn target_parts(module: &str) -> [&[u8]; 2] {
    let mut row = 0;
    loop {
        assert!(row < TARGETS.len(), "this crate needs a row in TARGETS");
        let prefix = TARGETS[row].0.as_bytes();
        let replacement = TARGETS[row].1.as_bytes();
        let module = module.as_bytes();
        let mut same = 0;
        while same < prefix.len() && same < module.len() && module[same] == prefix[same] {
            same += 1;
        }
        if same == prefix.len() && (same == module.len() || module[same] == b':') {
            return [replacement, module.split_at(same).1];
        }
        row += 1;
    }
}

/// Returns the length in bytes of a module's target.
pub const fn target_length(module: &str) -> usize {
    let [prefix, rest] = target_parts(module);
    prefix.len() + rest.len()
}

/// Returns a module's target. `N` must be its [`target_length`].
pub const fn target<const N: usize>(module: &str) -> [u8; N] {
    let [prefix, rest] = target_parts(module);
    let mut target = [0; N];
    let (start, end) = target.split_at_mut(prefix.len());
    start.copy_from_slice(prefix);
    end.copy_from_slice(rest);
    target
}

/// Writes a log line at the given level, such as `WARN`. `tracing` needs the target as a constant.
#[macro_export]
macro_rules! log_at {
    ($level:ident, $($line:tt)+) => {{
        use $crate::log::tracing;
        const LOG_TARGET: &str = {
            use $crate::log::{target, target_length};
            const BYTES: [u8; target_length(module_path!())] = target(module_path!());
            let Ok(text) = str::from_utf8(&BYTES) else { unreachable!() };
            text
        };
        tracing::event!(target: LOG_TARGET, tracing::Level::$level, $($line)+)
    }};
}

/// Logs a fault that needs an operator's attention.
#[macro_export]
macro_rules! log_error {
    ($($line:tt)+) => { $crate::log_at!(ERROR, $($line)+) };
}

/// Logs a problem that the process works around.
#[macro_export]
macro_rules! log_warn {
    ($($line:tt)+) => { $crate::log_at!(WARN, $($line)+) };
}

/// Logs a normal event.
#[macro_export]
macro_rules! log_info {
    ($($line:tt)+) => { $crate::log_at!(INFO, $($line)+) };
}

/// Logs a detail that is hidden by default.
#[macro_export]
macro_rules! log_debug {
    ($($line:tt)+) => { $crate::log_at!(DEBUG, $($line)+) };
}

pub use {log_debug as debug, log_error as error, log_info as info, log_warn as warn};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_module_has_the_target_that_it_had_in_the_single_crate() {
        for (module, target) in [
            ("paxos_ssh_server::network::server", "paxos_ssh::transport::server"),
            ("paxos_ssh_interface::transport::client", "paxos_ssh::transport::client"),
            ("paxos_ssh_client::kv", "paxos_ssh::client::kv"),
            ("paxos_ssh_server::sidecar::etcd", "paxos_ssh::sidecar::etcd"),
            ("paxos_ssh_server::daemon", "paxos_ssh::cli::daemon"),
            ("paxos_ssh_server::daemon::sidecar", "paxos_ssh::cli::sidecar"),
            ("paxos_ssh_server::daemon::sidecars", "paxos_ssh::cli::daemon::sidecars"),
        ] {
            assert_eq!(target_parts(module).concat(), target.as_bytes(), "{module}");
        }
    }
}
