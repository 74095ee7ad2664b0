//! Finds the batches of a returning partition whose transactions the standby has aborted, in the archive and in the log.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Mutex;
use std::time::Duration;

use quire_base::tasks::blocking;
use quire_engine::controller::image::mirrors::MirrorState;
use quire_host::metadata_log::Metadata;
use quire_protocol::batch::BatchHeader;
use quire_protocol::frame::{self, FrameHeader};
use quire_protocol::sync::lock;
use quire_protocol::transaction::IsolationLevel;
use quire_protocol::{LeaderEpoch, Offset, TopicPartition};
use quire_shard::PartitionHandle;
use quire_shard::error::{RequestError, Result};
use quire_storage::{LogReader, ReadError};
use tokio::time::Instant;

use super::Mirrors;
use super::returning::RANGES_MAX;
use crate::archive::reader::ArchivedLog;

/// Beyond this many runs of aborted batches, the last one also covers the batches between them.
/// The limit exceeds `RANGES_MAX`, so that the return warns of the joined run.
const RUNS_MAX: usize = RANGES_MAX + 1;
/// How long one request reads the archive.
const READ_TIME_MAX: Duration = Duration::from_secs(5);

/// How far each leader has read its archive, so that a repeated request continues there. Each return has a new leader epoch.
#[derive(Default)]
pub(super) struct Searches(Mutex<BTreeMap<(TopicPartition, LeaderEpoch), Search>>);

#[derive(Clone)]
struct Search {
    /// The start of each transaction, by producer id.
    first_offsets: BTreeMap<u64, u64>,
    unread: Range<Offset>,
    runs: Vec<Range<Offset>>,
}

/// Returns the offsets of these transactions' batches before `end`. `first_offsets` has the start of each, by producer id.
pub(super) async fn find(
    mirrors: &Mirrors,
    leader: &PartitionHandle,
    first_offsets: BTreeMap<u64, u64>,
    end: Offset,
) -> Result<Vec<Range<Offset>>> {
    let Some(first) = first_offsets.values().min().copied().map(Offset) else { return Ok(Vec::new()) };
    let key = (leader.id(), leader.leader_epoch());
    let earlier = {
        let image = mirrors.cluster.metadata.image();
        let mut searches = lock(&mirrors.searches.0);
        searches.retain(|(id, _), _| {
            image.topic(id.topic).is_some_and(|topic| topic.mirror_state() == MirrorState::Returning)
        });
        searches.get(&key).cloned()
    };
    let mut search = earlier.unwrap_or(Search { first_offsets, unread: first..end, runs: Vec::new() });
    search.unread.start = search.unread.start.max(leader.log_start());

    let account = mirrors.archive.open_account("mirror return");
    if let Some(archived) = ArchivedLog::new(&mirrors.archive, &account, leader) {
        let result = search.read_archive(&archived).await;
        lock(&mirrors.searches.0).insert(key, search.clone());
        result?;
    }

    let reader = leader.reader().clone();
    if reader.log_start() > search.unread.start && !search.unread.is_empty() {
        return Err(RequestError::unavailable("its log start has moved"));
    }
    match blocking(move || search.read_log(&reader)).await {
        Ok(runs) => Ok(runs),
        Err(error) => Err(leader.read_failed(error).await),
    }
}

impl Search {
    async fn read_archive(&mut self, log: &ArchivedLog) -> Result<()> {
        let began = Instant::now();
        while !self.unread.is_empty()
            && let Some((block, _held)) = log.find_block(self.unread.start, None).await?
        {
            let slice = block.read(self.unread.clone(), usize::MAX, IsolationLevel::ReadUncommitted);
            for mut frames in slice.frames {
                while !frames.is_empty() {
                    let header = FrameHeader::parse(&frames).expect("the block was checked");
                    self.add(&header, &frames.split_to(header.frame_len()));
                }
            }
            self.unread.start = block.offsets().end;

            if began.elapsed() >= READ_TIME_MAX {
                return Err(RequestError::unavailable(&format!(
                    "its archive is read up to offset {}",
                    self.unread.start
                )));
            }
        }
        Ok(())
    }

    fn read_log(mut self, log: &LogReader) -> Result<Vec<Range<Offset>>, ReadError> {
        if self.unread.is_empty() {
            return Ok(self.runs);
        }
        for found in log.frames_since(self.unread.start) {
            let (header, bytes) = found?;
            if header.base_offset >= self.unread.end {
                break;
            }
            self.add(&header, &bytes);
        }
        Ok(self.runs)
    }

    fn add(&mut self, header: &FrameHeader, bytes: &[u8]) {
        let batch =
            BatchHeader::parse(&bytes[frame::HEADER_LEN..]).ok().filter(|batch| batch.is_transactional);
        let first = batch.and_then(|batch| self.first_offsets.get(&batch.producer_id.try_into().ok()?));
        if first.is_some_and(|first| (Offset(*first)..self.unread.end).contains(&header.base_offset)) {
            let is_full = self.runs.len() >= RUNS_MAX;
            match self.runs.last_mut() {
                Some(run) if is_full || run.end == header.base_offset => run.end = header.next_offset(),
                _ => self.runs.push(header.base_offset..header.next_offset()),
            }
        }
    }
}
