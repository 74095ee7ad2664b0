//! Archives the partitions that this broker leads.
//!
//! One loop owns their machines. Each tick queues the partitions with a due job, and the jobs run as tasks, in that order.

mod partition;
mod removal;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use quire_base::budget::{Account, Budget};
use quire_base::log_throttle::LogThrottle;
use quire_engine::archive::{UploadCause, UploadProgress};
use quire_engine::controller::Request;
use quire_engine::controller::archive::HeadProposal;
use quire_host::clock::Clock;
use quire_host::metadata_log::Metadata;
use quire_node::shutdown::Stopping;
use quire_protocol::archive_job::{ArchiveJob, JobReport};
use quire_protocol::sync::lock;
use quire_protocol::{Offset, TopicPartition, limits};
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;

use super::{Archive, lost_markers};
use partition::LedPartition;

const TICK: Duration = Duration::from_millis(200);
/// The frames that a broker's running uploads hold (bytes).
const MEMORY_BYTES: usize = 256 * 1024 * 1024;
/// The least share of that memory that a job takes, which limits the number of jobs.
const JOB_BYTES_MIN: usize = MEMORY_BYTES / 32;
/// The threads that read and hash frames at the same time.
const THREADS_MAX: usize = 2;
/// The sweeps that run at the same time. Each holds the names of all objects of a partition.
const SWEEPS_MAX: usize = 2;

/// The handle to a broker's uploads.
#[derive(Debug, Default)]
pub(crate) struct Uploads {
    flushes: Mutex<BTreeMap<TopicPartition, Offset>>,
    checks: Mutex<BTreeSet<TopicPartition>>,
    flushed: Notify,
    progress: Mutex<BTreeMap<TopicPartition, UploadProgress>>,
}

impl Uploads {
    /// Uploads the records below `to` without waiting for the interval. The request ends with this broker's leadership.
    pub(crate) fn flush(&self, partition: TopicPartition, to: Offset) {
        lock(&self.flushes).entry(partition).and_modify(|known| *known = to.max(*known)).or_insert(to);
        self.flushed.notify_one();
    }

    /// Looks for these partitions' objects in the bucket, and uploads the missing ones again.
    pub(crate) fn request_checks(&self, partitions: impl IntoIterator<Item = TopicPartition>) {
        lock(&self.checks).extend(partitions);
        self.flushed.notify_one();
    }

    /// Returns the state of the archived partitions that this broker leads, as of the last tick.
    pub(crate) fn progress(&self) -> BTreeMap<TopicPartition, UploadProgress> {
        lock(&self.progress).clone()
    }
}

/// Runs the uploads, the removal of deleted topics and the repair of lost markers, from the moment at which the archive is enabled.
pub(super) async fn run(archive: Arc<Archive>, mut stopping: Stopping) {
    let work = async {
        let is_enabled =
            archive.cluster.metadata.changes().wait_for(|image| image.archive().is_some()).await.is_ok();
        if is_enabled {
            tokio::join!(
                Uploader::new(archive.clone()).run(),
                removal::run(&archive),
                archive.remove_unfinished_copies(),
                lost_markers::run(&archive)
            );
        }
    };
    tokio::select! {
        () = stopping.wait_for_stop() => {}
        () = work => {}
    }
}

struct Uploader {
    archive: Arc<Archive>,
    partitions: BTreeMap<TopicPartition, LedPartition>,
    /// The partitions that may have a due job, each at most once.
    queue: VecDeque<TopicPartition>,
    tasks: JoinSet<Event>,
    /// The number of the last leadership.
    leaderships: u64,
    memory: Arc<Semaphore>,
    sweeps: Arc<Semaphore>,
    threads: Account,
    awaits_controller: bool,
    failures: LogThrottle,
}

/// Identifies a machine, so that the next one of its partition ignores its results.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Leadership(TopicPartition, u64);

/// The result of a task.
enum Event {
    JobDone(Leadership, ArchiveJob, Result<Box<JobReport>, UploadCause>),
    Proposed(Vec<Leadership>, Result<(), String>),
}

impl Uploader {
    fn new(archive: Arc<Archive>) -> Uploader {
        Uploader {
            archive,
            partitions: BTreeMap::new(),
            queue: VecDeque::new(),
            tasks: JoinSet::new(),
            leaderships: 0,
            memory: Arc::new(Semaphore::new(MEMORY_BYTES)),
            sweeps: Arc::new(Semaphore::new(SWEEPS_MAX)),
            threads: Budget::new(2 * THREADS_MAX, THREADS_MAX).open_account("archive"),
            awaits_controller: false,
            failures: LogThrottle::default(),
        }
    }

