//! Stores a node's Raft log in a Quire log.
//!
//! Raft truncates its log at both ends, but a Quire log is append-only. So it is a journal of appends,
//! truncations and purges. Replaying it gives the Raft log, held in memory and kept short by snapshots. Each
//! appended entry carries the commit index, so a restarted node restores its image without a leader.
//!
//! One thread owns the journal. Queued commands share one append and one sync, and complete in order.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use openraft::storage::IOFlushed;
use prost::Message;
use quire_base::RESOLVED_TARGET;
use quire_base::threads;
use quire_host::clock::{Clock, Now};
use quire_protocol::batch::{self, BatchBuilder, BatchHeader, Compression, Records, TimestampType};
use quire_protocol::frame::{self, FrameHeader};
use quire_protocol::rpc::raft as wire;
use quire_protocol::sync::lock;
use quire_protocol::{LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId, TopicPartition, limits};
use quire_storage::{
    AppendContext, AppendErrorKind, CloseError, JobOptions, Log, LogOptions, NewBatch, OpenError,
    RecoveryReport, Residency, probe_disk_space, shortage_of,
};
use tokio::sync::{mpsc, oneshot};

use super::files::Files;
use super::reserve::DiskReserve;
use super::types::{Entry, LogId, Types, Vote};
use super::wire as convert;

const METADATA_PARTITION: TopicPartition =
    TopicPartition { topic: TopicId::METADATA, partition: PartitionIndex(0) };
const DISK_FULL_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// After a slower write, the several syncs of a checkpoint would delay each decision by seconds.
const QUICK_WRITE_TIME_MAX: Duration = Duration::from_millis(100);

/// The Raft log, as replayed from the journal.
#[derive(Debug, Default)]
pub(super) struct ReplayedLog {
    /// The entries by index, each with its encoded length in bytes.
    pub(super) entries: BTreeMap<u64, (Entry, usize)>,
    pub(super) purged: Option<LogId>,
    /// The last entry known to be committed at the time of the last write.
    pub(super) committed: Option<LogId>,
}

/// The journal cannot be read, so this node must stay out of the quorum.
#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    /// The journal, which stores the Raft log, cannot be opened.
    #[error("the metadata log cannot be opened: {0}")]
    Open(#[from] OpenError),
    /// The journal, which stores the Raft log, is damaged.
    #[error("the metadata log is damaged: {0}")]
    Damaged(String),
    /// The journal's thread cannot be started.
    #[error("the metadata log's thread cannot be started: {0}")]
    Thread(io::Error),
}

impl JournalError {
    /// Whether entries of the log are lost.
    pub(super) fn is_damage(&self) -> bool {
        !matches!(self, JournalError::Open(OpenError::Io { .. }) | JournalError::Thread(_))
    }
}

/// A command for the journal's thread. Commands complete in order, and only once they are durable.
pub(super) enum Command {
    Write { records: Vec<wire::JournalRecord>, done: WriteCallback },
    Vote { vote: Vote, done: oneshot::Sender<io::Result<()>> },
    Close { done: oneshot::Sender<Result<(), CloseError>> },
}

pub(super) enum WriteCallback {
    Engine(IOFlushed<Types>),
    Caller(oneshot::Sender<io::Result<()>>),
}

/// Sends commands to the journal's thread, in order.
#[derive(Debug, Clone)]
pub(super) struct JournalHandle {
    commands: mpsc::Sender<Command>,
    is_closing: Arc<AtomicBool>,
    busy_since: Arc<Mutex<Option<Instant>>>,
}

impl JournalHandle {
    /// Returns how long the current commands have waited for the disk, or zero if the journal is idle.
    pub(super) fn busy_for(&self) -> Duration {
        lock(&self.busy_since).map_or(Duration::ZERO, |since| since.elapsed())
    }

    pub(super) async fn send(&self, command: Command) -> io::Result<()> {
        self.commands.send(command).await.map_err(|_| stopped_error())
    }

