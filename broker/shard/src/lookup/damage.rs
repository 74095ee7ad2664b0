//! Serves the requests about damaged replicas: their holes, the frames for a repair, and the survey for an unclean election.

use std::ops::Range;
use std::sync::Arc;

use quire_base::tasks::blocking;
use quire_protocol::contents::LogContents;
use quire_protocol::{ErrorCode, Offset, TopicPartition};

use crate::error::RequestError;
use crate::handle::repair::{Holes, RepairFrames};
use crate::lookup::Partitions;

impl Partitions {
    /// Runs [`crate::SharedPartition::read_for_repair`], and reports any damage to the shard.
    pub async fn read_for_repair(
        &self,
        id: TopicPartition,
        offsets: Range<Offset>,
    ) -> Result<RepairFrames, RequestError> {
        let shared = self.local_replicas().get(&id).cloned().ok_or_else(|| self.no_replica_error(id))?;
        let read = shared.clone();
        let store = self.store().clone();
        let (frames, damage) = blocking(move || read.read_for_repair(&store, offsets)).await?;
        if let Some(error) = damage {
            shared.report_read_error(error).await;
        }
        Ok(frames)
    }

    /// Returns the replicas that have known holes.
    pub fn holes(&self) -> Vec<(TopicPartition, Arc<Holes>)> {
        let all = self.local_replicas();
        let mut found = Vec::from_iter(
            all.values().map(|it| (it.id, it.holes())).filter(|(_, it)| !it.offsets.is_empty()),
        );
        found.sort_by_key(|(id, _)| *id);
        found
    }

    /// Runs [`crate::SharedPartition::survey`], and reports any damage to the shard. While the partition `is_led` by one of several
    /// replicas, only a replica with holes is read, and it keeps its role.
    pub async fn scan_intact_records(
        &self,
        id: TopicPartition,
        is_led: bool,
    ) -> Result<LogContents, RequestError> {
        let shared = self.local_replicas().get(&id).cloned().ok_or_else(|| self.no_replica_error(id))?;
        if is_led && shared.holes().offsets.is_empty() {
            return Err(RequestError::new(ErrorCode::NotPossible, "no damage has been found in its log"));
        }
        let read = shared.clone();
        let store = self.store().clone();
        let (gaps, contents) =
            blocking(move || read.survey(&store).map(|it| (read.errors_at_gaps(&it), it))).await?;
        for error in gaps {
            shared.report_read_error(error).await;
        }
        if contents.is_damaged && !is_led {
            shared.report_damage("found by reading it for an election".to_owned()).await;
        }
        Ok(contents)
    }
}
