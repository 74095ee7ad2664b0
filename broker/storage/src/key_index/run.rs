//! The file of one run: sorted entries in checksummed blocks, then a trailer. See `FORMAT.md`.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Buf, BufMut};
use fastbloom::BloomFilter;
use quire_protocol::frame::Chain;
use quire_protocol::ids::Offset;

use super::HashSeed;
use super::filter::{RunFilter, empty_filter};
use super::source::SourceSegments;
use crate::disk::{Disk, DiskFile, OpenMode, create_fresh};
use crate::jobs::shortage_of;
use crate::small_file::{self, Format};

const SUFFIX: &str = ".keys";
pub(super) const ENTRY_LEN: u64 = 16;
const BLOCK_HEADER_LEN: u64 = 16;
const BLOCK_ENTRIES: u64 = 255;
/// One page, so that a probe of a cold file is one read of the device.
const BLOCK_LEN: u64 = BLOCK_HEADER_LEN + BLOCK_ENTRIES * ENTRY_LEN;
const TRAILER_FORMAT: Format = Format { magic: *b"QKEY", version: 2, body_len_max: 108 };
/// The format of release 0.2.0. That release discards runs of version 2, so after a rollback it cannot extend them without ids.
const TRAILER_FORMAT_WITHOUT_IDS: Format = Format { version: 1, ..TRAILER_FORMAT };
const TRAILER_LEN: usize = TRAILER_FORMAT.body_len_max + small_file::ENVELOPE_LEN;
/// A search interpolates this often, because hashes are uniform. Then it bisects, because one key may fill many blocks.
const INTERPOLATED_PROBES: u32 = 4;

/// One record's key or id. Runs are sorted by hash, then by offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Entry {
    pub(crate) hash: u64,
    pub(crate) offset: Offset,
}

/// The offsets that a run covers, with an exclusive end, and a number that is higher for later runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RunName {
    pub(crate) start: Offset,
    pub(crate) end: Offset,
    pub(crate) serial: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RunTrailer {
    pub(crate) name: RunName,
    pub(crate) seed: HashSeed,
    /// The `CompactedPrefix::generation` of the log that the entries were read from.
    pub(crate) compaction_generation: u32,
    pub(crate) entry_count: u64,
    /// The end offset and the chain of the last frame among its offsets; `None` if compaction had left none.
    pub(crate) last_frame: Option<(Offset, Chain)>,
    pub(crate) source: SourceSegments,
    /// Whether the records' ids have entries.
    pub(crate) has_ids: bool,
}

/// A complete file. It holds no descriptor.
#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) trailer: RunTrailer,
    pub(super) filter: RunFilter,
    is_damaged: AtomicBool,
}

/// Writes a run under a temporary name, in any number of steps. It holds no descriptor between them.
#[derive(Debug)]
pub(crate) struct RunWriter {
    trailer: RunTrailer,
    unwritten: Vec<Entry>,
    blocks_written: u64,
}

/// Searches an open run, and keeps the last block that it read.
pub(crate) struct RunReader {
    run: Arc<Run>,
    file: Arc<dyn DiskFile>,
    block_number: Option<u64>,
    /// Entries are decoded one by one, because a search looks at few of them.
    block: Vec<u8>,
}

impl Entry {
    fn decode(bytes: &[u8; ENTRY_LEN as usize]) -> Entry {
        let both = u128::from_le_bytes(*bytes);
        Entry { hash: both as u64, offset: Offset((both >> 64) as u64) }
    }
}

impl RunName {
    pub(crate) fn file_name(&self) -> String {
        format!("{:020}-{:020}-{}{SUFFIX}", self.start.0, self.end.0, self.serial)
    }

    /// Parses the name of a complete or a temporary file.
    pub(super) fn parse_any(file_name: &str) -> Option<RunName> {
        let mut numbers = file_name.split_once(SUFFIX)?.0.split('-').map(str::parse::<u64>);
        let mut next = || numbers.next()?.ok();
        let name = RunName { start: Offset(next()?), end: Offset(next()?), serial: next()? };
        let is_valid = name.start < name.end && name.serial <= i64::MAX as u64;
        let is_canonical = name.file_name() == file_name || name.temporary_name() == file_name;
        (is_valid && is_canonical).then_some(name)
    }

    fn temporary_name(&self) -> String {
        small_file::temporary_name(&self.file_name())
    }
}

