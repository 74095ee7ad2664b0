//! The thread pool for blocking disk work, so that shards do not block.
//!
//! All shards share it: the device combines the flushes of concurrent syncs. Logs are opened and closed on
//! other threads, so no acknowledgement waits behind a recovery. Results return as events.
//!
//! The first writes to many partitions, and the closes of many logs, run in groups that share their syncs.

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam_channel::Sender;
use quire_base::threads;
use quire_protocol::{TopicPartition, limits};
use quire_storage::JobKind;
use tracing::Span;

use crate::disk::journal_writer::JournalWriter;
use crate::disk::task_queue;
use crate::disk_health::DiskHealth;
use crate::event::Event;
use crate::event::router::DirectSender;
use crate::metrics::ShardMetrics;
use crate::task::{ScrubStep, Task, TaskDone};

/// The most threads that update key indexes.
const INDEXERS_MAX: usize = 2;

/// The most threads that look up the keys of conditions.
const KEY_FINDERS_MAX: usize = 4;

struct SubmittedTask {
    partition: TopicPartition,
    task: Task,
    back: DirectSender,
    span: Span,
    can_join_group: bool,
}

/// Runs the tasks of one of the pool's threads.
struct Worker {
    metrics: Arc<ShardMetrics>,
    /// Watches the thread, which has this number, for a hung disk.
    health: Option<(Arc<DiskHealth>, usize)>,
}

/// Submits blocking disk work to the pool of I/O threads.
#[derive(Clone)]
pub(crate) struct FlusherQueue {
    jobs: TaskSender,
    /// `None` if the only flusher also commits to the journal.
    pub(crate) journal: Option<JournalWriter>,
    /// Opens, closes, repairs and rebuilds of the producer state, which may take long.
    openings: TaskSender,
    /// Compaction steps, of at most one log per shard.
    compactions: TaskSender,
    /// Updates of key indexes, at most one per log.
    index_updates: TaskSender,
    /// Steps that index old records, at most one per log.
    index_builds: TaskSender,
    /// Lookups for conditional appends, whose cost the clients choose.
    key_lookups: TaskSender,
    /// Steps of the background check of logs for damage, at most one per shard.
    scrubs: Sender<(ScrubStep, DirectSender)>,
}

impl FlusherQueue {
    /// Submits a scrub step. Its result is sent to `back`.
    pub(crate) fn scrub(&self, step: ScrubStep, back: &DirectSender) {
        self.scrubs.send((step, back.clone())).expect("the scrubber runs as long as a shard can reach it");
    }

    /// Submits a task, which runs in the current span. Its result is sent to `back`.
    pub(crate) fn submit(&self, partition: TopicPartition, task: Task, back: &DirectSender) {
        let submitted = SubmittedTask::new(partition, task, back, Span::current());
        let queue = match &submitted.task {
            Task::Job(job) if job.kind() == JobKind::Compact => &self.compactions,
            Task::Job(job) if job.kind() == JobKind::IndexKeys => &self.index_updates,
            Task::Job(job) if job.kind() == JobKind::BuildKeyIndex => &self.index_builds,
            Task::Job(job) if job.kind() == JobKind::Repair => &self.openings,
            Task::Job(_) => &self.jobs,
            Task::LookUpKeys(_) => &self.key_lookups,
            Task::Open { .. }
            | Task::OpenRepaired { .. }
            | Task::Replace { .. }
            | Task::Salvage { .. }
            | Task::RebuildAndTruncate { .. }
            | Task::WriteBack(_)
            | Task::Close(_) => &self.openings,
        };
        queue.send(partition.topic, submitted);
    }

    /// Like [`FlusherQueue::submit`], for all tasks of a round that [can share a barrier](Task::can_share_barrier).
    pub(crate) fn submit_together(&self, tasks: Vec<(TopicPartition, Task, Span)>, back: &DirectSender) {
        if tasks.is_empty() {
            return;
        }
        let (closes, jobs): (Vec<_>, Vec<_>) = tasks
            .into_iter()
            .map(|(partition, task, span)| (partition.topic, SubmittedTask::new(partition, task, back, span)))
            .partition(|(_, submitted)| matches!(submitted.task, Task::Close(_)));
        self.jobs.send_all(jobs);
        self.openings.send_all(closes);
    }
}

impl SubmittedTask {
    fn new(partition: TopicPartition, task: Task, back: &DirectSender, span: Span) -> SubmittedTask {
        SubmittedTask { partition, can_join_group: task.can_share_barrier(), task, back: back.clone(), span }
    }
}

type TaskSender = task_queue::Sender<SubmittedTask>;
type TaskReceiver = task_queue::Receiver<SubmittedTask>;

/// The pool's threads. They end when every [`FlusherQueue`] is gone.
#[derive(Debug)]
pub(crate) struct Flushers(Vec<JoinHandle<()>>);

