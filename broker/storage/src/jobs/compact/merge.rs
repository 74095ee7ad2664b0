//! A merge is a compaction that drops nothing: it copies every frame as it is, so that offsets, epochs and chains stay.

use bytes::Bytes;
use quire_protocol::frame::FrameHeader;

use super::{Compaction, Cursor, Failure};

impl Compaction {
    /// Skips building the offset map.
    pub(super) fn start_merge(&mut self) {
        let first = &self.plan.sources[0];
        self.covered = Some(self.plan.sources.len());
        self.cursor = Cursor::at_source_start(0, first);
        self.outputs.start_at(first.segment.base_offset());
    }

    /// Writes a frame unchanged. Returns `false` if a new segment serial is needed first.
    pub(super) fn copy_frame(&mut self, header: &FrameHeader, frame: Bytes) -> Result<bool, Failure> {
        if !self.outputs.ensure_segment(header, self.plan.compacted > 0)? {
            return Ok(false);
        }
        self.outputs.push(header, [frame, Bytes::new()])?;
        Ok(true)
    }

    /// Gives the result the time of its youngest source. Retention may have corrected that, so the frames do not show it.
    pub(super) fn set_merged_time(&mut self) {
        let filled = self.plan.sources.iter().filter(|source| source.sealed.len > 0);
        let Some(youngest) = filled.map(|source| source.segment.last_append_time()).max() else { return };
        for sealed in self.outputs.done.iter_mut().filter_map(|entry| entry.sealed.as_mut()) {
            sealed.last_append_time = youngest;
        }
    }
}
