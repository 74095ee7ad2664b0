//! The fault of `--damage`: every replica of a partition loses other records, and the brokers repair each other.
//!
//! ```text
//! broker 1  ███▒████████      Each record keeps two good copies, and no replica is whole.
//! broker 2  ████▒███████
//! broker 3  █████▒██████
//! ```
//! A broker finds damage when it reads it. Each broker is therefore a rack of its own, and a consumer in that rack reads the damaged
//! offsets from it, whether it leads or follows. No leader has to change.

mod segments;

use std::ops::Range;
use std::time::Duration;

use futures_util::future::try_join_all;
use quire_client::{Client, ConsumeError, IsolationLevel, Position};
use quire_command::admin::get;
use quire_command::output;
use quire_command::random::hash;
use quire_command::time::format_elapsed;
use quire_protocol::{BrokerId, PartitionIndex, TopicPartition};
use serde::Serialize;
use tokio::time::{Instant, sleep, timeout};

use super::chaos::{FaultError, FaultOutcome, wait_for_writes};
use super::cluster::{Cluster, ClusterError, Node, metric_in};
use super::journal::Journal;
use super::replicas::log_directory;
use super::workload::poll;
use segments::{Damage, Segment};

/// How long the load may take to fill enough segments.
pub(crate) const FILL_TIME_MAX: Duration = Duration::from_secs(120);
/// How long the brokers may take to find and repair the damage.
pub(crate) const REPAIR_TIME_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// One round of damage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Round {
    /// The round's number, from 0. In all rounds but the first, one broker is stopped meanwhile.
    pub number: u32,
    pub partition: u32,
    /// Selects the segments and the positions in them.
    pub seed: u64,
}

/// The repair of one replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Repair {
    /// The broker, the damage and its offsets.
    pub what: String,
    /// The time from the damage until the broker reported the repair.
    pub took: Duration,
    /// The number of repairs that the broker reported.
    pub count: u64,
    /// The bytes that the broker fetched from other replicas.
    pub bytes: u64,
}

/// The sums over a drill's repairs.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct RepairTotals {
    pub(crate) damaged_segments: u64,
    pub(crate) repairs: u64,
    pub(crate) repaired_bytes: u64,
}

/// The damage to one replica.
struct Target {
    broker: BrokerId,
    segment: Segment,
    damage: Damage,
    is_stopped: bool,
}

/// A broker's counters of repairs since its start.
#[derive(Debug, Clone, Copy, Default)]
struct Counters {
    holes: u64,
    repairs: u64,
    bytes: u64,
}

/// Returns the command prefix that puts a broker into a rack of its own.
pub(crate) fn rack_wrapper(broker: BrokerId) -> Vec<String> {
    vec!["env".to_owned(), format!("QUIRE_BROKER_RACK={}", rack(broker))]
}

/// Damages every replica of the round's partition, and waits until each is repaired.
pub(crate) async fn inject(
    round: Round,
    cluster: &mut Cluster,
    client: &Client,
    topic: &str,
    journal: &Journal,
    what: String,
) -> Result<FaultOutcome, FaultError> {
    let targets = find_targets(round, cluster, client, topic).await?;
    let at = journal.start_fault(&what);
    let mut counters = Vec::new();
    for target in &targets {
        let node = cluster.node(target.broker).ok_or(ClusterError::NotRunning(target.broker))?;
        counters.push(match target.is_stopped {
            true => node.terminate().await.map(|_| Counters::default())?,
            false => target.fetch_counters(node).await?,
        });
    }
    for target in &targets {
        journal.note(&target.describe());
        let draw = hash(round.seed, u64::from(target.broker.0));
        target.damage.apply(&target.segment, draw).map_err(|source| target.io_error(source))?;
    }
    let damaged_at = Instant::now();
    cluster.heal().await?;
    let partition = PartitionIndex(round.partition);
    let nodes = cluster.nodes();
    let repairs = targets.iter().zip(counters).map(|(target, before)| async move {
        let node = &nodes[target.broker.0 as usize - 1];
        let repaired =
            timeout(REPAIR_TIME_MAX, target.wait_for_repair(node, client, topic, partition, before));
        let after = repaired.await.map_err(|_| FaultError::NotRepaired(target.describe()))??;
        let (count, bytes) = (after.repairs - before.repairs, after.bytes - before.bytes);
        Ok::<_, FaultError>(Repair { what: target.describe(), took: damaged_at.elapsed(), count, bytes })
    });
    let repairs = try_join_all(repairs).await?;
    journal.note("every replica is repaired");
    let has_resumed = wait_for_writes(journal).await;
    let unavailable = journal.end_fault().unwrap_or_default();
    Ok(FaultOutcome { at, what, unavailable, has_resumed, repairs, relief: None })
}

