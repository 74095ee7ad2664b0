//! Finds every intact frame in a log's directory: in the log, behind its damage, and in the segments that resets have set aside.
//!
//! ```text
//!   the log             ████████░░████
//!   set aside, newer          ░░██████████░░░███        █ intact   ░ damaged
//!   set aside, older                    ██████
//!   result              ████████████████████████
//! ```
//! The newest generation that has an offset provides it. [`survey`] reports the result before an unclean election, and
//! [`Log::salvage`](crate::Log::salvage) rebuilds the elected replica's log from it.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Range;
use std::path::Path;

use bytes::Bytes;
use quire_protocol::contents::{LogContents, Run};
use quire_protocol::frame::{self, FrameError, FrameHeader, FrameSeed};
use quire_protocol::ids::{Offset, TopicPartition};
use quire_protocol::{CollectBTree, limits};
use rustix::io::Errno;

use crate::aside::{self, FrameFile, SetAsideFiles, UNKNOWN_END_OFFSET};
use crate::checkpoint::Checkpoint;
use crate::disk::{Disk, OpenMode};
use crate::frames::{self, FrameCursor, FrameSource, WalkError};
use crate::manifest::{Manifest, SegmentEntry};
use crate::recovery::FileBytes;
use crate::retention::ignore_not_found;
use crate::small_file::LoadError;

const READ_CHUNK_BYTES: u64 = 1024 * 1024;
/// After a read error, a range is read again in blocks of this size (bytes).
const RETRY_BLOCK_BYTES: u64 = 4096;

#[derive(Debug)]
pub(crate) struct IntactFrame {
    pub(crate) header: FrameHeader,
    pub(crate) bytes: Bytes,
    /// No record is missing between this offset and the frame. A compaction gap puts it before the frame.
    pub(crate) covers_from: Offset,
}

/// The intact frames of all generations, as one history in offset order.
pub(crate) struct IntactFrames<'a> {
    /// The newest first.
    generations: Vec<LogFileSet<'a>>,
    start: Offset,
    previous: Option<FrameHeader>,
}

struct LogFileSet<'a> {
    disk: &'a dyn Disk,
    dir: &'a Path,
    seed: FrameSeed,
    files: VecDeque<FrameFile>,
    /// The first file, once it is open, and its unread range.
    open: Option<(ErrorTolerantFile, Range<u64>)>,
    /// Frames that were read and not returned yet.
    ahead: VecDeque<IntactFrame>,
    /// The end of the last frame that was read.
    end: Offset,
    /// Whether bytes or files were skipped since that frame.
    has_skipped: bool,
}

/// A file whose unreadable blocks read as zeros.
pub(crate) struct ErrorTolerantFile(pub(crate) FileBytes);

/// Reads all files of the log in `dir`, and reports the intact ranges. `end` is the log end offset if the log
/// is open; nothing may be appended meanwhile. Blocks on the disk.
///
/// # Errors
/// On an I/O error, or if the directory holds another partition's log.
pub fn survey_intact_ranges(
    disk: &dyn Disk,
    dir: &Path,
    partition: TopicPartition,
    end: Option<Offset>,
) -> io::Result<LogContents> {
    loop {
        let manifest = load_manifest(disk, dir, partition)?;
        let names = ignore_not_found(disk.list(dir))?;
        let (start, live) = live_segments(manifest.as_ref(), &names, end);
        let read = |aside| {
            IntactFrames::new(disk, dir, FrameSeed::new(partition), start, live.clone(), aside)
                .read_contents()
        };
        let (aside, none) = (SetAsideFiles::from_file_names(&names), SetAsideFiles::default());
        let mut contents = read(&aside)?;
        if let Ok(checkpoint) = Checkpoint::load(disk, dir) {
            contents.high_watermark = contents.high_watermark.max(checkpoint.high_watermark);
        }
        if let Some((first, last)) = live.first().zip(live.last()).filter(|_| end.is_some()) {
            let alone = if aside.files().is_empty() { contents.ranges() } else { read(&none)?.ranges() };
            let is_whole =
                |range: &Range<Offset>| range.start <= first.offsets.start && range.end >= last.offsets.end;
            contents.is_damaged = !alone.first().is_some_and(is_whole);
        }
        // Retry if a compaction replaced files during the read, which would look like damage. Rolls and retention go on in a live log.
        let (Some(before), Some(after)) = (manifest, load_manifest(disk, dir, partition)?) else {
            return Ok(contents);
        };
        let listed = after.segments.iter().map(|entry| entry.name).collect_set();
        let is_deleted =
            |entry: &SegmentEntry| entry.sealed.is_some_and(|it| it.end_offset <= after.log_start);
        if before.segments.iter().all(|entry| listed.contains(&entry.name) || is_deleted(entry)) {
            if after.log_start > before.log_start {
                contents.keep_only(after.log_start..Offset::MAX);
            }
            return Ok(contents);
        }
    }
}

