//! Decides where a group starts in a partition without a committed offset.
//!
//! Kafka's clients apply `auto.offset.reset` there, and its default, `latest`, skips every record that arrived while no member was
//! reading. The coordinator cannot see that setting. So it stores a start only where `earliest` and `latest` agree:
//!
//! - The partition is empty when a member gets it.
//! - The partition is created while a member runs, and that member subscribes to it.
//!
//! A group that has committed anything gets the start as a committed offset. Any other group may be one that never commits, and such a
//! group must not get a backlog at each restart. It gets a [`Start::First`], which only its members see:
//!
//! ```text
//!                        the group's first commit
//!  Start::First ───────────────────────────────────────────► a committed offset
//!       │ a member had the partition while it had records,
//!       ▼ and the group has committed nothing
//!  Start::Unknown ◄── the partition had records at its assignment
//! ```

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use quire_protocol::{CollectBTree, Offset, PartitionIndex, Timestamp, TopicId, TopicPartition};

use super::classic::subscription::topic_names;
use super::log_report::LogBounds;
use super::records::{CommittedOffset, LossCause, MemberKind, Phase, Record, Start, StartReader};
use super::request::Fetcher;
use super::state::{Group, RECORD_OVERHEAD_BYTES};
use super::{AddedPartitions, GroupUpdate, Groups, Partitions};

/// A member that commits at all does so within this time of a record's arrival. Kafka's clients commit every 5 s by default.
const COMMIT_DELAY_MAX: Duration = Duration::from_secs(15);
/// The most starts that one update turns into commits, so that its records fit into one append. The others stay valid as they are.
const SETTLED_STARTS_MAX: usize = 4096;
/// A topic that is older than this when a member adds it to its subscription was not found by a refresh of the member's metadata.
const DISCOVERY_TIME_MAX: Duration = Duration::from_secs(60 * 60);
/// A client finds a new topic that matches its pattern within this time. Kafka's clients refresh their metadata every 5 minutes.
const PATTERN_REFRESH_TIME_MAX: Duration = Duration::from_secs(10 * 60);

/// How a member has stopped reading a partition.
#[derive(Debug, Clone, Copy)]
pub(super) enum Departure {
    /// The member leaves. If it commits at all, it has done so.
    Leave,
    /// The member may have crashed a whole session ago.
    Silent,
    /// A new process has replaced this static member, which was last heard from so long ago.
    Replaced(Duration),
}

/// The partitions that a member has got, with the group's positions there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AssignedPositions {
    /// The member's session timeout.
    pub session: Duration,
    pub partitions: Vec<(TopicPartition, StoredPosition)>,
}

/// A group's stored position in one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoredPosition {
    /// The group has this committed offset.
    Committed(Offset),
    /// The group has no committed offset, and this start.
    Start(Start),
    /// The group has neither.
    Missing,
}

impl Start {
    /// Returns whether a member has fetched this start since it got the partition.
    pub fn has_reader(&self) -> bool {
        matches!(self, Start::First { reader: Some(_), .. } | Start::Unknown { has_reader: true, .. })
    }
}

impl Groups {
    /// Returns those of the `wanted` partitions that the sender of an offset fetch has as a member. A native fetch has no `fetcher`.
    pub fn assigned_positions(
        &self,
        group: &str,
        fetcher: Option<&Fetcher>,
        wanted: &[TopicPartition],
    ) -> Option<AssignedPositions> {
        let state = self.group(group).filter(|state| !state.is_share())?;
        let members = match fetcher {
            Some(fetcher) => state.members_matching(fetcher).collect_set(),
            None => wanted.iter().filter_map(|id| state.native().owners.get(id)).collect_set(),
        };
        let session = members.iter().filter_map(|member| state.session_of(member)).max()?;

        let assigned = members.iter().flat_map(|member| state.assigned_partitions(member, &self.topics));
        let assigned: Partitions = assigned.collect_set();
        let partitions = wanted.iter().filter(|id| assigned.contains(id));
        let partitions = partitions.filter_map(|id| Some((*id, state.stored_position(id)?))).collect();
        Some(AssignedPositions { session, partitions })
    }

    /// Returns whether a group has committed an offset, or has a member that always does.
    pub fn is_committing(&self, group: &str) -> bool {
        self.group(group).is_some_and(Group::is_committing)
    }
}

