//! The letters that a run will finish. They are chosen before it sends anything, because their origins decide about its permissions
//! and its need for consent.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quire_client::{
    Client, ConsumeError, ConsumedRecord, DeadLetter, Offset, PartitionIndex, Position, Replay,
    ReplayBuilder, Speed,
};

use crate::failure::Failure;
use crate::output::thousands;

/// The most pairs of an origin and a group. Headers name them, so their number has no other bound.
const ORIGINS_MAX: usize = 100_000;

/// The selected records of one dead-letter topic.
#[derive(Debug, Default)]
pub struct Selection {
    /// In ascending order.
    offsets: Arc<BTreeMap<PartitionIndex, Vec<Offset>>>,
    /// Each origin's topic, with each group that has failed on it.
    pub origins: BTreeSet<(String, String)>,
    /// Whether a share group has written one of the letters.
    pub has_share_letters: bool,
    /// The batches that could not be read, and may have more letters.
    pub(super) unreadable_batches: u64,
}

impl Selection {
    /// Selects the records of a replay, which must return only outstanding ones.
    ///
    /// # Errors
    /// If the topic cannot be read, or the letters have too many origins.
    pub async fn of(mut replay: Replay) -> Result<Selection, Failure> {
        let (mut selection, mut offsets) = (Selection::default(), BTreeMap::<_, Vec<_>>::new());
        while let Some(record) = replay.next().await {
            tokio::task::coop::consume_budget().await;
            if matches!(record, Err(ConsumeError::UnreadableBatch { .. })) {
                selection.unreadable_batches += 1;
                continue;
            }
            let record = record?;
            offsets.entry(record.partition).or_default().push(record.offset);

            let Some(letter) = DeadLetter::parse(&record) else { continue };
            selection.has_share_letters |= letter.is_from_share_group;
            selection.origins.insert((letter.topic, letter.group));
            if selection.origins.len() > ORIGINS_MAX {
                let what =
                    format!("the dead letters have more than {} origins", thousands(ORIGINS_MAX as u64));
                return Err(Failure::failed(what).hint("select a part of them"));
            }
        }
        Ok(Selection { offsets: Arc::new(offsets), ..selection })
    }

    /// Counts the selected records.
    pub fn count(&self) -> u64 {
        self.offsets.values().map(|offsets| offsets.len() as u64).sum()
    }

    /// Returns the origins to which a user can have access.
    pub fn origin_topics(&self) -> impl Iterator<Item = &str> {
        self.origins.iter().map(|(topic, _)| topic.as_str()).filter(|topic| super::is_topic_name(topic))
    }

    /// Returns a replay of the selected records, without pauses.
    pub fn replay(&self, client: &Client, topic: &str) -> ReplayBuilder {
        let replay = client.replay().topic(topic).speed(Speed::FlatOut);
        if self.offsets.is_empty() {
            return replay.from(Position::End);
        }

        let starts = self.offsets.iter().map(|(partition, offsets)| (*partition, offsets[0]));
        let ends = self
            .offsets
            .iter()
            .map(|(partition, offsets)| (*partition, Offset(offsets[offsets.len() - 1].0 + 1)));
        let selected = Arc::clone(&self.offsets);
        let is_selected = move |record: ConsumedRecord| {
            let offsets = selected.get(&record.partition);
            std::future::ready(offsets.is_some_and(|offsets| offsets.binary_search(&record.offset).is_ok()))
        };
        replay
            .partitions(self.offsets.keys().copied())
            .start_offsets(starts)
            .end_offsets(ends)
            .filter(is_selected)
    }
}
