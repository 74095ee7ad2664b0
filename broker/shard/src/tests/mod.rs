//! Drives one shard by hand: tests feed events, choose when jobs run, and check the replies. The disk is
//! simulated, so a test can see what is durable at each acknowledgement.

mod acknowledgements;
mod admission;
mod archived;
mod catching_up;
mod compacting;
mod conditional;
mod copying;
mod deleted;
mod failures;
mod flushers;
mod group_commit;
mod handovers;
mod hung;
mod idle;
mod journaling;
mod leaderships;
mod lifecycle;
mod lingering;
mod placement;
mod producers;
mod retention;
mod scrubbing;
mod suspects;

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quire_engine::Time;
use quire_host::clock::Now;
use quire_protocol::batch::{BatchBuilder, BatchHeader, Compression, Record, TimestampType};
use quire_protocol::frame::FrameHeader;
use quire_protocol::stream::{Ack, Acks};
use quire_protocol::topic_config::TopicConfig;
use quire_protocol::{
    BrokerId, ErrorCode, LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId, TopicPartition, limits,
};
use quire_storage::disk::{Disk, SimDisk};
use quire_storage::{AppendContext, JobKind, Log, Residency};
use tokio::sync::{Semaphore, mpsc, oneshot};

use super::*;
use crate::error::RequestError;
use crate::event::Closed;
use crate::handle::{PartitionHandle, SharedPartition};
use crate::maintenance::idle::IdleLogs;
use crate::shard::slots::Slot;
use crate::testing::{produce_request, test_batch};

const PARTITION: TopicPartition = TopicPartition { topic: TopicId([7; 16]), partition: PartitionIndex(0) };
const CONTEXT: AppendContext = AppendContext {
    leader_epoch: LeaderEpoch(1),
    may_set_back: false,
    now: Timestamp(1),
    high_watermark: Offset::ZERO,
    timestamp_type: TimestampType::CreateTime,
};
const RETENTION_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum batches in flight on one stream.
const IN_FLIGHT_MAX: usize = 64;

/// A shard with a simulated disk, clock and flusher pool.
struct Rig {
    disk: SimDisk,
    shard: Shard,
    now: Now,
    /// Tasks that have not run yet, oldest first.
    tasks: VecDeque<(TopicPartition, Task)>,
    shared: Arc<SharedPartition>,
    budget: Arc<Semaphore>,
    /// Keeps the handles' queue open. Nothing is sent through it.
    _queue: mpsc::Receiver<crate::request::Request>,
}

/// The client's end of a produce stream.
struct Stream {
    acks: Acks,
    reply: mpsc::Sender<ProduceReply>,
    replies: mpsc::Receiver<ProduceReply>,
}

fn test_store(disk: &SimDisk) -> Store {
    Store { disk: Arc::new(disk.clone()), dir: PathBuf::from("/data/topics") }
}

fn single_replica(leader_epoch: LeaderEpoch) -> Arc<Assignment> {
    Arc::new(Assignment::alone(BrokerId(0), leader_epoch))
}

fn clock_at(wall: Timestamp) -> Now {
    Now { time: Time::ZERO, timestamp: wall, wall, is_trusted: true, awaits_verdict: false }
}

fn new_shard(now: Now, store: Store) -> Shard {
    Shard::new(now, BrokerId(0), store, RETENTION_INTERVAL, Limits::default(), ShardMetrics::none())
}

/// Returns the event that changes the settings of a partition with one replica, in leader epoch 1.
fn configure(config: TopicConfig) -> Event {
    Event::Configure {
        partition: PARTITION,
        assignment: single_replica(LeaderEpoch(1)),
        config: Arc::new(config),
    }
}

impl Stream {
    fn new(acks: Acks) -> Stream {
        let (reply, replies) = mpsc::channel(IN_FLIGHT_MAX + 1);
        Stream { acks, reply, replies }
    }

    fn take_replies(&mut self) -> Vec<ProduceReply> {
        std::iter::from_fn(|| self.replies.try_recv().ok()).collect()
    }

    /// Takes the replies so far, as base offsets and error codes.
    fn take_offsets(&mut self) -> Vec<Result<u64, ErrorCode>> {
        let outcome = |answer: ProduceReply| answer.map(|ack| ack.base_offset.0).map_err(|error| error.code);
        self.take_replies().into_iter().map(outcome).collect()
    }
}

impl Rig {
    /// Creates a shard with one open, idle partition.
    fn new(config: TopicConfig) -> Rig {
        Rig::on_disk(SimDisk::new(1), config)
    }

    fn on_disk(disk: SimDisk, config: TopicConfig) -> Rig {
        Rig::with_epoch(disk, config, LeaderEpoch(1))
    }

    fn with_epoch(disk: SimDisk, config: TopicConfig, leader_epoch: LeaderEpoch) -> Rig {
        let mut rig = Rig::unopened(disk, config, leader_epoch);
        rig.open();
        rig
    }