/// If a log that no broker has open was being fetched again, passes the header and the batch of every intact frame to `each`, from the
/// log and from the segments that were set aside. Returns the end of the last frame; `None` if no segment is set aside.
///
/// # Errors
/// As [`survey_intact_ranges`], and those of `each`.
pub fn each_frame_with_aside(
    disk: &dyn Disk,
    dir: &Path,
    partition: TopicPartition,
    each: &mut dyn FnMut(&FrameHeader, Bytes) -> io::Result<()>,
) -> io::Result<Option<Offset>> {
    let names = ignore_not_found(disk.list(dir))?;
    let aside = SetAsideFiles::from_file_names(&names);
    if aside.files().is_empty() {
        return Ok(None);
    }
    let (start, live) = live_segments(load_manifest(disk, dir, partition)?.as_ref(), &names, None);
    let mut frames = IntactFrames::new(disk, dir, FrameSeed::new(partition), start, live, &aside);
    let mut end = frames.start_offset();
    while let Some(IntactFrame { header, bytes, .. }) = frames.next_frame()? {
        each(&header, bytes.slice(frame::HEADER_LEN..))?;
        end = header.next_offset();
    }
    Ok(Some(end))
}

/// Returns consecutive intact frames within `offsets`, about [`limits::READ_BYTES_MAX`] of them, from files that no reader covers: the
/// segments that were set aside, and all segments unless the log `is_open`. Empty if they lack the first frame. Blocks on the disk.
///
/// # Errors
/// As [`survey_intact_ranges`].
pub fn read_kept_frames(
    disk: &dyn Disk,
    dir: &Path,
    partition: TopicPartition,
    offsets: Range<Offset>,
    is_open: bool,
) -> io::Result<Vec<Bytes>> {
    let names = ignore_not_found(disk.list(dir))?;
    let live = match is_open {
        true => Vec::new(),
        false => live_segments(load_manifest(disk, dir, partition)?.as_ref(), &names, None).1,
    };
    let aside = SetAsideFiles::from_file_names(&names);
    let mut intact = IntactFrames::new(disk, dir, FrameSeed::new(partition), offsets.start, live, &aside);
    let (mut frames, mut bytes, mut next) = (Vec::new(), 0, offsets.start);
    while next < offsets.end
        && bytes < limits::READ_BYTES_MAX
        && let Some(frame) = intact.next_frame()?.filter(|frame| frame.covers_from <= next)
    {
        (bytes, next) = (bytes + frame.bytes.len(), frame.header.next_offset());
        frames.push(frame.bytes);
    }
    Ok(frames)
}

/// Returns the first offset from `from` on that is intact in any of a log's files. Blocks on the disk.
///
/// # Errors
/// As [`survey_intact_ranges`].
pub fn next_intact_offset(
    disk: &dyn Disk,
    dir: &Path,
    partition: TopicPartition,
    from: Offset,
) -> io::Result<Option<Offset>> {
    let names = ignore_not_found(disk.list(dir))?;
    let (start, live) = live_segments(load_manifest(disk, dir, partition)?.as_ref(), &names, None);
    let aside = SetAsideFiles::from_file_names(&names);
    let mut intact = IntactFrames::new(disk, dir, FrameSeed::new(partition), from.max(start), live, &aside);
    Ok(intact.next_frame()?.map(|frame| frame.covers_from))
}

/// The log start offset and the log's own segments.
fn live_segments(
    manifest: Option<&Manifest>,
    names: &[String],
    end: Option<Offset>,
) -> (Offset, Vec<FrameFile>) {
    match manifest {
        Some(it) => {
            (it.log_start, aside::listed_segments(it, Offset::ZERO..end.unwrap_or(UNKNOWN_END_OFFSET)))
        }
        None => (Offset::ZERO, aside::unlisted_segments(names)),
    }
}