    async fn run(mut self) {
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = ticks.tick() => self.on_tick(),
                () = self.archive.uploads.flushed.notified() => self.on_tick(),
                Some(done) = self.tasks.join_next() => match done {
                    Ok(event) => self.apply(event),
                    Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                    Err(_) => {}
                }
            }
            self.start_jobs();
        }
    }

    fn on_tick(&mut self) {
        let flushes = std::mem::take(&mut *lock(&self.archive.uploads.flushes));
        let checks = std::mem::take(&mut *lock(&self.archive.uploads.checks));
        self.follow_leaderships();
        let image = self.archive.cluster.metadata.image();
        let now = self.archive.clock.now();
        let mut progress = BTreeMap::new();
        for (id, partition) in &mut self.partitions {
            partition.upload.flush(flushes.get(id).copied().unwrap_or_default());
            if checks.contains(id) {
                partition.upload.request_check();
            }
            let Some((view, _)) = partition.observe(&image, now) else { continue };
            progress.insert(*id, partition.upload.progress(&view));
            if partition.upload.next_job(&view).is_some() {
                partition.enqueue(&mut self.queue);
            }
        }
        *lock(&self.archive.uploads.progress) = progress;
        self.propose();
    }

    /// Keeps one machine for each local leadership. Dropping one cancels its jobs.
    fn follow_leaderships(&mut self) {
        let image = self.archive.cluster.metadata.image();
        let broker = self.archive.cluster.broker;
        self.partitions.retain(|_, partition| partition.is_led(&image));
        self.queue.retain(|id| self.partitions.contains_key(id));
        for topic in image.archived_topics() {
            for partition in topic.partitions.iter().filter(|partition| partition.leader == Some(broker)) {
                let id = TopicPartition { topic: topic.id, partition: partition.index };
                if !self.partitions.contains_key(&id)
                    && let Ok(handle) = self.archive.partitions.find_replica(id)
                    && handle.leader_epoch() == partition.leader_epoch
                {
                    self.leaderships += 1;
                    self.partitions.insert(
                        id,
                        LedPartition::new(
                            Leadership(id, self.leaderships),
                            handle,
                            partition.leader_epoch,
                            self.archive.upload_limits,
                        ),
                    );
                }
            }
        }
    }

    /// A large job at the front makes the others wait, because they would otherwise never leave it enough memory.
    fn start_jobs(&mut self) {
        let image = self.archive.cluster.metadata.image();
        let now = self.archive.clock.now();
        while let Some(partition) = self.queue.front().and_then(|id| self.partitions.get_mut(id)) {
            if let Some((view, log)) = partition.observe(&image, now)
                && let Some(job) = partition.upload.next_job(&view)
            {
                let bytes = partition::memory_for(&job, &log).max(JOB_BYTES_MIN);
                let (pool, amount) = match job {
                    ArchiveJob::Sweep { .. } => (&self.sweeps, 1),
                    _ if self.memory.available_permits() < bytes => return,
                    _ => (&self.memory, bytes as u32),
                };
                if let Ok(permit) = pool.clone().try_acquire_many_owned(amount) {
                    partition.upload.start(&view, &job);
                    let leadership = partition.leadership;
                    let running = partition.run(job, &self.archive, &image, &self.threads);
                    partition.track(
                        self.tasks.spawn(
                            async move {
                                let _permit = permit;
                                Event::JobDone(leadership, job, running.await)
                            }
                            .boxed(),
                        ),
                    );
                }
            }
            partition.is_queued = false;
            self.queue.pop_front();
        }
    }

    fn propose(&mut self) {
        if self.awaits_controller {
            return;
        }
        let image = self.archive.cluster.metadata.image();
        let now = self.archive.clock.now().time;
        let due = self.partitions.iter_mut().filter_map(|(&partition, led)| {
            let head = led.upload.take_proposal(now)?;
            let is_adopted = image.must_adopt(partition);
            Some((
                led.leadership,
                HeadProposal { partition, leader_epoch: led.leader_epoch, head, is_adopted },
            ))
        });
        let (senders, heads): (Vec<_>, Vec<_>) = due.take(limits::ARCHIVE_HEADS_MAX).unzip();
        if !heads.is_empty() {
            let proposal = self.archive.cluster.metadata.propose(Request::CommitArchiveHeads(heads));
            self.awaits_controller = true;
            self.tasks.spawn(
                async move {
                    Event::Proposed(senders, proposal.await.map(drop).map_err(|error| error.to_string()))
                }
                .boxed(),
            );
        }
    }

    fn apply(&mut self, event: Event) {
        let now = self.archive.clock.now().time;
        match event {
            Event::JobDone(leadership, job, result) => {
                let Some(partition) =
                    self.partitions.get_mut(&leadership.0).filter(|it| it.leadership == leadership)
                else {
                    return;
                };
                if let Err(cause) = &result
                    && *cause != UploadCause::DeletionPaused
                    && let Some(suppressed) = self.failures.try_log()
                {
                    tracing::warn!(partition = %partition.handle, %cause, suppressed, "the archive cannot be updated; retrying");
                }
                partition.upload.on_job_done(now, &job, result.map(|report| *report));
                partition.enqueue(&mut self.queue);
                // While other jobs run, the proposal waits for them or for the tick.
                if self.tasks.is_empty() {
                    self.propose();
                }
            }
            Event::Proposed(senders, result) => {
                self.awaits_controller = false;
                for leadership in senders {
                    if let Some(partition) =
                        self.partitions.get_mut(&leadership.0).filter(|it| it.leadership == leadership)
                    {
                        partition.upload.on_proposed(now, result.clone());
                        partition.enqueue(&mut self.queue);
                    }
                }
            }
        }
    }
}
