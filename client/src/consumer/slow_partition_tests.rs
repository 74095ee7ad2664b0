//! Merging by time with one idle and one slow partition, against mock brokers that obey their credit.

use std::collections::VecDeque;

use futures_util::FutureExt;
use quire_protocol::Timestamp;
use quire_protocol::batch::{BatchBuilder, Compression, Record};

use super::credit::Credit;
use super::cursor::StopBound;
use super::frames::Slice;
use super::*;
use crate::fixtures::seal_frame;

const PARTITIONS: u32 = 100;
const VALUE_BYTES: usize = 700;
/// An upper bound on the size of a frame with one record.
const FRAME_BYTES_MAX: usize = VALUE_BYTES + 200;

fn one_record_frame(partition: PartitionIndex, offset: u64, timestamp: i64) -> Slice {
    let mut builder = BatchBuilder::new(Compression::None);
    let value = Some(vec![7; VALUE_BYTES].into());
    let record = Record { value, timestamp: Some(Timestamp(timestamp)), ..Record::default() };
    builder.push(&record, Timestamp(0)).expect("it fits");
    let frames = seal_frame(partition.0, offset, &Chain::START, builder).0.into();
    Slice { frames, next_offset: Offset(offset + 1), chain: Chain::START, links: 0, aborted: Vec::new() }
}

/// A mock broker and fetcher for one partition: sends a frame every few rounds while it has credit.
struct MockFetcher {
    slot: usize,
    frames: VecDeque<Slice>,
    rounds_a_frame: u64,
    credit: Credit,
    /// Bytes the broker may send.
    at_broker: i64,
    released: u64,
}

impl MockFetcher {
    fn new(slot: usize, timestamps: &[i64], rounds_a_frame: u64, share: u64) -> MockFetcher {
        let partition = PartitionIndex(slot as u32);
        let frames =
            (0..).zip(timestamps).map(|(offset, timestamp)| one_record_frame(partition, offset, *timestamp));
        let mut credit = Credit::new(share);
        let at_broker = credit.initial_credit() as i64;
        MockFetcher { slot, frames: frames.collect(), rounds_a_frame, credit, at_broker, released: 0 }
    }

    fn take_turn(&mut self, round: u64, buffers: &FetchBuffers) {
        let released = buffers.request(self.slot).released;
        self.credit.on_released(released - std::mem::replace(&mut self.released, released));
        self.at_broker += self.credit.take_grant().unwrap_or(0) as i64;
        if self.at_broker <= 0 || !round.is_multiple_of(self.rounds_a_frame) {
            return;
        }
        let Some(slice) = self.frames.pop_front() else { return };
        self.at_broker -= slice.frames.len() as i64;
        self.credit.on_received(slice.frames.len());
        assert!(buffers.put(self.slot, 0, slice));
        if self.frames.is_empty() {
            buffers.set_status(self.slot, 0, FetchStatus::Ended);
        }
    }
}

/// Creates a consumer that merges by time and has no fetchers.
fn merging_consumer(records: &[usize]) -> Consumer {
    let starts = records.iter().map(|count| (Some(Start::Beginning), Offset(*count as u64)));
    let cursor = |(partition, count): (u32, &usize)| {
        let bound = StopBound { end: Some(Offset(*count as u64)), ..StopBound::default() };
        Cursor::new("t".into(), PartitionIndex(partition), Offset(0), bound)
    };
    let fronts = records.iter().map(|_| None).collect();
    let buffers = Arc::new(FetchBuffers::new(starts));
    Consumer {
        deferred_error: None,
        catch_up_goals: None,
        isolation: IsolationLevel::ReadCommitted,
        client: Client::unconnected(),
        topic: "t".into(),
        retry_timeout: Duration::ZERO,
        cursors: (0..).zip(records).map(cursor).collect(),
        monitor: ConsumerMonitor::new(&buffers, []),
        buffers,
        order: PartitionOrder::ByTime { merge: TimestampMerge::new(records.len()), fronts, follow: false },
        failures: VecDeque::new(),
        start_errors: Default::default(),
        unfinished: records.len(),
        growth: None,
        time_slice: Default::default(),
        _fetchers: JoinSet::new(),
    }
}

#[test]
fn a_hundred_partitions_merge_within_their_memory_though_one_is_idle_and_one_slow() {
    for share in [1, 2000, 64 * 1024] {
        // Timestamps interleave. The idle partition has one record in the middle, which arrives late.
        let timestamps = |slot: u32| -> Vec<i64> {
            match slot {
                0 => vec![20_500],
                _ => (0..50).map(|number| number * 1000 + i64::from(slot)).collect(),
            }
        };
        let rounds_a_frame = |slot: u32| match slot {
            0 => 5000,
            1 => 200,
            _ => 1,
        };
        let all: Vec<_> = (0..PARTITIONS).map(timestamps).collect();
        let sender = |(slot, timestamps): (u32, &Vec<i64>)| {
            MockFetcher::new(slot as usize, timestamps, rounds_a_frame(slot), share)
        };
        let mut senders: Vec<_> = (0..).zip(&all).map(sender).collect();
        let mut consumer = merging_consumer(&all.iter().map(Vec::len).collect::<Vec<_>>());
        let (mut read, mut held_max) = (Vec::new(), 0);
        let mut rounds = 1..;
        let ended = loop {
            let round = rounds.next().expect("they do not end");
            assert!(round < 100_000, "stuck after {} records, with {share} bytes a partition", read.len());
            senders.iter_mut().for_each(|sender| sender.take_turn(round, &consumer.buffers));
            held_max = held_max.max(consumer.buffered_bytes());
            let end = loop {
                match consumer.next().now_or_never() {
                    Some(Some(record)) => read.push(record.expect("it is intact").timestamp.0),
                    Some(None) => break true,
                    None => break false,
                }
            };
            if end {
                break round;
            }
        };
        let mut expected = all.concat();
        expected.sort_unstable();
        assert_eq!(read, expected, "all of them, in the order of time");
        assert!(ended >= 200 * 50, "the slow one was waited for");
        let bound = PARTITIONS as usize * (share as usize + FRAME_BYTES_MAX);
        assert!(held_max <= bound, "{held_max} bytes held, of {bound}, with {share} bytes a partition");
        assert!(held_max > bound / 4, "{held_max} bytes held: the others read ahead while they waited");
    }
}