fn load_manifest(disk: &dyn Disk, dir: &Path, partition: TopicPartition) -> io::Result<Option<Manifest>> {
    match Manifest::load(disk, dir) {
        Ok(manifest) if manifest.partition == partition => Ok(Some(manifest)),
        Ok(other) => Err(io::Error::other(format!("{} holds the log of {}", dir.display(), other.partition))),
        Err(LoadError::Io(error)) => Err(error),
        Err(LoadError::Missing | LoadError::Damaged(_) | LoadError::Version { .. }) => Ok(None),
    }
}

impl<'a> IntactFrames<'a> {
    pub(crate) fn new(
        disk: &'a dyn Disk,
        dir: &'a Path,
        seed: FrameSeed,
        log_start: Offset,
        live: Vec<FrameFile>,
        aside: &SetAsideFiles,
    ) -> IntactFrames<'a> {
        let mut older: BTreeMap<u32, Vec<FrameFile>> = BTreeMap::new();
        for it in aside.files() {
            older.entry(it.generation).or_default().push(it.file.clone());
        }
        let generation = |files: Vec<FrameFile>| {
            let end = files.first()?.offsets.start;
            let (files, ahead) = (files.into(), VecDeque::new());
            Some(LogFileSet { disk, dir, seed, files, open: None, ahead, end, has_skipped: false })
        };
        let generations =
            Vec::from_iter([live].into_iter().chain(older.into_values().rev()).filter_map(generation));
        let first = generations.iter().map(|generation| generation.end).min();
        IntactFrames { generations, start: log_start.max(first.unwrap_or_default()), previous: None }
    }

    /// The first offset that was neither deleted nor lies before all files.
    pub(crate) fn start_offset(&self) -> Offset {
        self.start
    }

    /// The next frame. It leaves a gap where no generation has an intact one. The first may begin before the log start.
    pub(crate) fn next_frame(&mut self) -> io::Result<Option<IntactFrame>> {
        let next = self.previous.map_or(self.start, |previous| previous.next_offset());
        let mut nearest: Option<(Offset, usize)> = None;
        for (at, generation) in self.generations.iter_mut().enumerate() {
            let Some(frame) = generation.first_frame_after(next)? else { continue };
            if self.previous.is_some_and(|previous| !frame.may_follow(&previous)) {
                // The generation diverges here: a later leader replaced this history.
                generation.discard();
                continue;
            }
            let from = frame.covers_from.max(next);
            if nearest.is_none_or(|(nearest, _)| from < nearest) {
                nearest = Some((from, at));
            }
            if from == next {
                break;
            }
        }
        let Some((covers_from, at)) = nearest else { return Ok(None) };
        let frame = self.generations[at].ahead.pop_front().expect("it was just found");
        self.previous = Some(frame.header);
        Ok(Some(IntactFrame { covers_from, ..frame }))
    }

    fn read_contents(mut self) -> io::Result<LogContents> {
        let (mut runs, mut high_watermark) = (VecDeque::<Run>::new(), self.start);
        while let Some(IntactFrame { header, covers_from, .. }) = self.next_frame()? {
            high_watermark = high_watermark.max(header.durable_floor);
            match runs.back_mut() {
                Some(run) if (run.leader_epoch, run.offsets.end) == (header.leader_epoch, covers_from) => {
                    run.offsets.end = header.next_offset();
                }
                _ => runs.push_back(Run {
                    leader_epoch: header.leader_epoch,
                    offsets: covers_from..header.next_offset(),
                }),
            }
            if runs.len() > limits::INTACT_RANGES_MAX {
                runs.pop_front();
            }
        }
        Ok(LogContents { start: self.start, high_watermark, runs: runs.into(), is_damaged: false })
    }
}

impl IntactFrame {
    fn may_follow(&self, previous: &FrameHeader) -> bool {
        let header = &self.header;
        let is_linked =
            || header.chain_after(&previous.chain, &self.bytes[frame::HEADER_LEN..]) == header.chain;
        header.leader_epoch >= previous.leader_epoch
            && header.base_offset >= previous.next_offset()
            && (header.base_offset > previous.next_offset() || header.is_compacted || is_linked())
    }
}

