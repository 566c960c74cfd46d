//! `paxos-ctl check`: tests whether hosts can run a cluster's nodes, before or after a deployment.
//!
//! The [`report`] has one row per host and check, and suggests a fix for each problem:
//!
//! | check | fails if | warns if |
//! |---|---|---|
//! | `reach` | the host is unreachable or denies access | |
//! | `program` | the binary cannot be installed or run | |
//! | `look` | the host cannot be inspected | |
//! | `clock` | skew > `CLOCK_FAIL` | skew > `CLOCK_WARN` |
//! | `directory` | the data directory is unusable | |
//! | `mount` | the data directory is in memory (see below) | unsuitable file system, e.g. NFS |
//! | `space` | free bytes < `SPACE_FAIL_BYTES` | free bytes < `SPACE_WARN_BYTES` |
//! | `space` | free inodes < `FILES_FAIL` | free inodes < `FILES_WARN` |
//! | `sync` | fsync latency > `SYNC_FAIL` | fsync latency > `SYNC_WARN` |
//! | `files` | open file limit < `OPEN_FILES_FAIL` | open file limit < `OPEN_FILES_WARN` |
//! | `memory` | | available memory < `MEMORY_WARN_BYTES` |
//! | `port` | the port is in use or cannot be bound | |
//! | `cluster` | existing data is another cluster's, or conflicts with the state file | |
//! | `link` | another host cannot log in to this host | the server's key cannot be verified |
//!
//! A data directory in memory, such as on tmpfs, fails the `mount` check only if the node's host is
//! reached over SSH, and is neither `localhost` nor a loopback address (`NodeSpec::needs_disk`).
//! For any other node, it causes a warning.
//!
//! [`preflight`] drives the check. On each host, the [agent](crate::host::agent) takes
//! measurements and logs in to the other hosts. Pure functions then grade the results: [`machine`]
//! for resources, [`clocks`] for clock skew, [`occupied`] for existing installations, and [`links`]
//! for logins. These modules define and explain the thresholds. If a value could not be measured,
//! its row is omitted or reports it as unknown.

pub(crate) mod clocks;
pub(crate) mod links;
pub(crate) mod machine;
pub(crate) mod occupied;
pub mod preflight;
pub mod report;
