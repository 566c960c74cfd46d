//! The errors of both clients.

use paxos_ssh::client::{Code, Error, Failure};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::error;
use std::fmt::{Debug, Display};
use std::hash::Hash;

variants! { Error {
    NotFound(Failure), ConditionFailed(Failure), NoQuorum(Failure),
    UnknownOutcome { failure: Failure, request_id: String }, Denied(Failure), Busy(Failure),
    NoSpace(Failure), Invalid(Failure), Compacted(Failure), NotAcquired(Failure), Lost(Failure),
    Settings(Failure), Other(Failure)
} }
implements! { Error:
    Clone, Debug, Display, Eq, From<Failure>, PartialEq, Send, Sync, Unpin, error::Error
}

exhaustive_enum! { Code {
    Internal, NotFound, ConditionFailed, NotAcquired, Usage, TooLarge, Corrupt, NoQuorum,
    UnknownOutcome, Busy, NoSpace, Denied, SessionExpired, BadSettings, Interrupted
} }
implements! { Code:
    Clone, Copy, Debug, DeserializeOwned, Eq, Hash, PartialEq, Send, Serialize, Sync, Unpin
}
const _: [Code; 15] = Code::ALL;
functions! { Code:
    fn name(this: Code) -> &'static str;
    fn from_name(name: &str) -> Option<Code>;
    fn exit(this: Code) -> u8;
}

exhaustive_struct! { Failure { code: Code, message: String, hint: String, revision: Option<u64> } }
implements! { Failure:
    Clone, Debug, DeserializeOwned, Eq, PartialEq, Send, Serialize, Sync, Unpin
}
functions! { Failure:
    fn new<A: Into<String>, B: Into<String>>(code: Code, message: A, hint: B) -> Failure;
    fn told(code: Code, text: &str, otherwise: &str) -> Failure;
    fn usage<A: Into<String>, B: Into<String>>(message: A, hint: B) -> Failure;
    fn to_text(this: &Failure) -> String;
    fn from_text(text: &str) -> Option<Failure>;
}
