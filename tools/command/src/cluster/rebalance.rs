//! Carries out a rebalancing plan. Only a few moves run at a time, because each copies a whole partition alongside live traffic.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quire_client::{
    BrokerId, BrokerState, Client, ClusterStatus, Error, ErrorCode, PartitionDescription, PartitionMove,
    TopicDescription,
};
use quire_protocol::command;

use crate::advice;
use crate::failure::Failure;
use crate::output::{self, counted, thousands};
use crate::topic::partitions::is_moving;

/// How many partitions are copied at the same time, unless the user chooses.
pub const AT_ONCE_DEFAULT: u32 = 4;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long the end of a rebalance waits for a partition without a leader. A failover or a quick restart takes less.
const LEADERLESS_WAIT_MAX: Duration = Duration::from_secs(10);
const NAMED_PARTITIONS_MAX: usize = 5;

/// A plan that is being carried out. If it is dropped, the moves under way finish, and no further move starts.
#[derive(Debug)]
pub struct Execution<'a> {
    planned: usize,
    waiting: std::slice::Iter<'a, PartitionMove>,
    running: Vec<RunningMove<'a>>,
    completed: usize,
    copied_bytes: u64,
    at_once: usize,
    bytes_a_second_max: Option<u64>,
    began: Instant,
}

/// A partition move in progress.
#[derive(Debug)]
struct RunningMove<'a> {
    planned: &'a PartitionMove,
    /// Bytes that the new replicas had at the last poll; `of` is the total to copy.
    bytes: u64,
    of: u64,
    /// Since when the partition has had no leader to copy from. Such a move keeps no other from starting.
    leaderless_since: Option<Instant>,
}

