//! Copies the mirrored partitions that this broker leads, and completes their promotion.
//!
//! One loop for each source owns the partitions' machines. It runs their steps as tasks, and applies the results as events. Fetches
//! and appends follow each other at once; everything else waits for the next tick.

mod letter_origins;
mod links;
mod local;
mod partition;
mod round;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use quire_base::budget::{Account, Budget};
use quire_engine::Time;
use quire_engine::controller::Request;
use quire_engine::controller::mirrors::MirrorReport;
use quire_engine::mirror::{CopyStep, CopyWrite, SourceLog};
use quire_engine::token_bucket::TokenBucket;
use quire_host::clock::{Clock, Now};
use quire_host::metadata_log::Metadata;
use quire_node::mirror_source::settings::describe_source_log;
use quire_node::mirror_source::{Source, SourceError, SourceMetadata};
use quire_node::shutdown::Stopping;
use quire_protocol::batch::BatchHeader;
use quire_protocol::sync::lock;
use quire_protocol::{CollectBTree, ErrorCode, Offset, TopicPartition, limits};
use quire_shard::Permit;
use quire_shard::error::RequestError;
use tokio::task::{JoinError, JoinSet};
use tokio::time::MissedTickBehavior;

use super::Mirrors;
use links::{FinishedRound, Link, LinkId};
use partition::{LedPartition, LocalPartition, RunningStep};

const TICK: Duration = Duration::from_millis(200);
/// How often the source's metadata are requested, and how often while a partition has an error or no leader.
const METADATA_INTERVAL: Duration = Duration::from_secs(5);
const METADATA_RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The memory for batches that are appended and not yet on disk. No reservation may exceed half of it.
const MEMORY_BYTES: usize = 4 * limits::BATCH_BYTES_MAX;
/// The most logs whose last batch is read at once, each on a blocking thread.
const LOG_READS_MAX: usize = 4;

/// Runs a loop for each source that has mirrored topics. A forced promotion needs one even if the source is not configured.
pub(super) async fn run(mirrors: Arc<Mirrors>, mut stopping: Stopping) {
    let memory = Budget::new(MEMORY_BYTES, MEMORY_BYTES);
    let mut images = mirrors.cluster.metadata.changes();
    let mut copiers = JoinSet::new();
    let mut names = BTreeSet::new();
    loop {
        let image = images.borrow_and_update().clone();
        for mirror in image.mirrored_topics().filter_map(|topic| topic.mirror.as_ref()) {
            if names.insert(mirror.source.clone()) {
                let account = memory.open_account(&mirror.source);
                copiers.spawn(Copier::new(mirrors.clone(), mirror.source.clone(), account).run().boxed());
            }
        }
        tokio::select! {
            () = stopping.wait_for_stop() => return,
            Ok(()) = images.changed() => {}
            Some(done) = copiers.join_next() => drop(output_of(done).map(|name| names.remove(&name))),
        }
    }
}

struct Copier {
    mirrors: Arc<Mirrors>,
    name: Arc<str>,
    source: Option<Arc<Source>>,
    partitions: BTreeMap<TopicPartition, LedPartition>,
    links: BTreeMap<LinkId, Link>,
    tasks: JoinSet<Event>,
    /// The number of the last step.
    steps: u64,
    memory: Account,
    log_reads: Account,
    rate: Option<TokenBucket>,
    /// When the source's metadata last arrived, or failed to.
    metadata_at: Option<Time>,
    awaits_metadata: bool,
    awaits_source_logs: bool,
    awaits_controller: bool,
}

/// The result of a task.
enum Event {
    Metadata(Result<SourceMetadata, SourceError>),
    /// By topic name, for the topics whose settings the source returned.
    SourceLogs(BTreeMap<String, SourceLog>),
    Round(Box<FinishedRound>),
    LogEnd(TopicPartition, RunningStep, Result<(Offset, Option<BatchHeader>), RequestError>),
    FirstTransaction(TopicPartition, RunningStep, Option<Offset>),
    Written(TopicPartition, RunningStep, Result<(), RequestError>),
    Trimmed(TopicPartition),
    Reported {
        step: RunningStep,
        is_stored: bool,
    },
}

