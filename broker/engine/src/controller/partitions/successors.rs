//! Spreads the leaderships that one decision moves, so that the load of a broker that stops does not land on one other broker.
//!
//! Any in-sync replica can lead without loss, so the choice among them affects load alone.

use super::balance::BrokerCounts;
use crate::controller::image::{Image, Partition, Topic};

/// Chooses the new leaders of one decision.
#[derive(Debug)]
pub(crate) struct LeaderChooser<'a> {
    image: &'a Image,
    /// The leaderships that this decision has given to each broker.
    gained: BrokerCounts,
}

impl<'a> LeaderChooser<'a> {
    /// `image` has the brokers as they are after the decision, and the partitions as they are before it.
    pub fn new(image: &'a Image) -> LeaderChooser<'a> {
        LeaderChooser { image, gained: BrokerCounts::default() }
    }

    /// Chooses the leader of each changed partition that gets a new one, among its in-sync replicas on unfenced brokers:
    ///
    /// 1. the preferred leader, because the leadership would move there later;
    /// 2. a replica that no reassignment removes;
    /// 3. the broker that leads the fewest partitions of this topic, because topics differ in load;
    /// 4. the broker that leads the fewest partitions in all.
    pub fn choose_leaders(&mut self, topic: &Topic, changed: &mut [Partition]) {
        let image = self.image;
        let mut of_topic = None;
        for partition in changed {
            let before = topic.partition(partition.index).and_then(|before| before.leader);
            let Some(elected) = partition.leader.filter(|leader| Some(*leader) != before) else { continue };
            let of_topic = of_topic.get_or_insert_with(|| {
                BrokerCounts::count(topic.partitions.iter().filter_map(|it| it.leader))
            });
            let able =
                partition.in_sync.iter().filter(|id| Some(**id) != before && image.is_fully_active(**id));
            let best = able.copied().min_by_key(|id| {
                let is_preferred = partition.replicas.first() == Some(id);
                let is_leaving = partition.removing.contains(id);
                (
                    !is_preferred,
                    is_leaving,
                    of_topic.for_broker(*id),
                    image.broker_totals(*id).led + self.gained.for_broker(*id),
                )
            });
            let leader = best.unwrap_or(elected);
            partition.leader = Some(leader);
            of_topic.increment(leader);
            self.gained.increment(leader);
        }
    }
}
