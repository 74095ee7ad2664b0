//! The in-memory state of one group, built from its records.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use quire_protocol::{CollectBTree, Offset, PartitionIndex, Timestamp, TopicId, TopicPartition, limits};

use super::assignment::{Assignor, Subscriber};
use super::capacity;
use super::classic::subscription::TopicDecoder;
use super::losses::LOSSES_BYTES;
use super::pending::PendingOffsets;
use super::records::{
    ClassicMember, ClassicProtocol, CommittedOffset, CurrentAssignment, Generation, GroupRecord, Hold,
    LastReset, Losses, MemberRecord, PendingOffset, Positions, Protocol, Record, ShareRecord, Start,
};
use super::subscribed::{SubscribedTopics, count_down, count_up};
use super::subscriber::SubscriptionGraph;
use super::topics::{Partitions, TopicChanges, TopicNames, Topics};

type TargetAssignments = BTreeMap<Arc<str>, Partitions>;

static NO_PARTITIONS: Partitions = Partitions::new();
static EMPTY_ASSIGNMENT: CurrentAssignment = CurrentAssignment {
    epoch: Generation::JOIN_EPOCH,
    previous: Generation::JOIN_EPOCH,
    revision: 0,
    assigned: Partitions::new(),
    revoking: Partitions::new(),
    held_since: BTreeMap::new(),
};

static NO_NATIVE_MEMBERS: NativeMembers = NativeMembers {
    members: BTreeMap::new(),
    targets: BTreeMap::new(),
    currents: BTreeMap::new(),
    owners: BTreeMap::new(),
    held: 0,
    progress: BTreeMap::new(),
    subscribed: SubscribedTopics::new(),
    reads_max: Unlogged(BTreeMap::new()),
    with_own_offsets: Unlogged(BTreeSet::new()),
    with_confirmed_assignment: Unlogged(BTreeSet::new()),
};
static NO_CLASSIC_MEMBERS: ClassicMembers = ClassicMembers::new();

pub(super) static EMPTY_GROUP: Group = Group {
    record: None,
    kind: GroupKind::Empty,
    instances: BTreeMap::new(),
    offsets: BTreeMap::new(),
    pending: PendingOffsets::new(),
    shares: BTreeMap::new(),
    hold: None,
    last_reset: None,
    starts: BTreeMap::new(),
    losses: BTreeMap::new(),
    commits: BTreeMap::new(),
    own_positions: 0,
    bytes: 0,
};

/// The estimated memory of a record without its strings and partitions: key, map entries and counters.
pub(super) const RECORD_OVERHEAD_BYTES: usize = 96;
/// The estimated memory of one partition in a set.
const PARTITION_BYTES: usize = 24;

/// One group's state. A compacted log may hold its records in any order, so no field may depend on another.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Group {
    pub(super) record: Option<GroupRecord>,
    pub(super) kind: GroupKind,
    /// The member id for each instance id.
    pub(super) instances: BTreeMap<Arc<str>, Arc<str>>,
    pub(super) offsets: BTreeMap<TopicPartition, CommittedOffset>,
    pub(super) pending: PendingOffsets,
    pub(super) shares: BTreeMap<TopicPartition, ShareRecord>,
    pub(super) hold: Option<Box<Hold>>,
    pub(super) last_reset: Option<Box<LastReset>>,
    /// A committed offset takes precedence over the start of its partition.
    pub(super) starts: BTreeMap<TopicPartition, Start>,
    pub(super) losses: BTreeMap<TopicPartition, Losses>,
    /// The number of offsets for each commit time.
    commits: BTreeMap<Timestamp, usize>,
    /// The number of offsets that the group or an operator has chosen.
    pub(super) own_positions: usize,
    /// The estimated memory of the whole group.
    pub(super) bytes: usize,
}

/// A group's members, by protocol. A variant has at least one member record of each protocol that it holds.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) enum GroupKind {
    /// Members of either protocol may join.
    #[default]
    Empty,
    Native(NativeMembers),
    Classic(ClassicMembers),
    /// The coordinator assigns, and each classic member has a native member's records too. Other combinations are left by an
    /// interrupted conversion, a second replay or missed tombstones.
    /// [`Groups::on_topics_changed`](super::Groups::on_topics_changed) repairs those before any request is decided.
    Mixed(NativeMembers, ClassicMembers),
}