    /// Closes the log. Writes that wait for disk space fail.
    pub(super) async fn close(&self) -> Result<(), CloseError> {
        self.is_closing.store(true, Ordering::Release);
        let (done, is_done) = oneshot::channel();
        if self.commands.send(Command::Close { done }).await.is_err() {
            return Ok(());
        }
        is_done.await.unwrap_or(Ok(()))
    }
}

pub(super) fn stopped_error() -> io::Error {
    io::Error::other("the metadata log is closed")
}

pub(super) fn create(files: &Files) -> Result<(), JournalError> {
    let (log, _) = Log::open(files.disk().clone(), &files.journal_dir(), METADATA_PARTITION, log_options())?;
    if log.end_offset() > Offset::ZERO {
        let what = "it holds entries of a node whose other files are gone".to_owned();
        return Err(JournalError::Damaged(what));
    }
    log.close().map_err(|error| JournalError::Damaged(error.to_string()))
}

/// Opens the journal, replays it, and starts its thread. Blocks on the disk.
pub(super) fn open(
    files: Files,
    clock: Arc<dyn Clock>,
) -> Result<(JournalHandle, ReplayedLog), JournalError> {
    let dir = files.journal_dir();
    let (mut log, report) =
        Log::open_existing(files.disk().clone(), &dir, METADATA_PARTITION, log_options())?;
    if let Some(damage) = report.corruption {
        return Err(JournalError::Damaged(damage.to_string()));
    }
    if log.end_offset() > Offset::ZERO {
        clock.check_not_before(log.last_append_time());
    }
    log.set_high_watermark(log.end_offset());
    let reserve = DiskReserve::new(files.disk().clone(), files.dir().to_owned());
    let mut journal = Journal {
        log,
        files,
        clock,
        reserve,
        frames: LiveRange::default(),
        failure: None,
        is_closing: Arc::default(),
        busy_since: Arc::default(),
    };
    let contents = journal.replay().map_err(JournalError::Damaged)?;
    let (commands, inbox) = mpsc::channel(limits::METADATA_QUEUE_REQUESTS);
    let handle = JournalHandle {
        commands,
        is_closing: Arc::clone(&journal.is_closing),
        busy_since: Arc::clone(&journal.busy_since),
    };
    threads::spawn("metadata-log".to_owned(), move || journal.run(inbox)).map_err(JournalError::Thread)?;
    Ok((handle, contents))
}

/// Returns the log options. Segments are small because they are deleted whole.
fn log_options() -> LogOptions {
    LogOptions {
        segment_bytes: limits::METADATA_SEGMENT_BYTES,
        checkpoint_interval_bytes: limits::METADATA_SEGMENT_BYTES,
        ..LogOptions::default()
    }
}

struct Journal {
    log: Log,
    files: Files,
    clock: Arc<dyn Clock>,
    reserve: DiskReserve,
    frames: LiveRange,
    failure: Option<String>,
    is_closing: Arc<AtomicBool>,
    /// When the thread took the commands that it works on.
    busy_since: Arc<Mutex<Option<Instant>>>,
}

/// Tracks where the live Raft entries start in the journal. Everything before can be deleted.
#[derive(Debug, Default)]
struct LiveRange {
    /// The journal position of each live entry, in bytes.
    starts: BTreeMap<u64, u64>,
    /// The position of the last purge record.
    purge_start: u64,
    /// The position of the journal's end, counted from where this process started to replay.
    end: u64,
}

impl LiveRange {
    fn track_record(&mut self, record: &wire::JournalRecord, bytes: u64) {
        use wire::journal_record::Body;
        match &record.body {
            Some(Body::Appended(entry)) => {
                let index = entry.id.as_ref().map_or(0, |id| id.index);
                self.starts.insert(index, self.end);
            }
            Some(Body::Truncated(cut)) => {
                let keep = cut.last.as_ref().map_or(0, |last| last.index + 1);
                self.starts.split_off(&keep);
            }
            Some(Body::Purged(last)) => {
                self.starts = self.starts.split_off(&(last.index + 1));
                self.purge_start = self.end;
            }
            None => {}
        }
        self.end += bytes;
    }

    /// Returns how many bytes at the journal's end are needed to replay the Raft log.
    fn live_bytes(&self) -> u64 {
        let first = self.starts.values().next().copied().unwrap_or(self.purge_start);
        self.end - first.min(self.purge_start)
    }
}

