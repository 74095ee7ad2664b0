//! A group member whose caller chooses which partition is read, which positions are committed, and when a revoked partition is
//! released. The worker pool is that caller.

use std::collections::{BTreeMap, BTreeSet};
use std::task::{Context, Poll, ready};
use std::time::Instant;

use quire_protocol::{CollectBTree, Offset, TopicPartition};
use tokio::sync::oneshot;

use crate::consumer::{ConsumeError, ConsumerStats, PartitionProgress, PartitionReader, ReadPosition};
use crate::error::Error;

use super::GroupConsumer;
use super::commits::Offsets;
use super::membership::Incarnation;
use super::task::{Command, Event};

/// A change of the member's assignment.
#[derive(Debug)]
pub(crate) enum MemberEvent {
    /// These partitions are read from these positions on.
    Assigned(Vec<(TopicPartition, ReadPosition)>),
    /// The group waits for [`Member::give_up_partition`] of each of these partitions.
    Revoked(BTreeSet<TopicPartition>),
    /// The member was fenced, and others may have these partitions already.
    Lost(BTreeSet<TopicPartition>),
    /// The result of [`Member::may_be_fenced`] may have changed.
    SessionChanged,
    /// The session has ended unconfirmed. The member waits for the coordinator, unless the caller calls [`Member::give_up`].
    SessionLapsed,
    /// The membership has ended.
    Failed(Error),
}

/// A member that commits only the positions that its caller passes.
#[derive(Debug)]
pub(crate) struct Member {
    consumer: GroupConsumer,
    revoked: BTreeMap<TopicPartition, Incarnation>,
    /// Receives the errors of commits that failed when the member was fenced, so that a later leave does not report them.
    fenced_commits: Option<oneshot::Receiver<Result<(), Error>>>,
}

impl Member {
    pub(crate) fn new(consumer: GroupConsumer) -> Member {
        Member { consumer, revoked: BTreeMap::new(), fenced_commits: None }
    }

    pub(crate) fn group(&self) -> &str {
        self.consumer.group()
    }

    pub(crate) fn stats(&self) -> ConsumerStats {
        self.consumer.monitor().stats()
    }

    /// Returns the next change. Counts as a poll of the application, and wakes the caller within the poll interval.
    pub(crate) fn poll_event(&mut self, context: &mut Context<'_>, now: Instant) -> Poll<MemberEvent> {
        let consumer = &mut self.consumer;
        consumer.polls.record_poll(now);
        consumer.poll_timer.poll(context);
        let event = ready!(consumer.poll_event(context));
        let change = match &event {
            Event::Release(incarnation, ids) => {
                self.revoked.extend(ids.iter().map(|id| (*id, *incarnation)));
                return Poll::Ready(MemberEvent::Revoked(ids.clone()));
            }
            Event::Take(_, additions) => {
                MemberEvent::Assigned(additions.iter().map(|new| (new.id(), new.reached)).collect())
            }
            Event::Lose(ids) => {
                self.revoked.retain(|id, _| !ids.contains(id));
                let (reply, replied) = oneshot::channel();
                consumer.send_command(Command::Commit(Offsets::new(), Some(reply)));
                self.fenced_commits = Some(replied);
                MemberEvent::Lost(ids.clone())
            }
            Event::SessionDeadline(_) => MemberEvent::SessionChanged,
            Event::Lapse => MemberEvent::SessionLapsed,
            Event::Fail(error) => MemberEvent::Failed(error.clone()),
        };
        consumer.on_event(event);
        Poll::Ready(change)
    }

    /// Returns whether other members may have this one's partitions. An event follows.
    pub(crate) fn may_be_fenced(&self, now: Instant) -> bool {
        self.consumer.may_be_fenced(now)
    }

    /// Returns when [`Member::may_be_fenced`] becomes true, unless an event extends the lease. No event reports that time.
    pub(crate) fn lease_end(&self) -> Option<Instant> {
        self.consumer.lease_end()
    }

    /// Loses all partitions after [`MemberEvent::SessionLapsed`], unless the member has a session again. An event follows.
    pub(crate) fn give_up(&mut self) {
        self.consumer.send_command(Command::GiveUp);
    }

    /// Returns whether the commit interval has passed, and wakes the caller when it passes again.
    pub(crate) fn poll_commit_timer(&mut self, context: &mut Context<'_>) -> bool {
        self.consumer.commit_timer.poll(context)
    }

    pub(crate) fn has_read_range(&self) -> bool {
        self.consumer.has_read_range()
    }

    /// Is ready with [`ConsumeError::EndOfRange`] once the group has committed the member's range, or with the error of that check.
    pub(crate) fn poll_range_committed(&mut self, context: &mut Context<'_>) -> Poll<ConsumeError> {
        self.consumer.poll_range_committed(context)
    }