pub(super) type ClassicMembers = BTreeMap<Arc<str>, ClassicMember>;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct NativeMembers {
    pub(super) members: BTreeMap<Arc<str>, MemberRecord>,
    pub(super) targets: TargetAssignments,
    pub(super) currents: BTreeMap<Arc<str>, CurrentAssignment>,
    /// The member that owns each partition, or is still revoking it.
    pub(super) owners: BTreeMap<TopicPartition, Arc<str>>,
    /// The number of partitions in all current assignments.
    held: usize,
    /// The number of members in each state, so that no heartbeat has to visit the others.
    progress: BTreeMap<MemberProgress, usize>,
    pub(super) subscribed: SubscribedTopics,
    /// Each member's read limit: how many partitions of one broker it can read at once.
    reads_max: Unlogged<BTreeMap<Arc<str>, usize>>,
    /// The members whose programs store their offsets.
    with_own_offsets: Unlogged<BTreeSet<Arc<str>>>,
    /// The members of Kafka's consumer protocol whose assignment need not be repeated while they send their current epoch.
    with_confirmed_assignment: Unlogged<BTreeSet<Arc<str>>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum MemberProgress {
    Reconciling,
    /// The member owns exactly its target, in this epoch.
    AtTarget(Generation),
    Away,
}

/// State that heartbeats carry and the log does not, so comparisons of groups ignore it.
#[derive(Debug, Clone, Default)]
struct Unlogged<T>(T);

impl<T> PartialEq for Unlogged<T> {
    fn eq(&self, _: &Unlogged<T>) -> bool {
        true
    }
}

impl<T> Eq for Unlogged<T> {}

impl MemberProgress {
    fn is_settled_in(self, generation: Generation) -> bool {
        self == MemberProgress::Away || self == MemberProgress::AtTarget(generation)
    }
}

impl NativeMembers {
    /// Returns `None` if there is no such member.
    fn progress_of(&self, member: &str) -> Option<MemberProgress> {
        let current = self.currents.get(member).unwrap_or(&EMPTY_ASSIGNMENT);
        let target = self.targets.get(member).unwrap_or(&NO_PARTITIONS);
        self.members.contains_key(member).then(|| match current.epoch {
            Generation::STATIC_LEAVE_EPOCH => MemberProgress::Away,
            epoch if current.revoking.is_empty() && current.assigned == *target => {
                MemberProgress::AtTarget(epoch)
            }
            _ => MemberProgress::Reconciling,
        })
    }
}

impl GroupKind {
    /// Changes the records of one native member.
    fn update_native(&mut self, member: &str, change: impl FnOnce(&mut NativeMembers)) {
        self.update(|native, _| {
            if let Some(before) = native.progress_of(member) {
                count_down(&mut native.progress, before);
            }
            change(native);
            if let Some(after) = native.progress_of(member) {
                count_up(&mut native.progress, after);
            }
        });
    }

    /// Changes the members, and selects the variant for those that remain.
    fn update(&mut self, change: impl FnOnce(&mut NativeMembers, &mut ClassicMembers)) {
        let (mut native, mut classic) = match std::mem::take(self) {
            GroupKind::Empty => Default::default(),
            GroupKind::Native(native) => (native, ClassicMembers::new()),
            GroupKind::Classic(classic) => (NativeMembers::default(), classic),
            GroupKind::Mixed(native, classic) => (native, classic),
        };
        change(&mut native, &mut classic);
        let has_native =
            !(native.members.is_empty() && native.targets.is_empty() && native.currents.is_empty());
        *self = match (has_native, !classic.is_empty()) {
            (false, false) => GroupKind::Empty,
            (true, false) => GroupKind::Native(native),
            (false, true) => GroupKind::Classic(classic),
            (true, true) => GroupKind::Mixed(native, classic),
        };
    }
}

impl Group {
    /// Returns the native members; none for a group of another kind.
    pub(super) fn native(&self) -> &NativeMembers {
        match &self.kind {
            GroupKind::Native(native) | GroupKind::Mixed(native, _) => native,
            GroupKind::Empty | GroupKind::Classic(_) => &NO_NATIVE_MEMBERS,
        }
    }

    /// Returns the classic members; none for a group of another kind.
    pub(super) fn classic(&self) -> &ClassicMembers {
        match &self.kind {
            GroupKind::Classic(classic) | GroupKind::Mixed(_, classic) => classic,
            GroupKind::Empty | GroupKind::Native(_) => &NO_CLASSIC_MEMBERS,
        }
    }

    pub(super) fn apply(&mut self, record: &Record, topics: &Topics) {
        self.bytes -= self.stored_bytes(record);
        match record {
            Record::Group { value, .. } => self.record = value.clone(),
            Record::Member { member, value, .. } => self.apply_member(member, value.as_ref(), topics),
            Record::Target { member, value, .. } => {
                self.kind.update_native(member, |native| {
                    insert_or_remove(&mut native.targets, member, value.as_ref())
                });
            }
            Record::Current { member, value, .. } => self.apply_assignment(member, value.as_ref()),
            Record::Classic { member, value, .. } => self.apply_classic_member(member, value.as_ref()),
            Record::Offset { partition, value, .. } => self.apply_offset(partition, value.as_ref()),
            Record::Share { partition, value, .. } => {
                insert_or_remove(&mut self.shares, partition, value.as_ref())
            }
            Record::Pending { partition, producer, value, .. } => {
                self.pending.apply(*partition, *producer, value.as_ref())
            }
            Record::Hold { value, .. } => self.hold.clone_from(value),
            Record::LastReset { value, .. } => self.last_reset.clone_from(value),
            Record::Start { partition, value, .. } => {
                insert_or_remove(&mut self.starts, partition, value.as_ref())
            }
            Record::Losses { partition, value, .. } => {
                insert_or_remove(&mut self.losses, partition, value.as_ref())
            }
        }
        self.bytes += self.stored_bytes(record);
    }

    /// Returns the memory of the value that is currently stored for a record's key.
    fn stored_bytes(&self, record: &Record) -> usize {
        let partitions = |count: usize| RECORD_OVERHEAD_BYTES + count * PARTITION_BYTES;
        let bytes = match record {
            Record::Group { .. } => self.record.as_ref().map(|_| RECORD_OVERHEAD_BYTES),
            Record::Member { member, .. } => {
                self.native().members.get(member).map(MemberRecord::stored_bytes)
            }
            Record::Target { member, .. } => {
                self.native().targets.get(member).map(|target| partitions(target.len()))
            }
            Record::Current { member, .. } => {
                self.native().currents.get(member).map(CurrentAssignment::stored_bytes)
            }
            Record::Classic { member, .. } => self.classic().get(member).map(ClassicMember::stored_bytes),
            Record::Offset { partition, .. } => {
                self.offsets.get(partition).map(CommittedOffset::stored_bytes)
            }
            Record::Share { partition, .. } => self.shares.get(partition).map(ShareRecord::stored_bytes),
            Record::Pending { partition, producer, .. } => {
                self.pending.get(*partition, *producer).map(PendingOffset::stored_bytes)
            }
            Record::Hold { .. } => self.hold.as_ref().map(|hold| {
                hold.reset.as_ref().map_or(RECORD_OVERHEAD_BYTES, |reset| positions_bytes(&reset.positions))
            }),
            Record::LastReset { .. } => {
                self.last_reset.as_ref().map(|reset| positions_bytes(&reset.previous))
            }
            Record::Start { partition, .. } => self.starts.get(partition).map(|_| RECORD_OVERHEAD_BYTES),
            Record::Losses { partition, .. } => self.losses.get(partition).map(|_| LOSSES_BYTES),
        };
        bytes.unwrap_or(0)
    }

    fn apply_member(&mut self, member: &Arc<str>, value: Option<&MemberRecord>, topics: &Topics) {
        let before = self.native().members.get(member).and_then(|before| before.instance.clone());
        self.kind.update_native(member, |native| {
            let replaced = match value {
                Some(value) => {
                    let topics = native.subscribed.add(&value.topics, topics);
                    native.members.insert(member.clone(), MemberRecord { topics, ..value.clone() })
                }
                None => {
                    native.reads_max.0.remove(member);
                    native.with_own_offsets.0.remove(member);
                    native.with_confirmed_assignment.0.remove(member);
                    native.members.remove(member)
                }
            };
            if let Some(replaced) = replaced {
                native.subscribed.remove(&replaced.topics);
            }
        });
        self.update_instance_id(member, before, value.and_then(|value| value.instance.clone()));
    }

    fn apply_classic_member(&mut self, member: &Arc<str>, value: Option<&ClassicMember>) {
        let before = self.classic().get(member).and_then(|before| before.instance.clone());
        self.kind.update(|_, classic| insert_or_remove(classic, member, value));
        self.update_instance_id(member, before, value.and_then(|value| value.instance.clone()));
    }

    /// Updates the index after a change of one record. A member of a mixed group has its instance id in two records.
    fn update_instance_id(&mut self, member: &Arc<str>, before: Option<Arc<str>>, after: Option<Arc<str>>) {
        let is_kept = self.native().members.get(member).is_some_and(|record| record.instance == before)
            || self.classic().get(member).is_some_and(|record| record.instance == before);
        if let Some(instance) = before.filter(|_| !is_kept)
            && self.instances.get(&instance) == Some(member)
        {
            self.instances.remove(&instance);
        }
        if let Some(instance) = after {
            self.instances.insert(instance, member.clone());
        }
    }

    fn apply_assignment(&mut self, member: &Arc<str>, value: Option<&CurrentAssignment>) {
        self.kind.update_native(member, |NativeMembers { currents, owners, held, .. }| {
            for partition in currents.get(member).into_iter().flat_map(CurrentAssignment::held_partitions) {
                *held -= 1;
                if owners.get(partition) == Some(member) {
                    owners.remove(partition);
                }
            }
            for partition in value.into_iter().flat_map(CurrentAssignment::held_partitions) {
                *held += 1;
                owners.insert(*partition, member.clone());
            }
            insert_or_remove(currents, member, value);
        });
    }

    fn apply_offset(&mut self, partition: &TopicPartition, value: Option<&CommittedOffset>) {
        if let Some(before) = self.offsets.get(partition) {
            count_down(&mut self.commits, before.committed_at);
            self.own_positions -= usize::from(before.is_own_position());
        }
        if let Some(value) = value {
            count_up(&mut self.commits, value.committed_at);
            self.own_positions += usize::from(value.is_own_position());
        }
        insert_or_remove(&mut self.offsets, partition, value);
    }

    /// Returns when the last member left or the last offset was committed, whichever is later. `None` if the
    /// group has members, pending offsets, share states or a hold, or does not exist.
    pub(super) fn unused_since(&self) -> Option<Timestamp> {
        if self.member_count() > 0
            || !self.pending.is_empty()
            || !self.shares.is_empty()
            || self.hold.is_some()
            || self.has_no_records()
        {
            return None;
        }
        let empty_since = self.record.as_ref().and_then(|record| record.empty_since);
        let committed_at = self.commits.last_key_value().map(|(at, _)| *at);
        Some(empty_since.max(committed_at).unwrap_or(Timestamp::NONE))
    }

    /// Returns the user whose quota the group counts against.
    pub(super) fn owner(&self) -> Option<&Arc<str>> {
        self.record.as_ref()?.owner.as_ref()
    }

    /// Returns the number of members. The classic members of a mixed group are among its native ones.
    pub(super) fn member_count(&self) -> usize {
        self.native().members.len().max(self.classic().len())
    }

    /// Returns whether the group has members, and they assign the partitions themselves.
    pub(super) fn is_classic(&self) -> bool {
        self.classic_protocol().is_some() && !self.classic().is_empty()
    }

    pub(super) fn is_share(&self) -> bool {
        self.record.as_ref().is_some_and(|record| record.protocol == Protocol::Share)
    }

    /// Returns the generation that a classic member must send: in a mixed group, its member epoch.
    pub(super) fn classic_generation(&self, member: &str) -> Generation {
        if self.is_classic() { self.generation() } else { self.current_assignment(member).epoch }
    }

    /// Returns the classic protocol's state if the group record is a classic one.
    pub(super) fn classic_protocol(&self) -> Option<&ClassicProtocol> {
        match &self.record.as_ref()?.protocol {
            Protocol::Classic(protocol) => Some(protocol),
            Protocol::Native | Protocol::Share => None,
        }
    }

    /// Returns the topics with committed offsets, without visiting every partition.
    pub(super) fn committed_topics(&self) -> impl Iterator<Item = TopicId> {
        let next = |after: Bound<TopicPartition>| {
            let (id, _) = self.offsets.range((after, Bound::Unbounded)).next()?;
            Some(id.topic)
        };
        let last = |topic| TopicPartition { topic, partition: PartitionIndex(u32::MAX) };
        std::iter::successors(next(Bound::Unbounded), move |topic| next(Bound::Excluded(last(*topic))))
    }

    pub(super) fn topic_offsets(
        &self,
        topic: TopicId,
    ) -> impl Iterator<Item = (&TopicPartition, &CommittedOffset)> {
        let at = |index| TopicPartition { topic, partition: PartitionIndex(index) };
        self.offsets.range(at(0)..=at(u32::MAX))
    }

    pub(super) fn has_no_records(&self) -> bool {
        self.record.is_none()
            && self.kind == GroupKind::Empty
            && self.offsets.is_empty()
            && self.pending.is_empty()
            && self.shares.is_empty()
            && self.hold.is_none()
            && self.last_reset.is_none()
            && self.starts.is_empty()
            && self.losses.is_empty()
    }

    /// Returns whether the group may have an offset for this partition. Each pending offset reserves room for a committed one.
    pub(super) fn has_room_for(&self, partition: TopicPartition) -> bool {
        self.offsets.len() + self.pending.len() + self.shares.len() < limits::GROUP_OFFSETS_MAX
            || self.shares.contains_key(&partition)
            || self.offsets.contains_key(&partition)
            || self.pending.has_partition(partition)
    }

    pub(super) fn generation(&self) -> Generation {
        self.record.as_ref().map_or(Generation::JOIN_EPOCH, |record| record.generation)
    }

    pub(super) fn target_assignment(&self, member: &str) -> &Partitions {
        self.native().targets.get(member).unwrap_or(&NO_PARTITIONS)
    }

    pub(super) fn current_assignment(&self, member: &str) -> &CurrentAssignment {
        self.native().currents.get(member).unwrap_or(&EMPTY_ASSIGNMENT)
    }

    /// Returns whether a member has reached its target assignment, or is static and has left temporarily.
    pub(super) fn has_reached_target(&self, member: &str) -> bool {
        self.is_stable()
            || self.native().progress_of(member).is_some_and(|it| it.is_settled_in(self.generation()))
    }

    /// Returns whether every native member has reached its target.
    pub(super) fn is_stable(&self) -> bool {
        self.is_share()
            || self.native().progress.keys().all(|progress| progress.is_settled_in(self.generation()))
    }

    /// Returns the assignor that most members prefer: the first in a tie, the default if none prefers one.
    pub(super) fn preferred_assignor(&self) -> Assignor {
        let votes = |assignor: Assignor| {
            self.native().members.values().filter(|member| member.assignor == Some(assignor)).count()
        };
        let first_of_most = Assignor::ALL.into_iter().rev().max_by_key(|assignor| votes(*assignor));
        first_of_most.filter(|assignor| votes(*assignor) > 0).unwrap_or_default()
    }

    /// Returns a member's read limit. Until its first heartbeat at this coordinator, the limit is assumed to
    /// cover its target: otherwise the member would lose partitions only to get them back.
    fn read_limit(&self, member: &str) -> usize {
        if self.classic().contains_key(member) {
            return limits::GROUP_PARTITIONS_MAX;
        }
        let assumed = || limits::GROUP_MEMBER_READS_DEFAULT.max(self.target_assignment(member).len());
        self.native().reads_max.0.get(member).copied().unwrap_or_else(assumed)
    }

    pub(super) fn has_own_offsets(&self, member: &str) -> bool {
        self.native().with_own_offsets.0.contains(member)
    }

    pub(super) fn mark_own_offsets(&mut self, member: &Arc<str>) {
        if let GroupKind::Native(native) | GroupKind::Mixed(native, _) = &mut self.kind {
            native.with_own_offsets.0.insert(member.clone());
        }
    }

    pub(super) fn has_confirmed_assignment(&self, member: &str) -> bool {
        self.native().with_confirmed_assignment.0.contains(member)
    }

    pub(super) fn set_confirmed_assignment(&mut self, member: &Arc<str>, is_confirmed: bool) {
        if let GroupKind::Native(native) | GroupKind::Mixed(native, _) = &mut self.kind {
            let members = &mut native.with_confirmed_assignment.0;
            if is_confirmed {
                members.insert(member.clone());
            } else {
                members.remove(member);
            }
        }
    }

    /// Returns whether the limit has changed, and the member's target may be at the old or the new one.
    pub(super) fn set_read_limit(&mut self, member: &Arc<str>, given: usize) -> bool {
        let before = self.read_limit(member);
        if let GroupKind::Native(native) | GroupKind::Mixed(native, _) = &mut self.kind {
            native.reads_max.0.insert(member.clone(), given);
        }
        before != given && self.target_assignment(member).len() >= before.min(given)
    }

    pub(super) fn resolve_subscriptions(&mut self, topics: &Topics) {
        self.kind.update(|native, _| native.subscribed.resolve(topics));
    }

    /// Returns the members as input for an assignor.
    pub(super) fn subscribers(&self) -> BTreeMap<Arc<str>, Subscriber> {
        let ids = self.native().subscribed.iter().map(|(names, ids)| (Arc::as_ptr(names), ids)).collect_map();
        let subscriber = |(id, member): (&Arc<str>, &MemberRecord)| {
            let order = member.instance.as_ref().unwrap_or(id).clone();
            let topics = Arc::clone(ids[&Arc::as_ptr(&member.topics)]);
            let reads_max = self.read_limit(id);
            (id.clone(), Subscriber { order, rack: member.rack.clone(), topics, reads_max })
        };
        self.native().members.iter().map(subscriber).collect_map()
    }

    /// Returns the names of the subscribed topics, including those that do not exist.
    pub(super) fn subscribed_names(&self) -> BTreeSet<Arc<str>> {
        let mut subscriptions = self.distinct_subscriptions();
        let mut names = subscriptions.next().map(Arc::unwrap_or_clone).unwrap_or_default();
        subscriptions.for_each(|more| names.extend(more.iter().cloned()));
        names
    }

    fn distinct_subscriptions(&self) -> impl Iterator<Item = TopicNames> {
        let mut decoder = TopicDecoder::default();
        if let Some(protocol) = self.classic_protocol() {
            self.classic().values().for_each(|member| _ = decoder.topics(member, protocol));
        }
        self.native().subscribed.iter().map(|(names, _)| names.clone()).chain(decoder.into_distinct())
    }

    /// Returns whether the group subscribes to a changed topic, or has offsets for one.
    pub(super) fn is_affected_by(&self, changes: &TopicChanges) -> bool {
        let has_offsets = match changes.ids.len() < self.offsets.len() {
            true => changes.ids.iter().any(|id| self.topic_offsets(*id).next().is_some()),
            false => self.offsets.keys().any(|partition| changes.ids.contains(&partition.topic)),
        };
        has_offsets
            || (self.shares.keys().chain(self.starts.keys()).chain(self.losses.keys()))
                .any(|partition| changes.ids.contains(&partition.topic))
            || self.pending.iter().any(|(partition, ..)| changes.ids.contains(&partition.topic))
            || self.distinct_subscriptions().any(|names| !names.is_disjoint(&changes.names))
    }

    pub(super) fn subscribed_partitions(&self, topics: &Topics) -> usize {
        self.native().subscribed.ids().map(|id| topics.partition_count(id)).sum()
    }

    /// Returns the subscribed partitions that are in no member's target.
    pub(super) fn unassigned_partitions(&self, topics: &Topics) -> Partitions {
        let given: usize = self.native().targets.values().map(BTreeSet::len).sum();
        if self.is_share() || self.is_withholding() || given >= self.subscribed_partitions(topics) {
            return Partitions::new();
        }
        let all = self.native().subscribed.ids().filter_map(|id| topics.topic(id));
        let mut left: Partitions = all.flat_map(|topic| topic.partitions()).collect_set();
        self.native().targets.values().flatten().for_each(|partition| _ = left.remove(partition));
        left
    }

    /// Returns whether the targets give each subscribed partition one subscriber, as read limits allow.
    pub(super) fn has_current_targets(&self, topics: &Topics) -> bool {
        // Early releases stored share groups without current targets. A hold leaves some partitions out.
        if self.is_share() || self.is_withholding() {
            return self.member_count() == 0;
        }
        let subscribers = self.subscribers();
        let expected = self.subscribed_partitions(topics);
        let mut given = Partitions::new();
        let mut is_right =
            self.native().targets.keys().all(|member| self.native().members.contains_key(member));
        for (id, member) in &subscribers {
            for partition in self.target_assignment(id) {
                is_right &= topics.has_partition(*partition)
                    && member.topics.contains(&partition.topic)
                    && given.insert(*partition);
            }
        }
        let members: Vec<_> = subscribers.iter().collect();
        let is_complete = given.len() == expected;
        if is_complete
            && members.iter().all(|(id, member)| self.target_assignment(id).len() <= member.reads_max)
        {
            return is_right;
        }
        let graph = SubscriptionGraph::new(&members);
        match is_right && capacity::may_exceed_read_limits(&members, &graph, topics) {
            true => capacity::is_capacity_optimal(&members, &graph, topics, &self.native().targets),
            false => is_right && is_complete,
        }
    }

    /// Returns the previous targets for an assignor. A member whose target exceeds its read limit keeps only
    /// the partitions that it already owns.
    pub(super) fn previous_targets(
        &self,
        subscribers: &BTreeMap<Arc<str>, Subscriber>,
    ) -> Cow<'_, TargetAssignments> {
        let mut kept = Cow::Borrowed(&self.native().targets);
        for (member, subscriber) in subscribers {
            if self.target_assignment(member).len() > subscriber.reads_max {
                let has = self.target_assignment(member) & &self.current_assignment(member).assigned;
                kept.to_mut().insert(member.clone(), has);
            }
        }
        kept
    }

    /// Panics if a partition belongs to several members, or this member is ahead of the group.
    pub(super) fn assert_valid_assignment(&self, member: &str) {
        let (held, owned) = (self.native().held, self.native().owners.len());
        assert!(held == owned, "{held} partitions are held, {owned} have an owner");
        assert!(
            self.current_assignment(member).epoch <= self.generation(),
            "{member} is not ahead of its group"
        );
    }
}

