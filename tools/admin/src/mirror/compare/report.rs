//! The results of `quire mirror compare`, and their text.

use quire_command::output::{Palette, counted, one_line, thousands};
use serde::Serialize;

use super::records::Difference;

/// The most group offsets of one topic that the text lists.
const GROUP_LINES_MAX: usize = 20;

/// Ordered from the best to the worst.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Verdict {
    Equal,
    #[default]
    Incomplete,
    Different,
}

impl Verdict {
    fn of(is_different: bool, errors: &[String]) -> Verdict {
        match errors {
            _ if is_different => Verdict::Different,
            [] => Verdict::Equal,
            _ => Verdict::Incomplete,
        }
    }
}

#[derive(Debug, Default, Serialize)]
pub(super) struct TopicReport {
    pub topic: String,
    pub source: String,
    pub verdict: Verdict,
    pub differences: Vec<String>,
    /// The reasons why the comparison is incomplete.
    pub errors: Vec<String>,
    pub notes: Vec<String>,
    pub partitions: Vec<PartitionReport>,
    pub groups: Vec<GroupOffsetReport>,
}

#[derive(Debug, Default, Serialize)]
pub(super) struct PartitionReport {
    pub partition: u32,
    pub verdict: Verdict,
    pub from: Option<u64>,
    pub equal_up_to: Option<u64>,
    /// The committed records that both sides have.
    pub records: u64,
    pub difference: Option<Difference>,
    pub errors: Vec<String>,
    /// The records that were left out for an ordinary reason, such as lag.
    pub notes: Vec<String>,
    #[serde(skip)]
    pub has_unreadable: bool,
    #[serde(skip)]
    pub has_no_overlap: bool,
}

#[derive(Debug, Serialize)]
pub(super) struct GroupOffsetReport {
    pub group: String,
    pub partition: u32,
    pub source_offset: Option<u64>,
    pub mirror_offset: Option<u64>,
    pub state: OffsetState,
}

/// Where a group is on the mirror, compared with the source.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum OffsetState {
    Equal,
    Behind,
    Ahead,
    /// The source withholds the offset, because a commit is in an open transaction.
    Pending,
}

impl TopicReport {
    pub(super) fn set_verdicts(&mut self) {
        self.partitions.sort_by_key(|partition| partition.partition);
        self.verdict = Verdict::of(!self.differences.is_empty(), &self.errors);
        for partition in &mut self.partitions {
            partition.verdict = Verdict::of(partition.difference.is_some(), &partition.errors);
            self.verdict = self.verdict.max(partition.verdict);
        }
    }

    pub(super) fn render(&self, palette: Palette) -> String {
        let has_exceptions = !self.notes.is_empty()
            || self.partitions.iter().any(|partition| !partition.notes.is_empty())
            || self.groups.iter().any(|offset| offset.state != OffsetState::Equal);
        let verdict = match self.verdict {
            Verdict::Equal if has_exceptions => palette.good("equal, except as listed"),
            Verdict::Equal => palette.good("equal"),
            Verdict::Incomplete => palette.warning("incomplete"),
            Verdict::Different => palette.bad("different"),
        };
        let mut lines = [&self.differences[..], &self.errors, &self.notes].concat();
        for partition in &self.partitions {
            lines.extend(partition.lines().map(|line| format!("partition {}: {line}", partition.partition)));
        }
        if !self.groups.is_empty() {
            let [equal, behind, ahead] =
                [OffsetState::Equal, OffsetState::Behind, OffsetState::Ahead].map(|state| {
                    thousands(self.groups.iter().filter(|offset| offset.state == state).count() as u64)
                });
            lines.push(format!("group offsets: {equal} equal, {behind} behind the source's, {ahead} ahead"));
        }
        let mut unequal = self.groups.iter().filter(|offset| offset.state != OffsetState::Equal);
        for GroupOffsetReport { group, partition, source_offset, mirror_offset, .. } in
            unequal.by_ref().take(GROUP_LINES_MAX)
        {
            let there =
                source_offset.map_or("in an open transaction".to_owned(), |offset| offset.to_string());
            let here = mirror_offset.map_or("no offset".to_owned(), |offset| offset.to_string());
            lines.push(format!(
                "group \"{group}\", partition {partition}: {there} on the source, {here} here"
            ));
        }
        lines.extend(unequal.next().map(|_| "--json lists the other group offsets".to_owned()));
        let lines = Vec::from_iter(lines.iter().map(|line| format!("  {}\n", one_line(line))));
        format!("{}   {verdict}\n{}", palette.bold(&self.topic), lines.concat())
    }
}

impl PartitionReport {
    fn lines(&self) -> impl Iterator<Item = String> {
        let equal = match self.equal_up_to {
            Some(end) => Some(format!("equal up to offset {end} ({})", counted(self.records, "record"))),
            None => (self.verdict == Verdict::Equal).then(|| "the source has no records".to_owned()),
        };
        let difference =
            self.difference.iter().map(|it| format!("differs at offset {}: {}", it.offset, it.message));
        equal.into_iter().chain(difference).chain(self.errors.iter().chain(&self.notes).cloned())
    }
}
