//! Assignors: complete, balanced, minimal, deterministic and fast.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use proptest::prelude::*;
use quire_engine::controller::{Image, Request};
use quire_engine::group::assignment::{Subscriber, assign};
use quire_engine::group::topics::Topic;
use quire_engine::group::{Assignor, Partitions, Topics};
use quire_protocol::{BrokerId, TopicPartition, limits};

use crate::fixtures::{TestController, create_request, register_request};
use crate::groups::rig::{partitions, test_topic_id, topic, topics};

type Members = BTreeMap<Arc<str>, Subscriber>;
type Assignment = BTreeMap<Arc<str>, Partitions>;

const TOPIC_NAMES: [&str; 4] = ["a", "b", "c", "d"];

fn subscriber(id: &str, names: &[&str], rack: Option<&str>) -> (Arc<str>, Subscriber) {
    let topics = Arc::new(names.iter().map(|name| test_topic_id(name)).collect());
    let reads_max = limits::GROUP_MEMBER_READS_DEFAULT;
    (id.into(), Subscriber { order: id.into(), rack: rack.map(Arc::from), topics, reads_max })
}

fn members(count: usize, names: &[&str]) -> Members {
    (0..count).map(|number| subscriber(&format!("m{number:03}"), names, None)).collect()
}

fn partition_counts(assignment: &Assignment) -> Vec<usize> {
    assignment.values().map(BTreeSet::len).collect()
}

fn is_balanced(assignment: &Assignment) -> bool {
    let loads = partition_counts(assignment);
    loads.iter().max().unwrap_or(&0) - loads.iter().min().unwrap_or(&0) <= 1
}

fn is_balanced_in_each_topic(counts: &[(&str, u32)], assignment: &Assignment) -> bool {
    counts.iter().all(|(name, count)| {
        let all = partitions(name, 0..*count);
        is_balanced(&assignment.iter().map(|(id, has)| (id.clone(), has & &all)).collect())
    })
}

/// Counts the partitions that moved away from members that are still in the group.
fn count_moved(before: &Assignment, after: &Assignment) -> usize {
    let owners = |assignment: &Assignment| -> BTreeMap<TopicPartition, Arc<str>> {
        let each = assignment.iter().flat_map(|(id, has)| has.iter().map(move |each| (*each, id.clone())));
        each.collect()
    };
    let (before, now) = (owners(before), owners(after));
    let is_moved = |(partition, owner): &(&TopicPartition, &Arc<str>)| {
        after.contains_key(*owner) && now.get(*partition).is_some_and(|other| other != *owner)
    };
    before.iter().filter(is_moved).count()
}

/// Returns the minimum number of moves that balances the members.
fn least_moves(before: &Assignment, members: &Members, count: usize) -> usize {
    let kept: Vec<usize> = members.keys().map(|id| before.get(id).map_or(0, BTreeSet::len)).collect();
    let (floor, longer) = (count / members.len(), count % members.len());
    // The most loaded members keep the extra partitions.
    let mut sorted = kept;
    sorted.sort_by(|left, right| right.cmp(left));
    let share = |place: usize| floor + usize::from(place < longer);
    sorted.iter().enumerate().map(|(place, load)| load.saturating_sub(share(place))).sum()
}

fn all_partitions(counts: &[(&str, u32)]) -> Partitions {
    counts.iter().flat_map(|(name, count)| partitions(name, 0..*count)).collect()
}

fn assert_each_once(members: &Members, counts: &[(&str, u32)], assignment: &Assignment) {
    assert!(assignment.keys().eq(members.keys()), "every member has an entry");
    let subscribed: BTreeSet<_> = members.values().flat_map(|member| member.topics.iter()).collect();
    let expected = all_partitions(counts).into_iter().filter(|id| subscribed.contains(&id.topic));
    let mut given: Vec<_> = assignment.values().flatten().copied().collect();
    given.sort_unstable();
    assert_eq!(given, expected.collect::<Vec<_>>(), "each partition once");
    for (id, has) in assignment {
        assert!(has.iter().all(|partition| members[id].topics.contains(&partition.topic)));
    }
}

