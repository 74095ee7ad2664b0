//! Tracks the entries of the ring that each log still needs. Does no I/O.

use std::collections::BTreeSet;

use quire_protocol::ids::TopicPartition;
use rustc_hash::FxHashMap;

use super::ring::EntryLocation;

#[derive(Debug, Default)]
pub(super) struct Index {
    logs: FxHashMap<TopicPartition, LogEntries>,
    /// The logs with live entries, by the position of their oldest commit.
    oldest: BTreeSet<(u64, TopicPartition)>,
}

#[derive(Debug, Default)]
pub(super) struct LogEntries {
    /// The entries whose frames may not be synced in the segments, oldest first.
    live: Vec<EntryLocation>,
    /// The commit of the first live entry.
    first_commit: u64,
    /// The last commit with frames of the log, live or not, unless a void entry follows.
    pub(super) last_commit: Option<u64>,
    pub(super) owner: Owner,
    /// A write or a sync of the log has failed, so its files must not take the frames.
    pub(super) has_failed: bool,
    /// The entries are released, but the void entry for them is not written yet.
    pub(super) needs_void: bool,
}

/// The party that is responsible for syncing a log's segments.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum Owner {
    #[default]
    None,
    /// The open log with this lease number.
    Log(u64),
    /// A write-back that was handed out.
    WriteBack,
}

impl LogEntries {
    pub(super) fn has_live_entries(&self) -> bool {
        !self.live.is_empty()
    }
}

impl Index {
    pub(super) fn log(&mut self, partition: TopicPartition) -> &mut LogEntries {
        self.logs.entry(partition).or_default()
    }

    pub(super) fn live(&self, partition: TopicPartition) -> &[EntryLocation] {
        self.logs.get(&partition).map_or(&[], |log| &log.live)
    }

    /// The logs that have live entries.
    pub(super) fn partitions(&self) -> impl Iterator<Item = TopicPartition> {
        self.oldest.iter().map(|(_, partition)| *partition)
    }

    /// Whether the ring may have the only copy of some of the log's frames, because its files have failed.
    pub(super) fn holds_only_copy(&self, partition: TopicPartition) -> bool {
        self.logs.get(&partition).is_some_and(|log| log.has_failed && !log.live.is_empty())
    }

    /// The position of the oldest commit with a live entry.
    pub(super) fn tail(&self) -> Option<u64> {
        self.oldest.first().map(|(position, _)| *position)
    }

    /// Adds a live entry, and returns the commit of the log's first one.
    pub(super) fn add(&mut self, partition: TopicPartition, commit: u64, location: EntryLocation) -> u64 {
        let log = self.logs.entry(partition).or_default();
        assert!(commit < location.position, "an entry follows the header of its commit");
        assert!(
            log.live.last().is_none_or(|last| last.position < location.position),
            "a log's entries are in order"
        );

        if log.live.is_empty() {
            log.first_commit = commit;
            log.has_failed = false;
            self.oldest.insert((commit, partition));
        }
        log.live.push(location);
        log.last_commit = Some(commit);
        log.first_commit
    }

    /// Records that the log needs none of its entries any more.
    pub(super) fn release(&mut self, partition: TopicPartition) {
        let Some(log) = self.logs.get_mut(&partition) else { return };
        self.oldest.remove(&(log.first_commit, partition));
        log.live = Vec::new();
        log.has_failed = false;
    }

    /// Records that no recovery will replay the log's entries.
    pub(super) fn void(&mut self, partition: TopicPartition) {
        self.release(partition);
        let log = self.log(partition);
        log.last_commit = None;
        log.needs_void = false;
    }

    /// Forgets the commits before `tail`, which no recovery reads, and the closed logs that have no others.
    pub(super) fn forget_before(&mut self, tail: u64) {
        self.logs.retain(|_, log| {
            log.last_commit.take_if(|commit| *commit < tail);
            log.needs_void &= log.last_commit.is_some();
            log.last_commit.is_some() || log.owner != Owner::None
        });
    }
}