impl RunTrailer {
    fn encode(&self) -> Vec<u8> {
        let (frame_end, chain) = self.last_frame.unwrap_or((Offset::ZERO, Chain::START));
        let mut body = self.identity();
        body.put_u32_le(self.compaction_generation);
        body.put_u64_le(self.entry_count);
        body.put_u64_le(self.source.end.0);
        body.put_u64_le(self.source.hash);
        body.put_u64_le(frame_end.0);
        body.put_slice(&chain.0);
        small_file::seal(if self.has_ids { TRAILER_FORMAT } else { TRAILER_FORMAT_WITHOUT_IDS }, &body)
    }

    fn decode(bytes: &[u8; TRAILER_LEN]) -> Option<RunTrailer> {
        // The envelope's length field matches the fixed size, so the body has every field.
        let (mut body, has_ids) = match small_file::open(TRAILER_FORMAT, bytes) {
            Ok(body) => (body, true),
            Err(_) => (small_file::open(TRAILER_FORMAT_WITHOUT_IDS, bytes).ok()?, false),
        };
        let seed = HashSeed(body.get_u128_le().to_le_bytes());
        let (start, end, serial) = (Offset(body.get_u64_le()), Offset(body.get_u64_le()), body.get_u64_le());
        let (compaction_generation, entry_count) = (body.get_u32_le(), body.get_u64_le());
        let source = SourceSegments { end: Offset(body.get_u64_le()), hash: body.get_u64_le() };
        let (frame_end, chain) = (Offset(body.get_u64_le()), Chain(body.try_into().ok()?));
        let last_frame = (frame_end > Offset::ZERO).then_some((frame_end, chain));
        let is_consistent = last_frame.is_none() || (start < frame_end && frame_end <= end);
        let name = RunName { start, end, serial };
        is_consistent.then_some(RunTrailer {
            name,
            seed,
            compaction_generation,
            entry_count,
            last_frame,
            source,
            has_ids,
        })
    }

    /// The fields that identify the file. Each block's CRC starts with them, so a block of another file is never accepted.
    fn identity(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(TRAILER_LEN);
        bytes.put_slice(&self.seed.0);
        for number in [self.name.start.0, self.name.end.0, self.name.serial] {
            bytes.put_u64_le(number);
        }
        bytes
    }

    fn block_crc(&self, after_crc: &[u8]) -> u32 {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&self.identity());
        hasher.update(after_crc);
        hasher.finalize()
    }

    pub(super) fn block_count(&self) -> u64 {
        self.entry_count.div_ceil(BLOCK_ENTRIES)
    }

    fn file_len(&self) -> Option<u64> {
        let rest = self.block_count() * BLOCK_HEADER_LEN + TRAILER_LEN as u64;
        self.entry_count.checked_mul(ENTRY_LEN)?.checked_add(rest)
    }
}

impl Run {
    pub(super) fn new(trailer: RunTrailer) -> Arc<Run> {
        Arc::new(Run { trailer, filter: RunFilter::default(), is_damaged: AtomicBool::new(false) })
    }

    /// Reads the trailer. Blocks are checked when they are read.
    pub(crate) fn load(disk: &dyn Disk, dir: &Path, name: RunName) -> io::Result<Arc<Run>> {
        let file = disk.open(&dir.join(name.file_name()), OpenMode::Read)?;
        let (len, mut bytes) = (file.len()?, [0; TRAILER_LEN]);
        file.read_exact_at(len.saturating_sub(TRAILER_LEN as u64), &mut bytes)?;
        let trailer = RunTrailer::decode(&bytes).filter(|it| it.name == name && it.file_len() == Some(len));
        trailer.map(Run::new).ok_or_else(|| damage_error("its trailer is damaged"))
    }

    pub(super) fn is_damaged(&self) -> bool {
        self.is_damaged.load(Ordering::Acquire)
    }

    /// Marks the run as damaged, unless the read only lacked a descriptor or memory.
    fn record_failure(&self, error: &io::Error) {
        self.is_damaged.fetch_or(shortage_of(error).is_none(), Ordering::AcqRel);
    }
}

impl RunWriter {
    /// Starts a run. The writer counts the entries itself.
    pub(crate) fn new(trailer: RunTrailer) -> RunWriter {
        RunWriter {
            trailer: RunTrailer { entry_count: 0, ..trailer },
            unwritten: Vec::new(),
            blocks_written: 0,
        }
    }

