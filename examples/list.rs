//! Lists the keys under a prefix, with the async client.
//!
//! Start a cluster as in the README, then run: `cargo run --release --example list`

use paxos_ssh_client::Client;

/// Writes three keys at the same time, over one connection, and lists them.
#[tokio::main]
pub async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::open("keys/local/ssh_config")?;
    tokio::try_join!(
        client.put("fruit/apple", "red"),
        client.put("fruit/banana", "yellow"),
        client.put("fruit/lime", "green"),
    )?;
    for entry in client.list("fruit/").await? {
        println!("{} is {}", String::from_utf8_lossy(&entry.key), entry.text()?);
    }
    Ok(())
}
