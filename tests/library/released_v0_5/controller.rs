//! The shapes of the items in `controller` that `released_v0_4/` does not check.

use super::names::*;
use paxos_ssh::controller;

functions! {
    identity(controller::bench::loops::Kind) -> LoadKind;
    identity(controller::bench::loops::Load) -> Load;
    identity(controller::agent::local::LocalHost) -> LocalHost;
    identity(controller::host::local::LocalHost) -> LocalHost;
    ['a] identity(controller::agent::systemd::Service<'a>) -> SystemdService<'a>;
    ['a] identity(controller::host::systemd::Service<'a>) -> SystemdService<'a>;
    identity(controller::agent::systemd::Systemd) -> Systemd;
    identity(controller::host::systemd::Systemd) -> Systemd;
    identity(controller::inventory::Connection) -> ConnectionConnection;
    identity(controller::host::lock::Holder) -> LockOwner;
    identity(controller::reach::bootstrap::Bootstrap) -> Bootstrap;
    identity(controller::host::bootstrap::Bootstrap) -> Bootstrap;
    identity(controller::reach::bootstrap::Machine) -> Machine;
    identity(controller::host::bootstrap::Machine) -> Machine;
    identity(controller::reach::child::Tethered) -> Tethered;
    identity(controller::host::child::Tethered) -> Tethered;
    identity(controller::reach::connect_error::ConnectError) -> ConnectError;
    identity(controller::host::connect_error::ConnectError) -> ConnectError;
    identity(controller::reach::host_pool::HostPool) -> HostPool;
    identity(controller::host::host_pool::HostPool) -> HostPool;
    identity(controller::reach::login::Login) -> Login;
    identity(controller::host::login::Login) -> Login;
    identity(controller::reach::pod_host::PodHost) -> PodHost;
    identity(controller::host::pod_host::PodHost) -> PodHost;
    identity(controller::reach::remote::RemoteHost) -> RemoteHost;
    identity(controller::host::remote::RemoteHost) -> RemoteHost;
    identity(controller::reach::run::CommandOutput) -> CommandOutput;
    identity(controller::host::run::CommandOutput) -> CommandOutput;
    identity(controller::recover::remains::Remains) -> Remains;
    identity(controller::agent::remains::Remains) -> Remains;
    identity(controller::host::agent::remains::Remains) -> Remains;
    identity(controller::keys::PlainKey) -> PlainKey;
    identity(controller::keys::Issuer) -> Issuer;
    identity(controller::rotation::newest::Newer) -> Newer;
    identity(controller::rotation::schedule::Unit) -> Unit;
    identity(controller::observe::membership::MemberRoles) -> MemberRoles;
    identity(controller::observe::membership::Membership) -> Membership;
    identity(controller::deploy::restore::Backup) -> Backup;
    identity(controller::state::Backup) -> Backup;
}

opaque_results! {
    ClusterState::members(&ClusterState) -> [Iterator<Item = &'static Founder>];
    ClusterState::acceptors(&ClusterState) -> [Iterator<Item = &'static Founder>];
}

traits! {
    NodeFacts: [From<&'static HostState>];
    Membership: [From<&'static ClusterState> + From<&'static Inventory> +
        From<&'static StatusReport>];
    ApplicationSecret: [FromStr<Err = String>];
    PlanStep: [Display];
    StateKnownMembers: [From<&'static Configuration> + From<&'static StatusReport>];
}

implementations! {
    [This: LoadClient] This: ['static + Send];
    [This: LoopsClient] This: ['static + Send];
    ['a] Deployer<'a>: [Send + Sync];
    [This: HostHost] This: [Send + Sync];
    ['a] Wanted<'a>: [Clone + Copy + Debug + Send + Sync];
    ['a] SystemdService<'a>: [Clone + Copy + Debug + Send + Sync];
    ['a] NodeManager<'a>: [Send + Sync];
    [A: Send] PlanStep<A>: [Send];
    [A: Sync] PlanStep<A>: [Sync];
    [A: Debug] PlanStep<A>: [Debug];
    [A: Clone] PlanStep<A>: [Clone];
    [A: PartialEq] PlanStep<A>: [PartialEq];
    [A: Eq] PlanStep<A>: [Eq];
    [A] PlanStep<A>: [From<A>];
}
