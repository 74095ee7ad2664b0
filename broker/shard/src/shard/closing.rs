//! Closes a partition's log, because the partition was removed or the broker stops.

use quire_protocol::{ErrorCode, TopicPartition};
use quire_storage::CloseError;
use tokio::sync::oneshot;

use crate::error::RequestError;
use crate::event::Closed;
use crate::handle::{PartitionState, SharedPartition};
use crate::shard::Shard;
use crate::shard::slots::Slot;
use crate::task::Task;

/// Why a partition is being closed.
#[derive(Debug)]
pub(crate) enum CloseReason {
    /// It was deleted, moved to other brokers, or both. The senders are notified once no file is in use.
    Remove(Vec<oneshot::Sender<()>>),
    Close,
}

#[derive(Debug)]
pub(super) struct ShardShutdown {
    pub(super) done: Option<oneshot::Sender<Closed>>,
    closed: Closed,
}

impl Shard {
    pub(super) fn close(&mut self, done: oneshot::Sender<Closed>) {
        let held: Vec<TopicPartition> = self.slots.keys().copied().collect();
        let is_to_close = |slot: &&Slot| match slot {
            Slot::Opening { end, .. } | Slot::Open { end, .. } => end.is_none(),
            Slot::Closing { .. } | Slot::Failed { .. } => false,
        };
        let partitions = self.slots.values().filter(is_to_close).count();
        self.closing = Some(ShardShutdown { done: Some(done), closed: Closed { partitions, clean: 0 } });
        for id in held {
            self.close_partition(id, CloseReason::Close);
        }
    }

    /// Starts closing a partition. The first reason stays: a removal that arrives while the shard is closing
    /// is not confirmed, and the next start performs it.
    pub(super) fn close_partition(&mut self, id: TopicPartition, ending: CloseReason) {
        match self.slots.get_mut(&id) {
            Some(Slot::Open { end: Some(first), .. } | Slot::Opening { end: Some(first), .. }) => {
                if let (CloseReason::Remove(senders), CloseReason::Remove(more)) = (first, ending) {
                    senders.extend(more);
                }
            }
            Some(Slot::Open { partition, end }) => {
                partition.reject_writes(closing_error(&ending));
                if let CloseReason::Remove(_) = ending {
                    partition.fail_pending(&deleted_error());
                    partition.shared().publish_state(PartitionState::Closed);
                }
                *end = Some(ending);
                self.mark_dirty(id);
                self.detach_from_leader(id);
            }
            Some(Slot::Opening { end, .. }) => *end = Some(ending),
            Some(Slot::Failed { shared, .. }) => {
                confirm_closed(ending, shared);
                self.slots.remove(&id);
                self.shortages.remove(&id);
            }
            Some(Slot::Closing { .. }) => {}
            None => confirm_removal(ending),
        }
    }

    /// Releases a closing partition that has no running job.
    pub(super) fn release_if_idle(&mut self, id: TopicPartition, tasks: &mut Vec<(TopicPartition, Task)>) {
        let Some(Slot::Open { mut partition, end: Some(end) }) = self.slots.remove(&id) else {
            unreachable!("only an open partition that is closing is released");
        };
        if let Some(scheduled) = partition.scheduled {
            self.deadlines.remove(&(scheduled, id));
        }
        self.shortages.remove(&id);
        self.backlog.set_bytes(id, 0);
        partition.fail_pending(&closing_error(&end));
        let shared = partition.shared().clone();
        match end {
            CloseReason::Remove(_) => {
                drop(partition);
                self.journaled.on_log_removed(id, tasks);
                confirm_closed(end, &shared);
            }
            CloseReason::Close => {
                self.journaled.set_deadline(id, None);
                tasks.push((id, Task::Close(Box::new(partition.into_log()))));
                self.slots.insert(id, Slot::Closing { shared });
            }
        }
    }

    pub(super) fn on_log_closed(&mut self, id: TopicPartition, result: &Result<(), CloseError>) {
        let closed = match self.slots.remove(&id) {
            Some(Slot::Closing { shared }) => {
                shared.publish_state(PartitionState::Closed);
                shared.to_string()
            }
            _ => id.to_string(),
        };
        match (result, &mut self.closing) {
            (Ok(()), Some(closing)) => closing.closed.clean += 1,
            (Ok(()), None) => {}
            (Err(error), _) => {
                tracing::warn!(partition = closed, %error, "the log was not closed cleanly and is recovered at the next start");
            }
        }
    }

    pub(super) fn finish_close(&mut self) {
        let Some(closing) = &mut self.closing else { return };
        if !self.slots.is_empty() {
            return;
        }
        if let Some(done) = closing.done.take() {
            // The caller may have stopped waiting.
            let _ = done.send(closing.closed);
        }
    }
}

pub(super) fn deleted_error() -> RequestError {
    RequestError::new(ErrorCode::UnknownTopic, "the topic was deleted")
}

pub(super) fn closing_error(end: &CloseReason) -> RequestError {
    match end {
        CloseReason::Remove(_) => deleted_error(),
        CloseReason::Close => RequestError::shutting_down(),
    }
}

pub(super) fn confirm_closed(end: CloseReason, shared: &SharedPartition) {
    shared.publish_state(PartitionState::Closed);
    confirm_removal(end);
}

pub(super) fn confirm_removal(end: CloseReason) {
    if let CloseReason::Remove(senders) = end {
        for done in senders {
            // The assigner is waiting, unless the broker is shutting down.
            let _ = done.send(());
        }
    }
}
