//! Segments that a reset has set aside.
//!
//! A replica that is fetched again may hold the last intact copy of some records, because its leader can be damaged too. So a reset
//! renames the segments instead of deleting them. Each is deleted once the new log is durable beyond it, which keeps the extra disk
//! space at about one segment. [`crate::salvage`] reads them after an unclean election. See `FORMAT.md`.

use std::io;
use std::ops::Range;
use std::path::Path;

use quire_protocol::ids::Offset;

use crate::disk::Disk;
use crate::manifest::{self, Manifest, SegmentFile, SegmentName};
use crate::retention::ignore_not_found;
use crate::suspicion::{self, Suspicion};

/// The end offset used for a segment whose end no manifest records.
pub(crate) const UNKNOWN_END_OFFSET: Offset = Offset(i64::MAX as u64);

/// A file of frames, and its valid offsets. Frames outside them were deleted or truncated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FrameFile {
    pub(crate) name: String,
    pub(crate) offsets: Range<Offset>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SetAsideFile {
    /// Counts the resets. The files of one generation were one log.
    pub(crate) generation: u32,
    pub(crate) file: FrameFile,
}

#[derive(Debug, Default)]
pub(crate) struct SetAsideFiles {
    /// The segment files that a log reset kept under another name, sorted by end offset.
    files: Vec<SetAsideFile>,
    /// Once the log is durable up to here it holds every committed record, and no file is needed.
    complete_at: Option<Offset>,
}

/// Whether this is the name of a segment that was set aside.
pub fn is_aside_file(name: &str) -> bool {
    SetAsideFile::parse(name).is_some()
}

impl SetAsideFile {
    fn new(segment: &str, generation: u32, offsets: Range<Offset>) -> SetAsideFile {
        let name = format!("{segment}.{generation}-{}-{}.aside", offsets.start.0, offsets.end.0);
        SetAsideFile { generation, file: FrameFile { name, offsets } }
    }

    fn parse(name: &str) -> Option<SetAsideFile> {
        let (segment, numbers) = name.strip_suffix(".aside")?.rsplit_once('.')?;
        let mut numbers = numbers.split('-');
        let generation = numbers.next()?.parse().ok()?;
        let offsets = Offset(numbers.next()?.parse().ok()?)..Offset(numbers.next()?.parse().ok()?);
        Some(SetAsideFile::new(segment, generation, offsets)).filter(|aside| aside.file.name == name)
    }

    fn segment_name(&self) -> &str {
        self.file.name.rsplitn(3, '.').last().unwrap_or_default()
    }
}

impl SetAsideFiles {
    /// Finds the files among the names in a log's directory.
    pub(crate) fn from_file_names(names: &[String]) -> SetAsideFiles {
        let mut files = Vec::from_iter(names.iter().filter_map(|name| SetAsideFile::parse(name)));
        files.sort_by_key(|aside| aside.file.offsets.end);
        SetAsideFiles { files, complete_at: None }
    }

    pub(crate) fn files(&self) -> &[SetAsideFile] {
        &self.files
    }

    /// Whether the files may hold committed records that a log with this end lacks.
    pub(crate) fn reaches_beyond(&self, end: Offset) -> bool {
        self.complete_at.is_none() && self.files.last().is_some_and(|last| last.file.offsets.end > end)
    }

    /// Records that the log holds every committed record before `end`, and that there are no others.
    pub(crate) fn mark_log_complete_at(&mut self, end: Offset) {
        self.complete_at.get_or_insert(end);
    }

    /// Takes the files that a log with this durable end has replaced.
    pub(crate) fn take_replaced(&mut self, durable_end: Offset) -> Option<Vec<SetAsideFile>> {
        let count = match self.complete_at {
            Some(end) if end <= durable_end => self.files.len(),
            _ => self.files.partition_point(|aside| aside.file.offsets.end <= durable_end),
        };
        (count > 0).then(|| self.files.drain(..count).collect())
    }
}

/// The segments of a log that hold any of these offsets.
pub(crate) fn listed_segments(manifest: &Manifest, offsets: Range<Offset>) -> Vec<FrameFile> {
    let start = offsets.start.max(manifest.log_start);
    let files = manifest.segments.iter().map(|entry| {
        let end = entry.sealed.map_or(offsets.end, |sealed| sealed.end_offset.min(offsets.end));
        FrameFile { name: entry.name.file(SegmentFile::Log), offsets: entry.name.base_offset.max(start)..end }
    });
    files.filter(|file| !file.offsets.is_empty()).collect()
}

