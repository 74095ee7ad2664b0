//! A replica's holes as others see them, and the frames that it serves for the holes of other replicas.

use std::ops::Range;

use bytes::Bytes;
use quire_protocol::Offset;
use quire_storage::{ReadError, SourceState, next_intact_offset, read_kept_frames};

use crate::error::RequestError;
use crate::handle::{PartitionState, SharedPartition, is_damage};
use crate::store::Store;

/// The known holes of a replica, as its shard publishes them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Holes {
    /// The offsets that cannot be read, in order.
    pub offsets: Vec<Range<Offset>>,
    /// Whether an attempt to fill them has failed.
    pub is_delayed: bool,
    /// Whether all other replicas responded to that attempt.
    pub is_exhausted: bool,
    /// Whether one of them has those offsets in frames that cannot fill the holes.
    pub has_other_copy: bool,
}

/// A replica's response to a request for the frames of a hole.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RepairFrames {
    /// Consecutive whole frames, from the one that holds the first offset or follows a gap there. Empty if that frame is not intact.
    pub frames: Vec<Bytes>,
    /// Whether the replica knows of damage in its own log.
    pub has_damage: bool,
    /// The state of its log, if the frames are from an open one.
    pub source: Option<SourceState>,
    /// Without frames: the next offset that it has intact.
    pub intact_from: Option<Offset>,
}

impl SharedPartition {
    /// Reads frames for another replica's hole, whatever this replica's role and health. Also returns the damage that the read has found
    /// here. Blocks on the disk.
    ///
    /// # Errors
    /// While the log is being opened, or if its files cannot be read for now.
    pub fn read_for_repair(
        &self,
        store: &Store,
        offsets: Range<Offset>,
    ) -> Result<(RepairFrames, Option<ReadError>), RequestError> {
        let state = self.state();
        let reader = self.reader();
        if let Some(error) =
            state.error().filter(|_| matches!(*state, PartitionState::Opening | PartitionState::Closed))
        {
            return Err(error);
        }
        let has_damage = self.is_suspect() || !self.holes().offsets.is_empty();
        let mut sent = RepairFrames { has_damage, ..RepairFrames::default() };
        let damage = match reader.as_ref().map(|log| log.read_for_hole(offsets.clone())) {
            Some(Ok((frames, source))) if !frames.is_empty() => {
                return Ok((RepairFrames { frames, source: Some(source), ..sent }, None));
            }
            Some(Err(error)) if is_damage(&error, true) => Some(error),
            Some(Ok(_) | Err(ReadError::OutOfRange { .. })) | None => None,
            Some(Err(error)) => return Err(error.into()),
        };
        let disk = &*store.disk;
        let dir = store.partition_dir(self.id);
        let from = offsets.start;
        let failed = |error: std::io::Error| RequestError::storage_failed(&error.to_string());
        sent.frames = read_kept_frames(disk, &dir, self.id, offsets, reader.is_some()).map_err(failed)?;
        if sent.frames.is_empty() {
            sent.intact_from = next_intact_offset(disk, &dir, self.id, from).map_err(failed)?;
        }
        Ok((sent, damage))
    }
}