    pub(super) fn temporary_name(&self) -> String {
        self.trailer.name.temporary_name()
    }

    /// Adds an entry that sorts after all earlier ones.
    pub(crate) fn push(&mut self, entry: Entry) {
        self.unwritten.push(entry);
        self.trailer.entry_count += 1;
    }

    /// Writes and syncs the full blocks.
    pub(super) fn write_full_blocks(&mut self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        let count = self.unwritten.len() - self.unwritten.len() % BLOCK_ENTRIES as usize;
        self.write_entries(disk, dir, count, &[])?.sync_data()
    }

    /// Writes the rest and gives the file its name. The directory is not synced, because a lost run is rebuilt.
    pub(crate) fn finish(&mut self, disk: &dyn Disk, dir: &Path, is_synced: bool) -> io::Result<Arc<Run>> {
        let file = self.write_entries(disk, dir, self.unwritten.len(), &self.trailer.encode())?;
        if is_synced {
            file.sync_data()?;
        }
        disk.rename(&dir.join(self.temporary_name()), &dir.join(self.trailer.name.file_name()))?;
        Ok(Run::new(self.trailer))
    }

    fn write_entries(
        &mut self,
        disk: &dyn Disk,
        dir: &Path,
        count: usize,
        trailer: &[u8],
    ) -> io::Result<Arc<dyn DiskFile>> {
        let (path, position) = (dir.join(self.temporary_name()), self.blocks_written * BLOCK_LEN);
        let file =
            if position == 0 { create_fresh(disk, &path) } else { disk.open(&path, OpenMode::ReadWrite) }?;
        let mut bytes = Vec::with_capacity(count.div_ceil(BLOCK_ENTRIES as usize) * BLOCK_LEN as usize);
        for block in self.unwritten[..count].chunks(BLOCK_ENTRIES as usize) {
            let start = bytes.len();
            bytes.put_u32_le(0);
            bytes.put_u32_le(block.len() as u32);
            bytes.put_u64_le(self.blocks_written);
            for entry in block {
                bytes.extend_from_slice(&entry.hash.to_le_bytes());
                bytes.extend_from_slice(&entry.offset.0.to_le_bytes());
            }
            let crc = self.trailer.block_crc(&bytes[start + 4..]);
            bytes[start..start + 4].copy_from_slice(&crc.to_le_bytes());
            self.blocks_written += 1;
        }
        bytes.extend_from_slice(trailer);
        self.unwritten = self.unwritten[count..].to_vec();
        if !bytes.is_empty() {
            file.write_at(position, &[IoSlice::new(&bytes)])?;
        }
        Ok(file)
    }
}

/// Every error except a shortage also marks the run as damaged.
impl RunReader {
    pub(crate) fn open(disk: &dyn Disk, dir: &Path, run: &Arc<Run>) -> io::Result<RunReader> {
        let opened = disk.open(&dir.join(run.trailer.name.file_name()), OpenMode::Read);
        let file = opened.inspect_err(|error| run.record_failure(error))?;
        Ok(RunReader { run: Arc::clone(run), file, block_number: None, block: Vec::new() })
    }

    /// The entry at a position in the sorted order; `None` after the last.
    pub(crate) fn entry_at(&mut self, position: u64) -> io::Result<Option<Entry>> {
        if position >= self.run.trailer.entry_count {
            return Ok(None);
        }
        self.select_block(position / BLOCK_ENTRIES)?;
        Ok(Some(Entry::decode(&self.block_entries()[(position % BLOCK_ENTRIES) as usize])))
    }

    /// Reads the whole run, and returns a filter of its hashes.
    pub(super) fn build_filter(&mut self) -> io::Result<BloomFilter> {
        let mut filter = empty_filter(self.run.trailer.entry_count);
        for number in 0..self.run.trailer.block_count() {
            self.select_block(number)?;
            for entry in self.block_entries() {
                filter.insert_hash(Entry::decode(entry).hash);
            }
        }
        Ok(filter)
    }

    /// The lowest of `offsets` that has an entry with this hash.
    pub(super) fn first_offset(&mut self, hash: u64, offsets: &Range<Offset>) -> io::Result<Option<Offset>> {
        let position = self.count_before(Entry { hash, offset: offsets.start })?;
        self.matching_offset(position, hash, offsets)
    }

