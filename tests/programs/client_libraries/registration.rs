//! Tests that a registration of the Rust client does not fail in silence.

use crate::client_libraries::fixtures::start_single_node;
use paxos_ssh_client::Client;
use std::fmt::Debug;
use std::fs;
use std::time::Duration;
use support::WAIT_TIMEOUT;
use tokio::sync::mpsc;
use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

/// Passes on the text of each warning.
struct Warnings(mpsc::Sender<String>);

impl Subscriber for Warnings {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() == Level::WARN
    }

    fn event(&self, event: &Event<'_>) {
        event.record(&mut |_: &Field, text: &dyn Debug| _ = self.0.try_send(format!("{text:?}")));
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

#[test]
fn a_registration_that_is_denied_later_logs_a_warning() {
    let cluster = start_single_node();
    cluster.keys(&["issue", "app", "--role", "write"]).expect(0);
    let text = fs::read_to_string(cluster.ssh_config()).unwrap();
    let config = cluster.path("app_config");
    fs::write(&config, text.replace("people/operator", "people/app")).unwrap();

    let (sender, mut warnings) = mpsc::channel(64);
    let _subscribed = tracing::subscriber::set_default(Warnings(sender));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let client = Client::open(&config).unwrap();
        let _registration = client.register("k", "v", Duration::from_secs(2)).await.unwrap();
        cluster.keys(&["revoke", "app"]).expect(0);
        let logged = async {
            while !warnings.recv().await.unwrap().contains("cannot keep the key registered") {}
        };
        tokio::time::timeout(WAIT_TIMEOUT, logged).await.expect("nothing was logged");
    });
}
