//! The thread that commits to the broker's journal. All jobs that arrive during one commit share the next, whatever their shard.

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Instant;

use quire_base::threads;
use quire_protocol::TopicPartition;
use quire_storage::Job;

use crate::ShardMetrics;
use crate::disk::health::DiskHealth;
use crate::disk::task::TaskDone;
use crate::disk::task_queue;
use crate::event_loop::event::Event;
use crate::event_loop::router::DirectSender;

/// The journal's jobs from one round of a shard.
struct Round {
    partitions: Vec<TopicPartition>,
    jobs: Vec<Job>,
    back: DirectSender,
}

/// Submits jobs to the journal's thread, which ends when the last clone is dropped.
#[derive(Clone)]
pub(crate) struct JournalWriter(task_queue::Sender<Round>);

impl JournalWriter {
    /// Starts the thread. `health_index` is its number for [`DiskHealth::timed_io`].
    pub(crate) fn start(
        metrics: Arc<ShardMetrics>,
        health: Arc<DiskHealth>,
        health_index: usize,
    ) -> io::Result<(JournalWriter, JoinHandle<()>)> {
        let (sender, rounds) = task_queue::channel();
        let thread = threads::spawn("journal".to_owned(), move || {
            while let Some(first) = rounds.recv() {
                let waiting = std::iter::from_fn(|| rounds.try_recv());
                commit([first].into_iter().chain(waiting).collect(), &metrics, &health, health_index);
            }
        })?;
        Ok((JournalWriter(sender), thread))
    }

    /// Submits jobs that use the journal. Their results are sent to `back`.
    pub(crate) fn submit(&self, jobs: Vec<(TopicPartition, Job)>, back: &DirectSender) {
        let Some(topic) = jobs.first().map(|(partition, _)| partition.topic) else { return };
        let (partitions, jobs) = jobs.into_iter().unzip();
        self.0.send(topic, Round { partitions, jobs, back: back.clone() });
    }
}

fn commit(mut rounds: Vec<Round>, metrics: &ShardMetrics, health: &DiskHealth, health_index: usize) {
    let jobs: Vec<Job> = rounds.iter_mut().flat_map(|round| round.jobs.drain(..)).collect();
    let bytes = jobs.iter().map(Job::synced_bytes).sum();
    let began = Instant::now();
    let run = || metrics.count_syncs(|| Job::run_together(jobs));
    let results = health.timed_io(health_index, rounds[0].partitions[0], run);
    let took = began.elapsed();
    health.record_sync(bytes, took);
    metrics.sync_seconds.record(took);
    metrics.journaled_bytes.increment(bytes);
    let mut results = results.into_iter();
    for Round { partitions, back, .. } in rounds {
        let done = partitions.into_iter().zip(&mut results);
        back.send_all(done.map(|(partition, done)| Event::Done(partition, TaskDone::Job(done))));
    }
}
