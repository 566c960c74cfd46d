//! The released paths in `paxos_ssh::store`.

pub use paxos_ssh_protocol::store::{KeyValue, RowsDigest, Store, View, has_layout};

pub mod answer {
    pub use paxos_ssh_protocol::store::answer::{Answer, Question};
}
pub mod bundles {
    pub use paxos_ssh_protocol::store::bundles::{
        BUNDLES_MAX, BUNDLES_VERSION, place_to_drop, published, rows_of,
    };
}
pub mod command {
    pub use paxos_ssh_protocol::released::store_command::{Command, Operation, Outcome};
    pub use paxos_ssh_protocol::store::command::{
        Condition, KEY_BYTES_MAX, LimitError, PRINCIPAL_BYTES_MAX, REQUEST_ID_BYTES_MAX,
        SCOPED_ID_BYTES_MAX, SESSION_WINDOW, SessionId, VALUE_BYTES_MAX,
    };
}
pub mod cost {
    pub use paxos_ssh_protocol::store::cost::{
        COMPARED_BYTES_MAX, COMPARED_ROWS_MAX, KEPT_BYTES_MAX, LARGE_WORK,
    };
}
pub mod engine {
    pub use paxos_ssh_protocol::store::engine::{Batch, Change, Engine, ReadEngine, Row, Space};
}
pub mod events {
    pub use paxos_ssh_protocol::store::events::{Event, Events, Poll, Position};
}
pub mod history {
    pub mod lookback {
        pub use paxos_ssh_protocol::store::history::lookback::{Change, Changes, Lookback};
    }
    pub mod undo {
        pub use paxos_ssh_protocol::store::history::undo::{Goal, Part, Step, Undo, Verdict};
    }
}
pub mod import {
    pub use paxos_ssh_protocol::store::import::{ImportSize, ImportStep, Imported};
}
pub mod leases {
    pub use paxos_ssh_protocol::store::leases::LeaseInfo;
}
pub mod locks {
    pub use paxos_ssh_protocol::store::locks::{Contender, Standing, trusted_millis};
}
pub mod machine {
    pub use paxos_ssh_protocol::store::machine::Store;
}
pub mod outcome {
    pub use paxos_ssh_protocol::store::outcome::{Budget, Outcome, Refusal, TxnOutcome};

    pub mod code {
        pub use paxos_ssh_protocol::store::outcome::code::OutcomeCode;
    }
}
pub mod range {
    pub use paxos_ssh_protocol::store::range::{
        At, Detail, Item, Items, KeyRange, KeyValue, LeaseId, Position, RangeRead, SortBy,
    };
}
pub mod request {
    pub use paxos_ssh_protocol::store::request::{
        At, Consistency, LeaseFilter, Page, Record, Request, Response, Scan, Usage,
    };
}
pub mod sessions {
    pub use paxos_ssh_protocol::store::sessions::{
        REQUEST_ID_KEPT_MIN, REQUEST_ID_PROPOSED_MAX, REQUEST_IDS_FULL, REQUEST_IDS_MAX,
        SESSION_TTL, SESSIONS_MAX, TIMED_IDS_VERSION,
    };
}
pub mod txn {
    pub use paxos_ssh_protocol::store::txn::{
        Attach, Compare, Op, OpResult, Relation, Target, Txn, TxnResult,
    };
}
pub mod upkeep {
    pub use paxos_ssh_protocol::store::upkeep::{HistoryLimit, Upkeep};
}
pub mod view {
    pub use paxos_ssh_protocol::store::view::{KeyValue, View};
}
