//! The released paths in `paxos_ssh::controller`.

pub use crate::controller::host::{agent, reach, wait};

pub mod backup {
    pub use paxos_ssh_controller::released::calls::backup::save;
}
pub mod bench {
    pub use paxos_ssh_controller::released::calls::bench::{bench, clean};
    pub use paxos_ssh_controller::tools::bench::{BenchOptions, PREFIX};

    pub mod latencies {
        pub use paxos_ssh_controller::tools::bench::latencies::Latencies;
    }
    pub mod load {
        pub use paxos_ssh_controller::released::bench_load::{
            Client, Counted, Measured, closed_loop, open_loop,
        };
        pub use paxos_ssh_controller::tools::bench::loops::{Kind, Load};
    }
    pub mod loops {
        pub use paxos_ssh_controller::tools::bench::loops::{
            Client, Counted, Kind, Load, Measured, closed_loop, open_loop,
        };
    }
    pub mod report {
        pub use paxos_ssh_controller::tools::bench::report::{
            BenchReport, FailedRequests, HistogramRow, LeftKeys, RequestReport,
        };
    }
}
pub mod check {
    pub mod report {
        pub use paxos_ssh_controller::tools::check::report::{Grade, HostReport, Report, Row};
    }
}
pub mod cluster {
    pub use paxos_ssh_controller::facts::cluster::StepCallback as Say;
    pub use paxos_ssh_controller::released::calls::Progress;
    pub use paxos_ssh_controller::released::cluster::Cluster;
}
pub mod deploy {
    pub use paxos_ssh_controller::apply::deploy::Deployer;

    pub mod destroy {
        pub use paxos_ssh_controller::released::calls::deploy::destroy::destroy;
    }
    pub mod restore {
        pub use paxos_ssh_controller::facts::state::Backup;
        pub use paxos_ssh_controller::released::calls::deploy::restore::{form_from, is_begun};
    }
}
pub mod destroy {
    pub use paxos_ssh_controller::released::calls::destroy::destroy;
}
pub mod gather {
    pub use paxos_ssh_controller::released::calls::gather::{facts, facts_for};
}
pub mod host {
    pub use crate::controller::host::agent::{background, lifecycle, local, systemd};
    pub use crate::controller::host::reach::{
        bootstrap, child, connect_error, host_pool, login, pod_host, remote, run, tunnel,
    };
    pub use paxos_ssh_controller::host::{Halt, Halted, HostState, Layout, NodePaths, Wanted};
    pub use paxos_ssh_controller::released::host_error::HostError;
    pub use paxos_ssh_controller::released::operations::Host;

    pub mod agent {
        pub use paxos_ssh_controller::host::agent::{AGENT, serve};

