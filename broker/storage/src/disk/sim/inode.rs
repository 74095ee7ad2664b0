//! One file of the simulated disk: what the page cache shows, and what the device holds.

use std::collections::BTreeSet;
use std::ops::Range;

use quire_protocol::CollectBTree;
use quire_protocol::rng::SplitMix64;

use super::Survival;
use super::sectors::{SECTOR_LEN, Sector, Sectors};

/// The sectors in a physical block of 4 KiB.
const BLOCK_SECTORS: u64 = 8;

/// A file's content. Sectors that were never written are zeros.
#[derive(Debug, Clone, Default)]
pub(super) struct Inode {
    /// Length that reads see (bytes).
    len: u64,
    /// The page cache, which reads see.
    cached: Sectors,
    /// The length on the device (bytes).
    stored_len: u64,
    /// The sectors on the device.
    stored: Sectors,
    /// Every content a sector had since it was last clean, in write order: the device may hold any of them.
    dirty: Vec<SectorVersion>,
    /// Every length the file had since its length was last clean.
    dirty_lens: Vec<(WriteOrder, u64)>,
    /// Sectors unmapped by a failed write-back. Later writes to them are lost too, although syncs succeed.
    misplaced: BTreeSet<u64>,
    /// Whether a sync failed, so that the cache may show what the device does not hold.
    is_diverged: bool,
    /// Counts failed write-backs.
    failures: u64,
    /// Whether the last failed write-back was reported to any handle.
    is_failure_reported: bool,
    unreadable: Vec<Range<u64>>,
}

/// The content that one write gave a sector.
#[derive(Debug, Clone)]
struct SectorVersion {
    number: u64,
    order: WriteOrder,
    sector: Sector,
}

/// Counts sector writes and length changes over the whole disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) struct WriteOrder(u64);

impl WriteOrder {
    fn next(&mut self) -> WriteOrder {
        self.0 += 1;
        *self
    }
}

impl Inode {
    pub(super) fn len(&self) -> u64 {
        self.len
    }

    /// Copies at most `buf.len()` bytes from `position` on; `None` if they are unreadable.
    pub(super) fn read(&self, position: u64, buf: &mut [u8]) -> Option<usize> {
        let len = self.len.saturating_sub(position).min(buf.len() as u64);
        let range = position..position + len;
        if self.unreadable.iter().any(|bad| bad.start < range.end && range.start < bad.end) {
            return None;
        }
        for (number, within, part) in sectors_in_range(&range) {
            let to = &mut buf[part];
            match self.cached.get(number) {
                Some(sector) => to.copy_from_slice(&sector.bytes()[within]),
                None => to.fill(0),
            }
        }
        Some(len as usize)
    }

    pub(super) fn write(&mut self, position: u64, bytes: &[u8], order: &mut WriteOrder) {
        let range = position..position + bytes.len() as u64;
        for (number, within, part) in sectors_in_range(&range) {
            let sector = self.cached.entry(number);
            sector.write(within, &bytes[part]);
            let written = order.next();
            if !self.misplaced.contains(&number) {
                self.dirty.push(SectorVersion { number, order: written, sector: sector.clone() });
            }
        }
        if !bytes.is_empty() {
            self.extend(range.end, order);
        }
    }

    /// Makes the file at least `len` bytes long.
    pub(super) fn extend(&mut self, len: u64, order: &mut WriteOrder) {
        if len > self.len {
            self.len = len;
            self.dirty_lens.push((order.next(), len));
        }
    }

    pub(super) fn sync(&mut self) {
        for version in self.dirty.drain(..) {
            *self.stored.entry(version.number) = version.sector;
        }
        self.dirty_lens.clear();
        self.stored_len = self.len;
    }

    /// Fails a write-back as Linux does: some sectors reach the device, and the rest are marked clean, so
    /// that no later sync writes them. As on a file system without a journal, sectors that never reached the
    /// device also lose their block mapping for the life of the file.
    pub(super) fn fail_write_back(&mut self, rng: &mut SplitMix64) {
        self.is_diverged = true;
        self.failures += 1;
        self.is_failure_reported = false;
        let dirty: Vec<u64> = self.dirty.iter().map(|version| version.number).collect();
        self.persist_dirty_sectors(|versions| versions.last().filter(|_| rng.coin()).cloned());
        self.misplaced
            .append(&mut dirty.into_iter().filter(|number| self.stored.get(*number).is_none()).collect_set());
    }

    /// A new handle's initial failure count: all failures, except a last one that no handle has received.
    pub(super) fn failures_reported_at_open(&self) -> u64 {
        if self.is_failure_reported { self.failures } else { self.failures.saturating_sub(1) }
    }

    /// Returns whether a write-back failed since the handle's count `reported`, and updates that count. Each
    /// handle receives a failure once.
    pub(super) fn report_failures(&mut self, reported: &mut u64) -> bool {
        let is_new = *reported < self.failures;
        *reported = self.failures;
        self.is_failure_reported |= is_new;
        is_new
    }

