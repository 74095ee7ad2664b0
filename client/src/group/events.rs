//! Receives the background task's events, and applies them to the consumer's assignment.

use std::collections::BTreeSet;
use std::pin::pin;
use std::task::{Context, Poll};
use std::time::Instant;

use quire_protocol::{CollectBTree, TopicPartition};
use tokio::task::coop::unconstrained;

use crate::consumer::PartitionToRead;
use crate::error::Error;

use super::GroupConsumer;
use super::builder::group_partition;
use super::commits::Offsets;
use super::membership::Incarnation;
use super::task::{Command, Event};

impl GroupConsumer {
    /// Returns the next event. An assignment is held back until the application has named its start offsets.
    pub(super) fn poll_event(&mut self, context: &mut Context<'_>) -> Poll<Event> {
        if let Some(event) = self.deferred_event.take() {
            return Poll::Ready(event);
        }

        // A task that has used up tokio's budget must still see that the member was fenced.
        while let Poll::Ready(event) = { pin!(unconstrained(self.events.recv())).poll(context) } {
            match (event, &mut self.stored_offsets) {
                (Some(Event::Take(incarnation, additions)), Some(stored)) => {
                    stored.look_up(incarnation, additions)
                }
                (Some(event), _) => return Poll::Ready(event),
                (None, _) if self.failure.is_some() || self.commands.is_none() => break,
                (None, _) => {
                    let why = "it has panicked".into();
                    return Poll::Ready(Event::Fail(Error::System {
                        what: "the member's background task",
                        why,
                    }));
                }
            }
        }

        let Some(stored) = &mut self.stored_offsets else { return Poll::Pending };
        stored.poll_event(context)
    }

    /// Returns whether other members may have this one's partitions. No record is delivered until the background task
    /// extends the lease or reports the loss.
    pub(super) fn may_be_fenced(&self, now: Instant) -> bool {
        self.lease_end().is_some_and(|end| end <= now)
    }

    /// Returns when [`GroupConsumer::may_be_fenced`] becomes true, unless an event extends the lease.
    pub(super) fn lease_end(&self) -> Option<Instant> {
        if self.failure.is_some() { None } else { self.session_deadline }
    }

    pub(super) fn on_event(&mut self, event: Event) {
        match event {
            Event::Release(incarnation, ids) => self.drain_and_release(incarnation, ids),
            Event::Take(incarnation, additions) => self.take_partitions(incarnation, &additions),
            Event::Lose(ids) => {
                // A member loses all its partitions at once.
                self.drains.clear();
                if let Some(stored) = &mut self.stored_offsets {
                    stored.cancel();
                }
                self.note_lost_records(&ids);
                self.processed.retain(|id, _| !ids.contains(id));
                self.revoke(&ids, true);
                ids.iter().for_each(|id| self.forget_unfinished(*id));
            }
            Event::SessionDeadline(deadline) => self.session_deadline = deadline,
            // The lease has ended before, so no record is delivered.
            Event::Lapse => {}
            Event::Fail(error) => self.failure = Some(error),
        }
    }

    fn take_partitions(&mut self, incarnation: Incarnation, additions: &[PartitionToRead]) {
        self.assigned.add(additions);
        self.transactional.incarnation = incarnation;
        for addition in additions {
            let id = addition.id();
            // An earlier consumer may have used the same `RecordAcks`.
            self.forget_unfinished(id);
            // The group's offset follows the application's in both directions, so that its lag is true.
            if addition.is_chosen && addition.reached.offset <= addition.high_watermark {
                self.send_command(Command::Rewind(id, addition.reached));
                self.send_command(Command::Commit([(id, addition.reached)].collect_map(), None));
            }
        }

        if let Some(listener) = &self.on_assigned {
            let taken = additions.iter().map(|new| group_partition(new.id(), &new.topic.name, false));
            listener(&taken.collect::<Vec<_>>());
        }
        self.send_command(Command::Taken(
            incarnation,
            additions.iter().map(PartitionToRead::id).collect_set(),
        ));
    }

    pub(super) fn release(&mut self, incarnation: Incarnation, ids: BTreeSet<TopicPartition>) {
        // The member may have been fenced while the application was busy.
        let is_lost = self.session.has_ended(incarnation, Instant::now());
        // A member can outlast its lease, as in a failover of the coordinator. The coordinator rejects the commit of a removed member.
        let can_commit = !self.session.is_replaced(incarnation);
        let mut offsets = if can_commit { self.skip_gaps() } else { Offsets::new() };
        self.revoke(&ids, is_lost);
        // The `on_revoked` listener may have acknowledged more records.
        self.take_acked(&ids);
        self.note_lost_records(&ids);
        let processed = self.processed.extract_if(.., |id, _| ids.contains(id));
        match self.is_manual || !can_commit {
            true => processed.for_each(drop),
            false => offsets.extend(processed),
        }
        self.held.limit(&mut offsets);
        ids.iter().for_each(|id| self.forget_unfinished(*id));
        self.send_command(Command::Released(incarnation, ids, offsets));
    }

    pub(super) fn revoke(&mut self, ids: &BTreeSet<TopicPartition>, is_lost: bool) {
        let of = |id: &TopicPartition| {
            self.assigned.topic_of(*id).map(|topic| group_partition(*id, &topic.name, is_lost))
        };
        let revoked: Vec<_> = ids.iter().filter_map(of).collect();
        for id in ids {
            self.open_batch.remove_partition(*id);
            self.assigned.remove(*id);
        }
        if let (false, Some(listener)) = (revoked.is_empty(), &self.on_revoked) {
            listener(&revoked);
        }
    }
}