    /// The highest of `offsets` that has an entry with this hash.
    pub(super) fn last_offset(&mut self, hash: u64, offsets: &Range<Offset>) -> io::Result<Option<Offset>> {
        let position = self.count_before(Entry { hash, offset: offsets.end })?.checked_sub(1);
        position.map_or(Ok(None), |position| self.matching_offset(position, hash, offsets))
    }

    fn matching_offset(
        &mut self,
        position: u64,
        hash: u64,
        offsets: &Range<Offset>,
    ) -> io::Result<Option<Offset>> {
        let entry = self.entry_at(position)?.filter(|it| it.hash == hash && offsets.contains(&it.offset));
        Ok(entry.map(|entry| entry.offset))
    }

    /// Counts the entries that sort before `target`.
    fn count_before(&mut self, target: Entry) -> io::Result<u64> {
        let (mut low, mut high) = (0, self.run.trailer.block_count());
        let (mut low_hash, mut high_hash, mut probes) = (0, u64::MAX, 0);
        while low < high {
            let number = match self.block_number {
                Some(cached) if (low..high).contains(&cached) => cached,
                _ if probes < INTERPOLATED_PROBES => {
                    let scaled = u128::from(target.hash - low_hash) * u128::from(high - low);
                    low + (scaled / (u128::from(high_hash - low_hash) + 1)) as u64
                }
                _ => low.midpoint(high),
            };
            probes += 1;
            self.select_block(number)?;
            let entries = self.block_entries();
            let (first, last) = (Entry::decode(&entries[0]), Entry::decode(&entries[entries.len() - 1]));
            if target <= first {
                (high, high_hash) = (number, first.hash);
            } else if target > last {
                (low, low_hash) = (number + 1, last.hash);
            } else {
                let before = entries.partition_point(|bytes| Entry::decode(bytes) < target);
                return Ok(number * BLOCK_ENTRIES + before as u64);
            }
        }
        Ok((low * BLOCK_ENTRIES).min(self.run.trailer.entry_count))
    }

    fn select_block(&mut self, number: u64) -> io::Result<()> {
        if self.block_number != Some(number) {
            self.block_number = None;
            self.read_block(number).inspect_err(|error| self.run.record_failure(error))?;
            self.block_number = Some(number);
        }
        Ok(())
    }

    fn block_entries(&self) -> &[[u8; ENTRY_LEN as usize]] {
        self.block[BLOCK_HEADER_LEN as usize..].as_chunks().0
    }

    fn read_block(&mut self, number: u64) -> io::Result<()> {
        let count = (self.run.trailer.entry_count - number * BLOCK_ENTRIES).min(BLOCK_ENTRIES);
        self.block.resize((BLOCK_HEADER_LEN + count * ENTRY_LEN) as usize, 0);
        self.file.read_exact_at(number * BLOCK_LEN, &mut self.block)?;
        let mut rest = &self.block[..];
        let crc = rest.get_u32_le();
        let is_intact = crc == self.run.trailer.block_crc(rest)
            && u64::from(rest.get_u32_le()) == count
            && rest.get_u64_le() == number;
        if is_intact { Ok(()) } else { Err(damage_error("a block is damaged")) }
    }
}