impl Journal {
    fn run(mut self, mut inbox: mpsc::Receiver<Command>) {
        self.log.run_jobs(JobOptions { sync: true });
        while let Some(first) = inbox.blocking_recv() {
            *lock(&self.busy_since) = Some(Instant::now());
            let mut records = Vec::new();
            let mut waiting = Vec::new();
            let mut next = Some(first);
            while let Some(command) = next {
                match command {
                    Command::Write { records: more, done } => {
                        records.extend(more);
                        waiting.push(done);
                    }
                    Command::Vote { vote, done } => {
                        self.write(std::mem::take(&mut records), std::mem::take(&mut waiting));
                        let _ = done.send(self.store_vote(&vote));
                    }
                    Command::Close { done } => {
                        self.write(records, waiting);
                        let _ = done.send(self.log.close());
                        return;
                    }
                }
                next = inbox.try_recv().ok();
            }
            self.write(records, waiting);
            self.checkpoint_and_trim();
            *lock(&self.busy_since) = None;
        }
        // All handles were dropped without a close. The next start recovers, as after a crash.
    }

    fn write(&mut self, records: Vec<wire::JournalRecord>, waiting: Vec<WriteCallback>) {
        let result = self.write_synced(&records);
        for done in waiting {
            let result = result.as_ref().copied().map_err(|what| io::Error::other(what.clone()));
            match done {
                WriteCallback::Engine(flushed) => flushed.io_completed(result),
                // The caller may have given up.
                WriteCallback::Caller(reply) => drop(reply.send(result)),
            }
        }
    }

    fn write_synced(&mut self, records: &[wire::JournalRecord]) -> Result<(), String> {
        if let Some(failure) = &self.failure {
            return Err(failure.clone());
        }
        if records.is_empty() {
            return Ok(());
        }
        let lens = self.write_durably(records).inspect_err(|what| self.fail(what))?;
        for (record, len) in records.iter().zip(lens) {
            self.frames.track_record(record, len as u64);
        }
        self.log.set_high_watermark(self.log.end_offset());
        Ok(())
    }

    /// Appends and syncs records, one per frame, and returns the frame lengths in bytes.
    ///
    /// If the sync fails for lack of space, it waits for space, reopens the log in new files, and appends the
    /// missing records again. That is safe because Raft tolerates a slow node, and these records are not
    /// acknowledged yet. Acknowledged records were synced earlier; if one is missing, the node leaves the
    /// quorum. Any other disk error needs an operator.
    fn write_durably(&mut self, records: &[wire::JournalRecord]) -> Result<Vec<usize>, String> {
        let synced_end = self.log.end_offset();
        let now = self.clock.now();
        let mut lens = Vec::new();
        loop {
            let written = self.log.end_offset().since(synced_end) as usize;
            let batches: Vec<_> =
                records[written..].iter().map(|record| encode(record, now.timestamp)).collect();
            lens.truncate(written);
            lens.extend(batches.iter().map(|batch| frame::HEADER_LEN + batch.bytes.len()));
            let appended = self.append(batches, now);
            self.sync_and_record_end();
            if self.log.poisoning_shortage().is_some() {
                self.reopen_when_writable(synced_end)?;
                continue;
            }
            appended?;
            if self.log.durable_end() == self.log.end_offset() {
                return Ok(lens);
            }
            let reason = self.log.poison_reason().map(ToString::to_string);
            return Err(reason.unwrap_or_else(|| "it was not synced".to_owned()));
        }
    }

    /// Syncs the log and records its end, so that damage to acknowledged entries is never mistaken for a torn tail.
    fn sync_and_record_end(&mut self) {
        let began = Instant::now();
        self.log.run_jobs(JobOptions { sync: true });

        if began.elapsed() > QUICK_WRITE_TIME_MAX {
            self.log.mark_durable_end();
        } else {
            self.log.request_checkpoint();
            self.log.run_jobs(JobOptions { sync: true });
        }
    }

