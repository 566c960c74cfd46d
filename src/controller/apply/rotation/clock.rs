//! Checks for clock skew between this machine, which issues certificates, and the nodes.
//!
//! If this machine's clock is wrong, it signs certificates that the nodes consider expired or not
//! yet valid. Before signing, a command therefore determines the time on each running node.
//!
//! The command reads the node's status through the Unix socket on the node's host, which works even
//! if certificates are invalid. The status contains the remaining lifetime of the node's
//! certificate. The node's current time is the certificate's expiry time minus that lifetime.
//!
//! This check is impossible if no node is running. As a second safeguard, hosts and nodes validate
//! the certificates that they receive.

use super::commands::KeyManager;
use crate::desired::NodeSpec;
use crate::host::NodePaths;
use crate::host::wait::in_parallel;
use crate::keys::ClusterKeys;
use crate::keys::issued::LAST_SECOND;
use crate::keys::newer::file_in;
use paxos_ssh_interface::transport::pki::certify::{BACKDATE, Certificate};
use paxos_ssh_interface::transport::pki::identity::HOST_CERTIFICATE;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Clock skew between this machine and a majority of the nodes.
struct MajoritySkew {
    nodes: Vec<String>,
    /// Median number of seconds by which `nodes` are ahead of this machine.
    ahead: i64,
}

impl KeyManager<'_> {
    /// Fails if the clocks of most running nodes differ from this machine's clock by more than
    /// `BACKDATE`. Certificates are backdated by that amount, so a smaller difference is harmless.
    pub(crate) fn must_agree_on_time(&self) -> Result<(), Failure> {
        let Some(MajoritySkew { nodes, ahead }) = self.majority_skew() else { return Ok(()) };
        let direction = if ahead < 0 { "ahead of" } else { "behind" };
        let nodes = nodes.join(", ");
        let time = |time| humantime::format_rfc3339_seconds(UNIX_EPOCH.max(time));
        let now = SystemTime::now();
        let message = format!(
            "the clock of this machine ({}) is {direction} the clocks of {nodes} ({}), so \
             certificates issued here would have wrong validity dates on those hosts",
            time(now),
            time(shifted(now, ahead))
        );
        let hint =
            ctl_hint!("correct the wrong clock and retry; to compare the clocks: {}", "check");
        Err(Failure::new(Code::BadSettings, message, hint))
    }

    /// Returns the current time, for commands that must work despite clock skew. If most nodes
    /// disagree with this machine's clock, returns their time instead of the local time.
    pub(super) fn time_of_nodes(&self) -> SystemTime {
        let ahead = self.majority_skew().map_or(0, |found| found.ahead);
        shifted(SystemTime::now(), ahead)
    }

    fn majority_skew(&self) -> Option<MajoritySkew> {
        let keys = self.cluster.open_keys().ok()??;
        let nodes = &self.cluster.topology.nodes;
        let offsets =
            in_parallel(nodes, |node| Some((self.offset(&keys, node)?, node.name.clone())));
        let mut offsets: Vec<(i64, String)> = offsets.into_iter().flatten().collect();
        let queried = offsets.len();
        offsets.retain(|(ahead, _)| ahead.unsigned_abs() > BACKDATE.as_secs());
        let nodes = offsets.iter().map(|(_, name)| name.clone()).collect();
        offsets.sort_unstable();
        // Require a majority, so that one node with a wrong clock cannot block all renewals.
        (offsets.len() * 2 > queried)
            .then(|| MajoritySkew { nodes, ahead: offsets[offsets.len() / 2].0 })
    }

    /// Returns how many seconds a node's clock is ahead of ours, or `None` if unknown.
    fn offset(&self, keys: &ClusterKeys, node: &NodeSpec) -> Option<i64> {
        let found =
            self.cluster.inspect_trust(node).ok().filter(|found| found.running.is_some())?;
        let in_use = self.cluster.host.status(&NodePaths::of(node)).ok()?.certificates?.host;
        let now = seconds(SystemTime::now());
        let text = file_in(&found, HOST_CERTIFICATE).and_then(|file| str::from_utf8(file).ok());
        let on_host = text.and_then(|text| Certificate::from_openssh(text.trim()).ok());

        // Find the expiry time of the certificate that the node uses. If the file on the host is
        // another certificate, look the serial number up among the issued ones.
        let expiry = match on_host.filter(|certificate| certificate.serial() == in_use.serial.0) {
            Some(certificate) => i64::try_from(certificate.valid_before()).ok()?,
            None => {
                let issued = keys.issued().ok()?;
                seconds(issued.iter().find(|record| record.serial == in_use.serial.0)?.valid_before)
            }
        };
        let node_time = expiry.checked_sub(in_use.remaining_seconds)?;
        node_time.checked_sub(now)
    }
}

fn seconds(time: SystemTime) -> i64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_secs()).unwrap_or(i64::MAX)
}

fn shifted(time: SystemTime, ahead: i64) -> SystemTime {
    if ahead == 0 {
        return time;
    }
    let shifted = seconds(time).saturating_add(ahead).clamp(0, LAST_SECOND.cast_signed());
    UNIX_EPOCH + Duration::from_secs(shifted.unsigned_abs())
}
