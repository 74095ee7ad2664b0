//! The sticky assignor with different subscriptions: against an exhaustive search, and at the limits.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quire_engine::group::assignment::{Subscriber, assign};
use quire_engine::group::topics::Topic;
use quire_engine::group::{Assignor, Partitions, Topics};
use quire_engine::{Random, SplitMix64};
use quire_protocol::{TopicId, limits};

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

/// Returns how many partitions of the topic each of its subscribers has, in ascending order.
fn spread(members: &Members, assignment: &Assignment, topic: &Topic) -> Vec<usize> {
    let subscribers = members.iter().filter(|(_, member)| member.topics.contains(&topic.id));
    let count = |id| topic.partitions().filter(|it| assignment[id].contains(it)).count();
    let mut counts = Vec::from_iter(subscribers.map(|(id, _)| count(id)));
    counts.sort_unstable();
    counts
}

fn is_even(spread: &[usize]) -> bool {
    spread.last().zip(spread.first()).is_none_or(|(most, fewest)| most - fewest <= 1)
}

/// The model: tries every subscriber for each partition, and keeps the assignments whose [`spread`] of each topic is allowed. Returns
/// their least unevenness, and the fewest new owners that reach it.
fn optimum(
    members: &Members,
    topics: &[Topic],
    before: &Assignment,
    is_allowed: impl Fn(&Topic, &[usize]) -> bool,
) -> Option<(usize, usize)> {
    // A key has each member's load in one byte.
    type Fewest = BTreeMap<u64, usize>;
    let loads = |key: u64| key.to_le_bytes().map(usize::from);
    let combine = |earlier: &Fewest, choices: &Fewest| {
        let mut fewest = Fewest::new();
        for (loads, received) in earlier {
            for (more, cost) in choices {
                let best = fewest.entry(loads + more).or_insert(usize::MAX);
                *best = (*best).min(received + cost);
            }
        }
        fewest
    };

    let mut fewest = Fewest::from([(0, 0)]);
    for topic in topics {
        let subscribers =
            Vec::from_iter(members.iter().enumerate().filter(|(_, (_, it))| it.topics.contains(&topic.id)));
        if subscribers.is_empty() {
            continue;
        }
        let mut of_topic = Fewest::from([(0, 0)]);
        for partition in topic.partitions() {
            let cost = |id| usize::from(before.get(id).is_none_or(|had| !had.contains(&partition)));
            let choices = subscribers.iter().map(|(index, (id, _))| (1 << (8 * index), cost(*id)));
            of_topic = combine(&of_topic, &choices.collect());
        }
        of_topic.retain(|key, _| {
            let mut spread = Vec::from_iter(subscribers.iter().map(|(index, _)| loads(*key)[*index]));
            spread.sort_unstable();
            is_allowed(topic, &spread)
        });
        fewest = combine(&fewest, &of_topic);
    }
    fewest.into_iter().map(|(key, received)| (unevenness(loads(key).into_iter()), received)).min()
}

#[test]
fn assignment_is_the_most_even_one_with_the_fewest_moves() {
    let mut evenly_spread = 0;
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
            let best = |is_allowed: &dyn Fn(&Topic, &[usize]) -> bool| {
                optimum(&group, &topics, &before, is_allowed).expect("an assignment exists")
            };
            assert_eq!(found.0, best(&|_, _| true).0, "seed {seed}");
            assert_eq!(found, best(&|topic, other| other == spread(&group, &after, topic)), "seed {seed}");

            // Different subscriptions can force a choice between even loads and even topics.
            let with_even_topics = best(&|_, spread| is_even(spread));
            if with_even_topics.0 == found.0 {
                assert!(topics.iter().all(|topic| is_even(&spread(&group, &after, topic))), "seed {seed}");
                assert_eq!(found, with_even_topics, "seed {seed}");
                evenly_spread += 1;
            }
            assert_eq!(sticky(&group, &topics, &after), after, "seed {seed}");
            before = after;
        }
    }
    assert!(evenly_spread > 200, "{evenly_spread}");
}

/// In these groups, only some of the subscribers are candidates for a topic.
#[test]
fn large_groups_spread_each_topic_and_move_little() {
    let (mut moved, mut needed) = (0, 0);
    for seed in 0..20 {
        let mut random = SplitMix64::new(seed);
        let mut below = |bound: usize| random.next_u64() as usize % bound;
        let topics =
            numbered_topics((0..30).map(|number| 1 + below(if number % 10 == 0 { 150 } else { 12 })));
        let all = subscription(0..topics.len());
        let (everyone, mut changed) = (members(40 + below(60), |_| all.clone()), None::<Arc<str>>);
        let (mut group, mut before) = (everyone.clone(), Assignment::new());
        for _ in 0..9 {
            let after = sticky(&group, &topics, &before);
            assert!(is_even(&distinct_loads(&after)), "seed {seed}");
            assert!(topics.iter().all(|topic| is_even(&spread(&group, &after, topic))), "seed {seed}");
            assert_eq!(sticky(&group, &topics, &after), after, "seed {seed}");

            if let Some(changed) = &changed {
                moved += count_received(&before, &after);
                needed += after.get(changed).or(before.get(changed)).map_or(0, BTreeSet::len);
            }
            before = after;

            // One member leaves, and joins again in the next round.
            if group.len() < everyone.len() {
                group = everyone.clone();
            } else {
                changed = everyone.keys().nth(below(everyone.len())).cloned();
                group.retain(|id, _| Some(id) != changed.as_ref());
            }
        }
    }
    assert!(needed > 500 && moved <= needed + needed / 20, "{moved} partitions moved, instead of {needed}");
}

#[test]
fn members_are_given_the_topics_of_their_racks() {
    let racks = ["east", "west", "west", "east"].map(Arc::<str>::from);
    let mut topics = numbered_topics([1; 4]);
    topics.iter_mut().zip(&racks).for_each(|(topic, rack)| topic.racks = vec![[rack.clone()].into()]);
    let mut group = members(2, |_| subscription(0..4));
    group.values_mut().zip(&racks).for_each(|(member, rack)| member.rack = Some(rack.clone()));

    let alone = sticky(&members(1, |_| subscription(0..4)), &topics, &Assignment::new());
    for before in [Assignment::new(), alone] {
        let expected = [[0, 3], [1, 2]]
            .map(|of| Partitions::from_iter(of.iter().flat_map(|it| topics[*it].partitions())));
        assert_eq!(Vec::from_iter(sticky(&group, &topics, &before).into_values()), expected);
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
