//! Reads the frame in which a lookup confirms a candidate offset of the index.

use std::ops::Range;

use quire_protocol::aborted::AbortedTransactions;
use quire_protocol::batch::BatchHeader;
use quire_protocol::ids::Offset;

use super::buffer::split_frame;
use crate::error::ReadError;
use crate::reader::{LogReader, Residency};

/// Reading a candidate counts as at least this many bytes of work.
const CANDIDATE_BYTES_MIN: u64 = 1024;

/// A log, with its ends at the start of one attempt of a lookup.
#[derive(Clone, Copy)]
pub(super) struct CandidateReader<'a> {
    pub(super) log: &'a LogReader,
    log_end: Offset,
    last_stable_offset: Offset,
}

/// The batch at a candidate's offset. It is not aborted.
pub(super) struct CandidateBatch<'a> {
    pub(super) header: &'a BatchHeader,
    pub(super) bytes: &'a [u8],
    /// The offset after the batch.
    pub(super) end: Offset,
    /// Whether the batch belongs to a transaction, and is not below the last stable offset.
    pub(super) is_unstable: bool,
}

/// The result of reading one candidate.
pub(super) struct CandidateRead {
    /// The offsets that need no further search. They reach to the end of the candidate's frame, or to the next offset that exists if the
    /// candidate was removed.
    pub(super) searched: Range<Offset>,
    pub(super) is_aborted: bool,
    /// The log start, if it has passed the candidate.
    pub(super) log_start: Option<Offset>,
    /// The work that the read has caused (bytes).
    pub(super) work: u64,
}

impl<'a> CandidateReader<'a> {
    pub(super) fn new(log: &'a LogReader, log_end: Offset) -> CandidateReader<'a> {
        CandidateReader { log, log_end, last_stable_offset: log.last_stable_offset() }
    }

    /// Passes the candidate's batch to `scan`, unless it was removed or aborted. `scan` returns the bytes that it has visited.
    pub(super) fn read(
        &self,
        candidate: Offset,
        scan: impl FnOnce(CandidateBatch<'_>) -> usize,
    ) -> Result<CandidateRead, ReadError> {
        let is_stable = candidate < self.last_stable_offset;
        let read = match is_stable {
            true => self.log.read_committed(candidate, 1, self.last_stable_offset, Residency::Any),
            false => {
                self.log.read(candidate, 1, self.log_end, Residency::Any).map(|slice| (slice, Vec::new()))
            }
        };
        let (slice, aborted) = match read {
            Err(ReadError::OutOfRange { log_start, .. }) if candidate < log_start => {
                return Ok(CandidateRead {
                    searched: candidate..log_start,
                    is_aborted: false,
                    log_start: Some(log_start),
                    work: 0,
                });
            }
            read => read?,
        };

        let aborted = AbortedTransactions::from_iter(aborted);
        let after_candidate = Offset(candidate.0 + 1);
        let (searched, is_aborted, scanned) = match slice.frames.first().map(|frames| split_frame(frames)) {
            None => (candidate..slice.next_offset.max(after_candidate), false, 0),
            Some((frame, ..)) if frame.base_offset > candidate => (candidate..frame.base_offset, false, 0),
            Some((frame, header, _)) if aborted.find(&header).is_some() => {
                (frame.base_offset..frame.next_offset().max(after_candidate), true, 0)
            }
            Some((frame, header, bytes)) => {
                let end = frame.next_offset().max(after_candidate);
                let scanned = scan(CandidateBatch {
                    header: &header,
                    bytes,
                    end,
                    is_unstable: header.is_transactional && !is_stable,
                });
                (candidate..end, false, scanned)
            }
        };
        assert!(searched.contains(&candidate), "a read decides its candidate");
        Ok(CandidateRead {
            searched,
            is_aborted,
            log_start: None,
            work: CANDIDATE_BYTES_MIN.max(slice.bytes.max(scanned) as u64),
        })
    }
}
