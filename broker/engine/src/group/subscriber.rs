//! The input of assignors.

use std::collections::BTreeSet;
use std::sync::Arc;

use quire_protocol::TopicId;

/// A member, as input for an assignor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subscriber {
    /// The sort key: the instance id if there is one, so that a restarted static member keeps its position.
    pub order: Arc<str>,
    /// The member's rack, if it has one.
    pub rack: Option<Arc<str>>,
    /// The topics that it subscribes to. Topics that do not exist have no partitions.
    pub topics: BTreeSet<TopicId>,
    /// The read limit: how many partitions of one broker it can read at once.
    pub reads_max: usize,
}

/// Members in the order in which partitions are assigned to them.
pub(super) type Members<'a> = [(&'a Arc<str>, &'a Subscriber)];

pub(super) fn subscribed_topics(members: &Members<'_>) -> BTreeSet<TopicId> {
    members.iter().flat_map(|(_, subscriber)| subscriber.topics.iter().copied()).collect()
}
