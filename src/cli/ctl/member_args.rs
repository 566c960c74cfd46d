//! The flags of `paxos-ctl deploy` that remove or replace members.

use clap::Args;
use paxos_ssh_controller::apply::runs::operation::DeployOptions;
use paxos_ssh_controller::plan::MemberOptions;

#[derive(Args, Clone)]
pub(crate) struct MemberArgs {
    /// Removes and stops these members or sidecars (sidecar@HOST), which are not in the inventory
    #[arg(long, value_name = "NODE,…", value_delimiter = ',', conflicts_with = "limit")]
    remove: Vec<String>,
    /// Deletes the data of the removed nodes
    #[arg(long, requires = "remove")]
    purge: bool,
    /// Readmits these nodes, whose logs were lost, with empty logs
    #[arg(long, value_name = "NODE,…", value_delimiter = ',', conflicts_with = "limit")]
    replace: Vec<String>,
}

impl MemberArgs {
    /// Builds the deployment options from these flags and the value of `--limit`.
    pub(crate) fn options(&self, limit: Option<&str>) -> DeployOptions {
        let MemberArgs { remove, purge, replace } = self.clone();
        let members = MemberOptions { remove, purge, replace, ..MemberOptions::default() };
        DeployOptions { limit: limit.map(str::to_owned), members }
    }
}
