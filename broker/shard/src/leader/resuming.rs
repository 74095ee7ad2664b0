//! The role of an elected replica whose log does not continue the archive. It serves no client or follower until the log does.
//!
//! The role stores no progress. Every step follows from comparing the log with the head, so a crash or a new leader only repeats work.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quire_engine::Time;
use quire_engine::controller::image::origin::EPOCHS_SKIPPED;
use quire_engine::producer::ProducerBatch;
use quire_engine::replication::ArchiveCheck;
use quire_host::clock::Now;
use quire_protocol::archive::ArchiveHead;
use quire_protocol::batch::{self, BatchHeader, Marker, TimestampType};
use quire_protocol::command;
use quire_protocol::frame::{self, FrameHeader, FrameSeed};
use quire_protocol::transaction::TransactionNumber;
use quire_storage::{AppendContext, AppendErrorKind, AppendFramesErrorKind, JobEffects, Log, NewBatch};

use crate::event::refill::{RefillData, RefillRequest};
use crate::replica::PartitionCore;
use crate::replica::outbound::Outbound;

/// The pause after a download or an append has failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct ResumingRole {
    pub(crate) head: Arc<ArchiveHead>,
    contents: LogContents,
    requested: Option<RefillRequest>,
    received: RefillData,
    awaits_space: bool,
    retry_at: Option<Time>,
}

/// How the log relates to the archive during a refill.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LogContents {
    /// The log is extended as long as the chain proves the archived frames. Compacted ones prove nothing, and may lack its tombstones.
    Prefix,
    /// The log is dropped, but only once the first frames have arrived: the bucket may be lost.
    Unusable,
    /// The log has only frames of this head.
    Downloaded,
}

impl ResumingRole {
    pub(crate) fn start(core: &mut PartitionCore, head: Arc<ArchiveHead>) -> ResumingRole {
        let start = core.log.start_offset();
        let end = core.log.end_offset();
        if start < end {
            tracing::warn!(
                partition = %core.shared, %start, %end, archive_end = %head.end,
                "the new leader's log does not continue the archive: the archived records count"
            );
        }
        core.log.cancel_compaction();
        let may_be_prefix = start <= head.start && head.start < end && end < head.end;
        ResumingRole {
            head,
            contents: if may_be_prefix { LogContents::Prefix } else { LogContents::Unusable },
            requested: None,
            received: RefillData::default(),
            awaits_space: false,
            retry_at: None,
        }
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.retry_at
    }

    pub(crate) fn on_job_done(&mut self, completed: &JobEffects) {
        self.awaits_space &= !completed.space;
    }

    /// Handles the end of a download, unless an earlier role has asked for something else.
    pub(crate) fn on_refilled(&mut self, now: Now, request: &RefillRequest, data: Option<RefillData>) {
        match (self.requested.take_if(|requested| requested == request), data) {
            (Some(_), Some(data)) => self.received = data,
            (Some(_), None) => self.retry_later(now),
            (None, _) => {}
        }
    }

    /// Takes all steps that need no waiting. Returns whether the role is over.
    pub(crate) fn advance(&mut self, core: &mut PartitionCore, now: Now) -> bool {
        self.retry_at.take_if(|at| *at <= now.time);
        while !core.log.is_truncating() {
            match core.check_archive() {
                ArchiveCheck::Continues => return true,
                // The lost markers may be among the records that the salvage has yet to append.
                ArchiveCheck::EndTransactions
                    if core.has_unfinished_salvage && core.log.has_records_aside() =>
                {
                    return true;
                }
                ArchiveCheck::Restart => core.log.restart_for_archive(self.head.end, None),
                _ if self.awaits_space || self.retry_at.is_some() || self.requested.is_some() => break,
                _ if !self.received.frames.is_empty() => self.append_frames(core, now),
                _ if !self.received.outcomes.is_empty() => self.append_marker(core, now),
                _ if core.log.unsynced_bytes() > 0 => break,
                check => self.request(core, check),
            }
        }
        false
    }

    fn request(&mut self, core: &mut PartitionCore, check: ArchiveCheck) {
        let head = Arc::clone(&self.head);
        let mut open = Vec::new();
        let from = if check == ArchiveCheck::EndTransactions {
            open = core.log.reader().open_transactions();
            open.retain(|open| open.first_offset < head.end);
            head.end
        } else if self.contents == LogContents::Unusable || core.log.end_offset() >= head.end {
            self.contents = LogContents::Unusable;
            head.start
        } else {
            core.log.end_offset()
        };
        let request = RefillRequest { partition: core.shared.id, head, from, open };
        (self.requested, self.received) = (Some(request.clone()), RefillData::default());
        core.outbound.push(Outbound::Refill(request));
    }

