//! Marks a log that never had a segment. It is empty, so that an idle partition uses only its directory.
//!
//! Its name is `unwritten-<topic id>-<partition>`. It exists, durably, from the log's creation until the
//! first segment. Then the manifest is written and the marker removed, both durably, before the first append.
//! So a directory with neither has lost its log, the manifest wins if both exist, and a marker next to
//! records does not mean that the log is empty.

use std::io;
use std::path::Path;

use quire_protocol::frame;
use quire_protocol::ids::{Offset, PartitionIndex, TopicPartition};

use crate::checkpoint;
use crate::disk::{Disk, OpenMode};
use crate::epochs;
use crate::manifest::{Manifest, SegmentFile, SegmentName};
use crate::small_file;

const MARKER_PREFIX: &str = "unwritten-";
const FIRST_SEGMENT: SegmentName = SegmentName { base_offset: Offset::ZERO, serial: 0 };

pub fn file_name(partition: TopicPartition) -> String {
    format!("{MARKER_PREFIX}{partition}")
}

/// Parses a marker's file name into its partition.
pub fn parse(file_name: &str) -> Option<TopicPartition> {
    let (topic, partition) = file_name.strip_prefix(MARKER_PREFIX)?.split_once('-')?;
    let partition = PartitionIndex(partition.parse().ok()?);
    let partition = TopicPartition { topic: topic.parse().ok()?, partition };
    // Accept only the canonical form: no signs, no capitals.
    (self::file_name(partition) == file_name).then_some(partition)
}

/// Creates the marker. It is durable after `sync_dir` on `dir`.
pub fn create(disk: &dyn Disk, dir: &Path, partition: TopicPartition) -> io::Result<()> {
    match disk.open(&dir.join(file_name(partition)), OpenMode::CreateNew) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        created => created.map(drop),
    }
}

/// Durably removes the marker, if it exists. The manifest must be durable first.
pub fn remove(disk: &dyn Disk, dir: &Path, partition: TopicPartition) -> io::Result<()> {
    small_file::remove(disk, dir, &file_name(partition)).map(drop)
}

/// Returns the empty manifest that the marker implies, given the `names` of all files in `dir`. Returns
/// `None` without a marker, or if a file shows that the log once had a manifest. Unrelated files are ignored.
pub fn implied_manifest(disk: &dyn Disk, dir: &Path, names: &[String]) -> io::Result<Option<Manifest>> {
    let Some(partition) = names.iter().find_map(|name| parse(name)) else { return Ok(None) };
    let is_contradicted = names.iter().any(|name| implies_manifest(name) && !is_garbage(name));
    if is_contradicted || has_frames(disk, dir)? {
        return Ok(None);
    }
    Ok(Some(Manifest::new(partition, Offset::ZERO)))
}

/// Whether this file shows that the log has, or had, a manifest.
pub fn implies_manifest(name: &str) -> bool {
    SegmentName::parse(name).is_some()
        || [checkpoint::FILE_NAME, checkpoint::CLEAN_MARKER_NAME, epochs::FILE_NAME].contains(&name)
}

/// Whether a file next to the marker is left over from an interrupted first roll.
pub fn is_garbage(name: &str) -> bool {
    small_file::is_temporary(name) || SegmentName::parse(name).is_some_and(|(name, _)| name == FIRST_SEGMENT)
}

/// Whether the first segment has data. It holds only zeros while the marker exists.
fn has_frames(disk: &dyn Disk, dir: &Path) -> io::Result<bool> {
    let file = match disk.open(&dir.join(FIRST_SEGMENT.file(SegmentFile::Log)), OpenMode::Read) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        opened => opened?,
    };
    let mut start = [0; frame::HEADER_LEN];
    let len = file.len()?.min(start.len() as u64) as usize;
    file.read_exact_at(0, &mut start[..len])?;
    Ok(start.iter().any(|byte| *byte != 0))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use quire_protocol::ids::TopicId;

    use super::*;

    proptest! {
        #[test]
        fn marker_name_round_trips(topic in any::<[u8; 16]>(), partition in any::<u32>()) {
            let partition = TopicPartition { topic: TopicId(topic), partition: PartitionIndex(partition) };
            prop_assert_eq!(parse(&file_name(partition)), Some(partition));
        }

        #[test]
        fn only_canonical_marker_names_parse(name in "unwritten-[0-9a-f]{31}[0-9a-fA-F]{0,2}-[-+]?[0-9]{0,11}") {
            let Some(partition) = parse(&name) else { return Err(TestCaseError::reject("not valid")) };
            prop_assert_eq!(file_name(partition), name);
        }
    }
}
