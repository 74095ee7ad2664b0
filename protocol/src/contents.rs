//! The intact records in a replica's files, as its broker reports them before an unclean election.

use std::ops::Range;

use crate::rpc::peer;
use crate::{LeaderEpoch, Offset, limits};

/// The intact records of one replica.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LogContents {
    /// The log start offset.
    pub start: Offset,
    /// The replica's high watermark: records before it were committed.
    pub high_watermark: Offset,
    /// The runs of intact records in offset order; at most the latest [`limits::INTACT_RANGES_MAX`].
    pub runs: Vec<Run>,
    /// Whether the log is damaged or cannot be opened.
    pub is_damaged: bool,
}

/// Consecutive intact offsets of one leader epoch. Offsets that compaction removed count as intact.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Run {
    /// The leader epoch in which the run's records were appended.
    pub leader_epoch: LeaderEpoch,
    /// The offsets of the run's records; never empty.
    pub offsets: Range<Offset>,
}

impl LogContents {
    /// Returns the intact offsets, regardless of leader epoch.
    pub fn ranges(&self) -> Vec<Range<Offset>> {
        union(self.runs.iter().map(|run| run.offsets.clone()))
    }

    /// Leaves out everything outside these offsets.
    pub fn keep_only(&mut self, offsets: Range<Offset>) {
        self.start = self.start.max(offsets.start);
        self.high_watermark = self.high_watermark.min(offsets.end).max(self.start);
        self.runs.retain_mut(|run| {
            run.offsets = run.offsets.start.max(offsets.start)..run.offsets.end.min(offsets.end);
            !run.offsets.is_empty()
        });
    }
}

/// Merges ranges into sorted ones that neither overlap nor touch.
pub fn union(ranges: impl IntoIterator<Item = Range<Offset>>) -> Vec<Range<Offset>> {
    let mut ranges = Vec::from_iter(ranges.into_iter().filter(|range| !range.is_empty()));
    ranges.sort_by_key(|range| range.start);
    ranges.dedup_by(|next, joined| {
        let touches = next.start <= joined.end;
        if touches {
            joined.end = joined.end.max(next.end);
        }
        touches
    });
    ranges
}

impl From<LogContents> for peer::LogContents {
    fn from(contents: LogContents) -> peer::LogContents {
        let run = |Run { leader_epoch, offsets }| peer::Run {
            leader_epoch: leader_epoch.0,
            from: offsets.start.0,
            to: offsets.end.0,
        };
        peer::LogContents {
            log_start: contents.start.0,
            high_watermark: contents.high_watermark.0,
            runs: contents.runs.into_iter().map(run).collect(),
            is_damaged: contents.is_damaged,
        }
    }
}

impl From<peer::LogContents> for LogContents {
    fn from(sent: peer::LogContents) -> LogContents {
        let run = |run: peer::Run| Run {
            leader_epoch: LeaderEpoch(run.leader_epoch),
            offsets: Offset(run.from)..Offset(run.to),
        };
        let runs = sent.runs.into_iter().map(run).filter(|run| !run.offsets.is_empty());
        LogContents {
            start: Offset(sent.log_start),
            high_watermark: Offset(sent.high_watermark),
            runs: runs.take(limits::INTACT_RANGES_MAX).collect(),
            is_damaged: sent.is_damaged,
        }
    }
}
