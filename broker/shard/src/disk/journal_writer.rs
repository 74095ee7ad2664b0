//! The thread that commits to the broker's journal. All jobs that arrive during one commit share the next, whatever their shard.

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;

use quire_base::threads;
use quire_protocol::TopicPartition;
use quire_storage::Job;

use crate::disk::task_queue;
use crate::disk_health::DiskHealth;
use crate::event::Event;
use crate::event::router::DirectSender;
use crate::metrics::ShardMetrics;
use crate::task::TaskDone;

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
            let mut taken = Vec::new();
            while let Some(first) = rounds.recv() {
                taken.push(first);
                rounds.take_all(&mut taken);
                commit(&mut taken, &metrics, &health, health_index);
            }
        })?;
        Ok((JournalWriter(sender), thread))
    }

    /// Submits jobs that use the journal. Their results are sent to `back`.
    pub(crate) fn submit(&self, partitions: Vec<TopicPartition>, jobs: Vec<Job>, back: &DirectSender) {
        assert_eq!(partitions.len(), jobs.len(), "each job has its partition");
        let Some(topic) = partitions.first().map(|partition| partition.topic) else { return };
        self.0.send(topic, Round { partitions, jobs, back: back.clone() });
    }
}

/// Commits the jobs of the rounds, and empties `rounds`.
fn commit(rounds: &mut Vec<Round>, metrics: &ShardMetrics, health: &DiskHealth, health_index: usize) {
    let mut jobs = std::mem::take(&mut rounds[0].jobs);
    rounds.iter_mut().for_each(|round| jobs.append(&mut round.jobs));
    let bytes = jobs.iter().map(Job::synced_bytes).sum();
    let run = || metrics.count_syncs(|| Job::run_together(jobs));
    let (results, took) = health.timed_io(health_index, rounds[0].partitions[0], run);
    health.record_sync(bytes, took);
    metrics.sync_seconds.record(took);
    metrics.journaled_bytes.increment(bytes);
    let mut results = results.into_iter();
    for Round { partitions, back, .. } in rounds.drain(..) {
        let done = partitions.into_iter().zip(&mut results);
        back.send_batched(done.map(|(partition, done)| Event::Done(partition, TaskDone::Job(done))));
    }
}