/// The segments of a log without a usable manifest. Each ends where the next begins, because a truncation leaves its frames in the file.
pub(crate) fn unlisted_segments(names: &[String]) -> Vec<FrameFile> {
    let parsed = names.iter().filter_map(|name| SegmentName::parse(name));
    let mut segments =
        Vec::from_iter(parsed.filter(|(_, file)| *file == SegmentFile::Log).map(|(name, _)| name));
    segments.sort();
    let ends = segments.iter().skip(1).map(|next| next.base_offset).chain([UNKNOWN_END_OFFSET]);
    let file = |(name, end): (&SegmentName, Offset)| FrameFile {
        name: name.file(SegmentFile::Log),
        offsets: name.base_offset..end,
    };
    segments.iter().zip(ends).map(file).filter(|file| !file.offsets.is_empty()).collect()
}

/// Renames the segments, durably, as a new generation. Returns all files that are set aside in `dir`.
pub(crate) fn set_aside(disk: &dyn Disk, dir: &Path, segments: &[FrameFile]) -> io::Result<SetAsideFiles> {
    let before = SetAsideFiles::from_file_names(&disk.list(dir)?);
    if segments.is_empty() || deletes_before_refetch() {
        return Ok(before);
    }
    let generation = before.files.iter().map(|aside| aside.generation.saturating_add(1)).max().unwrap_or(0);
    for segment in segments {
        let aside = SetAsideFile::new(&segment.name, generation, segment.offsets.clone());
        ignore_not_found(disk.rename(&dir.join(&segment.name), &dir.join(aside.file.name)))?;
    }
    disk.sync_dir(dir)?;
    Ok(SetAsideFiles::from_file_names(&disk.list(dir)?))
}

/// Undoes a reset that stopped before it replaced the manifest: the segments that it still lists get their names back. `names` are the
/// directory's sorted entries, and are brought up to date.
pub(crate) fn undo_interrupted_reset(disk: &dyn Disk, dir: &Path, names: &mut Vec<String>) -> io::Result<()> {
    let aside = SetAsideFiles::from_file_names(names);
    let Some(newest) = aside.files.iter().map(|aside| aside.generation).max() else { return Ok(()) };
    let Ok(manifest) = Manifest::load(disk, dir) else { return Ok(()) };
    let is_missing = |segment: &str| {
        SegmentName::parse(segment).is_some_and(|(name, _)| manifest.lists_segment(name))
            && names.binary_search_by(|name| name.as_str().cmp(segment)).is_err()
    };
    for aside in
        aside.files.iter().filter(|aside| aside.generation == newest && is_missing(aside.segment_name()))
    {
        disk.rename(&dir.join(&aside.file.name), &dir.join(aside.segment_name()))?;
    }
    *names = disk.list(dir)?;
    Ok(())
}

/// Empties the directory of a log that cannot be opened, so that a new log can be created in it. Its segments
/// are set aside. After a crash, call it again.
///
/// # Errors
/// On an I/O error.
pub fn set_log_aside(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    let names = ignore_not_found(disk.list(dir))?;
    if names.is_empty() {
        return Ok(());
    }
    let aside = set_aside(disk, dir, &unlisted_segments(&names))?;
    if !aside.files.is_empty() {
        // Files beside a log that is not suspect are leftovers, and are deleted.
        Suspicion::UNCLEAN.store(disk, dir)?;
    }
    let stays = |name: &str| {
        SetAsideFile::parse(name).is_some() || (name == suspicion::FILE_NAME && !aside.files.is_empty())
    };
    // The manifest goes last, so that a half-emptied directory fails to open instead of looking empty.
    for name in names.iter().filter(|name| !stays(name) && *name != manifest::FILE_NAME) {
        ignore_not_found(disk.remove(&dir.join(name)))?;
    }
    disk.sync_dir(dir)?;
    ignore_not_found(disk.remove(&dir.join(manifest::FILE_NAME)))?;
    disk.sync_dir(dir)
}

fn deletes_before_refetch() -> bool {
    cfg_select! {
        feature = "mutants" => crate::mutant::deletes_before_refetch(),
        _ => false,
    }
}
