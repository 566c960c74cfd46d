//! Explains why connecting to a host failed, based on the output of `ssh`, the remote login shell
//! or `kubectl`.

use super::child;
use super::login::{Login, SSH};
use crate::host::error::HostError;
use crate::host::pod::{KUBECTL, PROGRAM, Pod};
use crate::host::service::Service;
use std::io;

/// The hint for a missing `ssh`.
pub const NO_CLIENT: &str = "install the OpenSSH client (the package openssh-client in \
    Debian and Ubuntu, openssh-clients in Fedora), and make sure that it is on the PATH";

/// The hint for a missing `kubectl`.
pub(crate) const NO_KUBECTL: &str = "install kubectl, and make sure that it is on the PATH";

/// The reason why `ssh` exited. It is inferred from standard error, because `ssh` reports it
/// nowhere else.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SshExit {
    HostKeyChanged,
    HostKeyRevoked,
    HostKeyUnknown,
    NoClient,
    Denied,
    UnknownName,
    Unreachable,
    /// The sshd closed the connection before authentication. It does so at random when too many
    /// logins are in progress (see `MaxStartups` in `sshd_config`).
    Throttled,
    /// `ssh` printed no error message.
    Silent,
    Other,
}

impl SshExit {
    /// Classifies `stderr`, the standard error of `ssh`.
    ///
    /// `responded` is true if the remote command has already sent a response, so the login
    /// succeeded. In that case, a message such as "Permission denied" comes from the remote command
    /// and not from `ssh`.
    pub(crate) fn of(stderr: &str, responded: bool) -> SshExit {
        let Some(last) = last_line(stderr) else { return SshExit::Silent };
        let no_client = format!("{}{SSH}", child::NOT_FOUND);
        let known = [
            ("HOST IDENTIFICATION HAS CHANGED", SshExit::HostKeyChanged),
            ("REVOKED HOST KEY", SshExit::HostKeyRevoked),
            ("Host key verification failed", SshExit::HostKeyUnknown),
            (no_client.as_str(), SshExit::NoClient),
            ("Permission denied", SshExit::Denied),
            ("Could not resolve hostname", SshExit::UnknownName),
            ("Connection refused", SshExit::Unreachable),
            ("timed out", SshExit::Unreachable),
            ("No route to host", SshExit::Unreachable),
        ];
        let hung_up =
            ["Connection closed by", "Connection reset by", "kex_exchange_identification"];
        match known.into_iter().find(|(needle, _)| !responded && stderr.contains(needle)) {
            Some((_, end)) => end,
            None if hung_up.iter().any(|needle| last.starts_with(needle)) => SshExit::Throttled,
            None => SshExit::Other,
        }
    }
}

fn last_line(stderr: &str) -> Option<&str> {
    stderr.lines().rev().find(|line| !line.trim().is_empty())
}

/// Returns whether the error output `stderr` shows that the container image lacks the requested
/// executable. Excludes the similar messages that `kubectl` prints for a missing kubeconfig or
/// credential plugin.
pub(crate) fn lacks_program(stderr: &str) -> bool {
    let is_missing = stderr.contains("executable file")
        || (stderr.contains("exec: ") && stderr.contains("no such file or directory"));
    is_missing && !stderr.contains("getting credentials")
}

/// A failure to connect to a host or to communicate with it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectError {
    /// The cause of the failure.
    pub reason: String,
    /// Advice for the operator on how to fix the problem.
    pub hint: String,
}

impl ConnectError {
    pub(crate) fn new(reason: impl Into<String>, hint: impl Into<String>) -> ConnectError {
        ConnectError { reason: reason.into(), hint: hint.into() }
    }

