//! Spreads the leaderships that one decision moves, so that the load of a broker that stops does not land on one other broker.
//!
//! Any in-sync replica can lead without loss, so the choice among them affects load alone.

use std::collections::BTreeMap;

use quire_protocol::BrokerId;

use super::image::{Image, Partition, Topic};

/// Chooses the new leaders of one decision.
#[derive(Debug)]
pub(super) struct LeaderChooser<'a> {
    image: &'a Image,
    /// The counts over all topics, computed when the first leadership moves.
    leaderships: Option<LeaderCounts>,
}

/// How many partitions each broker leads.
#[derive(Debug, Default)]
struct LeaderCounts(BTreeMap<BrokerId, u32>);

impl<'a> LeaderChooser<'a> {
    /// `image` has the brokers as they are after the decision, and the partitions as they are before it.
    pub fn new(image: &'a Image) -> LeaderChooser<'a> {
        LeaderChooser { image, leaderships: None }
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
            let of_topic = of_topic.get_or_insert_with(|| LeaderCounts::count([topic]));
            let of_all =
                self.leaderships.get_or_insert_with(|| LeaderCounts::count(image.topics().map(|it| &**it)));
            let able =
                partition.in_sync.iter().filter(|id| Some(**id) != before && image.is_fully_active(**id));
            let best = able.copied().min_by_key(|id| {
                let is_preferred = partition.replicas.first() == Some(id);
                let is_leaving = partition.removing.contains(id);
                (!is_preferred, is_leaving, of_topic.for_broker(*id), of_all.for_broker(*id))
            });
            let leader = best.unwrap_or(elected);
            partition.leader = Some(leader);
            of_topic.increment(leader);
            of_all.increment(leader);
        }
    }
}

impl LeaderCounts {
    fn count<'a>(topics: impl IntoIterator<Item = &'a Topic>) -> LeaderCounts {
        let mut counts = LeaderCounts::default();
        let partitions = topics.into_iter().flat_map(|topic| &topic.partitions);
        partitions.filter_map(|partition| partition.leader).for_each(|leader| counts.increment(leader));
        counts
    }

    fn for_broker(&self, broker: BrokerId) -> u32 {
        self.0.get(&broker).copied().unwrap_or(0)
    }

    fn increment(&mut self, broker: BrokerId) {
        *self.0.entry(broker).or_default() += 1;
    }
}