impl Group {
    /// A native member commits its start before it reads.
    pub(super) fn is_committing(&self) -> bool {
        let mut members = self.native().members.iter();
        self.own_positions > 0
            || !self.pending.is_empty()
            || members
                .any(|(id, member)| member.kind == MemberKind::Native && !self.classic().contains_key(id))
    }

    /// Returns the stored starts of these partitions, if a member fetches them. Other clients must not take a start for a commit.
    pub(super) fn starts_for(
        &self,
        fetcher: &Fetcher,
        wanted: &[TopicPartition],
    ) -> Vec<(TopicPartition, CommittedOffset)> {
        if self.starts.is_empty() || self.members_matching(fetcher).next().is_none() {
            return Vec::new();
        }
        let starts = wanted.iter().filter(|id| !self.offsets.contains_key(id)).filter_map(|id| {
            match self.stored_position(id)? {
                StoredPosition::Start(Start::First { offset, .. }) => {
                    Some((*id, CommittedOffset::at(offset, Timestamp::NONE)))
                }
                _ => None,
            }
        });
        starts.collect()
    }

    /// Returns `None` while the position is about to change, and for a negative offset, whose meaning the client has chosen.
    fn stored_position(&self, partition: &TopicPartition) -> Option<StoredPosition> {
        if self.pending.has_partition(*partition) {
            return None;
        }
        match (self.offsets.get(partition), self.starts.get(partition)) {
            // A hold commits the starts of any group, because it moves members by their offsets.
            (Some(committed), _) if committed.is_start && self.hold.is_none() && !self.is_committing() => {
                let start =
                    Start::First { offset: committed.offset, read_until: Timestamp::NONE, reader: None };
                Some(StoredPosition::Start(start))
            }
            (Some(committed), _) => committed.position().map(StoredPosition::Committed),
            // A live reset has deleted the offset, so that the member's own setting applies.
            (None, _) if self.hold.as_ref().is_some_and(|hold| hold.moves(partition)) => None,
            (None, Some(start)) => Some(StoredPosition::Start(*start)),
            (None, None) => Some(StoredPosition::Missing),
        }
    }

    pub(super) fn has_start_in(&self, topic: TopicId) -> bool {
        let at = |index| TopicPartition { topic, partition: PartitionIndex(index) };
        self.starts.range(at(0)..=at(u32::MAX)).next().is_some()
    }

    /// Returns whether a member ran at this time, and may not have refreshed its metadata since.
    fn may_have_missed(&self, created_at: Timestamp, empty_since: Option<Timestamp>, now: Timestamp) -> bool {
        let Some(record) = &self.record else { return false };
        let last_ran_at = empty_since.unwrap_or(now);
        if created_at <= record.created_at.max(earlier_by(last_ran_at, PATTERN_REFRESH_TIME_MAX)) {
            return false;
        }

        let classic = self.classic().values().map(|member| member.running_since);
        let mut starts = classic.chain(self.native().members.values().map(|member| member.running_since));
        match empty_since {
            Some(empty_since) => created_at <= empty_since,
            None => starts.any(|since| since.is_some_and(|since| since < created_at)),
        }
    }

    fn session_of(&self, member: &str) -> Option<Duration> {
        let classic = self.classic().get(member).map(|member| member.session);
        classic.or_else(|| Some(self.native().members.get(member)?.session))
    }

    /// Classic members give up their partitions at each rebalance, as far as the coordinator can see.
    fn is_being_read(&self, partition: &TopicPartition) -> bool {
        match self.classic_protocol() {
            Some(protocol) => self.is_classic() && protocol.phase == Phase::Stable,
            None => self.native().owners.contains_key(partition),
        }
    }
}

