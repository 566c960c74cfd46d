//! Evidence from a host that the keys directory on this machine is an old copy.

use std::fmt;

/// How a host's keys are newer than those here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Newer {
    /// A bundle of a higher epoch, or another one of the same.
    Bundle {
        /// The epoch of that one.
        there: u64,
        /// The epoch of the newest here.
        here: u64,
    },
    /// An unknown root key, on a host with a node of the cluster.
    Root,
}

impl fmt::Display for Newer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Newer::Bundle { there, here } if there == here => write!(
                f,
                "there is another bundle of epoch {there} than here: two copies of the keys \
                 directory were used to sign"
            ),
            Newer::Bundle { there, here } => write!(
                f,
                "there is a bundle of epoch {there}, and the newest here has epoch {here}: the \
                 keys directory is an old copy"
            ),
            Newer::Root => write!(
                f,
                "there is an unknown root key: the keys directory here is an old copy, or another \
                 cluster's"
            ),
        }
    }
}