        pub mod background {
            pub use paxos_ssh_controller::host::agent::background::{
                DAEMONISE, SUPERVISE, become_daemon, become_service,
            };
        }
        pub mod lifecycle {
            pub use paxos_ssh_controller::host::agent::lifecycle::STOP_LIMIT;
        }
        pub mod local {
            pub use paxos_ssh_controller::host::agent::local::LocalHost;
        }
        pub mod remains {
            pub use paxos_ssh_controller::host::agent::remains::{
                Remains, SURVEY, VOTES_BYTES_MAX,
            };
        }
        pub mod systemd {
            pub use paxos_ssh_controller::host::agent::systemd::{Service, Systemd};
        }
    }
    pub mod agent_call {
        pub use paxos_ssh_controller::host::agent::AGENT;
        pub use paxos_ssh_controller::host::protocol::{Digest, Hello, PROTOCOL};
        pub use paxos_ssh_controller::released::agent_call::{Answer, Call};
    }
    pub mod connection {
        pub use paxos_ssh_controller::host::connection::Connection;
    }
    pub mod executable {
        pub use paxos_ssh_controller::host::executable::sha256;
    }
    pub mod lock {
        pub use paxos_ssh_controller::host::lock::{
            Busy, HostLock, LockOwner as Holder, LockOwner, Locks, RENEW_EVERY, TTL,
        };
    }
    pub mod mount {
        pub use paxos_ssh_controller::host::mount::{Mount, MountKind};
    }
    pub mod names {
        pub use paxos_ssh_controller::host::names::{
            ALL, BACKUP, BUNDLE, EXECUTABLE, GENESIS, KEY_FILES, KEYS, LOCK, LOG, OUTPUT, PID,
            SETTINGS, SOCKET, STARTED, UNSAFE_RECOVERY,
        };
    }
    pub mod operations {
        pub use paxos_ssh_controller::released::operations::Host;
    }
    pub mod pod {
        pub use paxos_ssh_controller::host::pod::{
            CONTAINER, KUBECTL, PROGRAM, Pod, SETTINGS, VOLUME, is_label, is_pod_name,
        };
    }
    pub mod process {
        pub use paxos_ssh_controller::host::process::{
            Identity, SUPERVISED, catches_hangup, ignores_hangup,
        };
    }
    pub mod reach {
        pub mod bootstrap {
            pub use paxos_ssh_controller::host::reach::bootstrap::{Bootstrap, Machine};
        }
        pub mod child {
            pub use paxos_ssh_controller::host::reach::child::{
                ChildGuard as Tethered, end_all, ignoring_sigint as deaf,
            };
        }
        pub mod connect_error {
            pub use paxos_ssh_controller::host::reach::connect_error::ConnectError;
        }
        pub mod host_pool {
            pub use paxos_ssh_controller::host::reach::host_pool::HostPool;
        }
        pub mod login {
            pub use paxos_ssh_controller::host::reach::login::{Login, SSH, forget_shared};
        }
        pub mod pod_host {
            pub use paxos_ssh_controller::host::reach::pod_host::PodHost;
        }
        pub mod remote {
            pub use paxos_ssh_controller::host::reach::remote::RemoteHost;
        }
        pub mod run {
            pub use paxos_ssh_controller::host::reach::run::{CommandOutput, run};
        }
        pub mod tunnel {
            pub use paxos_ssh_controller::host::reach::tunnel::{TUNNEL, run};
        }
    }
    pub mod remains {
        pub use paxos_ssh_controller::host::remains::{Remains, VOTES_BYTES_MAX};
    }
    pub mod started {
        pub use paxos_ssh_controller::host::started::{
            Outdated, note, note_first, note_keys, outdated,
        };
    }
    pub mod system {
        pub use paxos_ssh_controller::host::system::{
            ACCOUNT, CURRENT, PROGRAM, SETTINGS, STATE, VERSIONS, account, account_of, adopt,
            is_version, open_version, prepare, remove_shared, replace_link, settings_path,
            take_directory, version_path,
        };
    }
    pub mod unit {
        pub use paxos_ssh_controller::host::unit::{
            DROP_IN, FILES_MAX, MARK, SERVE, START_TIMEOUT, STOP_TIMEOUT, TEMPLATE, drop_in,
            drop_in_folder, name, program_name, program_path, template,
        };
    }
    pub mod wait {
        pub use paxos_ssh_controller::host::wait::{in_parallel, poll_until};
    }
}
pub mod inventory {
    pub use crate::controller::settings_file as settings;
    pub use crate::files::yaml;
    pub use paxos_ssh_controller::desired::people::PlainKey;
    pub use paxos_ssh_controller::desired::{NodeSpec, PORT_DEFAULT, state_directory};
    pub use paxos_ssh_controller::host::connection::Connection;
    pub use paxos_ssh_controller::released::inventory::Inventory;

