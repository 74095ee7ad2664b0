//! A record that is retried after a lost response is stored once, in order, at the acknowledged offset.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, ensure};
use quire::drill::relay::{Conditions, Direction};
use quire_client::BrokerId;
use quire_tests::chaos::{Trial, rounds};
use tokio::time::sleep;

/// Fraction of datagrams dropped from brokers to clients. TCP stalls instead.
const PACKET_LOSS: f64 = 0.3;
/// How long responses are dropped before the kill: enough for batches to replicate.
const DROP_TIME: Duration = Duration::from_millis(300);

/// Sums the brokers' duplicate batch counters across restarts.
#[derive(Default)]
struct DuplicateCounter {
    counted: BTreeMap<BrokerId, f64>,
    all: f64,
}

impl DuplicateCounter {
    async fn add_from_metrics(&mut self, trial: &Trial) -> Result<()> {
        for node in trial.cluster.nodes() {
            let now = node.metric("quire_produce_duplicates_total").await?;
            let before = self.counted.insert(node.id(), now).unwrap_or_default();
            self.all += if now >= before { now - before } else { now };
        }
        Ok(())
    }
}

/// Sets the links from one broker, or all, to the clients.
fn set_response_links(trial: &Trial, broker: Option<BrokerId>, conditions: Conditions) {
    let nodes = trial.cluster.nodes().iter().filter(|node| broker.is_none_or(|broker| node.id() == broker));
    for relay in nodes.filter_map(|node| node.relay()) {
        relay.link().set(Direction::FromTarget, conditions);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn retries_after_lost_responses_are_deduplicated() -> Result<()> {
    let mut trial = Trial::start("retries", 16, |setup, load| {
        setup.relays = Some(16);
        load.rate = 1000.0;
    })
    .await?;
    let mut duplicates = DuplicateCounter::default();
    for _ in 0..rounds(3, 50) {
        trial.start_fault("three answers of ten are lost");
        set_response_links(&trial, None, Conditions { loss: PACKET_LOSS, ..Conditions::default() });
        sleep(trial.random_duration(Duration::from_millis(500), Duration::from_secs(1))).await;
        set_response_links(&trial, None, Conditions::default());
        trial.wait_for_writes().await?;

        let partition = trial.random_below(8) as usize;
        let leader = trial.leader(partition).await?;
        trial.start_fault(&format!("no answer of broker {leader} arrives, and it is killed"));
        set_response_links(&trial, Some(leader), Conditions::CUT);
        sleep(DROP_TIME).await;
        trial.node(leader)?.kill()?;
        set_response_links(&trial, Some(leader), Conditions::default());
        trial.node(leader)?.start()?;
        trial.wait_for_writes().await?;
        trial.heal().await?;
        duplicates.add_from_metrics(&trial).await?;
    }
    trial.finish().await?;
    println!("retries: {} batches were sent again that had been taken before", duplicates.all);
    ensure!(duplicates.all > 0.0, "nothing was sent again that had been taken: the test is vacuous");
    Ok(())
}
