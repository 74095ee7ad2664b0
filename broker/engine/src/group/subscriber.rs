//! Members as assignors see them.

use std::collections::BTreeSet;
use std::sync::Arc;

use quire_protocol::TopicId;

/// What an assignor needs to know of a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subscriber {
    /// Determines the order of members: the instance id, if there is one, so that a member that comes back keeps its place.
    pub order: Arc<str>,
    /// Its rack, if it has one.
    pub rack: Option<Arc<str>>,
    /// The topics that it subscribes to. Topics that do not exist have no partitions.
    pub topics: BTreeSet<TopicId>,
    /// Most partitions of one broker that it can read at once.
    pub reads_max: usize,
}

/// Members in the order in which partitions are assigned to them.
pub(super) type Members<'a> = [(&'a Arc<str>, &'a Subscriber)];

/// The topics that at least one member subscribes to.
pub(super) fn subscribed(members: &Members<'_>) -> BTreeSet<TopicId> {
    members.iter().flat_map(|(_, subscriber)| subscriber.topics.iter().copied()).collect()
}
