//! A consumer group whose members keep joining and leaving. Every record must be delivered at least once.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quire_client::{Client, ConsumedRecord, GroupConsumer, Offset, PartitionIndex};
use quire_protocol::sync::lock;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

const SESSION_TIMEOUT: Duration = Duration::from_secs(5);
const COMMIT_INTERVAL: Duration = Duration::from_millis(200);
/// A member stays for `MEMBER_LIFETIME` plus its index times the step, so that members do not leave together.
const MEMBER_LIFETIME: Duration = Duration::from_secs(4);
const MEMBER_LIFETIME_STEP: Duration = Duration::from_millis(1300);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A running consumer group.
#[derive(Debug)]
pub struct GroupLoad {
    name: String,
    client: Client,
    seen: Arc<Mutex<ObservedOffsets>>,
    tasks: JoinSet<()>,
}

/// The offsets delivered to members, and the committed offsets observed.
#[derive(Debug, Default)]
struct ObservedOffsets {
    delivered: BTreeMap<PartitionIndex, BTreeSet<u64>>,
    redelivered: u64,
    joined: u64,
    committed: BTreeMap<PartitionIndex, Offset>,
    problems: Vec<String>,
}

/// The result of a group's run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GroupReport {
    /// Distinct records delivered to members.
    pub delivered: u64,
    /// Redeliveries.
    pub redelivered: u64,
    /// How often a member joined.
    pub joined: u64,
    /// Violations, one sentence each.
    pub problems: Vec<String>,
}

impl fmt::Display for GroupReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let GroupReport { delivered, redelivered, joined, problems } = self;
        write!(f, "group: {delivered} records given, {redelivered} again, {joined} joins")?;
        problems.iter().try_for_each(|problem| write!(f, "; {problem}"))
    }
}

impl GroupLoad {
    /// Starts `members` members.
    pub fn start(client: Client, topic: &str, members: u32) -> GroupLoad {
        let name = format!("{topic}-group");
        let seen = Arc::<Mutex<ObservedOffsets>>::default();
        let mut tasks = JoinSet::new();
        for number in 0..members {
            let stay = MEMBER_LIFETIME + MEMBER_LIFETIME_STEP * number;
            tasks.spawn(run_members(client.clone(), name.clone(), topic.to_owned(), stay, Arc::clone(&seen)));
        }
        tasks.spawn(watch_commits(client.clone(), name.clone(), Arc::clone(&seen)));
        GroupLoad { name, client, seen, tasks }
    }

    /// Waits up to `time` until every record before `ends` is delivered and committed, then stops the group.
    pub async fn finish(mut self, ends: &BTreeMap<PartitionIndex, Offset>, time: Duration) -> GroupReport {
        let deadline = Instant::now() + time;
        while !self.is_caught_up(ends) && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
        self.tasks.shutdown().await;
        let state = match self.is_caught_up(ends) {
            true => String::new(),
            false => format!("{:?}", self.client.admin().describe_group(&self.name).await),
        };
        let mut seen = lock(&self.seen);
        let mut problems = std::mem::take(&mut seen.problems);
        for (partition, end) in ends {
            let delivered =
                seen.delivered.get(partition).map_or(0, |delivered| delivered.range(..end.0).count() as u64);
            if delivered < end.0 {
                problems.push(format!(
                    "partition {partition}: {} of {end} records were given to no member",
                    end.0 - delivered
                ));
            }
            let committed = seen.committed.get(partition).copied().unwrap_or_default();
            if committed < *end {
                problems
                    .push(format!("partition {partition}: committed up to {committed} of {end}: {state}"));
            }
        }
        let delivered = seen.delivered.values().map(|delivered| delivered.len() as u64).sum();
        GroupReport { delivered, redelivered: seen.redelivered, joined: seen.joined, problems }
    }

    fn is_caught_up(&self, ends: &BTreeMap<PartitionIndex, Offset>) -> bool {
        let seen = lock(&self.seen);
        ends.iter().all(|(partition, end)| {
            let delivered =
                seen.delivered.get(partition).map_or(0, |delivered| delivered.range(..end.0).count() as u64);
            delivered == end.0 && seen.committed.get(partition).copied().unwrap_or_default() >= *end
        })
    }
}

/// Runs a series of members. Every second one leaves the group; the others are dropped without leaving.
async fn run_members(
    client: Client,
    group: String,
    topic: String,
    stay: Duration,
    seen: Arc<Mutex<ObservedOffsets>>,
) {
    for life in 0u64.. {
        let builder = client.consumer().group(&group).topics([&topic]);
        let built = builder.session_timeout(SESSION_TIMEOUT).commit_interval(COMMIT_INTERVAL).build();
        let mut consumer = match built {
            Ok(consumer) => consumer,
            Err(error) => return lock(&seen).problems.push(format!("a member could not be built: {error}")),
        };
        lock(&seen).joined += 1;
        consume_for(&mut consumer, stay, &seen).await;
        if life % 2 == 0 {
            let _ = consumer.leave().await;
        }
    }
}

async fn consume_for(consumer: &mut GroupConsumer, stay: Duration, seen: &Mutex<ObservedOffsets>) {
    let until = Instant::now() + stay;
    loop {
        let next = tokio::select! {
            next = consumer.next() => next,
            () = sleep_until(until) => return,
        };
        match next {
            Ok(record) => record_delivery(seen, &record),
            // Brokers come back after a fault. Any lasting error shows up as undelivered records.
            Err(error) => {
                tracing::debug!(%error, "a member goes on");
                return sleep(POLL_INTERVAL).await;
            }
        }
    }
}

fn record_delivery(seen: &Mutex<ObservedOffsets>, record: &ConsumedRecord) {
    let mut seen = lock(seen);
    if !seen.delivered.entry(record.partition).or_default().insert(record.offset.0) {
        seen.redelivered += 1;
    }
}

/// Polls the committed offsets and checks that they never decrease.
async fn watch_commits(client: Client, group: String, seen: Arc<Mutex<ObservedOffsets>>) {
    loop {
        // This fails until the group exists, and while its coordinator is down.
        if let Ok(described) = client.admin().describe_group(&group).await {
            let mut seen = lock(&seen);
            for offset in described.offsets {
                let partition = offset.id.partition;
                let known = seen.committed.get(&partition).copied().unwrap_or_default();
                if offset.offset < known {
                    let problem = format!(
                        "partition {partition}: committed went back from {known} to {}",
                        offset.offset
                    );
                    seen.problems.push(problem);
                }
                seen.committed.insert(partition, offset.offset);
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}
