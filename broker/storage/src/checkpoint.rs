//! The recovery point and the clean-shutdown marker.
//!
//! Both record a point up to which the log is synced. A *checkpoint* is written periodically, so that
//! recovery reads only later frames. The *clean marker* is written last at shutdown, and durably removed
//! before the log changes again. So it exists only after a clean close. See `FORMAT.md`.

use std::io;
use std::path::Path;

use bytes::Buf;
use quire_protocol::frame::Chain;
use quire_protocol::ids::{LeaderEpoch, Offset, Timestamp};

use crate::disk::Disk;
use crate::manifest::SEGMENT_LEN_MAX;
use crate::small_file::{self, Format, LoadError, SmallFile};

pub const FILE_NAME: &str = "checkpoint";
pub const CLEAN_MARKER_NAME: &str = "clean";

const BODY_LEN: usize = 73;
const FORMAT: Format = Format { magic: *b"QCKP", version: 1, body_len_max: BODY_LEN };
const CLEAN_MARKER_FORMAT: Format = Format { magic: *b"QCLN", version: 1, body_len_max: BODY_LEN };
const FLAG_SYNCED: u8 = 1;
const FLAG_REPLICA_BEHIND: u8 = 2;

/// A point of a log below which everything was synced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Checkpoint {
    /// The serial of the segment that the point lies in.
    pub segment_serial: u32,
    /// The point: the position in that segment's file (bytes) after the last synced frame.
    pub position: u64,
    /// The offset that the frame at the point has or will have.
    pub next_offset: Offset,
    /// The hash of the log's whole history up to this checkpoint.
    pub chain: Chain,
    /// The append time of the last frame before the point.
    pub last_append_time: Timestamp,
    /// The leader epoch of the last frame before the point.
    pub leader_epoch: LeaderEpoch,
    /// The high watermark at that time. It exceeds `next_offset` if records commit before they sync here.
    pub high_watermark: Offset,
    /// Whether the log synced everything before acknowledging it. If not, acknowledged records after the
    /// point may be lost, and the replica is suspect after an unclean stop.
    pub is_synced: bool,
    /// Whether this follower may be appending frames whose durable floor is above its own durable end. Such a
    /// floor proves nothing about this disk. Otherwise, a floor above a bad frame proves corruption.
    pub is_behind: bool,
}

impl Checkpoint {
    /// The chain up to the point; `None` at the start of a log that was reset to the middle of its leader's.
    pub(crate) fn known_chain(&self) -> Option<Chain> {
        Some(self.chain).filter(|chain| *chain != Chain::START || self.next_offset == Offset::ZERO)
    }

    /// Durably replaces the partition's checkpoint. The point must be covered by a successful sync.
    pub fn store(&self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        self.to_file().store(disk, dir)
    }

    pub(crate) fn to_file(self) -> SmallFile {
        SmallFile::new(FILE_NAME, FORMAT, &self.encode())
    }

    /// Loads and validates the partition's checkpoint.
    pub fn load(disk: &dyn Disk, dir: &Path) -> Result<Checkpoint, LoadError> {
        let body = small_file::load(disk, dir, FILE_NAME, FORMAT)?;
        Checkpoint::decode(&body).map_err(LoadError::Damaged)
    }

    /// Returns the file that marks the log as cleanly closed at this point. It must be the last write to the log.
    pub(crate) fn to_clean_marker(self) -> SmallFile {
        SmallFile::new(CLEAN_MARKER_NAME, CLEAN_MARKER_FORMAT, &self.encode())
    }

    /// Reads the clean marker without removing it. A damaged marker counts as missing.
    pub fn read_clean_marker(disk: &dyn Disk, dir: &Path) -> io::Result<Option<Checkpoint>> {
        match small_file::load(disk, dir, CLEAN_MARKER_NAME, CLEAN_MARKER_FORMAT) {
            Ok(body) => Ok(Checkpoint::decode(&body).ok()),
            Err(LoadError::Missing | LoadError::Damaged(_) | LoadError::Version { .. }) => Ok(None),
            Err(LoadError::Io(error)) => Err(error),
        }
    }

    /// Reads the clean marker and durably removes it. This must precede any other change to the log.
    pub fn take_clean_marker(disk: &dyn Disk, dir: &Path) -> io::Result<Option<Checkpoint>> {
        let clean = Checkpoint::read_clean_marker(disk, dir)?;
        small_file::remove(disk, dir, CLEAN_MARKER_NAME)?;
        Ok(clean)
    }

    pub fn encode(&self) -> [u8; BODY_LEN] {
        let mut out = [0; BODY_LEN];
        out[..4].copy_from_slice(&self.segment_serial.to_le_bytes());
        out[4..12].copy_from_slice(&self.position.to_le_bytes());
        out[12..20].copy_from_slice(&self.next_offset.0.to_le_bytes());
        out[20..52].copy_from_slice(&self.chain.0);
        out[52..60].copy_from_slice(&self.last_append_time.0.to_le_bytes());
        out[60..64].copy_from_slice(&self.leader_epoch.0.to_le_bytes());
        out[64..72].copy_from_slice(&self.high_watermark.0.to_le_bytes());
        out[72] = if self.is_synced { FLAG_SYNCED } else { 0 }
            | if self.is_behind { FLAG_REPLICA_BEHIND } else { 0 };
        out
    }