impl MemberRecord {
    /// Returns an estimate of the memory that this value uses, in bytes.
    pub(super) fn stored_bytes(&self) -> usize {
        let texts = [&self.instance, &self.rack, &self.principal].into_iter().flatten();
        let texts = texts.chain([&self.client, &self.host]).map(|text| text.len()).sum::<usize>();
        let pattern = self.pattern.iter().flat_map(|pattern| pattern.named.iter().chain([&pattern.source]));
        let topics =
            self.topics.iter().chain(pattern).map(|name| name.len() + PARTITION_BYTES).sum::<usize>();
        RECORD_OVERHEAD_BYTES + texts + topics
    }
}

impl CurrentAssignment {
    /// Returns an estimate of the memory that this value uses, in bytes.
    pub(super) fn stored_bytes(&self) -> usize {
        RECORD_OVERHEAD_BYTES
            + (self.assigned.len() + self.revoking.len() + self.held_since.len()) * PARTITION_BYTES
    }
}

impl ClassicMember {
    /// Returns an estimate of the memory that this value uses, in bytes.
    pub(super) fn stored_bytes(&self) -> usize {
        let texts = self.instance.iter().chain([&self.client, &self.host, &self.principal]);
        let protocols = self
            .protocols
            .iter()
            .map(|protocol| protocol.name.len() + protocol.metadata.len() + PARTITION_BYTES);
        let assignment = self.assignment.as_ref().map_or(0, |assignment| assignment.len());
        RECORD_OVERHEAD_BYTES
            + texts.map(|text| text.len()).sum::<usize>()
            + protocols.sum::<usize>()
            + assignment
    }
}

impl CommittedOffset {
    /// Returns an estimate of the memory that this value uses, in bytes.
    pub(super) fn stored_bytes(&self) -> usize {
        RECORD_OVERHEAD_BYTES + self.metadata.len()
    }
}

impl PendingOffset {
    /// Returns an estimate of the memory that this value uses, in bytes.
    pub(super) fn stored_bytes(&self) -> usize {
        RECORD_OVERHEAD_BYTES + self.metadata_len()
    }
}

/// Returns an estimate of the memory that a record with these positions uses, in bytes.
pub(super) fn positions_bytes(positions: &Positions) -> usize {
    RECORD_OVERHEAD_BYTES + positions.len() * (PARTITION_BYTES + size_of::<Option<Offset>>())
}

fn insert_or_remove<K: Ord + Clone, V: Clone>(map: &mut BTreeMap<K, V>, key: &K, value: Option<&V>) {
    match value {
        Some(value) => map.insert(key.clone(), value.clone()),
        None => map.remove(key),
    };
}
