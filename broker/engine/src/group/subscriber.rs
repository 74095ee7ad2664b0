//! The input of assignors.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quire_protocol::{CollectBTree, TopicId};

/// A member, as input for an assignor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subscriber {
    /// The sort key: the instance id if there is one, so that a restarted static member keeps its position.
    pub order: Arc<str>,
    /// The member's rack, if it has one.
    pub rack: Option<Arc<str>>,
    /// The topics that it subscribes to. Topics that do not exist have no partitions.
    /// Members that share the allocation are processed together.
    pub topics: Arc<BTreeSet<TopicId>>,
    /// The read limit: how many partitions of one broker it can read at once.
    pub reads_max: usize,
}

/// Members in the order in which partitions are assigned to them.
pub(super) type Members<'a> = [(&'a Arc<str>, &'a Subscriber)];

/// The subscriptions without repetition. Members with the same topics form a *class*, and topics with the same subscribers a *pool*.
/// Most groups have one of each.
#[derive(Default)]
pub(super) struct SubscriptionGraph {
    /// The members of each class, ascending.
    pub(super) classes: Vec<Vec<usize>>,
    pub(super) class_of: Vec<usize>,
    /// The classes that subscribe to each pool, ascending.
    pub(super) pools: Vec<Vec<usize>>,
    /// The pool of each subscribed topic.
    pub(super) topics: BTreeMap<TopicId, usize>,
}

impl SubscriptionGraph {
    pub(super) fn new(members: &Members<'_>) -> SubscriptionGraph {
        let mut graph = SubscriptionGraph::default();
        let (mut by_address, mut by_topics) = (BTreeMap::new(), BTreeMap::new());
        let mut subscribers = BTreeMap::<TopicId, Vec<usize>>::new();
        for (member, (_, Subscriber { topics, .. })) in members.iter().enumerate() {
            let next = graph.classes.len();
            let class = *by_address
                .entry(Arc::as_ptr(topics))
                .or_insert_with(|| *by_topics.entry(topics).or_insert(next));
            if class == next {
                graph.classes.push(Vec::new());
                topics.iter().for_each(|topic| subscribers.entry(*topic).or_default().push(class));
            }
            graph.classes[class].push(member);
            graph.class_of.push(class);
        }
        let mut by_classes = BTreeMap::new();
        let pools = subscribers.into_iter().map(|(topic, classes)| {
            let pool = by_classes.entry(classes).or_insert_with_key(|classes: &Vec<usize>| {
                graph.pools.push(classes.clone());
                graph.pools.len() - 1
            });
            (topic, *pool)
        });
        graph.topics = pools.collect_map();
        graph
    }

    /// Returns the members that subscribe to each pool, ascending.
    pub(super) fn subscribers(&self) -> Vec<Vec<usize>> {
        let of_pool = |classes: &Vec<usize>| {
            let mut members = Vec::from_iter(classes.iter().flat_map(|class| &self.classes[*class]).copied());
            members.sort();
            members
        };
        self.pools.iter().map(of_pool).collect()
    }
}
