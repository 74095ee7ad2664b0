//! Warnings about a set-up that would stall a service, or lose its records, without an error.

use std::fmt::{Debug, Write};
use std::sync::{Mutex, Once};
use std::time::Duration;

use quire_client::Attempt;
use quire_test_support::wait_within;
use quire_testing::TestBroker;
use tracing::field::Field;
use tracing::{Event, Level, Metadata, span};

use crate::support::TIMEOUT;

/// The client's warnings in all tests of this process.
static WARNINGS: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// It is global, because members log on the client's heartbeat thread.
struct WarningCollector;

impl tracing::Subscriber for WarningCollector {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() == Level::WARN && metadata.target().starts_with("quire_client")
    }

    fn event(&self, event: &Event<'_>) {
        let mut line = String::new();
        event.record(&mut |field: &Field, value: &dyn Debug| _ = write!(line, "{field}={value:?} "));
        WARNINGS.lock().expect("no panic").push(line);
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

fn collect_warnings() {
    static START: Once = Once::new();
    START.call_once(|| tracing::subscriber::set_global_default(WarningCollector).expect("the only one"));
}

fn warnings_with(text: &str) -> Vec<String> {
    WARNINGS.lock().expect("no panic").iter().filter(|line| line.contains(text)).cloned().collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn members_from_build_name_a_missing_topic_once_a_minute() {
    collect_warnings();
    let broker = TestBroker::with_topic("orders", 1).await;
    let (client, topics) = (broker.client(), ["odrers", "orders"]);
    let handler = async |_: Attempt| Ok(());
    let _member = client.consumer().group("typo-loop").topics(topics).build().expect("it waits");
    let _pool =
        client.consumer().group("typo-pool").topics(topics).workers(1).build(handler).expect("it waits");
    let _queue = client.share_group("typo-queue").topics(topics).build(handler).expect("it waits");

    wait_within(TIMEOUT, "each has warned", async || warnings_with("typo-").len() >= 3).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    for group in ["typo-loop", "typo-pool", "typo-queue"] {
        let warnings = warnings_with(group);
        let [warning] = &warnings[..] else { panic!("{warnings:?}") };
        assert!(warning.contains("odrers") && warning.contains("did you mean \"orders\""), "{warning}");
    }
}
