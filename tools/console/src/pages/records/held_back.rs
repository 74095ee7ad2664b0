//! Finds and explains the places where an open transaction ends a committed read early.

use maud::{Html, html};
use quire_client::{IsolationLevel, PartitionIndex, PartitionOffset, Position};
use quire_command::failure::Failure;
use quire_command::output::{counted, thousands};
use quire_command::position::time_range;

use super::source::TopicSource;
use crate::address;

const PARTITIONS_NAMED_MAX: usize = 4;

/// The last stable offset of each partition that has later records.
#[derive(Debug, Default)]
pub struct HeldBack(Vec<PartitionOffset>);

impl HeldBack {
    /// Takes the results of a lookup of [`Position::End`].
    pub fn at_ends(ends: &[PartitionOffset]) -> HeldBack {
        HeldBack(ends.iter().filter(|end| end.offset < end.high_watermark).copied().collect())
    }

    /// Looks for transactions that hold back records between `from` and `until`.
    pub async fn find(
        source: &TopicSource<'_>,
        partitions: Vec<PartitionIndex>,
        from: Position,
        until: Position,
    ) -> Result<HeldBack, Failure> {
        if source.reading.is_uncommitted() {
            return Ok(HeldBack::default());
        }
        let ends = source.look_up(partitions, Position::End, IsolationLevel::ReadCommitted).await?;
        let HeldBack(mut held) = HeldBack::at_ends(&ends);
        match until {
            Position::End => {}
            Position::Offset(until) => held.retain(|it| it.offset < until),
            Position::Timestamp(_) => {
                let partitions = held.iter().map(|it| it.partition).collect();
                let wanted = source
                    .look_up_times(partitions, time_range(from, until), IsolationLevel::ReadUncommitted)
                    .await?;
                let mut wanted = wanted.iter().map(|found| &found.offsets);
                held.retain(|it| {
                    wanted.next().is_some_and(|offsets| !offsets.is_empty() && it.offset < offsets.end)
                });
            }
            until => {
                let partitions = held.iter().map(|it| it.partition).collect();
                let wanted = source.look_up(partitions, until, IsolationLevel::ReadUncommitted).await?;
                let mut wanted = wanted.iter();
                held.retain(|it| wanted.next().is_some_and(|end| it.offset < end.offset));
            }
        }
        Ok(HeldBack(held))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns a sentence with the partitions and offsets, if there are any.
    pub fn describe(&self) -> Option<String> {
        let place = |it: &PartitionOffset| {
            format!("partition {} from offset {} on", it.partition, thousands(it.offset.0))
        };
        let mut places: Vec<_> = self.0.iter().take(PARTITIONS_NAMED_MAX).map(place).collect();
        let others = (self.0.len() - places.len()) as u64;
        places.extend((others > 0).then(|| format!("and {}", counted(others, "other partition"))));
        (!self.is_empty())
            .then(|| format!("An open transaction holds back the records of {}.", places.join(", ")))
    }

    /// Renders nothing if no record is held back. `uncommitted` is the address of a view that has those records.
    pub fn notice(&self, topic: &str, uncommitted: &str) -> Html {
        html! {
            @if let Some(sentence) = self.describe() {
                p.notice.warning {
                    (sentence) " Committed readers wait there until it ends, also for other producers' records. "
                    a href=(uncommitted) { "Show uncommitted records" } " · "
                    a href=(address::with_query("/transactions", &[("topic", topic)])) { "See the transaction" }
                }
            }
        }
    }
}
