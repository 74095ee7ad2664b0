//! Surveys the intact records of a replica, for an unclean election.

use std::sync::atomic::{AtomicBool, Ordering};

use quire_protocol::ErrorCode;
use quire_protocol::contents::LogContents;
use quire_storage::{ReadError, Residency};

use crate::error::RequestError;
use crate::handle::{PartitionState, SharedPartition, is_damage};
use crate::store::Store;

/// Tracks whether a log that was surveyed as intact has had a fault since. An election by that survey does not cover the fault.
#[derive(Debug, Default)]
pub(crate) struct LastSurvey {
    /// A survey has started, and has found no damage.
    is_intact: AtomicBool,
    /// The shard has found damage, or a write has failed, since that survey started.
    has_later_fault: AtomicBool,
}

impl LastSurvey {
    fn on_start(&self) {
        self.has_later_fault.store(false, Ordering::Release);
        self.is_intact.store(true, Ordering::Release);
    }

    fn on_damage_found(&self) {
        self.is_intact.store(false, Ordering::Release);
    }

    pub(crate) fn on_fault(&self) {
        self.has_later_fault.store(true, Ordering::Release);
    }

    /// Returns whether the survey missed a fault, and forgets the survey: it applies to one election.
    pub(crate) fn take_missed_fault(&self) -> bool {
        self.is_intact.swap(false, Ordering::AcqRel) && self.has_later_fault.load(Ordering::Acquire)
    }
}

impl SharedPartition {
    /// Reads at the start of each gap in a survey, so that a repair can fill it before the election. Blocks on the disk.
    pub(crate) fn errors_at_gaps(&self, contents: &LogContents) -> Vec<ReadError> {
        let Some(reader) = self.reader().filter(|_| self.assignment().repairs_holes) else {
            return Vec::new();
        };
        let starts =
            [contents.start].into_iter().chain(contents.ranges().into_iter().map(|intact| intact.end));
        let errors =
            starts.filter_map(|start| reader.read(start, 1, reader.end_offset(), Residency::Any).err());
        errors.filter(|error| is_damage(error, true)).collect()
    }

    /// Reads all files of a replica, and reports what they hold intact. Blocks on the disk.
    ///
    /// # Errors
    /// `Unavailable` while the log is being opened, `NotPossible` if it takes records, and otherwise if it cannot be read.
    pub fn survey(&self, store: &Store) -> Result<LogContents, RequestError> {
        let state = self.state();
        let reader = self.reader();
        let is_marked = matches!(
            *state,
            PartitionState::Repairing { .. } | PartitionState::Corrupt { .. } | PartitionState::Lost { .. }
        );
        let is_readable = is_marked || (reader.is_some() && *state != PartitionState::Opening);
        if let Some(error) = state.error().filter(|_| !is_readable) {
            return Err(error);
        }
        if !is_marked && !self.is_replicated() && self.assignment().leader.is_some() {
            return Err(RequestError::new(
                ErrorCode::NotPossible,
                format!(
                    "no damage has been found in the log of {self}; the broker finds it when the records are consumed"
                ),
            ));
        }
        self.last_survey.on_start();
        let end = reader.as_ref().map(|reader| reader.end_offset());
        let surveyed =
            quire_storage::survey_intact_ranges(&*store.disk, &store.partition_dir(self.id), self.id, end);
        let mut contents = surveyed.map_err(|error| RequestError::storage_failed(&error.to_string()))?;
        contents.is_damaged |= is_marked;
        if contents.is_damaged {
            self.last_survey.on_damage_found();
        }
        let known = reader.map(|reader| reader.high_watermark());
        contents.high_watermark = contents.high_watermark.max(known.unwrap_or_default());
        Ok(contents)
    }
}
