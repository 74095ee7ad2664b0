//! The sticky assignor with different subscriptions: against an exhaustive search, and at the limits.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quire_engine::group::assignment::{Subscriber, assign};
use quire_engine::group::topics::Topic;
use quire_engine::group::{Assignor, Partitions, Topics};
use quire_engine::{Random, SplitMix64};
use quire_protocol::{TopicId, TopicPartition, limits};

use crate::groups::rig::{test_topic_id, topic};

type Members = BTreeMap<Arc<str>, Subscriber>;
type Assignment = BTreeMap<Arc<str>, Partitions>;

fn numbered_topics(sizes: impl IntoIterator<Item = usize>) -> Vec<Topic> {
    sizes.into_iter().enumerate().map(|(number, size)| topic(&number.to_string(), size as u32)).collect()
}

fn subscription(numbers: impl IntoIterator<Item = usize>) -> Arc<BTreeSet<TopicId>> {
    Arc::new(numbers.into_iter().map(|number| test_topic_id(&number.to_string())).collect())
}

fn members(count: usize, mut topics: impl FnMut(usize) -> Arc<BTreeSet<TopicId>>) -> Members {
    let member = |number| {
        let id = Arc::<str>::from(format!("m{number:04}"));
        (
            id.clone(),
            Subscriber {
                order: id,
                rack: None,
                topics: topics(number),
                reads_max: limits::GROUP_PARTITIONS_MAX,
            },
        )
    };
    (0..count).map(member).collect()
}

fn sticky(members: &Members, topics: &[Topic], before: &Assignment) -> Assignment {
    assign(Assignor::Sticky, members, &Topics::new(topics.to_vec(), []), before)
}

fn distinct_loads(assignment: &Assignment) -> Vec<usize> {
    Vec::from_iter(BTreeSet::from_iter(assignment.values().map(BTreeSet::len)))
}

/// Counts the partitions with a new owner.
fn count_received(before: &Assignment, after: &Assignment) -> usize {
    after.iter().map(|(id, has)| before.get(id).map_or(has.len(), |had| has.difference(had).count())).sum()
}

fn unevenness(loads: impl Iterator<Item = usize>) -> usize {
    loads.map(|load| load * load).sum()
}

/// The model: tries every subscriber for each partition. Returns the least unevenness, and the fewest new owners that reach it.
fn optimum(members: &Members, partitions: &[TopicPartition], before: &Assignment) -> Option<(usize, usize)> {
    // A key has each member's load in one byte.
    let mut fewest = BTreeMap::from([(0_u64, 0)]);
    for partition in partitions {
        let earlier = std::mem::take(&mut fewest);
        for (index, (id, _)) in
            members.iter().enumerate().filter(|(_, (_, it))| it.topics.contains(&partition.topic))
        {
            let cost = usize::from(before.get(id).is_none_or(|had| !had.contains(partition)));
            for (loads, received) in &earlier {
                let best = fewest.entry(loads + (1 << (8 * index))).or_insert(usize::MAX);
                *best = (*best).min(received + cost);
            }
        }
    }
    fewest
        .into_iter()
        .map(|(loads, received)| (unevenness(loads.to_le_bytes().into_iter().map(usize::from)), received))
        .min()
}

#[test]
fn assignment_is_the_most_even_one_with_the_fewest_moves() {
    for seed in 0..200 {
        let mut random = SplitMix64::new(seed);
        let mut below = |bound: usize| random.next_u64() as usize % bound;
        let mut before = Assignment::new();
        for _ in 0..3 {
            let mut topics = numbered_topics((0..5).map(|_| 1 + below(5)));
            let mut group = members(1 + below(6), |_| subscription((0..6).filter(|_| below(3) == 0)));
            if seed % 2 == 1 {
                let mut rack = || Arc::<str>::from(["east", "west", "north"][below(3)]);
                group.values_mut().skip(1).for_each(|member| member.rack = Some(rack()));
                topics
                    .iter_mut()
                    .for_each(|it| it.racks = (0..it.partitions).map(|_| [rack(), rack()].into()).collect());
            }
            let subscribed =
                topics.iter().filter(|topic| group.values().any(|it| it.topics.contains(&topic.id)));
            let partitions = Vec::from_iter(subscribed.flat_map(Topic::partitions));
            let after = sticky(&group, &topics, &before);
            let mut given = Vec::from_iter(after.values().flatten().copied());
            given.sort_unstable();
            assert_eq!(given, partitions, "seed {seed}");
            assert!(
                after.iter().all(|(id, has)| has.iter().all(|it| group[id].topics.contains(&it.topic))),
                "seed {seed}"
            );
            let found = (unevenness(after.values().map(BTreeSet::len)), count_received(&before, &after));
            assert_eq!(Some(found), optimum(&group, &partitions, &before), "seed {seed}");
            assert_eq!(sticky(&group, &topics, &after), after, "seed {seed}");
            before = after;
        }
    }
}

/// No move between two neighbours improves 4, 4, 4, 4, 3, 3, 2.
#[test]
fn partitions_move_along_a_chain_of_subscriptions() {
    let (topics, mut assignment) = (numbered_topics([4; 6]), Assignment::new());
    for count in 1..=7 {
        assignment =
            sticky(&members(count, |at| subscription([at.saturating_sub(1), at])), &topics, &assignment);
    }
    assert_eq!(distinct_loads(&assignment), [3, 4]);
}

#[test]
fn largest_group_moves_only_the_shares_of_new_members() {
    let count = limits::GROUP_CONSUMER_TOPICS_MAX;
    let (topics, all) =
        (numbered_topics(vec![limits::GROUP_PARTITIONS_MAX / count; count]), subscription(0..count));
    let mut before = Assignment::new();
    for (count, received) in
        [(1, 32_768), (2, 16_384), (999, 32_768 - 2 * 33), (limits::GROUP_MEMBERS_MAX, 32)]
    {
        let after = sticky(&members(count, |_| all.clone()), &topics, &before);
        assert_eq!(count_received(&before, &after), received);
        before = after;
    }
    assert_eq!(distinct_loads(&before), [32, 33]);
}

#[test]
fn longest_chain_is_balanced() {
    let (topics, mut assignment) = (numbered_topics([32; limits::GROUP_MEMBERS_MAX - 1]), Assignment::new());
    for count in [topics.len(), topics.len() + 1] {
        assignment =
            sticky(&members(count, |at| subscription([at.saturating_sub(1), at])), &topics, &assignment);
    }
    assert_eq!(distinct_loads(&assignment), [31, 32]);
}