    /// Decodes the body of the file, or describes its defect.
    pub fn decode(body: &[u8]) -> Result<Checkpoint, &'static str> {
        let mut body: &[u8] =
            body.first_chunk::<BODY_LEN>().filter(|head| head.len() == body.len()).ok_or("wrong length")?;
        let (segment_serial, position) = (body.get_u32_le(), body.get_u64_le());
        let next_offset = Offset(body.get_u64_le());
        let mut chain = Chain::START;
        body.copy_to_slice(&mut chain.0);
        let last_append_time = Timestamp(body.get_i64_le());
        let leader_epoch = LeaderEpoch(body.get_u32_le());
        let high_watermark = Offset(body.get_u64_le());
        let flags = body.get_u8();
        if flags & !(FLAG_SYNCED | FLAG_REPLICA_BEHIND) != 0 {
            return Err("unknown flags");
        }
        let (is_synced, is_behind) = (flags & FLAG_SYNCED != 0, flags & FLAG_REPLICA_BEHIND != 0);
        if next_offset > Offset::MAX || high_watermark > Offset::MAX {
            return Err("an impossible offset");
        }
        if position > SEGMENT_LEN_MAX {
            return Err("an impossible position");
        }
        Ok(Checkpoint {
            segment_serial,
            position,
            next_offset,
            chain,
            last_append_time,
            leader_epoch,
            high_watermark,
            is_synced,
            is_behind,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::disk::{CrashOptions, SimDisk};

    prop_compose! {
        fn any_checkpoint()(
            segment_serial in any::<u32>(),
            position in 0..=SEGMENT_LEN_MAX,
            offsets in (0..=Offset::MAX.0, 0..=Offset::MAX.0),
            chain in any::<[u8; 32]>(),
            last_append_time in any::<i64>(),
            leader_epoch in any::<u32>(),
            flags in any::<(bool, bool)>(),
        ) -> Checkpoint {
            Checkpoint {
                segment_serial,
                position,
                next_offset: Offset(offsets.0),
                chain: Chain(chain),
                last_append_time: Timestamp(last_append_time),
                leader_epoch: LeaderEpoch(leader_epoch),
                high_watermark: Offset(offsets.1),
                is_synced: flags.0,
                is_behind: flags.1,
            }
        }
    }

    fn sim_disk_root() -> &'static Path {
        Path::new("/")
    }

    proptest! {
        #[test]
        fn checkpoint_round_trips_through_its_file(checkpoint in any_checkpoint()) {
            let disk = SimDisk::new(0);
            checkpoint.store(&disk, sim_disk_root()).expect("room");
            checkpoint.to_clean_marker().store(&disk, sim_disk_root()).expect("room");
            disk.crash(&CrashOptions::default());
            prop_assert_eq!(Checkpoint::load(&disk, sim_disk_root()).expect("intact"), checkpoint);
            prop_assert_eq!(Checkpoint::take_clean_marker(&disk, sim_disk_root()).expect("readable"), Some(checkpoint));
        }

        #[test]
        fn arbitrary_bytes_are_rejected_or_round_trip(
            body in proptest::collection::vec(prop_oneof![9 => Just(0), 1 => any::<u8>()], BODY_LEN - 1..=BODY_LEN + 1),
        ) {
            let Ok(checkpoint) = Checkpoint::decode(&body) else {
                return Err(TestCaseError::reject("not valid"));
            };
            prop_assert_eq!(checkpoint.encode().to_vec(), body);
        }

        #[test]
        fn damaged_bytes_are_rejected_or_round_trip(
            checkpoint in any_checkpoint(),
            at in 0..BODY_LEN,
            byte in any::<u8>(),
        ) {
            let mut body = checkpoint.encode();
            body[at] = byte;
            let Ok(other) = Checkpoint::decode(&body) else { return Err(TestCaseError::reject("not valid")) };
            prop_assert_eq!(other.encode(), body);
        }
    }

    #[test]
    fn a_clean_marker_is_taken_once_and_a_crash_does_not_bring_it_back() {
        let checkpoint = Checkpoint::decode(&[0; BODY_LEN]).expect("all zeros is the start of a log");
        let disk = SimDisk::new(0);
        checkpoint.to_clean_marker().store(&disk, sim_disk_root()).expect("room");
        let marker = Checkpoint::read_clean_marker(&disk, sim_disk_root()).expect("readable");
        assert_eq!(marker, Some(checkpoint));
        let marker = Checkpoint::take_clean_marker(&disk, sim_disk_root()).expect("readable");
        assert_eq!(marker, Some(checkpoint));
        disk.crash(&CrashOptions::default());
        assert_eq!(Checkpoint::take_clean_marker(&disk, sim_disk_root()).expect("none"), None);
    }

    #[test]
    fn damaged_clean_marker_is_ignored_and_removed() {
        let checkpoint = Checkpoint::decode(&[0; BODY_LEN]).expect("all zeros is the start of a log");
        let disk = SimDisk::new(0);
        checkpoint.to_clean_marker().store(&disk, sim_disk_root()).expect("room");
        disk.flip_bit(&sim_disk_root().join(CLEAN_MARKER_NAME), 20, 3);
        assert_eq!(Checkpoint::take_clean_marker(&disk, sim_disk_root()).expect("readable"), None);
        assert_eq!(disk.list(sim_disk_root()).expect("the root"), Vec::<String>::new());
    }
}
