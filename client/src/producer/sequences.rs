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
use quire_protocol::{LeaderEpoch, ProducerEpoch, ProducerId, Sequence, TopicId};

/// Ids of deleted topics that are remembered, to recognize a broker with stale metadata. No broker lags by this many deletions.
const DELETED_TOPICS_MAX: usize = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SequenceRange {
    pub base: Sequence,
    pub count: u32,
}

/// The producer id and epoch with which to open a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ProducerClaim {
    /// The id in use, if there is one.
    pub id: Option<ProducerId>,
    /// An id that was fenced, or whose epochs are exhausted.
    pub used_up: Option<ProducerId>,
    pub epoch: ProducerEpoch,
}

/// The last stream to a topic.
#[derive(Debug, Clone, Copy)]
struct TopicStream {
    topic: TopicId,
    leader_epoch: LeaderEpoch,
    producer: ProducerIdentity,
}

/// Why a stream cannot be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EarlierTopic {
    /// A new topic of the same name has replaced it. Its leader is stale, and would mistake the new topic's batches for duplicates.
    Deleted,
    /// It was undeleted, which raises its leader epoch. It still has the sequence numbers of this producer epoch.
    Undeleted,
}

/// One partition's sequence state.
#[derive(Debug, Default)]
pub(super) struct ProducerSequence {
    id: Option<ProducerId>,
    used_up: Option<ProducerId>,
    epoch: ProducerEpoch,
    next: Sequence,
    /// The topic last written to. A re-created topic does not know earlier sequence numbers.
    topic: Option<TopicStream>,
    /// Deleted topics of the same name that were written to, the latest last.
    deleted: VecDeque<TopicStream>,
    /// Whether a batch was abandoned, and no later one has been acknowledged since.
    has_gap: bool,
    /// Whether pending batches must be renumbered before they are sent.
    must_renumber: bool,
}

impl ProducerSequence {
    pub(super) fn claim(&self) -> ProducerClaim {
        ProducerClaim { id: self.id, used_up: self.used_up, epoch: self.epoch }
    }

    pub(super) fn next(&self) -> Option<(ProducerIdentity, Sequence)> {
        Some((ProducerIdentity { id: self.id?, epoch: self.epoch }, self.next))
    }

    /// Returns the topic of the last stream.
    pub(super) fn topic(&self) -> Option<TopicId> {
        self.topic.map(|stream| stream.topic)
    }

    /// Continues with the identity of a transaction. Each one starts at sequence 0.
    pub(super) fn adopt(&mut self, producer: ProducerIdentity) {
        if (self.id, self.epoch) != (Some(producer.id), producer.epoch) {
            (self.id, self.epoch, self.next) = (Some(producer.id), producer.epoch, Sequence::ZERO);
        }
    }

    pub(super) fn assign(&mut self, count: u32) -> SequenceRange {
        let base = self.next;
        self.next = base.plus(count);
        SequenceRange { base, count }
    }

    /// Checks whether a new stream leads to a topic that this partition has left.
    pub(super) fn find_earlier(&self, topic: TopicId, leader_epoch: LeaderEpoch) -> Option<EarlierTopic> {
        let left = self.deleted.iter().find(|left| left.topic == topic)?;
        if leader_epoch <= left.leader_epoch {
            return Some(EarlierTopic::Deleted);
        }
        ((self.id, self.epoch) == (Some(left.producer.id), left.producer.epoch))
            .then_some(EarlierTopic::Undeleted)
    }

    /// Records a new stream. Returns whether pending batches must be renumbered.
    pub(super) fn on_stream_opened(
        &mut self,
        id: ProducerId,
        topic: TopicId,
        leader_epoch: LeaderEpoch,
    ) -> bool {
        let is_other = self.topic.is_some_and(|known| known.topic != topic);
        self.id = Some(id);
        let stream =
            TopicStream { topic, leader_epoch, producer: ProducerIdentity { id, epoch: self.epoch } };
        if let Some(earlier) = self.topic.replace(stream)
            && is_other
        {
            self.deleted.retain(|left| left.topic != topic);
            self.deleted.push_back(earlier);
            if self.deleted.len() > DELETED_TOPICS_MAX {
                self.deleted.pop_front();
            }
        }
        let must_renumber = std::mem::take(&mut self.must_renumber) || is_other;
        if must_renumber {
            self.next = Sequence::ZERO;
            self.has_gap = false;
        }
        must_renumber
    }

    /// Rewrites a finished batch with the next sequence numbers.
    pub(super) fn renumber(&mut self, bytes: &mut Bytes, numbered: &mut SequenceRange) {
        let Some((producer, base)) = self.next() else { return };
        *numbered = self.assign(numbered.count);
        let mut copy = bytes.to_vec();
        batch::number(&mut copy, producer, base);
        *bytes = copy.into();
    }

    /// Closes the gap: a broker that acknowledges a batch has all earlier ones.
    pub(super) fn on_ack(&mut self) {
        self.has_gap = false;
    }

    /// Records an abandoned batch. `is_last` means that no batch waits behind it.
    pub(super) fn on_abandoned(&mut self, is_last: bool) {
        match is_last {
            true => self.bump_epoch(),
            false => self.has_gap = true,
        }
    }

    /// Whether an abandoned batch can explain an out-of-order error.
    pub(super) fn has_gap(&self) -> bool {
        self.has_gap
    }

    /// Starts the next producer epoch at sequence 0.
    pub(super) fn bump_epoch(&mut self) {
        match self.epoch.next() {
            Some(epoch) => self.epoch = epoch,
            None => self.retire_id(),
        }
        self.next = Sequence::ZERO;
        self.has_gap = false;
        self.must_renumber = true;
    }

    /// Restarts the sequence at 0, and gives up the producer id so that a new one is requested.
    pub(super) fn reset_producer_id(&mut self) {
        self.bump_epoch();
        self.retire_id();
    }

    fn retire_id(&mut self) {
        self.used_up = self.id.take();
        self.epoch = ProducerEpoch::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exhausted_epochs_need_a_new_producer_id() {
        let mut sequences = ProducerSequence { epoch: ProducerEpoch::MAX, ..ProducerSequence::default() };
        sequences.on_stream_opened(ProducerId(7), TopicId([1; 16]), LeaderEpoch(1));
        assert_eq!(sequences.assign(3), SequenceRange { base: Sequence(0), count: 3 });
        sequences.bump_epoch();
        let claim = ProducerClaim { id: None, used_up: Some(ProducerId(7)), epoch: ProducerEpoch(0) };
        assert_eq!(sequences.claim(), claim);
        assert_eq!(sequences.next(), None);
        assert!(sequences.on_stream_opened(ProducerId(8), TopicId([1; 16]), LeaderEpoch(1)));
        let producer = ProducerIdentity { id: ProducerId(8), epoch: ProducerEpoch(0) };
        assert_eq!(sequences.next(), Some((producer, Sequence(0))));
    }

    #[test]
    fn recreated_topic_resets_the_sequence() {
        let mut sequences = ProducerSequence::default();
        assert!(!sequences.on_stream_opened(ProducerId(7), TopicId([1; 16]), LeaderEpoch(1)));
        sequences.assign(3);
        assert!(!sequences.on_stream_opened(ProducerId(7), TopicId([1; 16]), LeaderEpoch(1)));
        assert_eq!(sequences.next().map(|(_, next)| next), Some(Sequence(3)));
        assert!(sequences.on_stream_opened(ProducerId(7), TopicId([2; 16]), LeaderEpoch(1)));
        assert_eq!(sequences.next().map(|(_, next)| next), Some(Sequence(0)));
    }
}
