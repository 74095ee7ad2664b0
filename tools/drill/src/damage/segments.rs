//! Chooses an old segment in each replica of a partition, and damages its file.

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use quire_protocol::Offset;
use quire_storage::disk::OsDisk;
use quire_storage::inspect::inspect;

const BLOCK_BYTES: u64 = 4096;

/// A sealed segment of one replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Segment {
    pub(super) path: PathBuf,
    pub(super) offsets: Range<Offset>,
    pub(super) bytes: u64,
}

/// A kind of damage to a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Damage {
    FlippedBit,
    ZeroedBlock,
    Shortened,
    Missing,
}

impl Damage {
    pub(super) fn name(self) -> &'static str {
        match self {
            Damage::FlippedBit => "a flipped bit",
            Damage::ZeroedBlock => "a zeroed block",
            Damage::Shortened => "a shortened file",
            Damage::Missing => "a missing file",
        }
    }

    /// Damages the segment at a position in its middle half, which `draw` selects.
    pub(super) fn apply(self, segment: &Segment, draw: u64) -> io::Result<()> {
        let position = segment.bytes / 4 + draw % (segment.bytes / 2).max(1);
        let file = File::options().read(true).write(true).open(&segment.path)?;
        match self {
            Damage::FlippedBit => {
                let mut byte = [0];
                file.read_exact_at(&mut byte, position)?;
                file.write_all_at(&[byte[0] ^ (1 << (draw % 8))], position)
            }
            Damage::ZeroedBlock => {
                let start = position - position % BLOCK_BYTES;
                file.write_all_at(&vec![0; BLOCK_BYTES.min(segment.bytes - start) as usize], start)
            }
            Damage::Shortened => file.set_len(position),
            Damage::Missing => fs::remove_file(&segment.path),
        }
    }
}

/// Lists a log's sealed segments, oldest first. A log that cannot be inspected at the moment has none.
pub(super) fn list_sealed(log: &Path) -> Vec<Segment> {
    let segments = inspect(&OsDisk, log).map(|report| report.segments).unwrap_or_default();
    let sealed = segments.into_iter().filter(|segment| segment.is_sealed).filter_map(|segment| {
        let offsets = segment.base_offset..segment.end_offset?;
        Some(Segment { path: log.join(segment.file_name), offsets, bytes: segment.log_bytes? })
    });
    sealed.collect()
}

/// Chooses one of each replica's sealed segments, so that no two have an offset in common and every replica has all of their
/// records. Returns `None` while the logs are too short.
pub(super) fn choose(replicas: &[Vec<Segment>], draw: u64) -> Option<Vec<Segment>> {
    // A follower may not know yet that its newest sealed segment is committed.
    let newest = replicas.iter().map(|segments| segments.last().map(|segment| segment.offsets.start));
    let end = newest.min()??;
    let from = |mut next: Offset| {
        let chosen = replicas.iter().map(|segments| {
            let segment = segments.iter().find(|it| it.offsets.start >= next && it.offsets.end <= end)?;
            next = segment.offsets.end;
            Some(segment.clone())
        });
        chosen.collect::<Option<Vec<_>>>()
    };
    let mut choices: Vec<_> = replicas[0].iter().map_while(|first| from(first.offsets.start)).collect();
    let index = draw.checked_rem(choices.len() as u64)?;
    Some(choices.swap_remove(index as usize))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(bounds: &[u64]) -> Vec<Segment> {
        let segment = |pair: &[u64]| Segment {
            path: PathBuf::new(),
            offsets: Offset(pair[0])..Offset(pair[1]),
            bytes: 0,
        };
        bounds.windows(2).map(segment).collect()
    }

    fn chosen(replicas: &[Vec<Segment>], draw: u64) -> Option<Vec<Range<u64>>> {
        Some(choose(replicas, draw)?.iter().map(|it| it.offsets.start.0..it.offsets.end.0).collect())
    }

    #[test]
    fn replicas_that_roll_at_different_offsets_lose_different_records() {
        let replicas =
            [log(&[0, 10, 20, 30, 40, 50, 60]), log(&[0, 15, 25, 35, 45, 55]), log(&[0, 25, 35, 45, 55])];
        assert_eq!(chosen(&replicas, 0), Some(vec![0..10, 15..25, 25..35]));
        assert_eq!(chosen(&replicas, 1), Some(vec![10..20, 25..35, 35..45]));
        assert_eq!(chosen(&replicas, 2), chosen(&replicas, 0));
    }

    #[test]
    fn short_logs_are_not_damaged() {
        let long = log(&[0, 10, 20, 30, 40, 50]);
        assert_eq!(chosen(&[long.clone(), long.clone(), log(&[0, 10, 20, 30])], 0), None);
        assert_eq!(chosen(&[long.clone(), Vec::new(), long], 0), None);
    }

    #[test]
    fn each_kind_changes_the_file_as_its_name_says() -> io::Result<()> {
        let folder = tempfile::tempdir()?;
        let segment =
            Segment { path: folder.path().join("0.log"), offsets: Offset(0)..Offset(1), bytes: 20_000 };
        let damaged = |damage: Damage| {
            fs::write(&segment.path, [0xff; 20_000])?;
            damage.apply(&segment, 7)?;
            let bytes = fs::read(&segment.path)?;
            io::Result::Ok((bytes.len(), bytes.iter().map(|byte| byte.count_zeros()).sum::<u32>()))
        };
        assert_eq!(damaged(Damage::FlippedBit)?, (20_000, 1));
        assert_eq!(damaged(Damage::ZeroedBlock)?, (20_000, 8 * 4096));
        assert_eq!(damaged(Damage::Shortened)?, (5007, 0));
        assert_eq!(damaged(Damage::Missing).map_err(|error| error.kind()), Err(io::ErrorKind::NotFound));
        Ok(())
    }
}
