//! Keeps revoked partitions until their delivered records are acknowledged, so that no record is in two members at once.

use std::collections::BTreeSet;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Instant;

use quire_protocol::TopicPartition;
use tokio::time::{Sleep, sleep};

use super::GroupConsumer;
use super::membership::Incarnation;

/// Revoked partitions that wait for acknowledgements.
pub(super) struct Drain {
    incarnation: Incarnation,
    partitions: BTreeSet<TopicPartition>,
    deadline: Pin<Box<Sleep>>,
}

impl GroupConsumer {
    /// Stops reading revoked partitions. Releases them at once, unless they wait for acknowledgements.
    pub(super) fn drain_and_release(
        &mut self,
        incarnation: Incarnation,
        partitions: BTreeSet<TopicPartition>,
    ) {
        let Some(timeout) = self.drain_timeout.filter(|_| self.acks.is_some()) else {
            return self.release(incarnation, partitions);
        };
        for id in &partitions {
            self.pause_partition(*id);
        }
        self.drains.push(Drain { incarnation, partitions, deadline: Box::pin(sleep(timeout)) });
    }

    pub(super) fn is_draining(&self, id: TopicPartition) -> bool {
        self.drains.iter().any(|drain| drain.partitions.contains(&id))
    }

    /// Releases the partitions whose records are acknowledged, or whose time is over.
    pub(super) fn release_drained(&mut self, context: &mut Context<'_>) {
        if self.drains.is_empty() {
            return;
        }
        for mut drain in std::mem::take(&mut self.drains) {
            match self.poll_drained(context, drain.deadline.as_mut(), |id| drain.partitions.contains(&id)) {
                Poll::Ready(()) => self.release(drain.incarnation, drain.partitions),
                Poll::Pending => self.drains.push(drain),
            }
        }
    }

    /// Waits for the acknowledgements of all partitions. The member keeps following its group meanwhile.
    pub(super) async fn drain_before_leaving(&mut self) {
        let Some(timeout) = self.drain_timeout.filter(|_| self.acks.is_some()) else { return };
        let mut deadline = pin!(sleep(timeout));
        std::future::poll_fn(|context| {
            self.polls.record_poll(Instant::now());
            self.poll_timer.poll(context);
            while let Poll::Ready(event) = self.poll_event(context) {
                self.on_event(event);
            }
            self.release_drained(context);
            self.poll_drained(context, deadline.as_mut(), |id| self.assigned.topic_of(id).is_some())
        })
        .await;
    }

    fn poll_drained(
        &self,
        context: &mut Context<'_>,
        deadline: Pin<&mut Sleep>,
        is_selected: impl Fn(TopicPartition) -> bool,
    ) -> Poll<()> {
        if self.acks.as_ref().is_some_and(|acks| acks.poll_drained(context, is_selected).is_pending()) {
            std::task::ready!(deadline.poll(context));
            tracing::warn!(
                group = self.group(),
                "records were not acknowledged within the drain timeout: the next member receives them again"
            );
        }
        Poll::Ready(())
    }
}
