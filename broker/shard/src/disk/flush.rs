//! The thread pool for blocking disk work, so that shards do not block.
//!
//! All shards share it: the device combines the flushes of concurrent syncs. Logs are opened and closed on
//! other threads, so no acknowledgement waits behind a recovery. Results return as events.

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
        let submitted = SubmittedTask { partition, task, back: back.clone(), span: Span::current() };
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
        let jobs = start_threads("flusher", flushers, &mut started, |number| {
            let metrics = metrics.clone();
            let health = health.clone();
            let thread = health.flusher_thread_index(number);
            move |partition, task: Task| perform_timed(&health, thread, partition, task, &metrics)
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
        let openings = start_threads("opener", openers, &mut started, |_| {
            let metrics = metrics.clone();
            move |_, task: Task| task.perform(&metrics)
        })?;
        let index_updates = start_threads("indexer", flushers.min(INDEXERS_MAX), &mut started, |_| {
            let metrics = metrics.clone();
            move |_, task: Task| task.perform(&metrics)
        })?;
        let key_lookups = match flushers {
            // A broker for tests saves threads, because many run in one process.
            1 => index_updates.clone(),
            _ => start_threads("key-finder", flushers.min(KEY_FINDERS_MAX), &mut started, |_| {
                let metrics = metrics.clone();
                move |_, task: Task| task.perform(&metrics)
            })?,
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

/// Runs a task as [`DiskHealth::timed_io`] does, and records it if it is a sync.
fn perform_timed(
    health: &DiskHealth,
    thread: usize,
    partition: TopicPartition,
    task: Task,
    metrics: &ShardMetrics,
) -> TaskDone {
    let synced_bytes = match &task {
        Task::Job(job) if job.kind() == JobKind::Sync => Some(job.synced_bytes()),
        _ => None,
    };
    let began = Instant::now();
    let done = health.timed_io(thread, partition, || task.perform(metrics));
    if let Some(bytes) = synced_bytes {
        health.record_sync(bytes, began.elapsed());
    }
    done
}

/// Starts `count` threads. `perform` builds each thread's task runner from its number.
fn start_threads<P: Fn(TopicPartition, Task) -> TaskDone + Send + 'static>(
    name: &str,
    count: usize,
    started: &mut Vec<JoinHandle<()>>,
    perform: impl Fn(usize) -> P,
) -> io::Result<TaskSender> {
    let (submit, submitted) = task_queue::channel();
    for number in 0..count {
        let submitted = Arc::clone(&submitted);
        let perform = perform(number);
        started.push(threads::spawn(format!("{name}-{number}"), move || run_flusher(&submitted, &perform))?);
    }
    Ok(submit)
}

/// Runs steps at up to [`limits::COMPACTION_BYTES_PER_SECOND`], to leave room for other disk work.
fn run_paced_steps(submitted: &TaskReceiver, metrics: &ShardMetrics) {
    while let Some(SubmittedTask { partition, task, back, span }) = submitted.recv() {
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

fn run_flusher(submitted: &TaskReceiver, perform: &impl Fn(TopicPartition, Task) -> TaskDone) {
    while let Some(SubmittedTask { partition, task, back, span }) = submitted.recv() {
        back.send(Event::Done(partition, span.in_scope(|| perform(partition, task))));
    }
}
