//! The released paths in `paxos_ssh::wire`.

pub use crate::files::{encoding, file_lock, home_path, yaml, yaml_slips};
pub use crate::wire::log::{configuration, entry, genesis, record, recovery_file, snapshot_head};
pub use crate::wire::peer::{gossip, message, snapshot_call, trace_call};
pub use crate::wire::show::{
    escape as visible, event, probe, report, settings_report, snapshot_file, trace,
};
pub use crate::wire::words::{help, logs, spelling};
pub use paxos_ssh_protocol::wire::DecodeError;

pub mod agent_frame {
    pub use paxos_ssh_protocol::wire::agent_frame::{FRAME_BYTES_MAX, read_frame, write_frame};
}
pub mod answer {
    pub use paxos_ssh_protocol::released::wire_answer::{
        Answer, not_found, render_failure, write_line,
    };
    pub use paxos_ssh_protocol::store::request::{Page, Record};
    pub use paxos_ssh_protocol::wire::show::answer::{LineId, write_record, write_row};
}
pub mod build {
    pub use paxos_ssh_protocol::wire::build::{
        Build, CLUSTER_VERSIONS, SNAPSHOTS_VERSION, knows_new_settings, knows_newest_settings,
    };
}
pub mod command {
    pub use paxos_ssh_protocol::released::wire_command::{decode_command, encode_command};
    pub use paxos_ssh_protocol::wire::log::command::{
        publishes_bundle, request_number, written_key,
    };
}
pub mod error {
    pub use paxos_ssh_protocol::wire::error::{Code, Failure, health_exit, status_exit};
}
pub mod failure {
    pub use paxos_ssh_protocol::released::wire_failure::{Code, Failure};
    pub use paxos_ssh_protocol::wire::error::{health_exit, status_exit};
}
pub mod frame {
    pub use paxos_ssh_protocol::wire::frame::{
        BODY_BYTES_MAX, FRAME_BYTES_MAX, FRAME_VERSION, Frame, FrameDecoder, FrameError, FrameKind,
        GOSSIP_PROTOCOL, HEADER_BYTES, Hello, PROTOCOL_VERSIONS, decode_hello, encode_hello,
        frame_header, put_frame,
    };
}
pub mod grammar {
    pub use paxos_ssh_protocol::released::wire_words::grammar::{named, sort};
    pub use paxos_ssh_protocol::wire::words::grammar::{
        COMMON_FLAGS, FlagSpec, Sorted, VERBS, VerbSpec, asks_for_json, forms, nearest, verb,
    };
}
pub mod local {
    pub use paxos_ssh_protocol::wire::local::{
        HEADER_BYTES, PIECE_BYTES_MAX, PieceError, PieceKind, SOCKET_NAME, SocketPath,
        parse_piece_header, piece_header,
    };
}
pub mod log {
    pub mod command {
        pub use paxos_ssh_protocol::wire::log::command::{
            publishes_bundle, refuses_request_id, request_in, request_number, written_key,
        };
    }
    pub mod configuration {}
    pub mod entry {}
    pub mod genesis {
        pub use paxos_ssh_protocol::wire::log::genesis::{
            BACKUP_FILE, GenesisError, GenesisFile, Restored, decode_genesis, encode_genesis,
        };
    }
    pub mod marks {
        pub use paxos_ssh_protocol::wire::log::marks::{
            decode_upkeep, encode_upkeep, marked, renewed_leases, revision_jump, split_mark,
        };
    }
    pub mod record {
        pub use paxos_ssh_protocol::wire::log::record::{
            decode_checkpoint, decode_record, encode_checkpoint, encode_record,
        };
    }
    pub mod recovery_file {
        pub use paxos_ssh_protocol::wire::log::recovery_file::{
            RECOVERY_FILE, RecoveryFileError, decode_recovery, decode_vote, encode_recovery,
            encode_vote,
        };
    }
    pub mod snapshot_head {
        pub use paxos_ssh_protocol::wire::log::snapshot_head::{
            FileHead, decode_head, encode_head,
        };
    }
}
pub mod member_call {
    pub use paxos_ssh_protocol::released::wire_member_call::{ChangeProgress, MemberMessage};
    pub use paxos_ssh_protocol::wire::peer::member_call::{
        KnownMembers, MemberAddress, MemberSpace, MembersChanged,
    };
}
pub mod member_words {
    pub use paxos_ssh_protocol::released::wire_words::member_words::refusal;
}
pub mod peer {
    pub use paxos_ssh_protocol::released::wire_peer::{PeerMessage, decode_peer, encode_peer};

