//! The settings that control access to the ports on which a sidecar serves the etcd API.

use paxos_ssh_interface::files::yaml;
use paxos_ssh_server::etcd::ports::Listen;
use serde::Deserialize;

/// Part of a sidecar's settings file. Each field has the name of its setting.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct PortSettings {
    pub(crate) etcd_listen: Option<String>,
    pub(crate) token_file: Option<String>,
    pub(crate) etcd_client_ca: Option<String>,
    pub(crate) etcd_client_cert_auth: Option<String>,
    pub(crate) etcd_client_crl: Option<String>,
    etcd_auth: Option<String>,
    etcd_cert: Option<String>,
    etcd_trust_network: Option<String>,
}

impl PortSettings {
    /// Parses a settings file as YAML, like the sidecar does. An invalid file has no settings.
    pub(crate) fn parse(settings: &str) -> PortSettings {
        yaml::deserialize(settings).unwrap_or_default()
    }

    /// Returns two texts for display: the ports that do not use TLS, and who may connect to them.
    /// Returns `None` if no trusted networks (`etcd_trust_network`) are configured.
    pub(crate) fn plain_ports(&self) -> Option<(String, String)> {
        let ports = Listen::list(self.etcd_listen.as_ref()?, self.etcd_cert.is_some()).ok()?;
        let plain = Vec::from_iter(ports.iter().filter(|it| !it.is_tls).map(Listen::to_string));
        let proof = match self.etcd_auth.as_deref() {
            Some("none") => "without a password",
            _ => "with passwords in the clear",
        };
        let who = format!("open to {}, {proof}", self.etcd_trust_network.as_ref()?);
        Some((format!("unencrypted port {}", plain.join(",")), who))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unencrypted_port_is_found_in_any_yaml_style() {
        for text in [
            "etcd_listen: \"URL\"\netcd_auth: \"none\"\netcd_trust_network: \"10.0.0.0/8\"\n",
            "etcd_listen: 'URL'\netcd_auth: none # open\netcd_trust_network:\n  10.0.0.0/8\n",
            "{etcd_listen: 'URL', etcd_auth: none, etcd_trust_network: 10.0.0.0/8, access: group}",
        ] {
            let settings = PortSettings::parse(&text.replace("URL", "http://10.0.0.1:2379"));
            let (ports, who) = settings.plain_ports().expect(text);
            assert!(ports.ends_with("10.0.0.1:2379"), "{ports}");
            assert_eq!(who, "open to 10.0.0.0/8, without a password");
        }
    }
}
