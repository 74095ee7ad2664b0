//! Decides, without I/O, which run serves which offsets, which offsets must be indexed again, and which runs to merge.

use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use quire_protocol::ids::Offset;

use super::run::Run;
use crate::manifest::Manifest;

/// How many neighbouring runs one merge reads.
const MERGE_INPUTS: RangeInclusive<usize> = 4..=16;
/// A merge is due once it has this many times the entries of its oldest input. Runs then shrink geometrically from old to new, so
/// both their number and the copies of an entry grow with the logarithm of the log's length.
const MERGE_GROWTH_MIN: u64 = 4;
/// The most entries that a merge writes: 4 GiB, which it needs as temporary space.
const MERGED_ENTRIES_MAX: u64 = 1 << 28;

/// Consecutive offsets, and the run that serves them; `None` is a gap.
#[derive(Debug, Clone)]
pub(super) struct Span {
    pub(super) offsets: Range<Offset>,
    pub(super) run: Option<Arc<Run>>,
}

/// The compacted segments at the start of a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CompactedPrefix {
    pub(super) end: Offset,
    /// One more than their highest serial, so each compaction raises it; 0 if there are none.
    pub(super) generation: u32,
}

impl CompactedPrefix {
    pub(crate) fn of(manifest: &Manifest) -> CompactedPrefix {
        let compacted = manifest.segments.iter().take_while(|entry| entry.is_compacted);
        let serial = compacted.clone().map(|entry| entry.name.serial).max();
        let end = compacted.last().and_then(|entry| entry.sealed).map_or(Offset::ZERO, |it| it.end_offset);
        CompactedPrefix { end, generation: serial.map_or(0, |serial| serial.saturating_add(1)) }
    }

    /// Whether entries from `start` on, read in `generation`, may be of records that compaction has removed since.
    pub(super) fn outdates(self, start: Offset, generation: u32) -> bool {
        start < self.end && generation < self.generation
    }
}

impl Span {
    pub(super) fn is_outdated(&self, compacted: CompactedPrefix) -> bool {
        self.lacks_ids()
            || self
                .run
                .as_ref()
                .is_some_and(|run| compacted.outdates(self.offsets.start, run.trailer.compaction_generation))
    }

    /// Whether the span has a run, and that serves only keys.
    pub(super) fn lacks_ids(&self) -> bool {
        self.run.as_ref().is_some_and(|run| !run.trailer.has_ids)
    }

    /// Whether the run no longer serves most of its offsets, because of retention or a newer run.
    pub(super) fn is_mostly_unused(&self) -> bool {
        let unused = self.run.as_ref().map_or(0, |run| self.offsets.start.since(run.trailer.name.start));
        unused > self.offsets.end.since(self.offsets.start)
    }
}

/// Divides `offsets` among runs that are sorted by their ends. Where two overlap, the one that ends first serves.
pub(super) fn split_into_spans(runs: &[Arc<Run>], offsets: Range<Offset>) -> Vec<Span> {
    let (mut spans, mut next) = (Vec::new(), offsets.start);
    for run in runs.iter().filter(|run| !run.is_damaged()) {
        let served = run.trailer.name.start.max(next)..run.trailer.name.end.min(offsets.end);
        if served.is_empty() {
            continue;
        }
        if next < served.start {
            spans.push(Span { offsets: next..served.start, run: None });
        }
        next = served.end;
        spans.push(Span { offsets: served, run: Some(Arc::clone(run)) });
    }
    if next < offsets.end {
        spans.push(Span { offsets: next..offsets.end, run: None });
    }
    spans
}

/// Inserts a run in place of those that end inside it, and returns their file names.
pub(super) fn insert_run(runs: &mut Vec<Arc<Run>>, new: Arc<Run>) -> Vec<String> {
    let count_up_to = |offset| runs.partition_point(|run| run.trailer.name.end <= offset);
    let replaced = count_up_to(new.trailer.name.start)..count_up_to(new.trailer.name.end);
    runs.splice(replaced, [new]).map(|run| run.trailer.name.file_name()).collect()
}

/// The first gap, or else the first run without ids, because lookups fail there. Otherwise the outdated offsets from the oldest run on,
/// so that compactions cannot keep the build at the log start.
pub(super) fn next_range_to_build(spans: &[Span], compacted: CompactedPrefix) -> Option<Range<Offset>> {
    if let Some(gap) =
        spans.iter().find(|span| span.run.is_none()).or_else(|| spans.iter().find(|span| span.lacks_ids()))
    {
        return Some(gap.offsets.clone());
    }
    let outdated = spans.iter().enumerate().filter(|(_, span)| span.is_outdated(compacted));
    let (at, first) =
        outdated.min_by_key(|(_, span)| span.run.as_ref().map(|run| run.trailer.compaction_generation))?;
    let last = spans[at..].iter().take_while(|span| span.is_outdated(compacted)).last()?;
    Some(first.offsets.start..last.offsets.end.min(compacted.end))
}

/// Chooses the cheapest merge that is due, given the entries of each span; `None` is a span that cannot be merged now.
pub(super) fn choose_merge(entry_counts: &[Option<u64>]) -> Option<Range<usize>> {
    let mut cheapest: Option<(u64, Range<usize>)> = None;
    for first in 0..entry_counts.len() {
        let Some(oldest) = entry_counts[first] else { continue };
        let (due_totals, mut total) = (oldest.max(1) * MERGE_GROWTH_MIN..=MERGED_ENTRIES_MAX, 0);
        let counts = entry_counts[first..].iter().map_while(|count| *count);
        for (inputs, count) in (1..=*MERGE_INPUTS.end()).zip(counts) {
            total += count.max(1);
            let is_due = MERGE_INPUTS.contains(&inputs) && due_totals.contains(&total);
            if is_due && cheapest.as_ref().is_none_or(|(least, _)| total < *least) {
                cheapest = Some((total, first..first + inputs));
            }
        }
    }
    cheapest.map(|(_, inputs)| inputs)
}

#[cfg(test)]
mod tests {
    use quire_protocol::rng::SplitMix64;

    use super::*;

    #[test]
    fn runs_stay_few_and_entries_are_copied_rarely_whatever_their_sizes() {
        for seed in 0..8 {
            let mut rng = SplitMix64::new(seed);
            let (mut counts, mut added, mut copied) = (Vec::new(), 0, 0);
            for number in 0..2000 {
                let count =
                    [16_384, rng.below(16_384), 1 << rng.below(17), 16_384 * u64::from(number % 4 == 0)];
                let count = count[seed as usize % 4];
                added += count;
                counts.push(Some(count));
                while let Some(inputs) = choose_merge(&counts) {
                    let total: u64 = counts.drain(inputs.clone()).flatten().sum();
                    counts.insert(inputs.start, Some(total));
                    copied += total;
                }
                assert!(counts.len() <= 20, "seed {seed}: {counts:?}");
            }
            assert!(copied <= added * 6, "seed {seed}: {copied} of {added}");
        }
    }

    #[test]
    fn a_merge_never_crosses_a_span_that_is_not_available() {
        assert_eq!(choose_merge(&[Some(5), Some(5), None, Some(5), Some(5), Some(5)]), None);
        assert_eq!(choose_merge(&[Some(5), None, Some(5), Some(5), Some(5), Some(5)]), Some(2..6));
    }
}