impl Copier {
    fn new(mirrors: Arc<Mirrors>, name: Arc<str>, memory: Account) -> Copier {
        let source = mirrors.sources.get(&*name).cloned();
        let rate = source.as_ref().and_then(|source| source.settings().bytes_per_second);
        Copier {
            rate: rate.map(|rate| TokenBucket::new(mirrors.clock.now().time, rate)),
            log_reads: Budget::new(LOG_READS_MAX, LOG_READS_MAX).open_account(&name),
            mirrors,
            name,
            source,
            partitions: BTreeMap::new(),
            links: BTreeMap::new(),
            tasks: JoinSet::new(),
            steps: 0,
            memory,
            metadata_at: None,
            awaits_metadata: false,
            awaits_source_logs: false,
            awaits_controller: false,
        }
    }

    /// Returns the source's name once it has no mirrored topic.
    async fn run(mut self) -> Arc<str> {
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = ticks.tick() => {
                    let now = self.mirrors.clock.now();
                    if !self.follow_leaderships(now) {
                        return self.name;
                    }
                    self.on_tick(now);
                }
                Some(done) = self.tasks.join_next() => {
                    if let Some(event) = output_of(done) {
                        self.apply(self.mirrors.clock.now(), event);
                    }
                }
            }
        }
    }

    /// Keeps one machine for each local leadership. Returns whether the source has a mirrored topic.
    fn follow_leaderships(&mut self, now: Now) -> bool {
        let image = self.mirrors.cluster.metadata.image();
        let broker = self.mirrors.cluster.broker;
        let mut progress = lock(&self.mirrors.progress);
        self.partitions.retain(|id, LedPartition { local, .. }| {
            let is_led = local.handle.role().is_leading
                && image.partition(*id).is_some_and(|partition| partition.leader_epoch == local.leader_epoch);
            let topic = image.topic(id.topic).filter(|topic| is_led && topic.active_mirror().is_some());
            match topic {
                Some(topic) => local.topic.clone_from(topic),
                None => drop(progress.remove(id)),
            }
            topic.is_some()
        });
        let mut has_topics = false;
        for topic in
            image.mirrored_topics().filter(|it| it.mirror.as_ref().is_some_and(|it| it.source == self.name))
        {
            has_topics = true;
            for partition in topic.partitions.iter().filter(|partition| partition.leader == Some(broker)) {
                let id = TopicPartition { topic: topic.id, partition: partition.index };
                let leader_epoch = partition.leader_epoch;
                if !self.partitions.contains_key(&id)
                    && let Ok(handle) = self.mirrors.partitions.leader_replica(id)
                    && handle.leader_epoch() == leader_epoch
                {
                    let local = LocalPartition { handle, leader_epoch, topic: topic.clone() };
                    self.partitions.insert(id, LedPartition::new(local, now));
                    self.metadata_at = None;
                }
            }
        }
        has_topics
    }

    fn on_tick(&mut self, now: Now) {
        let has_trouble = self.publish_progress(now);
        let interval = if has_trouble { METADATA_RETRY_INTERVAL } else { METADATA_INTERVAL };
        if !self.awaits_metadata && self.metadata_at.is_none_or(|at| now.time.since(at) >= interval) {
            self.request_metadata();
            self.request_source_logs();
        }
        self.start_local_steps(now);
        self.start_all_rounds(now);
    }

    /// Returns whether newer metadata of the source may help a partition.
    fn publish_progress(&self, now: Now) -> bool {
        let mut all = lock(&self.mirrors.progress);
        let mut has_trouble = false;
        for (id, partition) in &self.partitions {
            let context = partition.local.context(now);
            let progress = partition.copy.progress(&context);
            has_trouble |= context.stored.halt.is_none() && !progress.is_verified;
            all.insert(*id, progress);
        }
        has_trouble
    }

    fn request_metadata(&mut self) {
        let Some(source) = self.source.clone() else {
            let broker = self.mirrors.cluster.broker;
            return self.on_no_metadata(&format!(
                "the configuration of broker {broker} lacks [mirror.sources.{}]",
                self.name
            ));
        };
        let copying = self.partitions.values().filter(|partition| partition.local.is_copying());
        let names = copying.map(|partition| &*partition.local.topic.name).collect_set();
        let names = Vec::from_iter(names.into_iter().map(str::to_owned));
        if !names.is_empty() {
            self.awaits_metadata = true;
            self.tasks.spawn(async move { Event::Metadata(source.metadata(Some(&names)).await) }.boxed());
        }
    }

    /// Reads the source's settings for the partitions that must judge a gap.
    fn request_source_logs(&mut self) {
        let needing =
            self.partitions.values().filter(|it| it.local.is_copying() && it.copy.needs_source_log());
        let names = Vec::from_iter(needing.map(|it| it.local.topic.name.to_string()).collect_set());
        let Some(source) = self.source.clone().filter(|_| !names.is_empty() && !self.awaits_source_logs)
        else {
            return;
        };
        self.awaits_source_logs = true;
        let request = async move {
            // After a failure the partitions still wait, and cause another request.
            let described = source.topic_settings(&names).await.unwrap_or_default();
            let logs =
                described.into_iter().filter_map(|(name, it)| Some((name, describe_source_log(&it.ok()?))));
            Event::SourceLogs(logs.collect_map())
        };
        self.tasks.spawn(request.boxed());
    }

    /// Partitions with a known leader continue, and report their own errors.
    fn on_no_metadata(&mut self, error: &str) {
        for partition in
            self.partitions.values_mut().filter(|it| it.leader.is_none() && it.local.is_copying())
        {
            partition.copy.on_source_leader(Some(error.into()));
        }
    }

    /// Starts the steps that need no source.
    fn start_local_steps(&mut self, now: Now) {
        let step = RunningStep::Local(self.next_number());
        let report_step = RunningStep::Local(self.next_number());
        let mut reports = Vec::new();
        let mut writes = Vec::new();
        for (&id, partition) in &mut self.partitions {
            let (context, LocalPartition { handle, leader_epoch, .. }) =
                (partition.local.context(now), &partition.local);
            let can_report = !self.awaits_controller && reports.len() < limits::MIRROR_REPORTS_MAX;
            let report = |event| MirrorReport { partition: id, leader_epoch: *leader_epoch, event };
            match partition.next_step(now) {
                Some(CopyStep::ReadLogEnd) => {
                    let handle = handle.clone();
                    let turns = self.log_reads.clone();
                    partition.running = Some(step);
                    self.tasks.spawn(
                        async move {
                            let _turn = turns.reserve_briefly().await;
                            Event::LogEnd(id, step, local::read_log_end(handle).await)
                        }
                        .boxed(),
                    );
                }
                Some(CopyStep::FindTransaction(from)) => {
                    let search = local::find_transaction(handle.clone(), from);
                    let turns = self.log_reads.clone();
                    partition.running = Some(step);
                    self.tasks.spawn(
                        async move {
                            let _turn = turns.reserve_briefly().await;
                            // A search that fails is due again, and the shard repairs the damage.
                            Event::FirstTransaction(id, step, search.await.ok())
                        }
                        .boxed(),
                    );
                }
                Some(CopyStep::Write(write)) => writes.push((id, write)),
                Some(CopyStep::Report(event)) if can_report => {
                    partition.running = Some(report_step);
                    reports.push(report(event));
                }
                _ if can_report && now.is_trusted => {
                    reports.extend(partition.copy.due_checkpoint(&context).map(report))
                }
                _ => {}
            }
            if let Some(to) = partition.copy.due_trim(&context).filter(|_| !partition.is_trimming) {
                let trim =
                    local::trim(handle.clone(), self.mirrors.cluster.metadata.clone(), *leader_epoch, to);
                partition.is_trimming = true;
                self.tasks.spawn(
                    async move {
                        // A trim that fails is due again.
                        let _ = trim.await;
                        Event::Trimmed(id)
                    }
                    .boxed(),
                );
            }
        }
        writes.into_iter().for_each(|(id, write)| self.start_write(id, write, Permit::default()));
        if !reports.is_empty() {
            let proposal = self.mirrors.cluster.metadata.propose(Request::ReportMirrors(reports));
            self.awaits_controller = true;
            self.tasks.spawn(
                async move { Event::Reported { step: report_step, is_stored: proposal.await.is_ok() } }
                    .boxed(),
            );
        }
    }

    fn start_write(&mut self, id: TopicPartition, write: CopyWrite, permit: Permit) {
        let step = RunningStep::Local(self.next_number());
        let Some(LedPartition { local, running, .. }) = self.partitions.get_mut(&id) else { return };
        *running = Some(step);
        let writing = local::write(local.handle.clone(), local.leader_epoch, permit, write);
        self.tasks.spawn(async move { Event::Written(id, step, writing.await) }.boxed());
    }

    fn apply(&mut self, now: Now, event: Event) {
        match event {
            Event::Metadata(metadata) => {
                (self.awaits_metadata, self.metadata_at) = (false, Some(now.time));
                match metadata {
                    Ok(metadata) => self.on_source_metadata(now, &metadata),
                    Err(error) => self.on_no_metadata(&error.to_string()),
                }
            }
            Event::SourceLogs(logs) => {
                self.awaits_source_logs = false;
                for partition in self.partitions.values_mut() {
                    if let Some(log) = logs.get(&*partition.local.topic.name) {
                        partition.copy.on_source_log(*log);
                    }
                }
            }
            Event::Round(round) => self.on_round(now, *round),
            Event::LogEnd(id, step, result) => match (self.finish(id, step), result) {
                (Some(partition), Ok((end, last_batch))) => partition.copy.on_log_end(end, last_batch),
                (Some(partition), Err(error)) => partition.copy.on_log_error(now.time, error.message),
                (None, _) => {}
            },
            Event::FirstTransaction(id, step, found) => {
                if let Some(partition) = self.finish(id, step) {
                    partition.first_transaction = found;
                }
            }
            Event::Written(id, step, result) => {
                if let (Some(LedPartition { local, copy, .. }), Err(error)) = (self.finish(id, step), result)
                {
                    let end = local.handle.reader().end_offset();
                    match error.code {
                        ErrorCode::InvalidBatch => {
                            copy.on_write_refused(&local.context(now), end, &error.message)
                        }
                        _ => copy.on_log_error(now.time, error.message),
                    }
                }
                self.on_written(now, id);
            }
            Event::Trimmed(id) => {
                self.partitions.entry(id).and_modify(|partition| partition.is_trimming = false);
            }
            Event::Reported { step, is_stored } => {
                self.awaits_controller = false;
                // The next step must see the metadata with the report.
                self.follow_leaderships(now);
                for partition in self.partitions.values_mut() {
                    if partition.finish(step) && is_stored {
                        partition.copy.on_reported();
                    }
                }
            }
        }
    }

    /// Ends a step, and returns its partition if the result counts.
    fn finish(&mut self, id: TopicPartition, step: RunningStep) -> Option<&mut LedPartition> {
        let partition = self.partitions.get_mut(&id)?;
        partition.finish(step).then_some(partition)
    }

    fn next_number(&mut self) -> u64 {
        self.steps += 1;
        self.steps
    }
}

/// Passes a task's panic on. A task is cancelled only when the runtime stops.
fn output_of<T>(done: Result<T, JoinError>) -> Option<T> {
    match done {
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        done => done.ok(),
    }
}