    /// Converts this error into a `HostError` for the given node and the operation `what`.
    pub(crate) fn on_host<'a>(
        self,
        service: impl Into<Service<'a>>,
        what: impl Into<String>,
    ) -> HostError {
        HostError::new(service, what, self.reason, self.hint)
    }

    /// Builds an error from `stderr`, the error output of `ssh`. See [`SshExit::of`].
    pub(crate) fn explain(
        login: &Login,
        stderr: &str,
        error: &io::Error,
        responded: bool,
    ) -> ConnectError {
        let last = last_line(stderr).unwrap_or_default();
        let or_try = |hint: &str| format!("{hint}: {}", login.to_command());
        match SshExit::of(stderr, responded) {
            SshExit::HostKeyChanged => {
                let line = stderr.lines().find(|line| line.starts_with("Offending"));
                let line = line.map_or(String::new(), |line| format!(" ({})", line.trim()));
                ConnectError::new(
                    format!("its host key does not match the one in known_hosts{line}"),
                    "ask the host's administrator whether the host was reinstalled; only if it \
                     was, replace its line in known_hosts with the key that they give you",
                )
            }
            SshExit::HostKeyRevoked => {
                let hint = "do not connect; ask the host's administrator about that key";
                ConnectError::new("its host key is marked as revoked in known_hosts", hint)
            }
            SshExit::HostKeyUnknown => {
                let hint = "get the host key from the host's administrator, or log in once and \
                    compare the fingerprint";
                ConnectError::new("its host key is not in known_hosts", or_try(hint))
            }
            SshExit::NoClient => ConnectError::new(format!("cannot run {SSH}"), NO_CLIENT),
            SshExit::Denied => {
                let hint = "check the user and the key (ansible_user, \
                    ansible_ssh_private_key_file, ssh-add -l; the login settings of ansible.cfg \
                    are not used), and test the login";
                ConnectError::new(last, or_try(hint))
            }
            SshExit::UnknownName => ConnectError::new(
                last,
                "fix ansible_host, or the name in ~/.ssh/config (the login \
                    settings of ansible.cfg are not used)",
            ),
            SshExit::Unreachable => {
                let hint = "check that the host is up and its sshd is reachable (ansible_port, \
                    ansible_ssh_common_args; the login settings of ansible.cfg are not used)";
                ConnectError::new(last, or_try(hint))
            }
            SshExit::Silent => {
                let reason = format!("the connection ended: {error}");
                ConnectError::new(reason, or_try("test the connection"))
            }
            SshExit::Throttled | SshExit::Other => {
                ConnectError::new(format!("ssh ended: {last}"), or_try("test the connection"))
            }
        }
    }

    /// Builds an error from `stderr`, the error output of `kubectl exec` or `kubectl logs`. The
    /// messages can come from `kubectl`, the API server or the container runtime, and vary between
    /// versions.
    pub(crate) fn of_pod(pod: &Pod, stderr: &str, error: &io::Error) -> ConnectError {
        let has = |needle: &[&str]| needle.iter().any(|needle| stderr.contains(needle));
        let container = &pod.container;
        if has(&[&format!("{}{KUBECTL}", child::NOT_FOUND)]) {
            return ConnectError::new(format!("cannot run {KUBECTL}"), NO_KUBECTL);
        }
        let Some(last) = last_line(stderr) else {
            let hint = format!("check that the pod is running: {}", pod.to_command("get pod"));
            return ConnectError::new(format!("the connection ended: {error}"), hint);
        };
        let hint = if lacks_program(stderr) {
            format!(
                "container {container} has no {PROGRAM}: use the paxos image, or set \
                 ansible_kubectl_container to the node's container"
            )
        } else if has(&["(NotFound)", " not found in pod", "is not valid for pod"]) {
            "correct ansible_kubectl_pod, ansible_kubectl_namespace or ansible_kubectl_container; \
             the pod must exist before you deploy to it"
                .to_owned()
        } else if has(&["container not found", "not running", "terminated with exit code"]) {
            format!(
                "find out why container {container} is not running: {}",
                pod.to_command("describe pod")
            )
        } else if has(&["(Forbidden)"]) {
            "ask the Kubernetes administrator for permission to create pods/exec and get pods/log"
                .to_owned()
        } else if stderr.contains("context ") && stderr.contains("does not exist") {
            "correct ansible_kubectl_context; kubectl config get-contexts lists them".to_owned()
        } else {
            format!("test the connection: {}", pod.to_command("get pod"))
        };
        ConnectError::new(format!("{KUBECTL} failed: {last}"), hint)
    }

    /// Builds the error for a host whose name the user's ssh configuration gives to a node.
    pub(super) fn of_node_alias(login: &Login, alias: &str) -> ConnectError {
        let host = &login.host;
        let cluster = alias.rsplit('.').nth(1).unwrap_or_default();
        ConnectError::new(
            format!(
                "your ssh configuration sends \"ssh {host}\" to the node {alias} instead of the \
                 host's sshd, because it includes the cluster's ssh_config"
            ),
            format!(
                "in ~/.ssh/config, remove that Include or put it between the lines \"Match user \
                 {cluster}\" and \"Host *\"; the node is then {cluster}@{host}. If you log in to \
                 the host as {cluster}, choose another name"
            ),
        )
    }

    /// Builds the error for a successful login whose shell only printed a message and did not run
    /// the command.
    pub(crate) fn of_login_shell(printed: &str) -> ConnectError {
        ConnectError::new(
            format!(
                "the account's login shell did not run the command, and printed \"{}\"",
                printed.trim()
            ),
            "give the account a login shell that runs commands (chsh), or use another account",
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn login() -> Login {
        Login { arguments: Vec::new(), ..crate::host::reach::login::tests::login() }
    }

    #[test]
    fn only_an_ssh_that_printed_nothing_leaves_the_reason_to_the_login_shell() {
        assert_eq!(SshExit::of(" \n", false), SshExit::Silent);
        assert_eq!(SshExit::of("Permission denied (publickey).", false), SshExit::Denied);
        assert_eq!(SshExit::of("mkdir: Permission denied", true), SshExit::Other);
    }

    #[test]
    fn a_changed_host_key_is_explained_and_never_to_be_ignored() {
        let stderr = "@@@@\n@ WARNING: REMOTE HOST IDENTIFICATION HAS CHANGED! @\n\
                    Offending ED25519 key in /k/known_hosts:3\n\
                    Host key verification failed.";
        let error = io::Error::from(io::ErrorKind::UnexpectedEof);
        let trouble = ConnectError::explain(&login(), stderr, &error, false);
        assert!(trouble.reason.contains("known_hosts:3"), "{trouble:?}");
        for forbidden in ["StrictHostKeyChecking", "ssh-keygen -R", "ignore"] {
            assert!(!trouble.hint.contains(forbidden), "{trouble:?}");
        }
    }

    #[test]
    fn errors_of_kubectl_have_a_remedy() {
        let error = io::Error::from(io::ErrorKind::UnexpectedEof);
        let pod = crate::host::pod::tests::pod();
        for (stderr, reason, hint) in [
            ("sh: 1: exec: kubectl: not found", "cannot run kubectl", "install kubectl"),
            (
                "Error from server (NotFound): pods \"paxos-0\" not found",
                "pods \"paxos-0\" not found",
                "ansible_kubectl_pod",
            ),
            (
                "error: unable to upgrade connection: container not found (\"paxos\")",
                "container not found",
                "kubectl --namespace demo describe pod paxos-0",
            ),
            (
                "exec: \"/usr/bin/paxos\": stat /usr/bin/paxos: no such file or directory: unknown",
                "/usr/bin/paxos",
                "the paxos image",
            ),
            (
                "executable file `/usr/bin/paxos` not found in $PATH: No such file or directory",
                "/usr/bin/paxos",
                "the paxos image",
            ),
            ("error: stat /k: no such file or directory", "stat /k", "test the connection"),
            (
                "getting credentials: exec: \"aws\": executable file not found in $PATH",
                "getting credentials",
                "test the connection",
            ),
            ("error: context \"x\" does not exist", "context", "ansible_kubectl_context"),
            (
                "Error from server (Forbidden): pods \"paxos-0\" is forbidden: User \"u\" cannot",
                "(Forbidden)",
                "create pods/exec",
            ),
            ("command terminated with exit code 137", "137", "describe pod"),
            ("something new", "kubectl failed: something new", "get pod paxos-0"),
            ("", "the connection ended", "get pod paxos-0"),
        ] {
            let found = ConnectError::of_pod(&pod, stderr, &error);
            assert!(found.reason.contains(reason), "{found:?}");
            assert!(found.hint.contains(hint), "{found:?}");
        }
    }

    #[test]
    fn each_common_refusal_has_a_remedy_of_its_own() {
        let error = io::Error::from(io::ErrorKind::UnexpectedEof);
        let cases = [
            ("Host key verification failed.", "its host key is not in known_hosts", "fingerprint"),
            ("ops@db1: Permission denied (publickey).", "Permission denied", "ansible_user"),
            ("ops@db1: Permission denied (publickey).", "Permission denied", "ansible.cfg"),
            ("ssh: connect to host db1 port 22: Connection refused", "refused", "ansible.cfg"),
            ("ssh: Could not resolve hostname db1: x", "resolve hostname db1", "ansible_host"),
            ("ssh: connect to host db1 port 2222: Connection refused", "refused", "is up"),
            ("ssh: 1: exec: ssh: not found", "cannot run ssh", "install the OpenSSH client"),
            ("something new", "ssh ended: something new", "-p 2222 ops@db1"),
            ("kex_exchange_identification: Connection closed by x", "ssh ended: kex", "ops@db1"),
            ("Connection closed by UNKNOWN port 65535", "ssh ended: Connection", "ops@db1"),
            ("", "the connection ended", "-p 2222 ops@db1"),
        ];
        for (stderr, reason, hint) in cases {
            let trouble = ConnectError::explain(&login(), stderr, &error, false);
            assert!(trouble.reason.contains(reason), "{trouble:?}");
            assert!(trouble.hint.contains(hint), "{trouble:?}");
            let is_throttled = SshExit::of(stderr, false) == SshExit::Throttled;
            assert_eq!(is_throttled, stderr.contains("Connection closed by"), "{stderr}");
        }
    }
}
