//! A frame whose checksums were verified. A follower verifies its leader's frames once, before they reach the log's thread.

use std::ops::Deref;

use bytes::Bytes;
use quire_protocol::frame::{self, FrameError, FrameHeader, FrameSeed};
use quire_protocol::ids::Timestamp;

/// One whole and intact frame of a partition. It dereferences to the frame's bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckedFrame {
    seed: FrameSeed,
    header: FrameHeader,
    bytes: Bytes,
    lowest_timestamp: Option<Timestamp>,
}

impl CheckedFrame {
    /// Checks the frame at the front of `bytes`, and splits it off.
    ///
    /// # Errors
    /// If the frame is cut short, damaged, or another partition's.
    #[inline]
    pub fn split_from(seed: FrameSeed, bytes: &mut Bytes) -> Result<CheckedFrame, FrameError> {
        let header = FrameHeader::check(seed, bytes)?;
        Ok(CheckedFrame { seed, header, bytes: bytes.split_to(header.frame_len()), lowest_timestamp: None })
    }

    /// Adds the leader's lower bound on the timestamps of the frame's records, which spares the log a walk of them.
    pub fn set_lowest_timestamp(&mut self, lowest_timestamp: Option<Timestamp>) {
        self.lowest_timestamp = lowest_timestamp;
    }

    /// The frame's header.
    pub fn header(&self) -> &FrameHeader {
        &self.header
    }

    /// The frame's batch.
    pub fn batch(&self) -> &[u8] {
        &self.bytes[frame::HEADER_LEN..]
    }

    /// Returns the frame's bytes.
    pub fn into_bytes(self) -> Bytes {
        self.bytes
    }

    pub(crate) fn lowest_timestamp(&self) -> Option<Timestamp> {
        self.lowest_timestamp
    }

    /// The seed of the partition for which the frame was checked.
    pub(crate) fn seed(&self) -> FrameSeed {
        self.seed
    }
}

impl Deref for CheckedFrame {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}