    pub mod files {
        pub use paxos_ssh_controller::desired::files::{FOLDER_DEPTH_MAX, gather};
    }
    pub mod groups {
        pub use paxos_ssh_controller::desired::groups::{
            Host, Setting, Sources, Tree, VAULT_MARK, Variables, names_in, read,
        };
    }
    pub mod init {
        pub use paxos_ssh_controller::desired::init::CLUSTER_DEFAULT;
        pub use paxos_ssh_controller::released::inventory::init::inventory_text;
    }
    pub mod problem {
        pub use paxos_ssh_controller::desired::problem::{Fault, InventoryError, Problem};
    }
    pub mod scalars {}
    pub mod tuning {
        pub use paxos_ssh_controller::desired::tuning::{Tuning, put};
    }
}
pub mod keys {
    pub use paxos_ssh_controller::desired::people::PlainKey;
    pub use paxos_ssh_controller::keys::{
        ClusterKeys, ConfigFiles, Issuer, KeyFile, KeysError, OPERATOR, SshTarget,
        default_directory,
    };

    pub mod ca_stages {}
    pub mod commands {}
    pub mod delivery {}
    pub mod issued {}
    pub mod issuer {
        pub use paxos_ssh_controller::keys::issuer::Issuer;
    }
    pub mod newest {
        pub use paxos_ssh_controller::keys::newer::Newer;
    }
    pub mod people {
        pub use paxos_ssh_controller::keys::people::IssuedPerson;
    }
    pub mod renewal {}
    pub mod rotate {}
    pub mod rotate_node {}
    pub mod schedule {
        pub use paxos_ssh_controller::apply::rotation::schedule::{Unit, units};
    }
    pub mod signers {
        pub use paxos_ssh_controller::keys::signers::{AskPassphrase, Passphrase, Unasked, nobody};
    }
}
pub mod kubernetes {
    pub use paxos_ssh_controller::apply::kubernetes::secret::ApplicationSecret;
    pub use paxos_ssh_controller::apply::kubernetes::workload::Misfit;
    pub use paxos_ssh_controller::apply::kubernetes::yaml;
    pub use paxos_ssh_controller::released::calls::kubernetes::{manifests, secret};
}
pub mod membership {
    pub use paxos_ssh_controller::facts::observe::membership::{MemberRoles, Membership};
}
pub mod nodes {
    pub use paxos_ssh_controller::released::calls::nodes::{
        NodeManager, restart, wait_until_it_serves,
    };
}
pub mod observe {
    pub use crate::controller::membership;
}
pub mod plan {
    pub use paxos_ssh_controller::plan::{FileState, MemberOptions, OtherNode, PortHolder};
    pub use paxos_ssh_controller::released::plan::{Action, Facts, NodeFacts, Plan, Step, plan};

    pub mod gather {}
}
pub mod recover {
    pub use crate::controller::host::agent::remains;

    pub mod survivors {
        pub use paxos_ssh_controller::apply::recover::survivors::{
            Decision, as_logged, is_quorum, loses_nothing, ranking, votes,
        };
        pub use paxos_ssh_controller::released::calls::survivors::decide;
    }
}
pub mod restore {
    pub use paxos_ssh_controller::facts::state::Backup;
    pub use paxos_ssh_controller::released::calls::restore::{form_from, is_begun};
}
pub mod rotation {
    pub use crate::controller::keys::{
        commands, delivery, newest, renewal, rotate, rotate_node, schedule,
    };
}
pub mod settings_file {
    pub use paxos_ssh_controller::released::inventory::settings::settings_text;
}
pub mod state {
    pub use paxos_ssh_controller::facts::state::{
        Backup, ClusterState, Founder, GenesisDelivery as Handout, KnownMember, KnownMembers,
        RecoveryRecord, STATE, StateError,
    };
}
pub mod status {
    pub use paxos_ssh_controller::released::calls::status::{is_known, status};
}
pub mod verify {
    pub use paxos_ssh_controller::released::calls::verify::verify_cluster;
    pub use paxos_ssh_controller::tools::verify::{
        Ask, Interrupted, Nodes, PREFIX, Pace, ResultsUnderLoad as Meanwhile, Stream, verify,
    };

    pub mod transfer {
        pub use paxos_ssh_controller::tools::verify::transfer::Timed;
    }
    pub mod verdict {
        pub use paxos_ssh_controller::tools::verify::verdict::{
            Check, NodeCommand, Verdict, report,
        };
    }
}