    /// Returns the group's lag at the start, in the partitions that the member does not read yet but may get.
    pub(crate) fn backlog(&self) -> u64 {
        let lag_of = |it: &PartitionProgress| self.readable_end(it).0.saturating_sub(it.position.0);
        self.consumer.monitor().backlog().iter().map(lag_of).sum()
    }

    /// Returns a partition that may have new records or an error.
    pub(crate) fn poll_readable(&mut self, context: &Context<'_>) -> Poll<TopicPartition> {
        self.consumer.assigned.poll_readable(context)
    }

    pub(crate) fn reader(&mut self, id: TopicPartition) -> Option<PartitionReader<'_>> {
        self.consumer.assigned.reader(id)
    }

    /// Returns the position up to which this partition was read, including offsets without a record.
    pub(crate) fn reached(&self, id: TopicPartition) -> Option<ReadPosition> {
        self.consumer.assigned.reached(id)
    }

    /// Returns each partition's high watermark, or the end of the member's range if that is lower.
    pub(crate) fn readable_ends(&self) -> impl Iterator<Item = (TopicPartition, Offset)> {
        let progress = self.consumer.assigned.partition_progress();
        progress.into_iter().map(|partition| (partition.id, self.readable_end(&partition)))
    }

    fn readable_end(&self, partition: &PartitionProgress) -> Offset {
        let range_end = self.consumer.assigned.bound_of(partition.id).end;
        range_end.map_or(partition.high_watermark, |end| end.min(partition.high_watermark))
    }

    /// Moves the partition to a valid position after a truncation or an offset out of range.
    pub(crate) fn recover(&mut self, error: &ConsumeError) {
        if !self.consumer.rewind_to_divergence(error) {
            self.consumer.reset_out_of_range(error);
        }
    }

    pub(crate) fn commit(&mut self, offsets: Offsets) {
        if !offsets.is_empty() {
            self.consumer.send_command(Command::Commit(offsets, None));
        }
    }

    /// Stops reading a partition and commits this position. Releases the partition if it is revoked.
    pub(crate) fn give_up_partition(&mut self, id: TopicPartition, position: Option<ReadPosition>) {
        let ids = [id].collect_set();
        let incarnation = self.consumer.transactional.incarnation;
        self.consumer.revoke(&ids, self.consumer.session.has_ended(incarnation, Instant::now()));
        let offsets = position.map(|reached| (id, reached)).into_iter().collect_map();
        match self.revoked.remove(&id) {
            Some(incarnation) => self.consumer.send_command(Command::Released(incarnation, ids, offsets)),
            None => self.commit(offsets),
        }
    }

    /// Waits for the pending commits, and leaves the group.
    pub(crate) async fn leave(&mut self) -> Result<(), Error> {
        self.consumer.commit_and_leave(Offsets::new()).await
    }
}

impl Drop for Member {
    /// A dropped consumer commits how far its partitions were read, which may be beyond unfinished records.
    fn drop(&mut self) {
        let assigned = &mut self.consumer.assigned;
        for id in assigned.ids().collect::<Vec<_>>() {
            assigned.remove(id);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::consumer::StopBound;
    use crate::fixtures::{partition_to_read, test_partition};
    use crate::group::tests::test_consumer;

    impl Member {
        /// Returns a member whose next event assigns partition 0, which has three records. The function sets the end of its lease.
        pub(crate) fn with_records() -> (Member, impl Fn(Instant)) {
            let (mut consumer, id) = (test_consumer(true), test_partition(0));
            let (events, receiver) = tokio::sync::mpsc::unbounded_channel();
            consumer.events = receiver;
            let topic = consumer.assigned.topic_of(id).expect("it is assigned");
            events.send(Event::Take(0, vec![partition_to_read(topic, 0, 0)])).expect("the member lives");
            consumer.assigned.receive(id, 0, 1, |_| true);
            (Member::new(consumer), move |end| {
                events.send(Event::SessionDeadline(Some(end))).expect("the member lives")
            })
        }
    }

    #[tokio::test]
    async fn records_beyond_the_range_are_no_lag() {
        let (mut consumer, id) = (test_consumer(true), test_partition(0));
        let topic = Arc::clone(consumer.assigned.topic_of(id).expect("it is assigned"));
        [0, 1].into_iter().for_each(|partition| consumer.assigned.remove(test_partition(partition)));
        consumer.assigned.limit_to([(id, StopBound { end: Some(Offset(4)), ..StopBound::default() })].into());
        consumer.assigned.add(&[partition_to_read(&topic, 0, 0)]);
        assert_eq!(Vec::from_iter(Member::new(consumer).readable_ends()), [(id, Offset(4))]);
    }
}