#[test]
fn range_assigns_per_topic_and_round_robin_across_topics() {
    let (counts, three) = ([("a", 4), ("b", 2)], members(3, &["a", "b"]));
    let known = topics(&counts);
    let ranges = assign(Assignor::Range, &three, &known, &BTreeMap::new());
    let expected = [
        &partitions("a", 0..2) | &partitions("b", 0..1),
        &partitions("a", 2..3) | &partitions("b", 1..2),
        partitions("a", 3..4),
    ];
    assert_eq!(ranges.into_values().collect::<Vec<_>>(), expected);
    let turns = assign(Assignor::RoundRobin, &three, &known, &BTreeMap::new());
    let expected = [
        partitions("a", [0, 3]),
        &partitions("a", [1]) | &partitions("b", [0]),
        &partitions("a", [2]) | &partitions("b", [1]),
    ];
    assert_eq!(turns.into_values().collect::<Vec<_>>(), expected);
}

#[test]
fn static_member_keeps_its_range_under_a_new_member_id() {
    let known = topics(&[("a", 4)]);
    let named = |id: &str| -> Members {
        let (id, mut static_one) = subscriber(id, &["a"], None);
        static_one.order = "m000-static".into();
        [(id, static_one), subscriber("m001", &["a"], None)].into()
    };
    let first = assign(Assignor::Range, &named("x1"), &known, &BTreeMap::new());
    let second = assign(Assignor::Range, &named("a9"), &known, &BTreeMap::new());
    assert_eq!(first["x1"], second["a9"]);
}

#[test]
fn racks_are_preferred_and_never_break_balance() {
    let racks = |index: u32| [Arc::from(if index.is_multiple_of(2) { "east" } else { "west" })].into();
    let known = Topics::new([Topic { racks: (0..8).map(racks).collect(), ..topic("a", 8) }], []);
    let near = |members: &Members, assignment: &Assignment| -> usize {
        let is_near = |id: &Arc<str>, partition: &TopicPartition| {
            let racks = known.racks(*partition).expect("it has racks");
            members[id].rack.as_ref().is_some_and(|rack| racks.contains(rack))
        };
        assignment.iter().map(|(id, has)| has.iter().filter(|each| is_near(id, each)).count()).sum()
    };
    let two: Members =
        [subscriber("m1", &["a"], Some("west")), subscriber("m2", &["a"], Some("east"))].into();
    let assignment = assign(Assignor::Sticky, &two, &known, &BTreeMap::new());
    assert_eq!((near(&two, &assignment), is_balanced(&assignment)), (8, true));
    let crowded: Members = ["m1", "m2", "m3"].map(|id| subscriber(id, &["a"], Some("west"))).into();
    let assignment = assign(Assignor::Sticky, &crowded, &known, &BTreeMap::new());
    assert_eq!((near(&crowded, &assignment), is_balanced(&assignment)), (4, true));
    let mut third = two.clone();
    third.extend([subscriber("m3", &["a"], Some("east"))]);
    let before = assign(Assignor::Sticky, &two, &known, &BTreeMap::new());
    let after = assign(Assignor::Sticky, &third, &known, &before);
    assert!(is_balanced(&after));
    assert_eq!(count_moved(&before, &after), 2, "nothing moves for the sake of a rack");
}

#[test]
fn topics_are_those_of_the_metadata_image() {
    let mut controller = TestController::new(1);
    let mut decide = |request| {
        let earlier = Image::clone(controller.image());
        controller.commit(request);
        let mut updated = Topics::from_image(&earlier);
        updated.update(&earlier, controller.image());
        assert_eq!(updated, Topics::from_image(controller.image()));
        updated
    };
    decide(register_request(0, "", 1));
    let known = decide(create_request("flights", 2, Some(1)));
    let flights = known.by_name("flights").expect("it exists").clone();
    assert_eq!((flights.partitions, flights.racks.len()), (2, 0), "no broker has a rack");
    decide(register_request(1, "east", 2));
    let known = decide(Request::DeleteTopic { name: "flights".into() });
    assert_eq!((known.by_name("flights"), known.is_deleted(flights.id)), (None, true));
    let known = decide(create_request("orders", 2, Some(1)));
    let racks = &known.by_name("orders").expect("it exists").racks;
    assert_eq!(racks.len(), 2, "{racks:?}");
    assert!(racks.iter().flatten().all(|rack| &**rack == "east"));
}