fn damage_error(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

#[cfg(test)]
mod tests {
    use quire_protocol::rng::{Random, SplitMix64};

    use super::*;
    use crate::disk::SimDisk;

    const NAME: RunName = RunName { start: Offset(0), end: Offset(5000), serial: 7 };

    /// Writes a run in several steps. Some hashes fill many blocks.
    fn write_random_run(disk: &SimDisk, rng: &mut SplitMix64) -> Vec<Entry> {
        let count = [0, 1, 254, 255, 256, 510, rng.below(5000)][rng.below(7) as usize];
        let hot = [0, u64::MAX, rng.next_u64()];
        let entry = |offset| {
            let hash = if rng.coin() { hot[rng.below(3) as usize] } else { rng.next_u64() };
            Entry { hash, offset: Offset(offset) }
        };
        let mut entries: Vec<_> = (0..count).map(entry).collect();
        entries.sort_unstable();
        let (seed, last_frame) = (HashSeed([1; 16]), Some((NAME.end, Chain([2; 32]))));
        let mut writer = RunWriter::new(RunTrailer {
            name: NAME,
            seed,
            compaction_generation: 3,
            entry_count: 0,
            last_frame,
            source: SourceSegments::NONE,
            has_ids: true,
        });
        for entry in &entries {
            writer.push(*entry);
            if rng.below(300) == 0 {
                writer.write_full_blocks(disk, Path::new("/")).expect("room");
            }
        }
        writer.finish(disk, Path::new("/"), true).expect("room");
        entries
    }

    fn open_run(disk: &SimDisk) -> io::Result<RunReader> {
        RunReader::open(disk, Path::new("/"), &Run::load(disk, Path::new("/"), NAME)?)
    }

    #[test]
    fn searches_agree_with_a_scan() {
        let mut hits = 0;
        for seed in 0..60 {
            let (disk, mut rng) = (SimDisk::new(seed), SplitMix64::new(seed));
            let entries = write_random_run(&disk, &mut rng);
            let mut reader = open_run(&disk).expect("intact");
            for _ in 0..200 {
                let known = entries.get(rng.below(entries.len() as u64 * 5 / 4) as usize);
                let hash = known.map_or(rng.next_u64(), |entry| entry.hash);
                let offsets = Offset(rng.below(300))..Offset(rng.below(5000));
                let found = entries.iter().filter(|it| it.hash == hash && offsets.contains(&it.offset));
                let found = found.map(|entry| entry.offset);
                hits += u32::from(found.clone().next().is_some());
                assert_eq!(reader.first_offset(hash, &offsets).expect("intact"), found.clone().min());
                assert_eq!(reader.last_offset(hash, &offsets).expect("intact"), found.max());
            }
        }
        assert!(hits > 100, "{hits}");
    }

    #[test]
    fn every_change_to_a_file_is_detected() {
        let mut opened = 0;
        for seed in 0..600 {
            let (disk, mut rng) = (SimDisk::new(seed), SplitMix64::new(seed));
            let count = write_random_run(&disk, &mut rng).len() as u64;
            let path = Path::new("/").join(NAME.file_name());
            let file = disk.open(&path, OpenMode::Read).expect("written");
            let mut bytes = vec![0; file.len().expect("open") as usize];
            file.read_exact_at(0, &mut bytes).expect("whole");
            let (at, block) = (rng.below(bytes.len() as u64) as usize, BLOCK_LEN as usize);
            match rng.below(5) {
                0 => bytes.truncate(at),
                1 => bytes.insert(at, 0),
                2 => bytes[at..].iter_mut().take(40).for_each(|byte| *byte ^= rng.next_u64() as u8 | 1),
                3 if bytes.len() > 2 * block + TRAILER_LEN => bytes.copy_within(..block, block),
                _ => bytes[at] ^= 1 << rng.below(8),
            }
            create_fresh(&disk, &path).expect("room").write_at(0, &[IoSlice::new(&bytes)]).expect("room");
            let Ok(mut reader) = open_run(&disk) else { continue };
            assert!((0..count).any(|position| reader.entry_at(position).is_err()), "seed {seed}");
            assert!(reader.run.is_damaged());
            opened += 1;
        }
        assert!(opened > 20, "{opened}");
    }

    #[test]
    fn trailers_with_a_valid_checksum_and_any_fields_do_not_panic() {
        let mut rng = SplitMix64::new(1);
        let mut measured = 0;
        for _ in 0..5000 {
            let body: Vec<_> =
                (0..108).map(|_| [0, 0, 0xff, rng.next_u64() as u8][rng.below(4) as usize]).collect();
            let bytes = small_file::seal(TRAILER_FORMAT, &body).try_into().expect("the fixed length");
            if let Some(trailer) = RunTrailer::decode(&bytes) {
                assert!(trailer.file_len().is_none_or(|len| len > trailer.entry_count));
                measured += u32::from(trailer.file_len().is_some());
            }
        }
        assert!(measured > 20, "{measured}");
    }

    #[test]
    fn only_canonical_names_are_parsed() {
        assert_eq!(RunName::parse_any(&NAME.file_name()), Some(NAME));
        assert_eq!(RunName::parse_any(&NAME.temporary_name()), Some(NAME));
        let empty = RunName { end: NAME.start, ..NAME }.file_name();
        for name in ["0-5000-7.keys", ".keys", "manifest", &empty, &(NAME.file_name() + ".bak")] {
            assert_eq!(RunName::parse_any(name), None, "{name}");
        }
    }
}
