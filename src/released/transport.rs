//! The released paths in `paxos_ssh::transport`.

pub use crate::transport::client::{config_text, credentials};
pub use crate::transport::peers::gossip;
pub use crate::transport::pki::{
    bundle, ca_key, certify, diagnosis, identity, keyring, live, no_follow as confined, node_key,
    rights, source, succession,
};
pub use crate::transport::server::session;
pub use paxos_ssh_protocol::transport::{Lane, LocalNode, RPC_SUBSYSTEM};

pub mod client {
    pub use paxos_ssh_protocol::transport::client::{
        ChannelError, ChannelEvent, ChannelGone, ChannelReceiver, ChannelSender, ClientIdentity,
        Connection, DialError, Endpoint, ExecChannel, HostCheck, INBOX_BYTES_MAX, dial,
        parse_address,
    };

    pub mod config_text {
        pub use paxos_ssh_protocol::transport::client::config_text::{
            ANY_NODE, Subject, Unbalanced, Unwritable, arguments, escape_tokens, expand_tokens,
            expand_variables, split_line,
        };
    }
    pub mod credentials {
        pub use paxos_ssh_protocol::transport::client::credentials::{
            CredentialsError, load_host_check, load_identity,
        };
    }
}
pub mod counters {
    pub use paxos_ssh_protocol::transport::counters::{Counter, Counters};
}
pub mod peers {
    pub use paxos_ssh_protocol::transport::peers::{PeerAddress, Peers, PeersOptions};

    pub mod gossip {
        pub use paxos_ssh_protocol::transport::peers::gossip::{
            GOSSIP_SUBSYSTEM, GossipArrival, GossipLinks,
        };
    }
    pub mod routes {
        pub use paxos_ssh_protocol::transport::peers::routes::Reach;
    }
}
pub mod pki {
    pub mod bundle {
        pub use paxos_ssh_protocol::released::v0_4::bundle::{Bundle, Revocation};
        pub use paxos_ssh_protocol::transport::pki::bundle::{
            BundleError, Ca, CaRole, CaStage, NAMESPACE, Replay, Signature, fingerprint,
        };
    }
    pub mod ca_key {
        pub use paxos_ssh_protocol::transport::pki::ca_key::{Agent, AgentKey, CaKey, Signing};
    }
    pub mod certify {
        pub use paxos_ssh_protocol::transport::pki::certify::{
            Algorithm, BACKDATE, Certificate, IssueError, PersonGrant, PrivateKey, PublicKey,
            Validity, ca_comment, certificate_line, host_certificate, load_key_file,
            load_private_key, new_key, peer_certificate, person_certificate, print, public_line,
            with_passphrase, write_file, write_private_key,
        };
    }
    pub mod diagnosis {
        pub use paxos_ssh_protocol::transport::pki::diagnosis::{
            CertificateFacts, Diagnosis, Presented, diagnose,
        };
    }
    pub mod identity {
        pub use paxos_ssh_protocol::transport::pki::identity::{
            BUNDLE, HOST_CERTIFICATE, ListedKey, MEMBERS, NODE_KEY, NodeKeys, PEER_CERTIFICATE,
            PEOPLE, PeerExpiry, Principal, ROOT, Refusal, Trust, TrustError, accept_host,
            check_person_key, host_principal, is_person_name, load_key_file, load_private_key,
            node_principal, person_principal, right_principal,
        };
    }
    pub mod keyring {
        pub use paxos_ssh_protocol::transport::pki::keyring::{
            CertificateLife, KEPT, Keyring, Numbers, ReloadError, SignedBundle, Standing,
        };
    }
    pub mod live {
        pub use paxos_ssh_protocol::transport::pki::live::LiveTrust;
    }
    pub mod no_follow {
        pub use paxos_ssh_protocol::transport::pki::no_follow::{Account, Confined, read, split};
    }
    pub mod node_key {
        pub use paxos_ssh_protocol::transport::pki::node_key::{
            NEXT_NODE_KEY, ensure, ensure_next, line_in_use, settle,
        };
    }
    pub mod rights {
        pub use paxos_ssh_protocol::transport::pki::rights::{Rights, RightsError};
    }
    pub mod source {
        pub use paxos_ssh_protocol::transport::pki::source::AddressList;
    }
    pub mod succession {
        pub use paxos_ssh_protocol::transport::pki::succession::{Published, Succession};
    }
}
pub mod server {
    pub use paxos_ssh_protocol::transport::server::{
        BindError, LinkDown, PeerEvents, Server, ServerOptions, Sessions,
    };

    pub mod session {
        pub use paxos_ssh_protocol::transport::server::session::{
            AttachedInput, AttachedOutput, Attachment, EXIT_UNFINISHED, ExecRequest, ExecSession,
            Gone, Output, OutputEvent, Pty, Stdin,
        };
    }
}
pub mod settings {
    pub use paxos_ssh_protocol::transport::settings::{
        CLIENT_WINDOW_BYTES, PACKET_BYTES, Settings, WINDOW_BYTES,
    };
}
