//! Builds the `kubectl` commands for a node that runs in a Kubernetes pod.
//!
//! Values from the inventory are passed as single `--option=value` arguments, without a shell. So a
//! value can never be interpreted as an option or a command.
//!
//! The container has only the `paxos` binary, and no shell. The image provides the binary, a
//! ConfigMap provides the settings, and the kubelet starts the node. The controller (`paxos-ctl`)
//! manages only the files on the pod's volume. It does so through the *agent*, a `paxos` helper
//! process that it starts with `kubectl exec`.

use super::protocol::AGENT;
use super::reach::tunnel::TUNNEL;
use paxos_ssh_interface::transport::client::config_text::escape_tokens;
use serde::{Deserialize, Serialize};

/// The name of the `kubectl` binary, which is looked up in `PATH`.
pub const KUBECTL: &str = "kubectl";

/// The path of the `paxos` binary in the image.
pub const PROGRAM: &str = "/usr/bin/paxos";

/// The path of the node's settings file, which is mounted from the ConfigMap.
pub const SETTINGS: &str = "/etc/paxos/config.yaml";

/// Where the pod's volume is mounted.
pub const VOLUME: &str = "/var/lib/paxos";

/// The default name of the node's container.
pub const CONTAINER: &str = "paxos";

/// Identifies a container, its pod and its Kubernetes cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Pod {
    /// The pod's name.
    pub name: String,
    /// The pod's namespace. `None` selects the namespace of the kubeconfig context.
    pub namespace: Option<String>,
    /// The container's name.
    pub container: String,
    /// The kubeconfig context. `None` selects the current context.
    pub context: Option<String>,
    /// The path of the kubeconfig file. `None` selects the default of `kubectl`.
    pub kubeconfig: Option<String>,
}

impl Pod {
    /// Returns the `kubectl` options that select the cluster and the namespace.
    pub(crate) fn scope(&self) -> impl Iterator<Item = (&'static str, &String)> {
        let options = [
            ("kubeconfig", &self.kubeconfig),
            ("context", &self.context),
            ("namespace", &self.namespace),
        ];
        options.into_iter().filter_map(|(name, value)| Some((name, value.as_ref()?)))
    }

    /// Returns the start of a `kubectl` command to show to the user. Unlike in executed commands,
    /// options are written as `--option value`. The form `--option=value` would be displayed in
    /// quotes, which is harder to read.
    fn shown(&self) -> Vec<String> {
        let scope = self.scope().flat_map(|(name, value)| [format!("--{name}"), value.clone()]);
        [KUBECTL.to_owned()].into_iter().chain(scope).collect()
    }

    /// Returns the arguments for a `kubectl` subcommand that targets the container, such as `exec`.
    fn on_container(&self, verb: &str, options: &[&str]) -> Vec<String> {
        let mut args = vec![verb.to_owned()];
        args.extend(self.scope().map(|(name, value)| format!("--{name}={value}")));
        args.extend(options.iter().map(|option| (*option).to_owned()));
        args.push(format!("--container={}", self.container));
        args.push(format!("pod/{}", self.name));
        args
    }

    /// Returns the `kubectl` arguments that run `command` in the container.
    pub fn exec<S: AsRef<str>>(&self, command: &[S]) -> Vec<String> {
        let mut args = self.on_container("exec", &["--stdin"]);
        args.push("--".to_owned());
        args.extend(command.iter().map(|arg| arg.as_ref().to_owned()));
        args
    }

    /// Returns the `kubectl` arguments that start the agent in the container.
    pub(crate) fn agent(&self) -> Vec<String> {
        self.exec(&[PROGRAM, AGENT])
    }

    /// Returns the `kubectl` arguments that print the last lines of the container's output.
    pub(crate) fn logs(&self, lines: usize) -> Vec<String> {
        self.on_container("logs", &[&format!("--tail={lines}")])
    }

    /// Returns an SSH `ProxyCommand` that connects to a port of the pod. The port is written as
    /// `%p`, which `ssh` replaces with the port number. See [`tunnel`](super::reach::tunnel).
    pub fn proxy_command(&self) -> Vec<String> {
        let args = self.exec(&[PROGRAM, TUNNEL]);
        let args = args.iter().map(|arg| escape_tokens(arg));
        let port = ["%p".to_owned()];
        [KUBECTL.to_owned()].into_iter().chain(args).chain(port).collect()
    }

    /// Formats `kubectl … REST` for display, with the options for the pod's cluster and namespace.
    pub fn command(&self, rest: &str) -> String {
        format!("{} {rest}", shell_words::join(self.shown()))
    }

