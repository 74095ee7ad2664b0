//! A split is a merge of one segment that ends its output where retention will cut.

use std::time::Duration;

use bytes::Bytes;
use quire_protocol::archive::DeletedTimes;
use quire_protocol::frame::{self, FrameHeader};
use quire_protocol::ids::Timestamp;
use quire_protocol::limits;

use super::{Compaction, Failure};
use crate::index::max_record_timestamp;
use crate::log::Split;

impl Compaction {
    /// Writes the frame at the cursor unchanged, unless it lies before the log start. Returns `false` if a new segment serial is
    /// needed first.
    pub(super) fn copy_to_part(
        &mut self,
        split: &Split,
        header: &FrameHeader,
        frame: Bytes,
    ) -> Result<bool, Failure> {
        // The first part must contain the log start, like the first segment of every log.
        if header.next_offset() <= self.plan.log_start {
            self.drop_frame(header, &frame[frame::HEADER_LEN..]);
            return Ok(true);
        }

        let frame_bytes = header.frame_len() as u64;
        let ends_part = if self.is_past_expired {
            self.outputs
                .current_part()
                .is_some_and(|part| split.ends_part(part, (header.append_time, frame_bytes)))
        } else {
            self.is_past_expired = !split.has_expired(header.append_time, self.cursor.position + frame_bytes);
            self.is_past_expired
        };
        if ends_part {
            self.outputs.finish_segment()?;
        }
        self.copy_frame(header, frame)
    }

    /// Leaves a frame out. Its timestamps stay in the log's bound on deleted ones, as those of a deleted segment do.
    fn drop_frame(&mut self, header: &FrameHeader, batch: &[u8]) {
        let after_append =
            |lead: Duration| Timestamp(header.append_time.0.saturating_add(lead.as_millis() as i64));
        let timestamp = max_record_timestamp(header, batch);
        let bound = if timestamp == Timestamp::NONE {
            after_append(limits::UNSET_TIMESTAMP_LEAD_MAX)
        } else {
            timestamp
        };
        let plausible = bound.min(after_append(limits::DELETED_TIMESTAMP_LEAD_MAX));

        let highest = self.dropped.map_or(plausible, |earlier| earlier.highest.max(plausible));
        self.dropped = Some(DeletedTimes { end: header.next_offset(), highest });
        self.outputs.start_at(header.next_offset());
    }

    /// Moves the parts' times by as much as retention has corrected the time of their source, which the frames do not show.
    pub(super) fn set_times_of_parts(&mut self) {
        let last = self
            .outputs
            .done
            .last()
            .and_then(|entry| entry.sealed)
            .expect("the source ends after the log start");
        let corrected = self.plan.sources[0].segment.last_append_time();
        let correction_ms = corrected.0.saturating_sub(last.last_append_time.0).max(0);

        let sealed = self.outputs.done.iter_mut().filter_map(|entry| entry.sealed.as_mut());
        for time in
            sealed.map(|sealed| &mut sealed.last_append_time).chain(&mut self.outputs.first_append_times)
        {
            *time = Timestamp(time.0.saturating_add(correction_ms));
        }
    }
}
