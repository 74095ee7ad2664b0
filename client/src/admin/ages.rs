//! Finds offsets by their append time, which retention uses. [`crate::Position::Timestamp`] uses the producers' timestamps instead.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use quire_protocol::{Offset, TopicPartition};

use super::{Admin, TopicDescription};
use crate::error::Error;

impl Admin {
    /// Returns each partition's first offset that was appended less than `age` ago, or else its end. `topic` must have its leaders' logs.
    #[doc(hidden)]
    pub async fn first_offsets_within(
        &self,
        topic: &TopicDescription,
        age: Duration,
    ) -> Result<Vec<Offset>, Error> {
        let mut ranges =
            Vec::from_iter(topic.partitions.iter().map(|it| it.log_start.0..it.high_watermark.0));
        loop {
            let mut wanted = BTreeMap::<_, BTreeSet<_>>::new();
            for (partition, range) in
                topic.partitions.iter().zip(&ranges).filter(|(_, range)| !range.is_empty())
            {
                let no_leader = || Error::NoLeader {
                    topic: topic.name.clone(),
                    partition: partition.partition,
                    leader: None,
                };
                let id = TopicPartition { topic: topic.id, partition: partition.partition };
                let middle = Offset(range.start.midpoint(range.end));
                wanted.entry(partition.leader.ok_or_else(no_leader)?).or_default().insert((id, middle));
            }
            if wanted.is_empty() {
                return Ok(ranges.into_iter().map(|range| Offset(range.start)).collect());
            }
            let count: usize = wanted.values().map(BTreeSet::len).sum();
            let asked =
                Vec::from_iter(wanted.into_iter().map(|(leader, records)| self.fetch_ages(leader, records)));
            let mut answered = 0;
            for ((id, middle), found) in join_all(asked).await.into_iter().flatten() {
                let range = &mut ranges[id.partition.0 as usize];
                // A record without an age was deleted meanwhile.
                match found?.age_ms.is_none_or(|age_ms| Duration::from_millis(age_ms) >= age) {
                    true => range.start = middle.0 + 1,
                    false => range.end = middle.0,
                }
                answered += 1;
            }
            if answered < count {
                return Err(super::groups::no_log_error());
            }
        }
    }
}
