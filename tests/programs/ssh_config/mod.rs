//! Tests the `ssh_config` files that the controller generates, and how our own client reads them.

mod generated;
mod includes;
mod parsing;
mod revoked_host_keys;
mod user_config;