impl LogFileSet<'_> {
    /// Skips to the first intact frame that ends after `offset`.
    fn first_frame_after(&mut self, offset: Offset) -> io::Result<Option<&IntactFrame>> {
        loop {
            while self.ahead.front().is_some_and(|frame| frame.header.next_offset() <= offset) {
                self.ahead.pop_front();
            }
            let Some(file) = self.files.front().filter(|_| self.ahead.is_empty()) else {
                return Ok(self.ahead.front());
            };
            let offsets = file.offsets.clone();
            if offsets.end <= offset {
                (self.end, self.has_skipped) = (offsets.end, false);
                self.next_file();
            } else if !self.read_window(offsets)? {
                self.next_file();
            }
        }
    }

    fn discard(&mut self) {
        self.files.clear();
        self.ahead.clear();
    }

    fn next_file(&mut self) {
        self.open = None;
        self.files.pop_front();
        self.has_skipped |= self.files.front().is_some_and(|file| file.offsets.start > self.end);
    }

    /// Reads about one window of the first file. Returns whether the file has more.
    fn read_window(&mut self, offsets: Range<Offset>) -> io::Result<bool> {
        let (file, unread) = match self.open.take() {
            Some(open) => open,
            None => match self.disk.open(&self.dir.join(&self.files[0].name), OpenMode::Read) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
                opened => {
                    let file = opened?;
                    let len = file.len()?;
                    (ErrorTolerantFile(FileBytes(file)), 0..len)
                }
            },
        };
        let mut walk = FrameCursor::new(&file, unread.clone(), READ_CHUNK_BYTES);
        let mut position = unread.start;
        while position - unread.start < READ_CHUNK_BYTES {
            match walk.next_frame(self.seed) {
                Ok(Some((_, header, bytes))) if header.next_offset() <= offsets.end => {
                    position += bytes.len() as u64;
                    self.push(header, bytes);
                    if self.end >= offsets.end {
                        return Ok(false);
                    }
                }
                Ok(_) => return Ok(false),
                Err(WalkError::Read(error)) => return Err(error),
                Err(WalkError::Frame { error, .. }) => {
                    self.has_skipped = true;
                    let behind = position + file.damaged_len(position, &error)?;
                    let Some((found, _)) = frames::find_intact_frame(&file, self.seed, behind..unread.end)?
                    else {
                        return Ok(false);
                    };
                    position = found;
                    walk.seek(found);
                }
            }
        }
        self.open = Some((file, position..unread.end));
        Ok(true)
    }

    fn push(&mut self, header: FrameHeader, bytes: Bytes) {
        if header.next_offset() <= self.end {
            // The frame lies before the log start.
            self.has_skipped = false;
            return;
        }
        let is_whole = !std::mem::take(&mut self.has_skipped) && header.follows(self.end);
        let covers_from = if is_whole { self.end } else { header.base_offset };
        self.end = header.next_offset();
        self.ahead.push_back(IntactFrame { header, bytes, covers_from });
    }
}

impl ErrorTolerantFile {
    /// Returns how many bytes at `position` cannot start a frame. If only the batch is damaged, the whole
    /// frame is skipped, because a record's value may look like a frame.
    fn damaged_len(&self, position: u64, error: &FrameError) -> io::Result<u64> {
        if !matches!(error, FrameError::Batch(_)) {
            return Ok(1);
        }
        let header = FrameHeader::parse(&self.bytes(position..position + frame::HEADER_LEN as u64)?);
        Ok(header.map_or(1, |header| header.frame_len() as u64))
    }
}

impl FrameSource for ErrorTolerantFile {
    type Error = io::Error;

    fn bytes(&self, range: Range<u64>) -> io::Result<Bytes> {
        let is_bad_block = |error: &io::Error| Errno::from_io_error(error) == Some(Errno::IO);
        match self.0.bytes(range.clone()) {
            Err(error) if is_bad_block(&error) => {}
            read => return read,
        }
        let mut bytes = Vec::with_capacity((range.end - range.start) as usize);
        let mut start = range.start;
        while start < range.end {
            let end = (start + 1).next_multiple_of(RETRY_BLOCK_BYTES).min(range.end);
            match self.0.bytes(start..end) {
                Err(error) if is_bad_block(&error) => bytes.resize((end - range.start) as usize, 0),
                block => bytes.extend_from_slice(&block?),
            }
            start = end;
        }
        Ok(bytes.into())
    }
}