    /// Evicts clean sectors from the page cache, so that reads see the device.
    pub(super) fn evict(&mut self) {
        let cached = std::mem::replace(&mut self.cached, self.stored.clone());
        for SectorVersion { number, .. } in &self.dirty {
            *self.cached.entry(*number) = cached.get(*number).cloned().unwrap_or_default();
        }
    }

    pub(super) fn is_dirty(&self) -> bool {
        !(self.dirty.is_empty() && self.dirty_lens.is_empty())
    }

    /// Whether the device holds what the cache shows.
    pub(super) fn is_clean(&self) -> bool {
        !self.is_dirty() && !self.is_diverged
    }

    /// Simulates a power loss, which keeps unsynced writes according to `survival`.
    pub(super) fn lose_power(&mut self, survival: Survival, rng: &mut SplitMix64) {
        match survival {
            Survival::Nothing => self.dirty.clear(),
            Survival::Everything => self.sync(),
            Survival::Random if rng.coin() => self.keep_write_prefix(rng),
            Survival::Random => self.keep_random_sectors(rng),
        }
        self.dirty_lens.clear();
        self.len = self.stored_len;
        // Bytes past the end must read as zeros when the file grows again.
        self.stored.truncate(self.stored_len);
        self.cached = self.stored.clone();
        self.misplaced.clear();
        self.is_diverged = false;
    }

    /// Stores noise in one block that has a dirty sector. A power loss must follow.
    pub(super) fn garble_dirty_block(&mut self, rng: &mut SplitMix64) {
        if self.dirty.is_empty() {
            return;
        }
        let block = self.dirty[rng.below(self.dirty.len() as u64) as usize].number / BLOCK_SECTORS;
        self.dirty.retain(|version| version.number / BLOCK_SECTORS != block);
        for number in block * BLOCK_SECTORS..(block + 1) * BLOCK_SECTORS {
            self.stored.entry(number).bytes_mut().fill_with(|| rng.below(256) as u8);
        }
        self.is_diverged = true;
    }

    /// Flips a bit, wherever the byte is held.
    pub(super) fn flip_bit(&mut self, position: u64, bit: u8) {
        let (number, within) = (position / SECTOR_LEN as u64, (position % SECTOR_LEN as u64) as usize);
        for sectors in [&mut self.cached, &mut self.stored] {
            sectors.entry(number).bytes_mut()[within] ^= 1 << bit;
        }
        for version in self.dirty.iter_mut().filter(|version| version.number == number) {
            version.sector.bytes_mut()[within] ^= 1 << bit;
        }
    }

    pub(super) fn make_unreadable(&mut self, range: Range<u64>) {
        self.unreadable.push(range);
    }

    pub(super) fn make_readable(&mut self) {
        self.unreadable.clear();
    }

    fn keep_write_prefix(&mut self, rng: &mut SplitMix64) {
        let orders = self.dirty.iter().map(|version| version.order);
        let orders: Vec<_> = orders.chain(self.dirty_lens.iter().map(|(order, _)| *order)).collect();
        let (Some(first), Some(last)) = (orders.iter().min(), orders.iter().max()) else {
            return;
        };
        let cut = WriteOrder(first.0 - 1 + rng.below(last.0 - first.0 + 2));
        self.persist_dirty_sectors(|versions| {
            versions.iter().rev().find(|version| version.order <= cut).cloned()
        });
        if let Some((_, len)) = self.dirty_lens.iter().rev().find(|(order, _)| *order <= cut) {
            self.stored_len = *len;
        }
    }

    /// Keeps a random subset of the sectors, each in any version it had.
    fn keep_random_sectors(&mut self, rng: &mut SplitMix64) {
        let odds = rng.below(9);
        self.persist_dirty_sectors(|versions| {
            let is_kept = rng.below(8) < odds;
            versions.get(rng.below(versions.len() as u64) as usize).filter(|_| is_kept).cloned()
        });
        let at = rng.below(self.dirty_lens.len() as u64 + 1) as usize;
        if let Some((_, len)) = self.dirty_lens.get(at) {
            self.stored_len = *len;
        }
    }

    /// Stores, for each dirty sector, the version that `choose` returns.
    fn persist_dirty_sectors(&mut self, mut choose: impl FnMut(&[SectorVersion]) -> Option<SectorVersion>) {
        let mut dirty = std::mem::take(&mut self.dirty);
        dirty.sort_by_key(|version| version.number);
        for version in dirty.chunk_by(|one, next| one.number == next.number).filter_map(&mut choose) {
            *self.stored.entry(version.number) = version.sector;
        }
    }
}

/// The sectors that a range touches: number, bytes within the sector, bytes within the range.
fn sectors_in_range(range: &Range<u64>) -> impl Iterator<Item = (u64, Range<usize>, Range<usize>)> + use<> {
    let Range { start, end } = *range;
    let len = SECTOR_LEN as u64;
    (start / len..end.div_ceil(len)).filter(move |_| start < end).map(move |number| {
        let (from, to) = (start.max(number * len), end.min((number + 1) * len));
        let within = (from - number * len) as usize..(to - number * len) as usize;
        (number, within, (from - start) as usize..(to - start) as usize)
    })
}
