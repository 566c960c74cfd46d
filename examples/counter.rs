//! Adds one to a counter. No increment is lost, even if many processes run this at once.
//!
//! Start a cluster as in the README, then run: `cargo run --release --example counter`

use paxos_ssh_client::Error;
use paxos_ssh_client::blocking::Client;

/// Reads the counter and writes the next number, unless another process did so in between.
pub fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::open("keys/local/ssh_config")?;
    for _attempt in 0..1000 {
        let (count, revision) = match client.get("counter") {
            Ok(entry) => (entry.text()?.parse::<u64>()?, entry.revision),
            // Revision 0 stands for a key that does not exist.
            Err(Error::NotFound(_)) => (0, 0),
            Err(error) => return Err(error.into()),
        };
        let next = count + 1;
        match client.cas("counter", revision, next.to_string()) {
            Ok(_revision) => {
                println!("{next}");
                return Ok(());
            }
            Err(Error::ConditionFailed(_)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err("gave up after 1000 conflicts with other processes; try again".into())
}