impl<'a> Execution<'a> {
    /// Starts no move yet. Pauses between copies keep the average rate within `bytes_a_second_max`.
    pub fn new(plan: &'a [PartitionMove], at_once: u32, bytes_a_second_max: Option<u64>) -> Execution<'a> {
        Execution {
            planned: plan.len(),
            waiting: plan.iter(),
            running: Vec::new(),
            completed: 0,
            copied_bytes: 0,
            at_once: at_once.max(1) as usize,
            bytes_a_second_max,
            began: Instant::now(),
        }
    }

    /// Starts the next moves and waits briefly. Returns a line for each move that has completed, or `None` once no move is left that
    /// can complete.
    ///
    /// # Errors
    /// If the cluster refuses a move, or a request fails permanently.
    pub async fn advance(&mut self, client: &Client) -> Result<Option<Vec<String>>, Failure> {
        let pause = |pace| throttle_delay(self.copied_bytes, pace, self.began.elapsed());
        let is_paused = self.bytes_a_second_max.is_some_and(|pace| !pause(pace).is_zero());
        while !is_paused
            && self.running.iter().filter(|it| it.leaderless_since.is_none()).count() < self.at_once
        {
            let Some(planned) = self.waiting.next() else { break };
            match client.admin().reassign(&planned.topic, planned.partition, Some(&planned.to)).await {
                Ok(partition) => {
                    let leaderless_since = partition.leader.is_none().then(Instant::now);
                    self.running.push(RunningMove { planned, bytes: 0, of: 0, leaderless_since });
                }
                // The topic was deleted after planning.
                Err(error) if error.code() == Some(ErrorCode::UnknownTopic) => self.completed += 1,
                Err(error) => return Err(error.into()),
            }
        }
        if self.running.iter().all(RunningMove::is_stuck) && self.waiting.len() == 0 {
            return Ok(None);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        let mut lines = Vec::new();
        let mut topics = BTreeMap::new();
        for mut copying in std::mem::take(&mut self.running) {
            let name = copying.planned.topic.as_str();
            if !topics.contains_key(name) {
                topics.insert(name, client.admin().describe_topic(name).await);
            }
            match copying.update(&topics[name])? {
                true => self.running.push(copying),
                false => lines.push(self.complete(&copying)),
            }
        }
        Ok(Some(lines))
    }

    /// The number of moves that have completed.
    pub fn completed(&self) -> usize {
        self.completed
    }

    /// Returns a line for each move under way.
    pub fn progress_lines(&self) -> Vec<String> {
        self.running.iter().map(RunningMove::progress_line).collect()
    }

    /// Returns partitions to their preferred leaders. Returns up to two lines about the result. The plan empties the brokers `without`.
    ///
    /// # Errors
    /// If the election fails, or partitions without a leader could not be moved.
    pub async fn finish(self, client: &Client, without: &[BrokerId]) -> Result<Vec<String>, Failure> {
        let (elected, mut lines) = (client.admin().elect_preferred_leaders(None).await?, Vec::new());
        if !self.running.is_empty() {
            return Err(self.leaderless_failure(&client.admin().cluster_status().await?, without));
        }
        if elected > 0 {
            lines
                .push(format!("{} moved back to the preferred leader", counted(elected.into(), "partition")));
        }
        if self.copied_bytes > 0 {
            let time = self.began.elapsed().as_secs_f64();
            lines.push(format!("{} copied in {time:.1} s", output::bytes(self.copied_bytes)));
        }
        Ok(lines)
    }

    fn leaderless_failure(&self, status: &ClusterStatus, without: &[BrokerId]) -> Failure {
        // Another fenced broker may only be restarting, so the advice must not give up its records.
        let fenced =
            status.brokers.iter().filter(|it| it.state == BrokerState::Fenced).map(|it| it.broker.id);
        let elect = fenced
            .filter(|id| without.contains(id))
            .fold(command!("cluster elect"), |elect, broker| elect.option("--without", broker));

        let named = self.running.iter().take(NAMED_PARTITIONS_MAX);
        let mut names =
            Vec::from_iter(named.map(|it| format!("{}-{}", it.planned.topic, it.planned.partition)));
        if let more @ 1.. = self.running.len() - names.len() {
            names.push(format!("and {} more", thousands(more as u64)));
        }
        Failure::failed(format!(
            "{} of {} moved; the other partitions have no leader to copy from: {}",
            thousands(self.completed as u64),
            counted(self.planned as u64, "partition"),
            names.join(", ")
        ))
        .hint("if their brokers return, these moves finish by themselves")
        .hint(format!(
            "if those brokers' disks are lost, so are the records that only they had; to see that loss and accept it: {}",
            output::advise(elect)
        ))
    }

    fn complete(&mut self, copying: &RunningMove<'_>) -> String {
        self.completed += 1;
        self.copied_bytes += copying.bytes;
        let PartitionMove { topic, partition, .. } = copying.planned;
        let copied =
            if copying.bytes == 0 { String::new() } else { format!(", {}", output::bytes(copying.bytes)) };
        format!("{} of {} moved: {topic} partition {partition}{copied}", self.completed, self.planned)
    }
}

impl RunningMove<'_> {
    /// Returns whether the move is still running. A move of a deleted topic counts as finished.
    fn update(&mut self, described: &Result<TopicDescription, Error>) -> Result<bool, Failure> {
        let topic = match described {
            Ok(topic) => topic,
            Err(error) if error.code() == Some(ErrorCode::UnknownTopic) => return Ok(false),
            // The reassignment continues through leader changes and broker restarts.
            Err(error) if error.is_retriable() => return Ok(true),
            Err(error) => return Err(error.clone().into()),
        };
        let Some(partition) = topic.partitions.iter().find(|p| p.partition == self.planned.partition) else {
            return Ok(false);
        };
        self.update_progress(partition);
        self.leaderless_since = match partition.leader {
            Some(_) => None,
            None => self.leaderless_since.or(Some(Instant::now())),
        };
        Ok(is_moving(partition))
    }

    fn is_stuck(&self) -> bool {
        self.leaderless_since.is_some_and(|since| since.elapsed() >= LEADERLESS_WAIT_MAX)
    }

    fn update_progress(&mut self, partition: &PartitionDescription) {
        let new: Vec<_> =
            self.planned.to.iter().copied().filter(|id| !self.planned.from.contains(id)).collect();
        let (bytes, of) = copy_progress(partition, &new);
        (self.bytes, self.of) = (self.bytes.max(bytes), of);
    }

    fn progress_line(&self) -> String {
        let PartitionMove { topic, partition, .. } = self.planned;
        if self.leaderless_since.is_some() {
            return format!("waiting for {topic} partition {partition}: it has no leader to copy from");
        }
        let (bytes, of) = (output::bytes(self.bytes), output::bytes(self.of));
        format!("copying {topic} partition {partition}: {bytes} of {of}")
    }
}

/// Returns the bytes that the `new` replicas of a partition have, and the bytes that they need.
pub fn copy_progress(partition: &PartitionDescription, new: &[BrokerId]) -> (u64, u64) {
    let copies = partition.logs.iter().filter(|log| new.contains(&log.broker));
    (copies.map(|log| log.size_bytes).sum(), partition.size_bytes * new.len() as u64)
}

/// Lists the replicas after a move, and says if it copies nothing.
pub fn describe_target(planned: &PartitionMove) -> String {
    let to = output::list(&planned.to);
    if planned.copies() { to } else { format!("{to}  (leader only)") }
}

/// `2 moves, 1 copied`
pub fn summarize_plan(plan: &[PartitionMove]) -> String {
    let copies = plan.iter().filter(|planned| planned.copies()).count() as u64;
    format!("{}, {} copied", counted(plan.len() as u64, "move"), thousands(copies))
}

/// Names each drained or stopped broker that the plan takes preferred leaderships from, unless the user empties that broker.
///
/// # Errors
/// If the cluster does not report the state of its brokers.
pub async fn list_warnings(
    client: &Client,
    plan: &[PartitionMove],
    without: &[BrokerId],
) -> Result<Vec<String>, Failure> {
    if plan.iter().all(|planned| planned.from.first() == planned.to.first()) {
        return Ok(Vec::new());
    }
    let status = client.admin().cluster_status().await?;
    let staying = status.brokers.iter().filter(|it| !without.contains(&it.broker.id));
    Ok(staying.filter_map(|it| describe_lost_leaderships(plan, it.broker.id, it.state)).collect())
}

fn describe_lost_leaderships(plan: &[PartitionMove], broker: BrokerId, state: BrokerState) -> Option<String> {
    let (cause, remedy) = match state {
        BrokerState::Unfenced => return None,
        BrokerState::Draining => {
            ("drained", format!("undo the drain: {}", advice!("cluster drain {} --undo", broker)))
        }
        BrokerState::Fenced => ("down", "start the broker".to_owned()),
    };
    let is_lost = |planned: &&PartitionMove| {
        planned.from.first() == Some(&broker) && planned.to.first() != Some(&broker)
    };
    let lost = plan.iter().filter(is_lost).count() as u64;
    (lost > 0).then(|| {
        format!(
            "broker {broker} is {cause}, so the plan takes {} from it, which only another rebalance returns; \
             to avoid that, first {remedy}",
            counted(lost, "preferred leadership")
        )
    })
}

/// Returns how long to delay the next move so that the average rate stays within the limit.
fn throttle_delay(bytes: u64, bytes_a_second: u64, taken: Duration) -> Duration {
    let needed = Duration::from_secs_f64(bytes as f64 / bytes_a_second.max(1) as f64);
    needed.saturating_sub(taken)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_bring_the_average_down_to_the_pace() {
        let seconds = Duration::from_secs;
        assert_eq!(throttle_delay(1000, 100, seconds(4)), seconds(6));
        assert_eq!(throttle_delay(1000, 100, seconds(10)), Duration::ZERO);
        assert_eq!(throttle_delay(0, 100, Duration::ZERO), Duration::ZERO);
    }

    #[test]
    fn a_plan_says_which_leaderships_an_absent_broker_loses() {
        let planned = |from: [u32; 2], to: [u32; 2]| PartitionMove {
            topic: "flights".into(),
            partition: quire_client::PartitionIndex(0),
            from: from.map(BrokerId).into(),
            to: to.map(BrokerId).into(),
        };
        let plan = [planned([2, 1], [1, 2]), planned([2, 3], [3, 2]), planned([2, 1], [2, 3])];
        let warning =
            |broker, state| describe_lost_leaderships(&plan, BrokerId(broker), state).unwrap_or_default();

        let drained = warning(2, BrokerState::Draining);
        assert!(
            drained.starts_with("broker 2 is drained, so the plan takes 2 preferred leaderships"),
            "{drained}"
        );
        assert!(drained.contains("cluster drain 2 --undo"), "{drained}");
        assert!(warning(2, BrokerState::Fenced).ends_with("first start the broker"));
        assert_eq!([warning(2, BrokerState::Unfenced), warning(1, BrokerState::Fenced)], ["", ""]);
    }
}