    /// Appends as many received frames as fit in one write.
    fn append_frames(&mut self, core: &mut PartitionCore, now: Now) {
        let queued = &mut self.received.frames;
        let start = self.head.start;
        if self.contents == LogContents::Unusable {
            self.contents = LogContents::Downloaded;
            return core.log.restart_for_archive(start, None);
        }
        if let Some(first) = queued.pop_front_if(|frame| core.log.starts_inside(frame)) {
            return core.log.restart_for_archive(start, Some(first));
        }
        let mut bytes = 0;
        let fitting = queued.iter().take_while(|frame| {
            bytes += frame.len();
            bytes <= core.append_bytes_max()
        });
        let group = Vec::from_iter(
            queued.iter().take(fitting.count().max(1)).map(|frame| flag_if_restored(core, frame)),
        );
        let mut headers = group.iter().filter_map(|frame| FrameHeader::parse(frame).ok());
        if headers.clone().any(|header| header.leader_epoch > core.role_epoch) {
            return self.start_again(core, now, "they have a later leader epoch than the metadata");
        }
        if self.contents == LogContents::Prefix && headers.any(|header| header.is_compacted) {
            return self.start_again(core, now, "they are compacted");
        }
        // The archive does not say up to where tombstones and markers were removed.
        core.log.inherit_removals(self.head.end);
        match core.log.append_frames(group).map_err(|error| error.kind) {
            Ok(headers) => {
                core.log.age_by_append_times();
                for (header, frame) in headers.iter().zip(queued.drain(..headers.len())) {
                    core.producers.replay(header, &frame[frame::HEADER_LEN..]);
                }
                core.log.set_high_watermark(core.log.end_offset());
                core.offsets_changed = true;
                core.on_appended(now);
            }
            Err(AppendFramesErrorKind::Append(kind)) => self.on_append_error(core, now, &kind),
            Err(error) => self.start_again(core, now, &error.to_string()),
        }
    }

    fn append_marker(&mut self, core: &mut PartitionCore, now: Now) {
        let Some(&(producer, outcome)) = self.received.outcomes.last() else { return };
        // The lost marker had at least this number, so the producer's later transactions are not taken for repetitions.
        let known = core.producers.describe(Some(producer.id)).pop();
        let last = known.and_then(|known| known.last_ended);
        let marker =
            Marker { producer, number: last.map(TransactionNumber::next).unwrap_or_default(), outcome };
        // The wall clock may not be verified yet.
        let time = if now.awaits_verdict { core.log.last_append_time() } else { now.timestamp };
        let mut bytes = marker.encode(time);
        batch::stamp(&mut bytes, core.log.end_offset(), core.role_epoch);
        let header = BatchHeader::parse(&bytes).expect("the marker was just encoded");
        let at = AppendContext {
            leader_epoch: core.role_epoch,
            now: time,
            may_set_back: false,
            high_watermark: core.log.high_watermark(),
            timestamp_type: TimestampType::CreateTime,
        };
        // A transaction without producer state consists of copied frames.
        let append = if known.is_some() { Log::append } else { Log::append_copied };
        match append(&mut core.log, vec![NewBatch { header, bytes }], at) {
            Ok(frames) => {
                self.received.outcomes.pop();
                core.producers.record(&ProducerBatch::Marker(marker), &frames[0]);
                core.on_appended(now);
            }
            Err(error) => self.on_append_error(core, now, &error.kind),
        }
    }

    /// Handles frames that cannot continue the log.
    fn start_again(&mut self, core: &PartitionCore, now: Now, why: &str) {
        self.received = RefillData::default();
        if self.contents == LogContents::Prefix {
            self.contents = LogContents::Unusable;
        } else {
            let verify = command!("archive verify");
            tracing::error!(partition = %core.shared, why, "cannot append the archive's frames; check them with: {verify}");
            self.retry_later(now);
        }
    }

    fn on_append_error(&mut self, core: &mut PartitionCore, now: Now, kind: &AppendErrorKind) {
        match kind {
            AppendErrorKind::NoSpaceYet => return self.awaits_space = true,
            AppendErrorKind::DiskFull | AppendErrorKind::Exhausted(_) | AppendErrorKind::TooManySegments => {
                core.on_shortage(kind)
            }
            AppendErrorKind::Poisoned(_) => drop(core.on_write_failure("a write of its log failed")),
            AppendErrorKind::Corrupt | AppendErrorKind::OffsetsExhausted => {}
        }
        self.retry_later(now);
    }

    fn retry_later(&mut self, now: Now) {
        (self.received, self.retry_at) = (RefillData::default(), Some(now.time + RETRY_INTERVAL));
    }
}

/// Flags a lost cluster's frame as copied, because a producer that started before the restore can have the same id as the frame's.
fn flag_if_restored(core: &PartitionCore, frame: &Bytes) -> Bytes {
    let seed = FrameSeed::new(core.shared.id);
    let is_restored =
        |header: &FrameHeader| header.leader_epoch.0.saturating_add(EPOCHS_SKIPPED) <= core.role_epoch.0;
    let Some(header) = FrameHeader::check(seed, frame).ok().filter(is_restored) else { return frame.clone() };
    let batch = &frame[frame::HEADER_LEN..];
    [&FrameHeader { is_copied: true, ..header }.resealed(seed, batch).encode(), batch].concat().into()
}
