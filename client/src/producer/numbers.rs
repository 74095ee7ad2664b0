//! One partition's producer id, epoch and sequence numbers.
//!
//! A batch keeps its sequence number over all retries, so that the broker detects duplicates. If a batch is
//! abandoned with an unknown outcome, later batches keep their numbers too: the broker accepts them if it was
//! appended, and otherwise rejects them as out of order. Only then are batches renumbered, in a new epoch
//! that also fences the abandoned batch. Batches that an earlier stream carried are not renumbered: another
//! leader may have them, so their outcome is unknown.

use std::collections::VecDeque;

use bytes::Bytes;
use quire_protocol::batch::{self, ProducerIdentity};
use quire_protocol::{ProducerEpoch, ProducerId, Sequence, TopicId};

/// Ids of deleted topics that are remembered; no broker is that far behind.
const LEFT_TOPICS_MAX: usize = 16;

/// A batch's sequence numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Numbered {
    pub base: Sequence,
    pub count: u32,
}

/// The producer id and epoch with which to open a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Claim {
    /// The id in use, if there is one.
    pub id: Option<ProducerId>,
    /// An id that was fenced, or whose epochs are exhausted.
    pub used_up: Option<ProducerId>,
    pub epoch: ProducerEpoch,
}

/// One partition's sequence state.
#[derive(Debug, Default)]
pub(super) struct Numbers {
    id: Option<ProducerId>,
    used_up: Option<ProducerId>,
    epoch: ProducerEpoch,
    next: Sequence,
    /// The topic last written to. A re-created topic does not know earlier sequence numbers.
    topic: Option<TopicId>,
    /// Deleted topics of the same name that were written to, the latest last.
    left: VecDeque<TopicId>,
    /// Whether a batch was abandoned, and no later one has been acknowledged since.
    has_gap: bool,
    /// Whether pending batches must be renumbered before they are sent.
    is_new: bool,
}

impl Numbers {
    pub(super) fn claim(&self) -> Claim {
        Claim { id: self.id, used_up: self.used_up, epoch: self.epoch }
    }

    /// Returns the producer identity and base sequence for the next batch.
    pub(super) fn next(&self) -> Option<(ProducerIdentity, Sequence)> {
        Some((ProducerIdentity { id: self.id?, epoch: self.epoch }, self.next))
    }

    /// Assigns the next `count` sequence numbers.
    pub(super) fn give(&mut self, count: u32) -> Numbered {
        let base = self.next;
        self.next = base.plus(count);
        Numbered { base, count }
    }

    /// Whether this topic was replaced by a new one of the same name. Its leader is stale, and would mistake
    /// the new topic's batches for duplicates.
    pub(super) fn has_left(&self, topic: TopicId) -> bool {
        self.left.contains(&topic)
    }

    /// Records a new stream. Returns whether pending batches must be renumbered.
    pub(super) fn opened(&mut self, id: ProducerId, topic: TopicId) -> bool {
        let is_other = self.topic.is_some_and(|known| known != topic);
        self.id = Some(id);
        if let Some(earlier) = self.topic.replace(topic).filter(|_| is_other) {
            self.left.push_back(earlier);
            if self.left.len() > LEFT_TOPICS_MAX {
                self.left.pop_front();
            }
        }
        let is_new = std::mem::take(&mut self.is_new) || is_other;
        if is_new {
            self.next = Sequence::ZERO;
            self.has_gap = false;
        }
        is_new
    }

    /// Rewrites a finished batch with the next sequence numbers.
    pub(super) fn renumber(&mut self, bytes: &mut Bytes, numbered: &mut Numbered) {
        let Some((producer, base)) = self.next() else { return };
        *numbered = self.give(numbered.count);
        let mut copy = bytes.to_vec();
        batch::number(&mut copy, producer, base);
        *bytes = copy.into();
    }

    /// Closes the gap: a broker that acknowledges a batch has all earlier ones.
    pub(super) fn answered(&mut self) {
        self.has_gap = false;
    }

    /// Records an abandoned batch. `is_last` means that no batch waits behind it.
    pub(super) fn gave_up(&mut self, is_last: bool) {
        match is_last {
            true => self.begin_anew(),
            false => self.has_gap = true,
        }
    }

    /// Whether an abandoned batch can explain an out-of-order error.
    pub(super) fn has_gap(&self) -> bool {
        self.has_gap
    }

    /// Starts the next producer epoch at sequence 0.
    pub(super) fn begin_anew(&mut self) {
        match self.epoch.next() {
            Some(epoch) => self.epoch = epoch,
            None => self.leave_id(),
        }
        self.next = Sequence::ZERO;
        self.has_gap = false;
        self.is_new = true;
    }

    /// As [`Numbers::begin_anew`], with a new producer id.
    pub(super) fn begin_under_another_id(&mut self) {
        self.begin_anew();
        self.leave_id();
    }

    fn leave_id(&mut self) {
        self.used_up = self.id.take();
        self.epoch = ProducerEpoch::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_whose_epochs_are_used_up_is_left() {
        let mut numbers = Numbers { epoch: ProducerEpoch::MAX, ..Numbers::default() };
        numbers.opened(ProducerId(7), TopicId([1; 16]));
        assert_eq!(numbers.give(3), Numbered { base: Sequence(0), count: 3 });
        numbers.begin_anew();
        let claim = Claim { id: None, used_up: Some(ProducerId(7)), epoch: ProducerEpoch(0) };
        assert_eq!(numbers.claim(), claim);
        assert_eq!(numbers.next(), None);
        assert!(numbers.opened(ProducerId(8), TopicId([1; 16])));
        let producer = ProducerIdentity { id: ProducerId(8), epoch: ProducerEpoch(0) };
        assert_eq!(numbers.next(), Some((producer, Sequence(0))));
    }

    #[test]
    fn a_topic_made_again_knows_nothing_of_earlier_numbers() {
        let mut numbers = Numbers::default();
        assert!(!numbers.opened(ProducerId(7), TopicId([1; 16])));
        numbers.give(3);
        assert!(!numbers.opened(ProducerId(7), TopicId([1; 16])));
        assert_eq!(numbers.next().map(|(_, next)| next), Some(Sequence(3)));
        assert!(numbers.opened(ProducerId(7), TopicId([2; 16])));
        assert_eq!(numbers.next().map(|(_, next)| next), Some(Sequence(0)));
    }
}
