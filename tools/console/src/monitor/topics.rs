//! Turns the samples of a topic into its figures.

use quire_client::{Offset, PartitionDescription, TopicDescription, TopicPartition};
use quire_command::topic::partitions::{
    count_under_replicated, has_known_offsets, is_count_known, offset_count_cell, total_offsets,
};
use quire_protocol::is_internal_topic;

use super::history::{Step, Track};
use super::rate::{Position, Rate};

/// The figures of a topic.
#[derive(Debug, Default)]
pub struct TopicRow {
    pub name: String,
    pub is_internal: bool,
    pub partitions: u64,
    pub replicas: u32,
    pub offsets: u64,
    /// The count, with `+` if it is a lower bound.
    pub offsets_text: Option<String>,
    /// The size on the leaders' disks, if all of them responded.
    pub size_bytes: Option<u64>,
    /// Records written per second.
    pub rate: Option<f64>,
    pub recent_rates: Vec<f64>,
    /// The number of partitions that have no leader, or whose leader did not respond or reports an error.
    pub unavailable: u64,
    pub under_replicated: u64,
}

#[derive(Default)]
pub struct TopicHistory {
    rate: Rate,
    pub rates: Track,
}

impl TopicHistory {
    pub fn update(&mut self, step: Step, topic: &TopicDescription) -> TopicRow {
        let is_available =
            |partition: &PartitionDescription| has_known_offsets(partition) && partition.error.is_none();
        // The high watermark would dip and jump after a restart or an election.
        let position = |partition: &PartitionDescription| {
            let id = TopicPartition { topic: topic.id, partition: partition.partition };
            is_available(partition).then_some(Position {
                id,
                offset: partition.log_end,
                counts_from: Offset(0),
            })
        };
        let rate = self.rate.update(step, topic.partitions.iter().map(position).collect());
        self.rates.push(step, rate);
        TopicRow {
            name: topic.name.clone(),
            is_internal: is_internal_topic(&topic.name),
            partitions: topic.partitions.len() as u64,
            replicas: topic.replicas,
            offsets: total_offsets(topic),
            offsets_text: offset_count_cell(topic),
            size_bytes: is_count_known(topic).then(|| topic.partitions.iter().map(|it| it.size_bytes).sum()),
            rate,
            recent_rates: self.rates.recent(),
            unavailable: topic.partitions.iter().filter(|partition| !is_available(partition)).count() as u64,
            under_replicated: count_under_replicated(topic),
        }
    }
}
