//! Reads a share partition's rejected records, and finishes them once their dead letters are committed.

use std::convert::Infallible;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use quire_base::tasks::blocking;
use quire_host::metadata_log::Metadata;
use quire_protocol::transaction::IsolationLevel;
use quire_protocol::{ErrorCode, Offset};
use quire_shard::error::Result;
use quire_storage::{Residency, Slice};
use tokio::time::sleep;

use super::{LEADERS_ACCOUNT, LedShare, lock};
use crate::archive::reader::ArchivedLog;

/// The share partitions that hold a read for their dead letters at once.
pub(super) const WRITERS_MAX: usize = 16;
pub(super) const WRITERS_PER_GROUP: usize = 4;
/// One batch may exceed this (bytes).
const READ_BYTES: usize = 256 * 1024;
const RETRY_PAUSE: Duration = Duration::from_millis(500);

impl LedShare {
    pub(super) async fn write_dead_letters(&self) -> Infallible {
        loop {
            // Each append leads to a commit, which signals the letters that remain.
            self.letters_due.notified().await;
            let mut has_failed = false;
            while let Err(error) = self.attempt_letters().await {
                // The first append to a new topic fails while its leader opens the log.
                if std::mem::replace(&mut has_failed, true) {
                    self.shares.dead_letters.warn(&self.account.group, &error);
                    lock(&self.state).letter_error = Some(error.message.into());
                }
                sleep(RETRY_PAUSE).await;
            }
            lock(&self.state).letter_error = None;
            self.offer();
        }
    }

    async fn attempt_letters(&self) -> Result<()> {
        let outcome = Box::pin(self.write_first_letters()).await;
        if let Some(topic) = self.shares.cluster.metadata.image().topic(self.log.id().topic) {
            self.shares.report_letter_attempt(&self.account.group, &topic.name, &outcome);
        }
        outcome
    }

    async fn write_first_letters(&self) -> Result<()> {
        let _permit = self.account.letter_writers.reserve_briefly().await;
        let found =
            self.change(|machine, _| (Vec::from_iter(machine.due_letters()), machine.config().clone()));
        let Some((mut due, config)) = found.filter(|(due, _)| !due.is_empty()) else { return Ok(()) };
        let group = &self.account.group;
        let letters = &self.shares.dead_letters;
        let destination = letters.prepare(group, self.log.id(), &config).await?;
        let offsets = due[0].first.max(self.log.log_start())..due[due.len() - 1].end;
        let mut batches = Vec::new();
        if destination.needs_originals() && !offsets.is_empty() {
            let read_end;
            (batches, read_end) = match self.read_originals(offsets.clone()).await {
                // No repair will come, so the record gets a letter with only headers.
                Err(error) if error.code == ErrorCode::CorruptLog => {
                    (Vec::new(), Offset(offsets.start.0 + 1))
                }
                read => read?,
            };
            due.retain_mut(|range| {
                range.end = range.end.min(read_end);
                range.first < range.end
            });
        }

        let to_build = due.clone();
        let built = letters
            .write(&self.account, &destination, move |batch| batch.build_due(&to_build, &batches))
            .await?;
        self.change(|machine, _| machine.on_letters_appended(&due, Offset(built.last.0 + 1)));
        Ok(())
    }

    /// Returns the first batches of `offsets`, and the offset after them, which is above the first.
    async fn read_originals(&self, offsets: Range<Offset>) -> Result<(Vec<Bytes>, Offset)> {
        let from = offsets.start;
        let end = offsets.end;
        let copy = move |slice: Slice| {
            let wanted = slice.batches().take_while(|(frame, _)| frame.base_offset < end);
            let batches = Vec::from_iter(wanted.map(|(_, batch)| Bytes::copy_from_slice(batch)));
            (batches, slice.next_offset.max(Offset(from.0 + 1)))
        };
        let archive = &self.shares.archive;
        if let Some(log) = ArchivedLog::new(archive, &archive.open_account(LEADERS_ACCOUNT), &self.log)
            && from < log.end
            && let Some((block, _held)) = log.find_block(from, None).await?
        {
            return Ok(copy(block.read(from..log.end, READ_BYTES, IsolationLevel::ReadUncommitted)));
        }
        let reader = self.log.reader().clone();
        match blocking(move || reader.read(from, READ_BYTES, reader.end_offset(), Residency::Any).map(copy))
            .await
        {
            Ok(read) => Ok(read),
            Err(error) => Err(self.log.read_failed(error).await),
        }
    }
}
