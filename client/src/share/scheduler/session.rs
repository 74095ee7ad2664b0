//! The scheduler's state of the session at one partition leader.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quire_protocol::rpc::control::share_acknowledgement::Kind;
use quire_protocol::rpc::control::{ShareAcknowledgement, ShareSessionRequest};
use quire_protocol::{Offset, TopicPartition};

use crate::group::membership::encode_partitions;
use crate::share::decoder::Delivery;

/// Each can have an error of 1 KiB, and a request has at most 4 MiB.
const ACKNOWLEDGEMENTS_PER_REQUEST: usize = 2048;
/// While this many requests wait for their commits, further acknowledgements are collected. A broker stops reading at twice as many.
const UNCONFIRMED_REQUESTS_MAX: usize = 16;

/// The member's decision about a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Decision {
    Accept,
    /// The attempt has failed, and the next one is due after this pause.
    Retry(Duration),
    /// The record's last attempt has failed with this error.
    GiveUp(Arc<str>),
    Reject(Arc<str>),
    /// The record was not tried to the end.
    Return,
    Renew,
    /// The offset has no record.
    Gap,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Acknowledgement {
    pub partition: TopicPartition,
    pub offsets: Range<Offset>,
    pub delivery: Delivery,
    pub decision: Decision,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SessionState {
    Closed,
    Opening,
    Open,
}

#[derive(Debug)]
pub(super) struct Session {
    pub state: SessionState,
    /// The partitions to fetch.
    partitions: BTreeSet<TopicPartition>,
    /// Whether the broker has other partitions than these.
    has_new_partitions: bool,
    pub unsent: Vec<Acknowledgement>,
    /// The acknowledgements of each request that awaits its response, oldest first.
    pub unconfirmed: VecDeque<Vec<Acknowledgement>>,
    /// The acknowledgements that a broker could not apply yet, and when they are sent again.
    pub refused: Vec<Acknowledgement>,
    pub repeat_at: Option<Instant>,
    /// The unfinished records of its partitions, as the broker last reported them.
    pub lag: u64,
    /// The records that the fetch in flight has asked for; 0 without one.
    pub requested: usize,
    /// Whether the last fetch returned records.
    pub has_backlog: bool,
    pub fetched_at: Instant,
    /// After an error, the session is not opened or fetched from before this time.
    pub retry_at: Instant,
    pub failures: u32,
    /// When the session's locks are renewed next.
    pub renew_at: Option<Instant>,
    /// When the broker last responded, or was sent a request while none was waiting.
    pub active_at: Instant,
}

impl Session {
    pub(super) fn new(now: Instant) -> Session {
        Session {
            state: SessionState::Closed,
            partitions: BTreeSet::new(),
            has_new_partitions: false,
            unsent: Vec::new(),
            unconfirmed: VecDeque::new(),
            refused: Vec::new(),
            repeat_at: None,
            lag: 0,
            requested: 0,
            has_backlog: false,
            fetched_at: now,
            retry_at: now,
            failures: 0,
            renew_at: None,
            active_at: now,
        }
    }

    pub(super) fn partition_count(&self) -> usize {
        self.partitions.len()
    }

    pub(super) fn set_partitions(&mut self, partitions: BTreeSet<TopicPartition>) {
        self.has_new_partitions |= partitions != self.partitions;
        self.partitions = partitions;
    }

    pub(super) fn can_fetch(&self) -> bool {
        self.state == SessionState::Open && !self.partitions.is_empty()
    }

    pub(super) fn awaits_response(&self) -> bool {
        self.state == SessionState::Opening || self.requested > 0 || !self.unconfirmed.is_empty()
    }

    /// Forgets the stream. The next stream repeats the decisions that were not confirmed.
    pub(super) fn close(&mut self, now: Instant) {
        let partitions = std::mem::take(&mut self.partitions);
        let closed = Session {
            has_new_partitions: true,
            partitions,
            failures: self.failures,
            lag: self.lag,
            ..Session::new(now)
        };
        let Session { unsent, unconfirmed, refused, .. } = std::mem::replace(self, closed);
        let pending = unconfirmed.into_iter().flatten().chain(refused).chain(unsent);
        self.unsent.extend(pending.filter(|acknowledgement| acknowledgement.decision != Decision::Renew));
    }

    pub(super) fn acknowledge(&mut self, next: Acknowledgement) {
        if !self.unsent.last_mut().is_some_and(|last| last.try_extend(&next)) {
            self.unsent.push(next);
        }
    }

    /// The acknowledgements that the broker has not confirmed.
    pub(super) fn pending(&self) -> impl Iterator<Item = &Acknowledgement> {
        self.unconfirmed.iter().flatten().chain(&self.refused).chain(&self.unsent)
    }

    /// Removes the acknowledgements of a partition that are not in flight.
    pub(super) fn take_waiting(&mut self, partition: TopicPartition) -> Vec<Acknowledgement> {
        let is_of_partition = |acknowledgement: &mut Acknowledgement| acknowledgement.partition == partition;
        self.refused
            .extract_if(.., is_of_partition)
            .chain(self.unsent.extract_if(.., is_of_partition))
            .collect()
    }

    /// Returns a request with the changed partitions and the acknowledgements that are due, if there are any. With `is_urgent` they do
    /// not wait for earlier commits.
    pub(super) fn take_request(&mut self, now: Instant, is_urgent: bool) -> Option<ShareSessionRequest> {
        if self.repeat_at.take_if(|at| *at <= now).is_some() {
            self.unsent.append(&mut self.refused);
        }
        let may_acknowledge =
            !self.unsent.is_empty() && (is_urgent || self.unconfirmed.len() < UNCONFIRMED_REQUESTS_MAX);
        if self.state != SessionState::Open || !(may_acknowledge || self.has_new_partitions) {
            return None;
        }

        let mut request = ShareSessionRequest::default();
        if std::mem::take(&mut self.has_new_partitions) {
            request.has_partitions = true;
            request.partitions = encode_partitions(self.partitions.iter().copied());
        }
        if may_acknowledge {
            self.on_request(now);
            self.unsent
                .sort_by_key(|acknowledgement| (acknowledgement.partition, acknowledgement.offsets.start));
            self.unsent.dedup_by(|next, last| last.try_extend(next));
            let sent: Vec<_> =
                self.unsent.drain(..self.unsent.len().min(ACKNOWLEDGEMENTS_PER_REQUEST)).collect();
            request.acknowledgements = sent.iter().map(Acknowledgement::encode).collect();
            self.unconfirmed.push_back(sent);
        }
        Some(request)
    }

    /// Starts the time for a response, unless it runs.
    pub(super) fn on_request(&mut self, now: Instant) {
        if !self.awaits_response() {
            self.active_at = now;
        }
    }
}

impl Acknowledgement {
    pub(super) fn records(&self) -> u64 {
        self.offsets.end.since(self.offsets.start)
    }

    fn try_extend(&mut self, next: &Acknowledgement) -> bool {
        // A refused renewal cancels the handlers of its whole range, so each record has its own.
        let follows = self.decision != Decision::Renew
            && (self.partition, self.offsets.end, self.delivery, &self.decision)
                == (next.partition, next.offsets.start, next.delivery, &next.decision);
        if follows {
            self.offsets.end = next.offsets.end;
        }
        follows
    }

    fn encode(&self) -> ShareAcknowledgement {
        let (kind, pause, error) = match &self.decision {
            Decision::Accept => (Kind::Accept, Duration::ZERO, ""),
            Decision::Retry(pause) => (Kind::Release, *pause, ""),
            Decision::GiveUp(error) => (Kind::GiveUp, Duration::ZERO, &**error),
            Decision::Reject(error) => (Kind::Reject, Duration::ZERO, &**error),
            Decision::Return => (Kind::Return, Duration::ZERO, ""),
            Decision::Renew => (Kind::Renew, Duration::ZERO, ""),
            Decision::Gap => (Kind::Gap, Duration::ZERO, ""),
        };
        ShareAcknowledgement {
            topic_id: self.partition.topic.as_bytes().to_vec(),
            partition: self.partition.partition.0,
            first: self.offsets.start.0,
            end: self.offsets.end.0,
            kind: kind.into(),
            pause_ms: u32::try_from(pause.as_micros().div_ceil(1000)).unwrap_or(u32::MAX),
            error: error.to_owned(),
            deliveries: self.delivery.number,
            leader_epoch: self.delivery.leader_epoch.0,
        }
    }
}
