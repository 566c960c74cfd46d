//! The positional arguments that commands of `paxos-ctl` share.

use clap::Args;

#[derive(Args)]
pub(crate) struct NodeArgs {
    /// The inventory, and names of nodes
    #[arg(value_name = "INVENTORY|NODE")]
    pub(crate) words: Vec<String>,
}

#[derive(Args)]
pub(crate) struct RunArgs {
    /// The inventory, and the name of a run
    #[arg(value_name = "INVENTORY|RUN")]
    pub(super) words: Vec<String>,
}

#[derive(Args)]
pub(crate) struct InventoryArg {
    /// The inventory
    #[arg(value_name = "INVENTORY")]
    pub(crate) words: Vec<String>,
}