#[test]
fn a_large_group_is_assigned_fast() {
    let counts = [("a", 250), ("b", 250), ("c", 250), ("d", 250)];
    let (known, hundred) = (topics(&counts), members(100, &TOPIC_NAMES));
    let mut mixed = hundred.clone();
    for (number, member) in mixed.values_mut().enumerate() {
        Arc::make_mut(&mut member.topics).remove(&test_topic_id(TOPIC_NAMES[number % 4]));
    }
    for (what, group) in [("alike", &hundred), ("mixed", &mixed)] {
        for assignor in Assignor::ALL {
            let started = Instant::now();
            let first = assign(assignor, group, &known, &BTreeMap::new());
            let mut fewer = group.clone();
            fewer.pop_first();
            let second = assign(assignor, &fewer, &known, &first);
            let taken = started.elapsed() / 2;
            println!("{} {what}: {taken:?} for 1,000 partitions and 100 members", assignor.name());
            assert_each_once(&fewer, &counts, &second);
            assert!(taken.as_millis() < 1000, "{taken:?}: far more than it takes on a busy machine");
        }
    }
}

fn respects_read_limits(members: &Members, assignment: &Assignment) -> bool {
    assignment.iter().all(|(id, has)| has.len() <= members[id].reads_max)
}

/// Otherwise a topic with 4,000 partitions on one broker makes one member after another fail.
#[test]
fn assignment_respects_read_limit() {
    let known = topics(&[("a", 4000)]);
    for assignor in Assignor::ALL {
        let one = assign(assignor, &members(1, &["a"]), &known, &BTreeMap::new());
        assert_eq!(partition_counts(&one), [limits::GROUP_MEMBER_READS_DEFAULT]);
        assert_eq!(assign(assignor, &members(1, &["a"]), &known, &one), one, "and keeps it");
        let two = assign(assignor, &members(2, &["a"]), &known, &one);
        assert_eq!(partition_counts(&two), [2000, 2000]);
    }
}

/// Two brokers lead half of the partitions each, and the read limit applies to each separately.
#[test]
fn read_limit_applies_per_broker() {
    let leaders = (0..10).map(|index| BrokerId(index % 2)).collect();
    let known = Topics::new([Topic { leaders, ..topic("a", 10) }], []);
    let mut one = members(1, &["a"]);
    for (reads_max, load) in [(3, 6), (4, 8), (5, 10)] {
        one.values_mut().for_each(|member| member.reads_max = reads_max);
        for assignor in Assignor::ALL {
            assert_eq!(partition_counts(&assign(assignor, &one, &known, &BTreeMap::new())), [load]);
        }
    }
}

fn any_partition_counts() -> impl Strategy<Value = Vec<(&'static str, u32)>> {
    proptest::collection::vec(1u32..20, 1..=4)
        .prop_map(|counts| TOPIC_NAMES.into_iter().zip(counts).collect::<Vec<_>>())
}

/// Members with arbitrary non-empty subscriptions.
fn any_members() -> impl Strategy<Value = Members> {
    let names = proptest::sample::subsequence(TOPIC_NAMES.to_vec(), 1..=4);
    proptest::collection::btree_map(0..30u32, names, 1..12).prop_map(|members| {
        members
            .into_iter()
            .map(|(number, names)| subscriber(&format!("m{number:02}"), &names, None))
            .collect()
    })
}

