//! Counts the outcomes of a run, and puts them into sentences.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quire_client::{Offset, PartitionIndex};
use serde::Serialize;

use super::chunk::Outcome;
use super::{Action, RunOptions};
use crate::advice;
use crate::output::{self, counted, thousands};

const UNCONFIRMED_LISTED_MAX: usize = 20;

/// The topic and the partition of a letter's original.
pub(super) type Origin = (Arc<str>, u32);

/// Where a record is in the dead-letter topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) struct SourcePosition {
    partition: u32,
    offset: u64,
}

/// The evidence that a retry has the content of its original record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Evidence {
    /// The letter's writer is trusted.
    Sufficient,
    /// The retry repeats an original, and the letter's writer may have no permission to write to the origin.
    Repeat,
    /// The retry has the letter's copy, although the origin no longer has that record.
    Unconfirmed { is_share_copy: bool },
}

/// The outcomes of one run.
#[derive(Debug)]
pub struct Tally {
    topic: String,
    pub(super) action: Action,
    options: RunOptions,
    origins: BTreeMap<Origin, OriginSummary>,
    /// The positions of the outstanding records that the summary names.
    named: BTreeSet<SourcePosition>,
    pub(super) given_up: u64,
    /// The copies of share groups that took the place of a deleted original.
    copies: u64,
    pub(super) unconfirmed: u64,
    first_unconfirmed: Vec<SourcePosition>,
    untrusted_repeats: u64,
    pub(super) not_dead_letters: u64,
    first_not_dead_letter: Option<SourcePosition>,
    unreadable_batches: u64,
}

/// The outcomes of the dead letters of one origin.
#[derive(Debug, Default, Serialize)]
pub struct OriginSummary {
    records: u64,
    acknowledged: u64,
    /// The number of records that were rejected, or that cannot be sent.
    pub failed: u64,
    /// The error of the first record that failed.
    error: Option<String>,
    first_failed: Option<SourcePosition>,
}

impl SourcePosition {
    pub(super) fn new(partition: PartitionIndex, offset: Offset) -> SourcePosition {
        SourcePosition { partition: partition.0, offset: offset.0 }
    }
}

impl Tally {
    pub(super) fn new(topic: &str, action: &Action, options: &RunOptions, unreadable_batches: u64) -> Tally {
        Tally {
            topic: topic.to_owned(),
            action: action.clone(),
            options: options.clone(),
            origins: BTreeMap::new(),
            named: BTreeSet::new(),
            given_up: 0,
            copies: 0,
            unconfirmed: 0,
            first_unconfirmed: Vec::new(),
            untrusted_repeats: 0,
            not_dead_letters: 0,
            first_not_dead_letter: None,
            unreadable_batches,
        }
    }

    /// Counts a step that has committed, or that a dry run has checked.
    pub(super) fn count_finished(&mut self, position: SourcePosition, outcome: Outcome) {
        let (origin, evidence) = match outcome {
            Outcome::Retry { origin, evidence, .. } => (origin, evidence),
            Outcome::GiveUp => {
                self.given_up += 1;
                return;
            }
            Outcome::PassOver => return,
        };
        let summary = self.origins.entry(origin).or_default();
        summary.records += 1;
        summary.acknowledged += u64::from(!self.options.is_dry_run);

        match evidence {
            Evidence::Sufficient => {}
            Evidence::Repeat => self.untrusted_repeats += 1,
            Evidence::Unconfirmed { is_share_copy } => {
                self.copies += u64::from(is_share_copy);
                self.unconfirmed += 1;
                if self.first_unconfirmed.len() < UNCONFIRMED_LISTED_MAX {
                    self.first_unconfirmed.push(position);
                }
            }
        }
    }

    pub(super) fn count_refusal(&mut self, origin: Origin, position: SourcePosition, why: String) {
        let summary = self.origins.entry(origin).or_default();
        summary.records += 1;
        summary.failed += 1;
        summary.error.get_or_insert(why);
        self.named.insert(*summary.first_failed.get_or_insert(position));
    }

    pub(super) fn count_other_record(&mut self, position: SourcePosition) {
        self.not_dead_letters += 1;
        self.named.insert(*self.first_not_dead_letter.get_or_insert(position));
    }

    /// Returns whether the summary names this position, so that it must follow the record to its new offset.
    pub(super) fn names(&self, position: SourcePosition) -> bool {
        self.named.contains(&position)
    }

    pub(super) fn follow_move(&mut self, from: SourcePosition, to: Offset) {
        let to = SourcePosition { offset: to.0, ..from };
        let failed = self.origins.values_mut().map(|origin| &mut origin.first_failed);
        for position in failed.chain([&mut self.first_not_dead_letter]).filter(|at| **at == Some(from)) {
            *position = Some(to);
        }
        self.named.remove(&from);
        self.named.insert(to);
    }

    /// Returns whether the run only checks the letters.
    pub fn is_dry_run(&self) -> bool {
        self.options.is_dry_run
    }