    /// Waits for disk space, and reopens the log.
    fn reopen_when_writable(&mut self, synced_end: Offset) -> Result<(), String> {
        let disk = self.files.disk().clone();
        let dir = self.files.journal_dir();
        tracing::warn!(
            "a sync of the metadata log found no space: this node keeps no metadata until there is room"
        );
        loop {
            if self.is_closing.load(Ordering::Acquire) {
                return Err("the disk is full".to_owned());
            }
            let room = probe_disk_space(&*disk, &dir).map_err(|source| OpenError::Io {
                operation: "looking for space",
                path: dir.clone(),
                source,
            });
            match room.and_then(|()| {
                Log::reopen_unsynced_from(disk.clone(), &dir, METADATA_PARTITION, log_options(), synced_end)
            }) {
                Err(OpenError::Io { source, .. }) if shortage_of(&source).is_some() => {}
                Err(error) => return Err(error.to_string()),
                Ok((log, _)) if log.poisoning_shortage().is_some() => {}
                Ok((log, report)) => return self.resume_with(log, report, synced_end),
            }
            std::thread::sleep(DISK_FULL_RETRY_INTERVAL);
        }
    }

    fn resume_with(
        &mut self,
        mut log: Log,
        report: RecoveryReport,
        synced_end: Offset,
    ) -> Result<(), String> {
        if let Some(damage) = report.corruption {
            return Err(damage.to_string());
        }
        let end = log.end_offset();
        if end < synced_end {
            return Err(format!("it ends at offset {end}, and ended at {synced_end} before a sync failed"));
        }
        tracing::info!(target: RESOLVED_TARGET, "the metadata log is written again");
        log.clear_suspicion();
        self.log = log;
        Ok(())
    }

    /// Appends batches, and waits for space on a full disk. The quorum continues without this node, which has
    /// acknowledged nothing unwritten.
    fn append(&mut self, mut batches: Vec<NewBatch>, now: Now) -> Result<(), String> {
        let mut is_logged = false;
        let mut attempts = 0;
        loop {
            let at = AppendContext {
                leader_epoch: LeaderEpoch(0),
                may_set_back: now.is_trusted,
                now: now.timestamp,
                high_watermark: self.log.high_watermark(),
                timestamp_type: TimestampType::CreateTime,
            };
            let error = match self.log.append(batches, at) {
                Ok(_) => return Ok(()),
                Err(error) => error,
            };
            if !error.kind.is_retriable() || self.is_closing.load(Ordering::Acquire) {
                return Err(error.kind.to_string());
            }
            batches = error.batches;
            self.log.run_jobs(JobOptions { sync: true });
            attempts += 1;
            if attempts > 2 {
                let is_full = matches!(error.kind, AppendErrorKind::NoSpaceYet | AppendErrorKind::DiskFull);
                if is_full && self.reserve.release() {
                    continue;
                }
                if is_full && !std::mem::replace(&mut is_logged, true) {
                    tracing::warn!("the disk is full: this broker writes no metadata until there is space");
                }
                std::thread::sleep(DISK_FULL_RETRY_INTERVAL);
            }
        }
    }

    fn store_vote(&mut self, vote: &Vote) -> io::Result<()> {
        if let Some(failure) = &self.failure {
            return Err(io::Error::other(failure.clone()));
        }
        // Wait for space, as the log does: a vote counts only once it is stored.
        loop {
            match self.files.store_vote(Some(vote)) {
                Err(error) if shortage_of(&error).is_some() && !self.is_closing.load(Ordering::Acquire) => {
                    if !self.reserve.release() {
                        std::thread::sleep(DISK_FULL_RETRY_INTERVAL);
                    }
                }
                stored => return stored.inspect_err(|error| self.fail(&error.to_string())),
            }
        }
    }

    /// Writes the checkpoint and deletes obsolete segments, after the callers have their responses.
    fn checkpoint_and_trim(&mut self) {
        if self.failure.is_none() {
            self.log.retain(self.clock.now().timestamp, None, Some(self.frames.live_bytes()));
            self.log.run_jobs(JobOptions { sync: true });
            self.reserve.ensure_file();
        }
    }

