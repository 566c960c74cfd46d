//! Tests backups, and the recovery of clusters that have lost their quorum, their data or their
//! disk space.

mod backup;
mod backup_files;
mod deleted_log;
mod descriptors;
mod full_disk;
mod lost_roles;
mod old_copies;
mod old_version;
mod recover;
mod waiting;
