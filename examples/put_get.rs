//! Writes a key and reads it.
//!
//! Start a cluster as in the README, then run: `cargo run --release --example put_get`

use paxos_ssh_client::blocking::Client;

/// Runs in a clone of the repository, where `paxos-ctl deploy` wrote the ssh_config.
pub fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::open("keys/local/ssh_config")?;
    client.put("greeting", "hello")?;
    println!("{}", client.get("greeting")?.text()?);
    Ok(())
}