    fn fail(&mut self, what: &str) {
        if self.failure.is_none() {
            tracing::error!(%what, "the metadata log failed: this node keeps no metadata. Check the disk, then restart the broker");
            self.failure = Some(what.to_owned());
        }
    }

    fn replay(&mut self) -> Result<ReplayedLog, String> {
        let mut contents = ReplayedLog::default();
        let reader = self.log.reader();
        let end = self.log.end_offset();
        let mut next = self.log.start_offset();
        while next < end {
            let slice = reader
                .read(next, limits::READ_BYTES_MAX, end, Residency::Any)
                .map_err(|error| error.to_string())?;
            for frames in slice.frames {
                self.replay_frames(frames, &mut contents)?;
            }
            next = slice.next_offset;
        }
        Ok(contents)
    }

    fn replay_frames(&mut self, mut rest: Bytes, contents: &mut ReplayedLog) -> Result<(), String> {
        while !rest.is_empty() {
            let header = FrameHeader::parse(&rest).map_err(|error| error.to_string())?;
            let frame = rest.split_to(header.frame_len().min(rest.len()));
            let batch = frame.slice(frame::HEADER_LEN..);
            let batch_header = BatchHeader::parse(&batch).map_err(|error| error.to_string())?;
            for record in Records::open(&batch_header, &batch).map_err(|error| error.to_string())? {
                let record = record.map_err(|error| error.to_string())?;
                let unreadable = |error: &dyn ToString| {
                    format!("the record at offset {} cannot be read: {}", record.offset, error.to_string())
                };
                let value = record.value.clone().unwrap_or_default();
                let read: wire::JournalRecord =
                    convert::decode(&value).map_err(|error| unreadable(&error))?;
                self.frames.track_record(&read, frame.len() as u64);
                contents.apply(read).map_err(|error| unreadable(&error))?;
            }
        }
        Ok(())
    }
}

impl ReplayedLog {
    pub(super) fn apply(&mut self, record: wire::JournalRecord) -> Result<(), String> {
        use wire::journal_record::Body;
        if let Some(committed) = record.committed {
            self.committed = self.committed.max(Some(convert::to_log_id(committed)));
        }
        match record.body {
            Some(Body::Appended(entry)) => {
                let len = entry.encoded_len();
                let entry = convert::to_entry(entry).map_err(|error| error.to_string())?;
                self.append(entry, len)
            }
            Some(Body::Truncated(cut)) => {
                self.truncate(cut.last.map(convert::to_log_id).as_ref());
                Ok(())
            }
            Some(Body::Purged(last)) => {
                self.purge(convert::to_log_id(last));
                Ok(())
            }
            None => Ok(()),
        }
    }

    pub(super) fn append(&mut self, entry: Entry, len: usize) -> Result<(), String> {
        let index = entry.log_id.index;
        let has_gap = self.entries.last_key_value().is_some_and(|(last, _)| last + 1 != index);
        if has_gap || self.purged.is_some_and(|purged| index <= purged.index) {
            return Err(format!("entry {} does not follow the last one", entry.log_id));
        }
        self.entries.insert(index, (entry, len));
        Ok(())
    }

    pub(super) fn truncate(&mut self, last: Option<&LogId>) {
        self.entries.split_off(&last.map_or(0, |last| last.index + 1));
    }

    pub(super) fn purge(&mut self, last: LogId) {
        self.entries = self.entries.split_off(&(last.index + 1));
        self.purged = self.purged.max(Some(last));
    }

    pub(super) fn last(&self) -> Option<LogId> {
        self.entries.last_key_value().map(|(_, (entry, _))| entry.log_id).or(self.purged)
    }
}

fn encode(record: &wire::JournalRecord, now: Timestamp) -> NewBatch {
    let mut builder = BatchBuilder::new(Compression::None);
    let value = Some(Bytes::from(record.encode_to_vec()));
    let record = batch::Record { value, ..batch::Record::default() };
    builder.push(&record, now).expect("an entry of the log is far below a batch's limit");
    let bytes = Vec::from(builder.finish().expect("an uncompressed batch is always finished"));
    let header = BatchHeader::parse(&bytes).expect("a batch just built is well-formed");
    NewBatch { header, bytes: bytes[..].into() }
}