/// The members of each successive generation.
fn any_generations() -> impl Strategy<Value = Vec<BTreeSet<u32>>> {
    proptest::collection::vec(proptest::collection::btree_set(0..12u32, 1..12), 1..6)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn every_assignor_is_complete_and_deterministic(
        counts in any_partition_counts(), before in any_members(), after in any_members()
    ) {
        let known = topics(&counts);
        for assignor in Assignor::ALL {
            let first = assign(assignor, &before, &known, &BTreeMap::new());
            assert_each_once(&before, &counts, &first);
            let second = assign(assignor, &after, &known, &first);
            assert_each_once(&after, &counts, &second);
            prop_assert_eq!(&second, &assign(assignor, &after, &known, &first));
        }
    }

    #[test]
    fn only_partitions_beyond_read_limits_stay_unassigned(
        counts in any_partition_counts(), before in any_members(), after in any_members(),
        reads in proptest::collection::vec(1..20usize, 12)
    ) {
        let known = topics(&counts);
        let limited = |members: &Members| -> Members {
            let with = |((id, member), reads_max): ((&Arc<str>, &Subscriber), &usize)| {
                (id.clone(), Subscriber { reads_max: *reads_max, ..member.clone() })
            };
            members.iter().zip(reads.iter().cycle()).map(with).collect()
        };
        let (before, after) = (limited(&before), limited(&after));
        for assignor in Assignor::ALL {
            let first = assign(assignor, &before, &known, &BTreeMap::new());
            let second = assign(assignor, &after, &known, &first);
            for (members, assignment) in [(&before, &first), (&after, &second)] {
                prop_assert!(respects_read_limits(members, assignment));
                let given: Vec<_> = assignment.values().flatten().copied().collect();
                let unique: Partitions = given.iter().copied().collect();
                prop_assert_eq!(given.len(), unique.len(), "each partition once at most");
                let left = all_partitions(&counts);
                for partition in left.difference(&unique) {
                    let could = |(id, member): (&Arc<str>, &Subscriber)| {
                        member.topics.contains(&partition.topic) && assignment[id].len() < member.reads_max
                    };
                    prop_assert!(!members.iter().any(could), "{partition} is unassigned");
                }
            }
        }
    }

    /// If the assignment were not stable, a group would rebalance forever.
    #[test]
    fn assignment_at_read_limits_is_stable(
        counts in any_partition_counts(), count in 1..8usize, reads in proptest::collection::vec(1..20usize, 8)
    ) {
        let known = topics(&counts);
        let mut alike = members(count, &TOPIC_NAMES);
        alike.values_mut().zip(reads).for_each(|(member, reads_max)| member.reads_max = reads_max);
        for assignor in Assignor::ALL {
            let first = assign(assignor, &alike, &known, &BTreeMap::new());
            prop_assert_eq!(&assign(assignor, &alike, &known, &first), &first);
        }
    }

    #[test]
    fn with_equal_subscriptions_loads_differ_by_one_at_most(counts in any_partition_counts(), count in 1..12usize) {
        let known = topics(&counts);
        let alike = members(count, &TOPIC_NAMES);
        for assignor in [Assignor::RoundRobin, Assignor::Sticky] {
            prop_assert!(is_balanced(&assign(assignor, &alike, &known, &BTreeMap::new())));
        }
        let ranges = assign(Assignor::Range, &alike, &known, &BTreeMap::new());
        prop_assert!(is_balanced_in_each_topic(&counts, &ranges));
    }

    #[test]
    fn sticky_assignor_balances_each_topic(counts in any_partition_counts(), rounds in any_generations()) {
        let known = topics(&counts);
        // An assignment from an older broker can have a whole topic at one member.
        let whole = counts.iter().enumerate().map(|(number, it)| (format!("m{number:02}").into(), all_partitions(&[*it])));
        let mut assignment: Assignment = whole.collect();
        for round in rounds {
            let there: Members = round
                .iter()
                .map(|number| subscriber(&format!("m{number:02}"), &TOPIC_NAMES, None))
                .collect();
            assignment = assign(Assignor::Sticky, &there, &known, &assignment);
            prop_assert!(is_balanced(&assignment) && is_balanced_in_each_topic(&counts, &assignment));
        }
    }

    /// With several topics, their balance can need further moves. An exhaustive search checks those.
    #[test]
    fn sticky_assignor_moves_the_minimum(count in 1u32..80, rounds in any_generations()) {
        let counts = [("a", count)];
        let known = topics(&counts);
        let count = all_partitions(&counts).len();
        let mut before = Assignment::new();
        for round in rounds {
            let there: Members = round
                .iter()
                .map(|number| subscriber(&format!("m{number:02}"), &TOPIC_NAMES, None))
                .collect();
            let after = assign(Assignor::Sticky, &there, &known, &before);
            prop_assert!(is_balanced(&after));
            prop_assert_eq!(count_moved(&before, &after), least_moves(&before, &there, count));
            before = after;
        }
    }

    #[test]
    fn sticky_assignor_balances_mixed_subscriptions(
        counts in any_partition_counts(), before in any_members(), after in any_members()
    ) {
        let known = topics(&counts);
        let first = assign(Assignor::Sticky, &before, &known, &BTreeMap::new());
        let second = assign(Assignor::Sticky, &after, &known, &first);
        for (members, assignment) in [(&before, &first), (&after, &second)] {
            for (rich, has) in assignment {
                for (poor, other) in assignment {
                    let could_move = has.iter().any(|each| members[poor].topics.contains(&each.topic));
                    prop_assert!(!could_move || has.len() <= other.len() + 1, "{rich} has more than {poor}");
                }
            }
        }
        let again = assign(Assignor::Sticky, &after, &known, &second);
        prop_assert_eq!(again, second, "a balanced assignment is stable");
    }
}