impl GroupUpdate<'_> {
    /// Starts the partitions that were added to the group's topics, and those of new topics that it subscribes to by name. A member
    /// would otherwise skip the records that arrive before it has looked up the new partition's end.
    pub(super) fn start_added_partitions(&mut self, added: &AddedPartitions) {
        if added.is_empty() {
            return;
        }
        let state = self.state();
        let topics = &self.groups.topics;
        let Some(created_at) = state.record.as_ref().map(|record| record.created_at) else { return };

        let started = state.starts.iter().filter(|(_, start)| matches!(start, Start::First { .. }));
        let read: BTreeSet<TopicId> = (topics.ids(&state.subscribed_names()))
            .chain(state.committed_topics())
            .chain(state.shares.keys().chain(started.map(|(id, _)| id)).map(|id| id.topic))
            .collect_set();
        let grown = read.into_iter().filter_map(|topic| Some((topic, added.get(&topic)?)));
        let new = grown.filter(|(_, added)| created_at <= added.at).flat_map(|(topic, added)| {
            let indexes = added.partitions.clone();
            indexes.map(move |index| TopicPartition { topic, partition: PartitionIndex(index) })
        });
        let new = Vec::from_iter(new.filter(|id| topics.has_partition(*id)));
        self.start_new_partitions(new);
        self.start_successors(added);
    }

    /// Starts the new topics that replace a deleted topic of the group. The start is no commit, because Kafka's tools expect none there.
    fn start_successors(&mut self, added: &AddedPartitions) {
        let state = self.state();
        let topics = &self.groups.topics;
        let successors = state.committed_topics().filter_map(|id| topics.topic(topics.successor_of(id)?));
        let created =
            successors.filter(|topic| added.get(&topic.id).is_some_and(|it| it.partitions.start == 0));
        let partitions = created.flat_map(|topic| topic.partitions());
        let is_missing =
            |id: &TopicPartition| !state.offsets.contains_key(id) && !state.starts.contains_key(id);
        for partition in Vec::from_iter(partitions.filter(is_missing)) {
            self.put_start(
                partition,
                Start::First { offset: Offset::ZERO, read_until: Timestamp::NONE, reader: None },
            );
        }
    }

    /// Returns the topics that a member's new record adds to its subscription, and that were created while the member ran. A pattern
    /// matches a topic only after its creation, so [`Self::start_added_partitions`] finds no subscriber for it. If the member
    /// has restarted before its pattern matched, the topic was created while its predecessor ran.
    pub(super) fn topics_created_for(&self, record: &Record) -> Vec<TopicId> {
        let state = self.state();
        let (since, names, known): (_, Vec<&str>, BTreeSet<&str>) = match record {
            Record::Member { member, value: Some(after), .. } if after.kind != MemberKind::Share => {
                let before = state.native().members.get(member).map(|before| &before.topics);
                if before == Some(&after.topics) {
                    return Vec::new();
                }
                let known = before.into_iter().flat_map(|names| names.iter().map(Arc::as_ref));
                (after.running_since, after.topics.iter().map(Arc::as_ref).collect(), known.collect_set())
            }
            Record::Classic { member, value: Some(after), .. } => {
                let [before, after_metadata] = [state.classic().get(member), Some(after)].map(|member| {
                    member.and_then(|member| member.protocols.first()).map(|first| &first.metadata)
                });
                if before == after_metadata {
                    return Vec::new();
                }
                let [known, names] = [before, after_metadata]
                    .map(|metadata| metadata.into_iter().flat_map(|metadata| topic_names(metadata)));
                (after.running_since, names.collect(), known.collect_set())
            }
            _ => return Vec::new(),
        };

        let added = names.into_iter().filter(|name| !known.contains(name));
        let added = added.filter_map(|name| self.groups.topics.by_name(name));
        let since = since.map(|since| since.max(earlier_by(self.now, DISCOVERY_TIME_MAX)));
        let created = added.filter(|topic| {
            topic.was_created_empty()
                && (since.is_some_and(|since| since < topic.created_at)
                    || state.may_have_missed(topic.created_at, self.was_empty_since, self.now))
        });
        created.map(|topic| topic.id).collect()
    }

    /// Stores offset 0 as the start of those partitions in which the group has no position.
    pub(super) fn start_new_partitions(&mut self, mut partitions: Vec<TopicPartition>) {
        let state = self.state();
        if state.is_share() {
            return self.init_added_shares(partitions);
        }
        partitions.retain(|id| !state.offsets.contains_key(id) && !state.starts.contains_key(id));

        // This commit does not count as a use of the group.
        let committed_at = state.unused_since().unwrap_or(self.now);
        // Until all brokers can read a start, a backlog at each restart is the smaller harm.
        let is_commit = state.is_committing() || !self.groups.topics.stores_losses();
        for partition in partitions {
            if is_commit {
                self.commit_start(partition, Offset::ZERO, committed_at);
            } else {
                let start = Start::First { offset: Offset::ZERO, read_until: Timestamp::NONE, reader: None };
                self.put_start(partition, start);
            }
        }
    }

    /// Prepares the offset that a member is about to fetch.
    pub(super) fn on_assigned(
        &mut self,
        partition: TopicPartition,
        log: LogBounds,
        session: Duration,
        resumes_at_log_start: bool,
    ) {
        if self.groups.topics.topic(partition.topic).is_none_or(|topic| topic.awaits_offsets) {
            return;
        }
        let start = match self.state().stored_position(&partition) {
            None => return,
            Some(StoredPosition::Committed(offset)) => {
                return self.resume_after_gap(partition, offset, log, resumes_at_log_start);
            }
            Some(StoredPosition::Start(start)) => Some(start),
            Some(StoredPosition::Missing) => None,
        };

        let is_committing = self.state().is_committing();
        let appended_at = log.first_record_age.map(|age| earlier_by(self.now, age));
        let new_reader = StartReader { session, since: self.now };
        let next = match start {
            // The group has had a record and has not committed it, so it is one that never commits.
            Some(Start::First { offset, read_until, reader: None })
                if !is_committing && appended_at.is_some_and(|at| at < read_until) =>
            {
                Start::Unknown { end: offset, skipped_to: offset, has_reader: true }
            }
            Some(Start::First { offset, read_until, reader }) => {
                // A later fetch only shows the program its offsets, and the member may have had the deleted records.
                match (reader, is_committing) {
                    (Some(_), _) => {}
                    (None, true) => self.on_deleted(partition, offset, log),
                    (None, false) => self.defer_deleted(partition, offset..log.start),
                }
                let offset = if resumes_at_log_start { offset.max(log.start) } else { offset };
                Start::First { offset, read_until, reader: Some(reader.unwrap_or(new_reader)) }
            }
            _ if log.start >= log.end => {
                Start::First { offset: log.start, read_until: Timestamp::NONE, reader: Some(new_reader) }
            }
            Some(Start::Unknown { end, skipped_to, .. }) => {
                Start::Unknown { end, skipped_to, has_reader: true }
            }
            None => Start::Unknown { end: log.end, skipped_to: log.end, has_reader: true },
        };

        // The group needs the records from an unknown start on, whatever its members' setting is.
        if let (true, Some(Start::Unknown { skipped_to, has_reader: false, .. })) = (is_committing, start) {
            self.on_deleted(partition, skipped_to, log);
        }
        self.accept_removed_tombstones(partition, log.tombstones_to);
        match next {
            Start::First { offset, .. } if is_committing => {
                self.commit_start(partition, offset, self.now);
                self.remove_start(partition);
            }
            _ => self.put_start(partition, next),
        }

        // A start that a hold has committed is no longer needed in that form.
        let state = self.state();
        if !is_committing && state.starts.contains_key(&partition) && state.offsets.contains_key(&partition) {
            self.add(Record::Offset { group: self.id.clone(), partition, value: None });
        }
    }

    /// Stores that a member has started after these offsets. That is a loss once the group is known to commit.
    pub(super) fn on_skipped(&mut self, partition: TopicPartition, offsets: Range<Offset>) {
        let state = self.state();
        match (state.offsets.get(&partition), state.starts.get(&partition)) {
            // The member's first commit has overtaken the report.
            (Some(committed), _) if committed.offset >= offsets.end => {
                let records = offsets.end.since(offsets.start);
                self.add_loss(partition, LossCause::Start, offsets, records);
            }
            (None, Some(&Start::Unknown { end, skipped_to, has_reader })) if skipped_to < offsets.end => {
                self.put_start(partition, Start::Unknown { end, skipped_to: offsets.end, has_reader });
                if self.state().is_committing() {
                    self.settle_start(partition);
                }
            }
            _ => {}
        }
    }

    /// Ends a member's reading of its partitions.
    pub(super) fn release_starts_of(&mut self, member: &str, departure: Departure) {
        if self.state().starts.is_empty() {
            return;
        }
        for partition in self.state().held_partitions(member, &self.groups.topics) {
            self.release_start(partition, departure);
        }
    }

    /// Ends the reading of the partitions that no member has any more.
    pub(super) fn release_unread_starts(&mut self) {
        let state = self.state();
        let read = state.starts.iter().filter(|(_, start)| start.has_reader()).map(|(id, _)| *id);
        for partition in Vec::from_iter(read.filter(|id| !state.is_being_read(id))) {
            self.release_start(partition, Departure::Silent);
        }
    }

    /// Follows a commit in a partition that had none: the group is now known to commit.
    pub(super) fn settle_starts(&mut self) {
        let state = self.state();
        let unsettled = state.starts.iter().filter(|(id, start)| match start {
            Start::First { .. } => true,
            Start::Unknown { end, skipped_to, .. } => skipped_to > end || state.offsets.contains_key(id),
        });
        for partition in Vec::from_iter(unsettled.map(|(id, _)| *id).take(SETTLED_STARTS_MAX)) {
            self.settle_start(partition);
        }
    }

    pub(super) fn remove_starts_where(&mut self, which: impl Fn(&TopicPartition) -> bool) {
        for partition in Vec::from_iter(self.state().starts.keys().copied().filter(which)) {
            self.remove_start(partition);
        }
    }

    pub(super) fn remove_start(&mut self, partition: TopicPartition) {
        if self.state().starts.contains_key(&partition) {
            self.add(Record::Start { group: self.id.clone(), partition, value: None });
        }
    }

    fn settle_start(&mut self, partition: TopicPartition) {
        let committed = self.state().offsets.get(&partition).map(|committed| committed.offset);
        match self.state().starts[&partition] {
            Start::First { offset, .. } => {
                if committed.is_none() {
                    self.commit_start(partition, offset, self.now);
                }
                // The start is removed below, so the loss is added once.
                if self.state().offsets.contains_key(&partition) {
                    self.add_deferred_deleted(partition, offset);
                }
            }
            Start::Unknown { end, skipped_to, has_reader } => {
                // A reset to a lower offset delivers the skipped records.
                let skipped = end..committed.map_or(skipped_to, |committed| committed.min(skipped_to));
                self.add_loss(partition, LossCause::Start, skipped.clone(), skipped.end.since(end));
                self.put_start(partition, Start::Unknown { end: skipped_to, skipped_to, has_reader });
            }
        }
        if self.state().offsets.contains_key(&partition) {
            self.remove_start(partition);
        }
    }

    fn release_start(&mut self, partition: TopicPartition, departure: Departure) {
        let released = match self.state().starts.get(&partition) {
            Some(&Start::First { offset, read_until, reader: Some(StartReader { session, since }) }) => {
                let committed_until = match departure {
                    Departure::Leave => self.now,
                    Departure::Silent => earlier_by(self.now, session + COMMIT_DELAY_MAX),
                    Departure::Replaced(silence) => earlier_by(self.now, silence + COMMIT_DELAY_MAX),
                };
                // A member that crashes right after its start has had no time to commit even the old records.
                let read_until =
                    if since <= committed_until { read_until.max(committed_until) } else { read_until };
                Start::First { offset, read_until, reader: None }
            }
            Some(&Start::Unknown { end, skipped_to, .. }) => {
                Start::Unknown { end, skipped_to, has_reader: false }
            }
            _ => return,
        };
        self.put_start(partition, released);
    }

    /// Commits a start, as far as the limits allow.
    fn commit_start(&mut self, partition: TopicPartition, offset: Offset, committed_at: Timestamp) {
        let value =
            CommittedOffset::start(offset, committed_at, self.groups.topics.is_copying(partition.topic));
        if self.groups.additions_fit_quota(&self.id, value.stored_bytes())
            && self.state().has_room_for(partition)
        {
            self.add(Record::Offset { group: self.id.clone(), partition, value: Some(value) });
        }
    }

    fn put_start(&mut self, partition: TopicPartition, start: Start) {
        let known = self.state().starts.get(&partition);
        if known != Some(&start)
            && (known.is_some() || self.has_room_for_gap(self.state().starts.len(), RECORD_OVERHEAD_BYTES))
        {
            self.add(Record::Start { group: self.id.clone(), partition, value: Some(start) });
        }
    }
}

pub(super) fn earlier_by(time: Timestamp, duration: Duration) -> Timestamp {
    Timestamp(time.0.saturating_sub(i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)))
}