impl Flushers {
    /// Starts the flushers, the threads that open and close logs, the indexers, the key finders, one index
    /// builder, one compactor, one scrubber and the journal's writer. `health` must count that one as the last flusher.
    pub(crate) fn start(
        flushers: usize,
        openers: usize,
        metrics: &Arc<ShardMetrics>,
        health: &Arc<DiskHealth>,
    ) -> io::Result<(FlusherQueue, Flushers)> {
        let mut started = Vec::with_capacity(flushers + openers + INDEXERS_MAX + KEY_FINDERS_MAX + 4);
        let unwatched = |_| Worker { metrics: metrics.clone(), health: None };
        let jobs = start_threads("flusher", flushers, &mut started, |number| Worker {
            metrics: metrics.clone(),
            health: Some((health.clone(), health.flusher_thread_index(number))),
        })?;
        let mut journal = None;
        // A broker for tests saves threads, because many run in one process.
        if flushers > 1 {
            let health_index = health.flusher_thread_index(flushers);
            let (writer, thread) = JournalWriter::start(metrics.clone(), health.clone(), health_index)?;
            journal = Some(writer);
            started.push(thread);
        }
        // Not timed by `health`: recovery may take long, and no produce request waits for it.
        let openings = start_threads("opener", openers, &mut started, unwatched)?;
        let index_updates = start_threads("indexer", flushers.min(INDEXERS_MAX), &mut started, unwatched)?;
        let key_lookups = match flushers {
            // A broker for tests saves threads, because many run in one process.
            1 => index_updates.clone(),
            _ => start_threads("key-finder", flushers.min(KEY_FINDERS_MAX), &mut started, unwatched)?,
        };
        let (scrubs, submitted) = crossbeam_channel::unbounded::<(ScrubStep, DirectSender)>();
        let scrub = move || {
            while let Ok((step, back)) = submitted.recv() {
                back.send(Event::Scrubbed(step.run()));
            }
        };
        started.push(threads::spawn("scrubber".to_owned(), scrub)?);
        let mut start_paced_thread = |name: &str| -> io::Result<_> {
            let ((submit, submitted), metrics) = (task_queue::channel(), metrics.clone());
            started.push(threads::spawn(name.to_owned(), move || run_paced_steps(&submitted, &metrics))?);
            Ok(submit)
        };
        let compactions = start_paced_thread("compactor")?;
        let index_builds = start_paced_thread("index-builder")?;
        Ok((
            FlusherQueue {
                jobs,
                journal,
                openings,
                compactions,
                index_updates,
                index_builds,
                key_lookups,
                scrubs,
            },
            Flushers(started),
        ))
    }

    /// Waits for the threads to end.
    pub(crate) fn join(self) {
        for thread in self.0 {
            if thread.join().is_err() {
                tracing::error!("a flusher thread panicked");
            }
        }
    }
}

impl Worker {
    fn run(&self, queue: &TaskReceiver) {
        while let Some((first, others)) = queue.recv_group(|submitted| submitted.can_join_group) {
            if others.is_empty() {
                let SubmittedTask { partition, task, back, span, .. } = first;
                back.send(Event::Done(partition, span.in_scope(|| self.perform(partition, task))));
            } else {
                self.perform_group(first, others, queue);
            }
        }
    }

    /// Runs a task, and records it if it is a sync.
    fn perform(&self, partition: TopicPartition, task: Task) -> TaskDone {
        let synced_bytes = match &task {
            Task::Job(job) if job.kind() == JobKind::Sync => Some(job.synced_bytes()),
            _ => None,
        };
        let began = Instant::now();
        let done = self.timed_io(partition, || task.perform(&self.metrics));
        if let (Some(bytes), Some((health, _))) = (synced_bytes, &self.health) {
            health.record_sync(bytes, began.elapsed());
        }
        done
    }

    /// Runs the tasks with one barrier. If the disk has none, they return to the queue for all threads.
    fn perform_group(&self, first: SubmittedTask, others: Vec<SubmittedTask>, queue: &TaskReceiver) {
        let named_partition = first.partition;
        let (tasks, origins): (Vec<_>, Vec<_>) = std::iter::once(first)
            .chain(others)
            .map(|SubmittedTask { partition, task, back, span, .. }| (task, (partition, back, span)))
            .unzip();
        match self.timed_io(named_partition, || self.metrics.count_syncs(|| Task::run_with_barrier(tasks))) {
            Ok(results) => {
                // A shard wakes after all results, so that the appends share one round, and the followers' rolls one group.
                for (done, (partition, back, _)) in results.into_iter().zip(&origins) {
                    back.events.send([Event::Done(*partition, done)]);
                }
                origins.iter().for_each(|(_, back, _)| back.thread.unpark());
            }
            Err(tasks) => {
                queue.push_all(tasks.into_iter().zip(origins).map(|(task, (partition, back, span))| {
                    (partition.topic, SubmittedTask { partition, task, back, span, can_join_group: false })
                }))
            }
        }
    }

    fn timed_io<T>(&self, partition: TopicPartition, work: impl FnOnce() -> T) -> T {
        match &self.health {
            Some((health, thread)) => health.timed_io(*thread, partition, work).0,
            None => work(),
        }
    }
}

/// Starts `count` threads. `worker` builds each thread's worker from its number.
fn start_threads(
    name: &str,
    count: usize,
    started: &mut Vec<JoinHandle<()>>,
    worker: impl Fn(usize) -> Worker,
) -> io::Result<TaskSender> {
    let (submit, submitted) = task_queue::channel();
    for number in 0..count {
        let (submitted, worker) = (Arc::clone(&submitted), worker(number));
        started.push(threads::spawn(format!("{name}-{number}"), move || worker.run(&submitted))?);
    }
    Ok(submit)
}

/// Runs steps at up to [`limits::COMPACTION_BYTES_PER_SECOND`], to leave room for other disk work.
fn run_paced_steps(submitted: &TaskReceiver, metrics: &ShardMetrics) {
    while let Some(SubmittedTask { partition, task, back, span, .. }) = submitted.recv() {
        let bytes = match &task {
            Task::Job(job) => job.paced_bytes(),
            _ => 0,
        };
        let began = Instant::now();
        back.send(Event::Done(partition, span.in_scope(|| task.perform(metrics))));
        let due = Duration::from_nanos(bytes * 1_000_000_000 / limits::COMPACTION_BYTES_PER_SECOND);
        std::thread::sleep(due.saturating_sub(began.elapsed()));
    }
}
