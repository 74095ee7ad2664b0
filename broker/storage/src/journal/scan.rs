//! Reads the ring that an unclean stop has left.
//!
//! Each commit is synced before the next is written. So only the newest one can be torn, and any other that is not intact is damage.

use std::collections::BTreeSet;
use std::io;

use quire_protocol::ids::TopicPartition;
use rustix::io::Errno;

use super::entry::{Entry, EntryKind};
use super::index::Index;
use super::ring::{self, CommitHeader, EntryLocation, Ring, SECTOR_BYTES};

const READ_CHUNK_BYTES: u64 = 256 * 1024;

/// The contents of a ring.
#[derive(Debug, Default)]
pub(super) struct ScannedRing {
    pub(super) index: Index,
    pub(super) tail: u64,
    /// The position after the last intact commit.
    pub(super) head: u64,
    pub(super) damage: Option<Damage>,
}

/// Synced commits are lost, and with them the names of their logs.
#[derive(Debug, Default)]
pub(super) struct Damage {
    /// The logs that lose nothing, because a later entry says that they need no earlier one.
    pub(super) spared: BTreeSet<TopicPartition>,
}

pub(super) fn scan(ring: &Ring) -> io::Result<ScannedRing> {
    let (newest, is_readable) = find_newest_commit(ring)?;
    let mut scanned = ScannedRing::default();
    let mut is_truncated = false;
    if let Some(newest) = newest {
        is_truncated = ring.name.is_tagged() && ring.is_truncated(newest.end());
        let is_torn = !visit_entries(ring, &newest, |_, _| {})?;
        scanned.tail = newest.tail;
        scanned.head = if is_torn { newest.position } else { newest.end() };
    }
    let mut position = scanned.tail;
    while position < scanned.head {
        let bytes = read_or_zeros(ring, position, ring::HEADER_LEN)?.0;
        let header = CommitHeader::decode(ring.name, &bytes).filter(|header| header.position == position);
        let is_intact = match &header {
            Some(header) => visit_entries(ring, header, |entry, at| scanned.add(position, entry, at))?,
            None => false,
        };
        if !is_intact {
            scanned.damage = Some(Damage::default());
        }
        position = header.map_or(position + SECTOR_BYTES, |header| header.end());
    }
    // There may have been newer commits.
    if !is_readable || is_truncated {
        scanned.damage = Some(Damage::default());
    }
    Ok(scanned)
}

impl ScannedRing {
    fn add(&mut self, commit: u64, entry: &Entry<'_>, location: EntryLocation) {
        if entry.kind != EntryKind::Next {
            self.index.void(entry.partition);
            if let Some(damage) = &mut self.damage {
                damage.spared.insert(entry.partition);
            }
        }
        if entry.kind != EntryKind::Void {
            self.index.add(entry.partition, commit, location);
        }
    }
}

/// Returns the intact header with the highest position, and whether the disk could read the whole file.
fn find_newest_commit(ring: &Ring) -> io::Result<(Option<CommitHeader>, bool)> {
    let len = ring.file.len()?.min(ring.name.capacity);
    let mut newest: Option<CommitHeader> = None;
    let mut is_readable = true;
    for start in (0..len).step_by(READ_CHUNK_BYTES as usize) {
        let (chunk, is_read) = read_or_zeros(ring, start, READ_CHUNK_BYTES.min(len - start) as usize)?;
        is_readable &= is_read;
        for (sector, at) in chunk.chunks(SECTOR_BYTES as usize).zip((start..).step_by(SECTOR_BYTES as usize))
        {
            if let Some(header) = CommitHeader::decode(ring.name, sector)
                && header.position % ring.name.capacity == at
                && newest.is_none_or(|newest| newest.position < header.position)
            {
                newest = Some(header);
            }
        }
    }
    Ok((newest, is_readable))
}

/// Visits a commit's entries up to the first that is not intact. Returns whether all are.
fn visit_entries(
    ring: &Ring,
    header: &CommitHeader,
    mut visit: impl FnMut(&Entry<'_>, EntryLocation),
) -> io::Result<bool> {
    let bytes = read_or_zeros(ring, header.position, header.len as usize)?.0;
    let mut at = ring::HEADER_LEN;
    while at < bytes.len() {
        let position = header.position + at as u64;
        let Some(entry) = Entry::decode(ring.name.seed(position), &bytes[at..]) else { return Ok(false) };
        visit(&entry, EntryLocation { position, len: entry.len() as u32 });
        at += entry.len();
    }
    Ok(true)
}

/// Reads a range, with zeros for the sectors that the disk cannot read. Also returns whether there were none.
pub(super) fn read_or_zeros(ring: &Ring, position: u64, len: usize) -> io::Result<(Vec<u8>, bool)> {
    match ring.read(position, len) {
        Ok(bytes) => Ok((bytes, true)),
        Err(error) if Errno::from_io_error(&error) != Some(Errno::IO) => Err(error),
        Err(_) if len <= SECTOR_BYTES as usize => Ok((vec![0; len], false)),
        Err(_) => {
            // Bisects, because each failed read of a bad disk can take seconds.
            let half = (len / 2).next_multiple_of(SECTOR_BYTES as usize);
            let mut bytes = read_or_zeros(ring, position, half)?.0;
            bytes.extend(read_or_zeros(ring, position + half as u64, len - half)?.0);
            Ok((bytes, false))
        }
    }
}
