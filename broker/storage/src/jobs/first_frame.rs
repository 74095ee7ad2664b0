//! Gives an empty log a first frame that begins before its log start.
//!
//! A trim can leave the log start inside a batch, and a new replica copies that batch whole. Its segment then begins before the end of
//! the empty log, which no append can do. So the segment is written and synced first, and one change of the manifest adds it: after a
//! crash the log is empty or has the frame, and its start never goes back.

use std::io::{self, IoSlice};
use std::sync::Arc;

use quire_protocol::batch;
use quire_protocol::frame::{self, FrameHeader};

use super::{JobContext, TruncateDone, TruncateWork};
use crate::checkpoint::Checkpoint;
use crate::disk::create_fresh;
use crate::index::SegmentIndex;
use crate::manifest::{CompactionProgress, SealedBounds, SegmentFile, SegmentName};
use crate::recovery;
use crate::segment::{Extent, Segment};
use crate::transactions::{self, Transactions};

impl JobContext {
    /// Adds a checked frame to the `empty` log that a reset has left.
    pub(super) fn add_first_frame(
        &self,
        work: &TruncateWork,
        empty: TruncateDone,
        frame: &[u8],
    ) -> io::Result<TruncateDone> {
        let (disk, dir) = (&*self.disk, self.dir.as_path());
        let header = FrameHeader::parse(frame).expect("the frame was checked");
        let batch = &frame[frame::HEADER_LEN..];
        let (mut manifest, mut epochs) = (empty.manifest, empty.epochs);
        let name = SegmentName { base_offset: header.base_offset, serial: manifest.next_serial };
        self.write_segment(name, frame).inspect_err(|_| recovery::remove_segment(disk, dir, name))?;
        let mut index = SegmentIndex::new(header.base_offset);
        index.add_frame(&header, batch, 0, work.index_interval);
        let sealed = SealedBounds {
            end_offset: header.next_offset(),
            len: frame.len() as u64,
            last_append_time: header.append_time,
            max_timestamp: index.max_timestamp().expect("the index has a frame"),
        };
        let segment = Segment::for_existing_file(
            name,
            sealed.len,
            work.index_interval,
            Extent::of(&sealed),
            Some(index),
        );

        manifest.next_serial += 1;
        manifest.segments.push(segment.sealed_entry());
        manifest.compacted = header.is_compacted.then(CompactionProgress::default);
        manifest.has_copies = header.is_copied;
        manifest.is_transactional = batch::is_transactional(batch);
        let transactions = manifest.is_transactional.then(|| {
            // A crash during an earlier reset may have left the files of another history.
            transactions::remove_files(disk, dir);
            let mut state = Transactions::default();
            state.is_rebuilt = true;
            state.apply(&header, batch);
            state
        });
        manifest.store(disk, dir)?;

        // Until these are stored, recovery derives them from the frame.
        epochs.assign(header.leader_epoch, manifest.log_start).expect("the log had no epoch");
        epochs.store(disk, dir)?;
        let point = Checkpoint {
            segment_serial: name.serial,
            position: sealed.len,
            next_offset: sealed.end_offset,
            chain: header.chain,
            last_append_time: header.append_time,
            leader_epoch: header.leader_epoch,
            ..empty.point
        };
        point.store(disk, dir)?;
        let segments = vec![Arc::new(segment)];
        Ok(TruncateDone { manifest, segments, epochs, point, is_chain_known: true, transactions, ..empty })
    }

    fn write_segment(&self, name: SegmentName, frame: &[u8]) -> io::Result<()> {
        let file = create_fresh(&*self.disk, &self.dir.join(name.file(SegmentFile::Log)))?;
        file.write_at(0, &[IoSlice::new(frame)])?;
        file.sync_data()?;
        self.disk.sync_dir(&self.dir)
    }
}
