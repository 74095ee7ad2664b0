//! Divides a benchmark's topics among its producers, and their partitions among its consumers.

use std::sync::Arc;

use quire_client::PartitionIndex;

/// The topics of one repetition.
#[derive(Debug, Clone)]
pub struct Topics {
    /// The names, by the topic's number.
    pub names: Arc<[Arc<str>]>,
    /// The partitions of each topic.
    pub partitions: u32,
}

impl Topics {
    /// Names `count` topics. A single one is named `prefix`.
    pub fn new(prefix: &str, count: u32, partitions: u32) -> Topics {
        let name = |number| if count == 1 { prefix.into() } else { format!("{prefix}-{number}").into() };
        Topics { names: (0..count).map(name).collect(), partitions }
    }

    /// Returns the numbers of the topics that a producer writes to in turn. Every topic has a producer, and every producer a topic.
    pub fn of_producer(&self, producer: u32, producers: u32) -> Vec<u32> {
        let count = self.names.len() as u32;
        (producer % count..count).step_by(producers as usize).collect()
    }

    /// Returns the topics and partitions of one consumer. Every partition has exactly one.
    pub fn of_consumer(&self, consumer: u32, consumers: u32) -> Vec<(Arc<str>, Vec<PartitionIndex>)> {
        let topics = (0..).zip(self.names.iter()).map(|(topic, name)| {
            let is_its = |index: &PartitionIndex| self.lane(topic, *index) % consumers == consumer;
            (Arc::clone(name), Vec::from_iter((0..self.partitions).map(PartitionIndex).filter(is_its)))
        });
        topics.filter(|(_, partitions)| !partitions.is_empty()).collect()
    }

    /// Returns a partition's number among those of all topics.
    pub fn lane(&self, topic: u32, partition: PartitionIndex) -> u32 {
        topic * self.partitions + partition.0
    }

    /// Returns the topic and the index of the partition that has this number among those of all topics.
    pub fn partition_of(&self, lane: u32) -> (&Arc<str>, PartitionIndex) {
        (&self.names[(lane / self.partitions) as usize], PartitionIndex(lane % self.partitions))
    }

    /// Returns the number of partitions of all topics.
    pub fn lanes(&self) -> usize {
        self.names.len() * self.partitions as usize
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_partition_has_one_reader() {
        for (consumers, count, partitions) in
            [(1, 1, 1), (2, 1, 8), (3, 1, 8), (8, 1, 8), (5, 5, 1), (4, 3, 2)]
        {
            let topics = Topics::new("t", count, partitions);
            let mut read = BTreeSet::new();
            for consumer in 0..consumers {
                let share = topics.of_consumer(consumer, consumers);
                assert!(!share.is_empty());
                for (topic, partitions) in share {
                    partitions.into_iter().for_each(|index| assert!(read.insert((topic.clone(), index))));
                }
            }
            assert_eq!(read.len(), topics.lanes());
        }
    }

    #[test]
    fn every_topic_has_a_producer() {
        let topics = Topics::new("t", 3, 1);
        let shares = |producers| Vec::from_iter((0..producers).map(|it| topics.of_producer(it, producers)));
        assert_eq!(shares(1), [[0, 1, 2]]);
        assert_eq!(shares(2), [vec![0, 2], vec![1]]);
        assert_eq!(shares(4), [[0], [1], [2], [0]]);
    }
}
