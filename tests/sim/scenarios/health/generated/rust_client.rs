//! Lets `scripts/nemesis --generated` use the Rust client. The script writes commands to standard
//! input, and reads the results from standard output as lines of JSON.
//!
//! | command | output |
//! |---|---|
//! | `ID get KEY`, `ID put KEY` | `error`, which is empty after a success |
//! | `ID watch KEY REVISION` | the `revision` of each event, and `error` when the watch ends |
//! | `ID lock NAME` | `held`, and `error` when the lock is lost |

use paxos_ssh_client::blocking::Client;
use paxos_ssh_client::{Error, KeyRange, LockOptions, WatchOptions};
use serde_json::json;
use std::path::Path;

/// Runs each command in a thread of its own, until the input ends.
pub fn serve(ssh_config: &Path) -> Result<(), String> {
    let client = Client::open(ssh_config).map_err(|error| error.to_string())?;
    for line in std::io::stdin().lines() {
        let (line, client) = (line.map_err(|error| error.to_string())?, client.clone());
        std::thread::spawn(move || {
            let args = Vec::from_iter(line.split(' '));
            let error = run(&client, &args).err().map(|error| error.to_string());
            println!("{}", json!({"id": args[0], "error": error.unwrap_or_default()}));
        });
    }
    Ok(())
}

fn run(client: &Client, args: &[&str]) -> Result<(), Error> {
    match *args {
        [_, "get", key] => client.get(key).map(drop),
        [_, "put", key] => client.put(key, "x").map(drop),
        [id, "watch", key, revision] => {
            let options = WatchOptions::default().from_revision(revision.parse().unwrap());
            for event in client.watch(KeyRange::key(key), options)? {
                println!("{}", json!({"id": id, "revision": event?.revision}));
            }
            Ok(())
        }
        [id, "lock", name] => {
            let lock = client.lock(name, LockOptions::default())?;
            println!("{}", json!({"id": id, "held": true}));
            Err(lock.lost())
        }
        _ => panic!("unknown command {args:?}"),
    }
}