    fn unopened(disk: SimDisk, config: TopicConfig, leader_epoch: LeaderEpoch) -> Rig {
        let store = test_store(&disk);
        disk.create_dir_all(&store.dir).expect("the disk has room");
        for dir in store.dir.ancestors().skip(1) {
            disk.sync_dir(dir).expect("just created");
        }
        let now = clock_at(Timestamp(1_000_000));
        let (queue, _queue) = mpsc::channel(1);
        let shared = Arc::new(SharedPartition::new(
            PARTITION,
            false,
            queue,
            single_replica(leader_epoch),
            Arc::new(config),
        ));
        Rig {
            shard: new_shard(now, store),
            disk,
            now,
            tasks: VecDeque::new(),
            shared,
            budget: Arc::new(Semaphore::new(Semaphore::MAX_PERMITS)),
            _queue,
        }
    }

    fn open(&mut self) {
        self.apply_and_run(Event::Open(self.shared.clone()));
    }

    /// Creates a rig with one record and allocated space, so that an append needs only a sync.
    fn with_first_record(config: TopicConfig) -> Rig {
        let mut rig = Rig::new(config);
        assert_eq!(rig.produce_once("first"), [Ok(0)]);
        rig
    }

    /// Runs one round with one event.
    fn apply(&mut self, event: Event) {
        self.run_round([event]);
    }

    fn apply_and_run(&mut self, event: Event) {
        self.apply(event);
        self.run_all();
    }

    /// Runs one round with these events.
    fn run_round(&mut self, events: impl IntoIterator<Item = Event>) {
        let mut tasks = Vec::new();
        for event in events {
            self.shard.apply(self.now, event, &mut tasks);
        }
        self.shard.write(self.now, &mut tasks);
        self.shard.send_replies(&mut tasks);
        self.tasks.extend(tasks);
    }

    fn produce_event(&self, stream: &Stream, text: &str) -> Event {
        let batch = test_batch(text);
        let permit = self.budget.clone().try_acquire_many_owned(batch.len() as u32).expect("a large budget");
        let request = produce_request(&self.handle(), &batch, stream.acks, permit, stream.reply.clone());
        Event::Produce(PARTITION, request)
    }

    fn produce(&mut self, stream: &Stream, text: &str) {
        self.apply(self.produce_event(stream, text));
    }

    fn produce_and_run(&mut self, stream: &Stream, text: &str) {
        self.produce(stream, text);
        self.run_all();
    }

    /// Produces one batch on a new stream and runs all tasks. Returns the stream's outcomes.
    fn produce_once(&mut self, text: &str) -> Vec<Result<u64, ErrorCode>> {
        let mut stream = Stream::new(Acks::All);
        self.produce_and_run(&stream, text);
        stream.take_offsets()
    }

    fn close(&mut self) -> Closed {
        let (done, mut closed) = oneshot::channel();
        self.apply_and_run(Event::Close { done });
        closed.try_recv().expect("the shard has closed")
    }

    /// Runs the pending task at index `at`, and feeds its result to the shard.
    fn run_task(&mut self, at: usize) {
        let (id, task) = self.tasks.remove(at).expect("there is such a task");
        self.apply(Event::Done(id, task.run()));
    }

    fn run_all(&mut self) {
        while !self.tasks.is_empty() {
            self.run_task(0);
        }
    }

    fn job_kinds(&self) -> Vec<JobKind> {
        let kind = |(_, task): &(_, Task)| match task {
            Task::Job(job) => Some(job.kind()),
            _ => None,
        };
        self.tasks.iter().filter_map(kind).collect()
    }

    fn advance(&mut self, by: Duration) {
        self.now.time = self.now.time + by;
        self.now.timestamp.0 += by.as_millis() as i64;
    }

    /// Advances the clock, then runs a round and all its tasks.
    fn advance_and_run(&mut self, time: Duration) {
        self.advance(time);
        self.run_round([]);
        self.run_all();
    }

    /// Flips a bit in the log's first segment, which must hold more than 30,000 bytes.
    fn damage_first_segment(&self) {
        self.disk.flip_bit(&self.first_segment(), 30_000, 1);
    }

    fn first_segment(&self) -> PathBuf {
        let dir = test_store(&self.disk).partition_dir(PARTITION);
        let names = self.disk.list(&dir).expect("the log exists");
        dir.join(names.iter().filter(|name| name.ends_with(".log")).min().expect("it has segments"))
    }

    fn memory_in_use(&self) -> usize {
        Semaphore::MAX_PERMITS - self.budget.available_permits()
    }

    fn handle(&self) -> PartitionHandle {
        PartitionHandle::of(self.shared.clone())
    }

    /// Returns the base offsets of the batches from the log start to the high watermark.
    fn read_offsets(&self) -> Vec<u64> {
        let handle = self.handle();
        let reader = handle.reader();
        let mut next = reader.log_start();
        let end = reader.high_watermark();
        let mut offsets = Vec::new();
        while next < end {
            let slice = reader.read(next, 1024, end, Residency::Any).expect("what is committed can be read");
            for frames in &slice.frames {
                let mut rest = frames.clone();
                while !rest.is_empty() {
                    let frame = FrameHeader::parse(&rest).expect("whole frames");
                    offsets.push(frame.base_offset.0);
                    let _ = rest.split_to(frame.frame_len());
                }
            }
            next = slice.next_offset;
        }
        offsets
    }
}

/// Checks a leader's frames, as the follower's end of the stream does.
fn checked(frames: &[bytes::Bytes]) -> FetchedFrames {
    let seed = quire_protocol::frame::FrameSeed::new(PARTITION);
    FetchedFrames::split(seed, frames.concat().into()).expect("the leader's frames are intact")
}