    /// Formats `kubectl … VERB POD_NAME` for display.
    pub fn to_command(&self, verb: &str) -> String {
        self.command(&format!("{verb} {}", self.name))
    }

    /// Derives the StatefulSet's name from the pod's name, for example `paxos` from `paxos-0`.
    pub fn stateful_set(&self) -> Option<&str> {
        let (set, ordinal) = self.name.rsplit_once('-')?;
        let is_ordinal = !ordinal.is_empty() && ordinal.bytes().all(|byte| byte.is_ascii_digit());
        (is_ordinal && !set.is_empty()).then_some(set)
    }

    /// Returns the DNS name at which other pods in the namespace reach this pod.
    ///
    /// For a pod of a StatefulSet this is `POD.SERVICE`, such as `paxos-0.paxos`. The headless
    /// Service is assumed to have the same name as the StatefulSet. For any other pod, it is the
    /// pod's name.
    pub fn address(&self) -> String {
        match self.stateful_set() {
            Some(service) => format!("{}.{service}", self.name),
            None => self.name.clone(),
        }
    }

    /// Formats `kubectl … VERB statefulset/NAME REST` for display.
    pub fn of_set(&self, verb: &str, rest: &str) -> String {
        let set = self.stateful_set().unwrap_or("NAME");
        self.command(&format!("{verb} statefulset/{set}{rest}"))
    }
}

/// Returns whether `name` is a valid pod name, which consists of lower-case letters, digits, `-`
/// and `.`.
pub fn is_pod_name(name: &str) -> bool {
    const CHARS_MAX: usize = 253;
    name.len() <= CHARS_MAX && name.split('.').all(is_label)
}

/// Returns whether `name` is a valid namespace or container name. Unlike [`is_pod_name`], this
/// allows no dots and at most 63 characters.
pub fn is_label(name: &str) -> bool {
    const CHARS_MAX: usize = 63;
    let is_inner = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let is_ended = !name.starts_with('-') && !name.ends_with('-');
    (1..=CHARS_MAX).contains(&name.len()) && is_ended && name.bytes().all(is_inner)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn pod() -> Pod {
        Pod {
            name: "paxos-0".to_owned(),
            namespace: Some("demo".to_owned()),
            container: CONTAINER.to_owned(),
            context: None,
            kubeconfig: None,
        }
    }

    #[test]
    fn each_value_is_one_argument_and_never_an_option() {
        let pod = Pod {
            context: Some("--token=x y".to_owned()),
            kubeconfig: Some("-f $(date)".to_owned()),
            ..pod()
        };
        let expected = [
            "exec",
            "--kubeconfig=-f $(date)",
            "--context=--token=x y",
            "--namespace=demo",
            "--stdin",
            "--container=paxos",
            "pod/paxos-0",
            "--",
            "/usr/bin/paxos",
            "become-agent",
        ];
        assert_eq!(pod.agent(), expected);
        let shown = pod.to_command("describe pod");
        assert!(shown.contains("--kubeconfig '-f $(date)' --context"), "{shown}");
    }

    #[test]
    fn the_tunnel_works_as_an_openssh_proxy_command() {
        let pod = Pod { context: Some("100%h".to_owned()), ..pod() };
        let args = pod.proxy_command();
        assert_eq!((args[0].as_str(), args.last().map(String::as_str)), ("kubectl", Some("%p")));
        assert!(args.contains(&"--context=100%%h".to_owned()), "{args:?}");
    }

    #[test]
    fn names_are_those_that_kubernetes_gives() {
        for (name, is_pod, is_a_label) in [
            ("paxos-0", true, true),
            ("a.b-1", true, false),
            ("", false, false),
            ("-n", false, false),
            ("a-", false, false),
            ("a..b", false, false),
            ("A", false, false),
            ("a b", false, false),
            ("node_1", false, false),
        ] {
            assert_eq!((is_pod_name(name), is_label(name)), (is_pod, is_a_label), "{name:?}");
        }
        assert!(!is_label(&"a".repeat(64)));
    }

    #[test]
    fn a_stateful_set_is_known_by_its_pods() {
        let set =
            |name: &str| Pod { name: name.to_owned(), ..pod() }.stateful_set().map(str::to_owned);
        assert_eq!(set("my-paxos-12").as_deref(), Some("my-paxos"));
        assert_eq!((set("paxos"), set("paxos-x"), set("-1")), (None, None, None));
        let scale = pod().of_set("scale", " --replicas=0");
        assert_eq!(scale, "kubectl --namespace demo scale statefulset/paxos --replicas=0");
    }
}
