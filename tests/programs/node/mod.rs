//! Tests a node as an operating system process: its log file, its supervision, and how it exits.

mod disk_failure;
mod log_file;
mod service_notifications;
mod supervisor;
