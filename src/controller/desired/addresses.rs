//! Reads a node's advertised address, listen addresses and HTTP address from the inventory.

use super::groups::Host;
use super::values::{FileLine, unusable};
use super::yaml::Value;
use super::{Checker, Connection};

/// Formats `host:port`, with brackets around an IPv6 address.
pub fn host_port(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

impl Checker {
    /// Returns the address at which peers and clients reach the node.
    ///
    /// This is `paxos_address` if it is set, and otherwise `ansible_host`. If neither is set, a
    /// local node uses 127.0.0.1, an SSH host uses its name in the inventory, and a pod uses its
    /// DNS name.
    pub(super) fn address(
        &mut self,
        host: &Host,
        connection: &Connection,
        of_host: Option<(String, FileLine)>,
    ) -> (String, Option<FileLine>) {
        let own = self.text(host, "paxos_address");
        let variable = if own.is_some() { "paxos_address" } else { "ansible_host" };
        let Some((address, at)) = own.or(of_host) else {
            return match connection {
                Connection::Local => ("127.0.0.1".to_owned(), None),
                Connection::Ssh(_) => (host.name.clone(), None),
                Connection::Kubectl(pod) => (pod.address(), None),
            };
        };
        let bare = address.strip_prefix('[').and_then(|a| a.strip_suffix(']'));
        let bare = bare.unwrap_or(&address).to_owned();
        // Ignore an IPv6 zone ID, as in `fe80::1%eth0`.
        let ip = bare.split('%').next().unwrap_or_default();
        let is_ip = ip.parse::<std::net::IpAddr>().is_ok();
        if bare.is_empty() || (!is_ip && bare.contains([':', ' ', '/', '@'])) {
            let wanted = match variable {
                "paxos_address" => "a host name or an IP address; set the port with paxos_port",
                _ => "a host name or an IP address; set the port with ansible_port",
            };
            self.invalid(at.clone(), variable, address, wanted);
        }
        (bare, Some(at))
    }

    /// Returns the addresses from `paxos_listen`. By default, a local node listens on its own
    /// `address`, and any other node on all interfaces.
    pub(super) fn listen(
        &mut self,
        host: &Host,
        connection: &Connection,
        address: &str,
        port: u16,
    ) -> Vec<String> {
        let default = match connection {
            Connection::Local => vec![host_port(address, port)],
            Connection::Ssh(_) | Connection::Kubectl(_) => {
                vec![host_port("0.0.0.0", port), host_port("::", port)]
            }
        };
        let Some(setting) = host.variables.get("paxos_listen").cloned() else { return default };
        let items = match &setting.value {
            Value::List(items) => items.iter().map(|item| item.value.clone()).collect(),
            other => vec![other.clone()],
        };
        let at = (setting.file.clone(), setting.line);
        let mut listen = Vec::new();
        for item in items {
            let (text, fault) = match item {
                Value::Scalar(scalar) => {
                    let fault = unusable("paxos_listen", &scalar);
                    (scalar.text, fault)
                }
                _ => (String::new(), None),
            };
            match (fault, listen_address(&text, port)) {
                (Some(fault), _) => self.problem(at.clone(), fault),
                (None, Some(address)) => listen.push(address),
                (None, None) => {
                    let wanted = "an IP address, or IP:PORT, or a list of them";
                    self.invalid(at.clone(), "paxos_listen", text, wanted);
                }
            }
        }
        if listen.is_empty() { default } else { listen }
    }
}

/// The default port if `paxos_http` gives only an IP address.
const HTTP_PORT: u16 = 7023;

impl Checker {
    /// Returns the address of the node's health and metrics endpoint, if the inventory sets it.
    pub(super) fn http(&mut self, host: &Host) -> Option<String> {
        let (text, at) = self.text(host, "paxos_http")?;
        // `off` disables the endpoint. YAML 1.1 treats `off`, `no` and `false` as the same boolean
        // value, so accept all three.
        if ["off", "no", "false"].contains(&text.to_ascii_lowercase().as_str()) {
            return Some("off".to_owned());
        }
        let text = match text.strip_prefix("localhost") {
            Some(port) => format!("127.0.0.1{port}"),
            None => text,
        };
        let port = text.parse().ok().filter(|port| *port > 0);
        let address = port.map(|port| host_port("127.0.0.1", port));
        let address = address.or_else(|| listen_address(&text, HTTP_PORT));
        if address.is_none() {
            let wanted = "IP:PORT, a port on 127.0.0.1, or off";
            self.invalid(at, "paxos_http", text, wanted);
        }
        address
    }
}

/// Parses `IP:PORT`, or an IP address to which the default `port` is added.
fn listen_address(text: &str, port: u16) -> Option<String> {
    if let Ok(address) = text.parse::<std::net::SocketAddr>() {
        return Some(address.to_string());
    }
    let bare = text.strip_prefix('[').and_then(|t| t.strip_suffix(']')).unwrap_or(text);
    let ip = bare.parse::<std::net::IpAddr>().ok()?;
    Some(host_port(&ip.to_string(), port))
}

#[cfg(test)]
mod tests {
    use crate::desired::Topology;

    #[test]
    fn http_is_an_address_a_port_or_off_and_other_text_is_refused() {
        let read = |value: &str| {
            let text = format!(
                "all:\n  vars: {{paxos_cluster: c}}\n  hosts:\n    n1:\n      paxos_id: 1\n      \
                 paxos_http: {value}\n"
            );
            Topology::of(&text)
        };
        for (value, expected) in [
            ("0.0.0.0:80", "0.0.0.0:80"),
            ("9000", "127.0.0.1:9000"),
            ("localhost:9000", "127.0.0.1:9000"),
            ("localhost", "127.0.0.1:7023"),
            ("Off", "off"),
            ("false", "off"),
        ] {
            assert_eq!(read(value).unwrap().nodes[0].http.as_deref(), Some(expected), "{value}");
        }
        let error = read("db1:7023").unwrap_err();
        let expected = "i.yaml:6: paxos_http is \"db1:7023\", but must be IP:PORT, a port on \
            127.0.0.1, or off";
        assert!(error.contains(expected), "{error}");
    }
}