/// Waits until the replicas have enough old segments, and chooses the damage to each.
async fn find_targets(
    round: Round,
    cluster: &Cluster,
    client: &Client,
    topic: &str,
) -> Result<Vec<Target>, FaultError> {
    let topic = client.admin().describe_topic(topic).await?;
    let partition = TopicPartition { topic: topic.id, partition: PartitionIndex(round.partition) };
    let brokers = &topic.partitions[round.partition as usize].replicas;
    let nodes: Vec<_> = cluster.nodes().iter().filter(|node| brokers.contains(&node.id())).collect();
    let deadline = Instant::now() + FILL_TIME_MAX;
    let chosen = loop {
        let sealed = |node: &&Node| segments::list_sealed(&log_directory(&node.data(), partition));
        let replicas: Vec<_> = tokio::task::block_in_place(|| nodes.iter().map(sealed).collect());
        match segments::choose(&replicas, round.seed) {
            Some(chosen) => break chosen,
            None if Instant::now() > deadline => return Err(FaultError::TooFewSegments),
            None => sleep(POLL_INTERVAL).await,
        }
    };
    let targets = nodes.iter().zip(chosen).enumerate().map(|(index, (node, segment))| {
        let is_stopped = round.number > 0 && index == round.number as usize % nodes.len();
        // A running broker keeps a deleted file open, and has its files mapped at their old lengths.
        let damage = match is_stopped {
            true => [Damage::Missing, Damage::Shortened][round.number as usize % 2],
            false => [Damage::FlippedBit, Damage::ZeroedBlock][(round.number as usize + index) % 2],
        };
        Target { broker: node.id(), segment, damage, is_stopped }
    });
    Ok(targets.collect())
}

impl Target {
    fn describe(&self) -> String {
        let Range { start, end } = self.segment.offsets;
        let state = if self.is_stopped { ", stopped" } else { "" };
        format!("broker {}{state}: {} in offsets {start} to {}", self.broker, self.damage.name(), end.0 - 1)
    }

    /// Reads the damaged offsets until the broker has reported a repair and has no hole left.
    async fn wait_for_repair(
        &self,
        node: &Node,
        client: &Client,
        topic: &str,
        partition: PartitionIndex,
        before: Counters,
    ) -> Result<Counters, FaultError> {
        loop {
            // A broker that has just started is not in sync yet, so the leader may serve this read.
            match self.read(client, topic, partition).await {
                Err(source) if !source.is_retriable() => {
                    return Err(FaultError::Read { what: self.describe(), source });
                }
                _ => {}
            }
            let now = self.fetch_counters(node).await?;
            if now.repairs > before.repairs && now.holes == 0 {
                return Ok(now);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn read(
        &self,
        client: &Client,
        topic: &str,
        partition: PartitionIndex,
    ) -> Result<(), ConsumeError> {
        let Range { start, end } = self.segment.offsets;
        let builder = client.consumer().topic(topic).partitions([partition]).rack(rack(self.broker));
        let builder = builder.isolation_level(IsolationLevel::ReadUncommitted);
        let mut consumer = builder.from(Position::Offset(start)).until(Position::Offset(end)).build().await?;
        while poll(&mut consumer).await?.is_some() {}
        Ok(())
    }

    async fn fetch_counters(&self, node: &Node) -> Result<Counters, FaultError> {
        let page =
            get(node.admin(), "/metrics", REPAIR_TIME_MAX).await.map_err(|source| self.io_error(source))?;
        let metric = |name| match metric_in(&page.body, name) {
            Ok(value) => Ok(value as u64),
            Err(source) => Err(self.io_error(source)),
        };
        Ok(Counters {
            holes: metric("quire_log_holes")?,
            repairs: metric("quire_log_repairs_total")?,
            bytes: metric("quire_log_repaired_bytes_total")?,
        })
    }

    fn io_error(&self, source: std::io::Error) -> FaultError {
        FaultError::Io { what: self.describe(), source }
    }
}

impl Repair {
    /// Describes the outcome, for the live output.
    pub(crate) fn outcome(&self) -> String {
        format!("repaired in {}, {} fetched", format_elapsed(self.took), output::bytes(self.bytes))
    }
}

impl RepairTotals {
    /// Returns `None` if no fault damaged a replica.
    pub(crate) fn of(faults: &[FaultOutcome]) -> Option<RepairTotals> {
        let repairs: Vec<_> = faults.iter().flat_map(|fault| &fault.repairs).collect();
        (!repairs.is_empty()).then(|| RepairTotals {
            damaged_segments: repairs.len() as u64,
            repairs: repairs.iter().map(|repair| repair.count).sum(),
            repaired_bytes: repairs.iter().map(|repair| repair.bytes).sum(),
        })
    }
}

fn rack(broker: BrokerId) -> String {
    format!("rack-{broker}")
}