    pub mod body {
        pub use paxos_ssh_protocol::released::v0_4::body::{PeerMessage, decode_peer, encode_peer};
    }
    pub mod call_back {
        pub use paxos_ssh_protocol::wire::peer::call_back::{
            LINE_BYTES, Offer, Ticket, decode_offer, encode_offer,
        };
    }
    pub mod condition {
        pub use paxos_ssh_protocol::released::v0_4::report::{
            Report, decode_report, encode_report,
        };
        pub use paxos_ssh_protocol::wire::peer::condition::Condition;
    }
    pub mod gossip {
        pub use paxos_ssh_protocol::wire::peer::gossip::{
            GOSSIP_BYTES_MAX, decode_gossip, encode_gossip,
        };
    }
    pub mod member_call {
        pub use paxos_ssh_protocol::wire::peer::member_call::{
            ChangeProgress, KnownMembers, MemberAddress, MemberMessage, MemberSpace, MembersChanged,
        };
    }
    pub mod message {
        pub use paxos_ssh_protocol::wire::peer::message::{decode_message, encode_message};
    }
    pub mod sites {
        pub use paxos_ssh_protocol::wire::peer::sites::{Distances, Placed, SiteMessage};
    }
    pub mod snapshot_call {
        pub use paxos_ssh_protocol::wire::peer::snapshot_call::SnapshotMessage;
    }
    pub mod store_call {
        pub use paxos_ssh_protocol::wire::peer::store_call::{
            Found, LISTED_MAX, Query, SEQUENCES_MAX, StoreAnswer, StoreCall,
        };
    }
    pub mod trace_call {
        pub use paxos_ssh_protocol::wire::peer::trace_call::{EVENTS_MAX, TraceMessage};
    }
}
pub mod request {
    pub use paxos_ssh_protocol::released::wire_request::{
        BatchLine, Request, check_key_length, check_value_length, parse, parse_batch_line,
        parse_command, parse_timeout, split_id, value_too_large,
    };
    pub use paxos_ssh_protocol::released::wire_verb::{SnapshotVerb, ValueSource, Verb};
    pub use paxos_ssh_protocol::store::request::Consistency;
    pub use paxos_ssh_protocol::wire::words::request::{
        BATCH_WINDOW_MAX, ID_BYTES_MAX, LINE_BYTES_MAX, LIST_ANSWER_BYTES_MAX, LIST_LIMIT_MAX,
        TIMEOUT_DEFAULT, TIMEOUT_MAX,
    };
    pub use paxos_ssh_protocol::wire::words::verb::{ConfigVerb, Format, MetricsFormat};
}
pub mod rpc {
    pub use paxos_ssh_protocol::released::wire_rpc::{
        Call, Reply, Request, decode_answer, decode_request, encode_answer, encode_request,
    };
}
pub mod show {
    pub mod answer {
        pub use paxos_ssh_protocol::wire::show::answer::{
            LineId, Page, Record, not_found, render_failure, write_record, write_row,
        };
    }
    pub mod escape {
        pub use paxos_ssh_protocol::wire::show::escape::{
            harmless, one_line, printable, visible, visible_value,
        };
    }
    pub mod event {
        pub use paxos_ssh_protocol::wire::show::event::{
            Columns, Direction, Moment, ProtocolEvent, What,
        };
    }
    pub mod probe {
        pub use paxos_ssh_protocol::wire::show::probe::{Check, Probe, ProbeReport};
    }
    pub mod report {
        pub use paxos_ssh_protocol::wire::show::report::{
            AutopilotReport, BallotReport, BundleReport, CertificateReport, CertificatesReport,
            GossipReport, HealthReport, HttpReport, JsonId, MemberReport, QuorumReport,
            SnapshotReport, SnapshotTransferReport, StallReport, StatusReport, StoreReport,
            UnreachableMember, health_exit, mebibytes, members_table, status_exit, table,
        };
    }
    pub mod settings_report {
        pub use paxos_ssh_protocol::wire::show::settings_report::{
            ChangeReport, ChangesReport, SettingHelp, SettingReport, SettingsReport,
        };
    }
    pub mod snapshot_file {
        pub use paxos_ssh_protocol::wire::show::snapshot_file::SnapshotFileReport;
    }
    pub mod trace {
        pub use paxos_ssh_protocol::wire::show::trace::{
            LearnedReport, ProposalReport, TraceReport, TraceSummary,
        };
    }
}
pub mod store_call {
    pub use paxos_ssh_protocol::released::store_call::{StoreAnswer, StoreCall};
    pub use paxos_ssh_protocol::wire::peer::store_call::{Found, LISTED_MAX, Query, SEQUENCES_MAX};
}
pub mod verb {
    pub use paxos_ssh_protocol::released::wire_verb::{SnapshotVerb, ValueSource, Verb};
    pub use paxos_ssh_protocol::store::request::Consistency;
    pub use paxos_ssh_protocol::wire::words::verb::{ConfigVerb, Format, MetricsFormat};
}
pub mod words {
    pub use paxos_ssh_protocol::wire::words::{WordsError, join, split, split_line};

    pub mod grammar {
        pub use paxos_ssh_protocol::wire::words::grammar::{
            COMMON_FLAGS, FlagSpec, Sorted, VERBS, VerbSpec, asks_for_json, forms, named, nearest,
            sort, verb,
        };
    }
    pub mod help {
        pub use paxos_ssh_protocol::wire::words::help::{about, no_shell, overview};
    }
    pub mod logs {
        pub use paxos_ssh_protocol::wire::words::logs::{
            GREP_BYTES_MAX, LOG_LINES_DEFAULT, LOG_LINES_MAX, LogQuery,
        };
    }
    pub mod member_words {
        pub use paxos_ssh_protocol::wire::words::member_words::refusal;
    }
    pub mod request {
        pub use paxos_ssh_protocol::released::wire_verb::SnapshotVerb;
        pub use paxos_ssh_protocol::wire::words::request::{
            BATCH_WINDOW_MAX, ConfigVerb, Consistency, Format, ID_BYTES_MAX, LINE_BYTES_MAX,
            LIST_ANSWER_BYTES_MAX, LIST_LIMIT_MAX, MetricsFormat, TIMEOUT_DEFAULT, TIMEOUT_MAX,
            check_key_length, parse_timeout, split_id,
        };
    }
    pub mod spelling {}
    pub mod verb {
        pub use paxos_ssh_protocol::released::wire_verb::SnapshotVerb;
        pub use paxos_ssh_protocol::wire::words::verb::{
            ConfigVerb, Consistency, Format, MetricsFormat,
        };
    }
}