    /// Returns the number of selected records that have an outcome.
    pub fn records(&self) -> u64 {
        self.total(|origin| origin.records) + self.not_dead_letters + self.given_up
    }

    /// Returns the number of letters that were sent, or that would be in a dry run.
    pub fn sent(&self) -> u64 {
        self.total(OriginSummary::sent)
    }

    /// Returns each origin's topic, partition and outcomes, in this order.
    pub fn origins(&self) -> impl Iterator<Item = (&str, u32, &OriginSummary)> {
        self.origins.iter().map(|((topic, partition), summary)| (&**topic, *partition, summary))
    }

    /// Returns whether a record failed, was skipped, or could not be read.
    pub fn has_unsent(&self) -> bool {
        self.total(|origin| origin.failed) + self.not_dead_letters + self.unreadable_batches > 0
    }

    /// Says how many dead letters were finished, and how many failed.
    pub fn summary(&self) -> String {
        let (count, verb) = match (&self.action, &self.options.group) {
            (Action::GiveUp, None) => (self.given_up, "marked as sent"),
            (Action::GiveUp, Some(_)) => (self.given_up, "given up"),
            (_, None) => (self.sent(), "sent back"),
            (_, Some(_)) => (self.sent(), "retried"),
        };
        let mood = if self.is_dry_run() { "would be " } else { "" };
        let mut totals = format!("{} {mood}{verb}", counted(count, "dead letter"));
        if self.copies > 0 {
            totals += &format!(" ({} as a copy, because the original was deleted)", thousands(self.copies));
        }
        if let failed @ 1.. = self.total(|origin| origin.failed) {
            totals += &format!(", {} failed", thousands(failed));
        }
        totals
    }

    /// Says what to do about the records that failed or were skipped, if there were any.
    pub fn describe_unsent(&self) -> Option<String> {
        let SourcePosition { partition, offset } = *self.named.first()?;
        if self.is_dry_run() {
            return None;
        }
        // A command names one record or is a dry run, because a wider selection could give up letters that this run has not tried.
        Some(match &self.options.group {
            Some(group) => format!(
                "letters that failed stay outstanding; to give letters up, select them with: {}",
                advice!("group retry {} --give-up --dry-run", group)
            ),
            None => format!(
                "records that were not sent stay outstanding; to give the first of them up: {}",
                advice!(
                    "replay {} --to-origin --mark-sent --partition {} --from {} --until {}",
                    self.topic,
                    partition,
                    offset,
                    offset + 1
                )
            ),
        })
    }

    /// Returns the warnings about records that are not dead letters, and about unreadable batches.
    pub fn describe_skipped(&self) -> Vec<String> {
        let mut warnings = Vec::from_iter(self.first_not_dead_letter.map(|SourcePosition { partition, offset }| {
            format!(
                "skipped {} without valid dead-letter headers, the first in partition {partition} at offset {offset}",
                counted(self.not_dead_letters, "record")
            )
        }));
        if self.unreadable_batches > 0 {
            let batches = thousands(self.unreadable_batches);
            warnings.push(format!("found unreadable batches ({batches}), whose letters stay outstanding"));
        }
        warnings
    }

    /// Returns the warning about copies that no original confirms, if there were any.
    pub fn describe_unconfirmed(&self) -> Option<String> {
        let mut positions =
            Vec::from_iter(self.first_unconfirmed.iter().map(|it| format!("{}:{}", it.partition, it.offset)));
        if let more @ 1.. = self.unconfirmed - positions.len() as u64 {
            positions.push(format!("and {} more", thousands(more)));
        }
        (self.unconfirmed > 0).then(|| {
            format!(
                "{} matched no original (partition:offset {}); such a copy may come from another writer of the \
                 dead-letter topic, or from an aborted transaction",
                counted(self.unconfirmed, "dead letter"),
                positions.join(", ")
            )
        })
    }

    /// Returns the note about letters with which another user could have an original repeated, if there were any.
    pub fn describe_untrusted_repeats(&self) -> Option<String> {
        (self.untrusted_repeats > 0).then(|| {
            format!(
                "{} matched an original, which does not prove that it failed: a user who may not write to the origin \
                 may have written such a letter",
                counted(self.untrusted_repeats, "dead letter")
            )
        })
    }

    fn total(&self, count: impl Fn(&OriginSummary) -> u64) -> u64 {
        self.origins.values().map(count).sum()
    }
}

impl OriginSummary {
    /// Returns the records that were sent, or that would be in a dry run.
    pub fn sent(&self) -> u64 {
        self.records - self.failed
    }

    /// Says why the first record failed, and where it is now.
    pub fn describe_failure(&self) -> Option<String> {
        let (error, SourcePosition { partition, offset }) = self.error.as_ref().zip(self.first_failed)?;
        Some(format!("{} (first: partition {partition}, offset {offset})", output::one_line(error)))
    }
}
