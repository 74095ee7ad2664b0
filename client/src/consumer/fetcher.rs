//! The task that fetches one partition: it opens a consume stream, verifies and buffers frames, and grants
//! credit. After a lost stream it resumes at the next offset.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quire_protocol::frame::FrameSeed;
use quire_protocol::stream::{Answer, ConsumeHeader, Diverging, Failure, Opened, Start, StreamKind};
use quire_protocol::transaction::IsolationLevel;
use quire_protocol::{BrokerId, ErrorCode, Offset, PartitionIndex};
use quire_transport::SendStream;
use tokio::time::{sleep_until, timeout};

use crate::client::Client;
use crate::connection::Connection;
use crate::connection::answers::{self, Refused, ResponseStream};
use crate::connection::streams::StreamPermit;
use crate::error::Error;
use crate::lookup::leadership;
use crate::metadata::{Racks, TopicMetadata};
use crate::retry::{Jitter, Retry};
use crate::telemetry::slow_warning::{Outage, WARNING_INTERVAL};
use crate::telemetry::warning_limit::RETRIES_TARGET;

use super::ConsumeError;
use super::buffer::{FetchBuffers, FetchStatus, Generation};
use super::credit::Credit;
use super::frames::FrameReader;
use super::history::ReadPosition;
use super::leader_check::{CheckEvent, CheckPolicy, CheckResult, LeaderCheck};
use super::near::{self, ReplicaSelector, Replicas};

/// Most bytes of credit messages that may wait to be written. Beyond them the broker has stopped reading, and the stream counts as lost.
const CREDIT_BYTES_WAITING_MAX: usize = 4096;

/// If the log ends before the reader's position, either the leader is stale or committed records were lost.
/// The reader assumes a stale leader for this long, while no other broker confirms the leader.
const PAST_LOG_END_WAIT_MAX: Duration = Duration::from_secs(15);
/// The same limit once another broker confirms the leader: many times the metadata's propagation delay.
const PAST_LOG_END_WAIT_MIN: Duration = Duration::from_secs(1);

/// A broker ends a stream within this time if its bucket does not respond. Such a stream counts as a failed attempt.
const BUCKET_WAIT_MAX: Duration = Duration::from_secs(60);

/// Rewinds without backoff after a divergence. A few find the common offset, unless a broker is faulty.
const REWINDS_WITHOUT_BACKOFF: u32 = 4;

pub(super) struct Fetcher {
    pub client: Client,
    pub topic: Arc<TopicMetadata>,
    pub partition: PartitionIndex,
    /// The partition's index among the buffers.
    pub slot: usize,
    pub buffers: Arc<FetchBuffers>,
    /// Where to stop, exclusive.
    pub end: Option<Offset>,
    pub isolation: IsolationLevel,
    /// The most bytes of fetched records that the fetcher may hold.
    pub share: u64,
    pub retry_timeout: Duration,
    /// Set if replicas in the same rack are preferred.
    pub near: Option<ReplicaSelector>,
    /// Whether the replica that was read last was chosen for its rack.
    pub is_near: bool,
    /// Whether it waits while other partitions use all streams to the broker, instead of failing. A group assigns members no more
    /// partitions than they have streams, but after a failover one broker may lead another one's partitions as well.
    pub waits_for_stream: bool,
}

struct FetchProgress {
    generation: Generation,
    start: Start,
    reader: Option<FrameReader>,
    credit: Credit,
    /// Consumed bytes that are already added to what the broker may send.
    released: u64,
    high_watermark: Offset,
    /// The status last reported to the consumer.
    is_caught_up: bool,
    /// When the stream in use was accepted.
    opened_at: Option<Instant>,
    /// The position when the divergence was first detected.
    diverged_from: Option<Offset>,
}

enum StopReason {
    /// The consumer sent a new fetch instruction, for example after a seek.
    Superseded,
    /// Everything up to the end was read.
    Ended,
    /// A non-retriable error.
    Failed(ConsumeError),
    /// The stream is lost. Another one may work.
    Lost(Error),
    /// The log ends before the position, according to a broker that may have been deposed.
    BeyondEnd(ConsumeError),
    /// Another replica is preferred now.
    Moved,
    /// Other partitions use all streams to the broker.
    NoFreeStream(Error),
    /// The log differs from what was read. Another attempt at a lower offset follows.
    Diverged(ConsumeError),
}

struct ConsumeStream {
    connection: Arc<Connection>,
    send: SendStream,
    answers: ResponseStream,
    /// Flow-control messages to the broker that wait to be written.
    outgoing: Vec<u8>,
    _permit: StreamPermit,
}

impl Fetcher {
    /// Fetches the partition's records until the consumer is dropped.
    pub(super) async fn run(mut self) {
        loop {
            let request = self.buffers.request(self.slot);
            match request.start {
                Some(start) => self.serve_request(request.generation, start).await,
                None => self.buffers.wait_for_request(self.slot, request.generation).await,
            }
        }
    }

    /// Reads for one request, until the next one arrives.
    async fn serve_request(&mut self, generation: Generation, start: Start) {
        let mut progress = FetchProgress::new(generation, start, self.share);
        progress.resume(self.frame_seed());
        let backoff = self.client.brokers().config().backoff;
        let mut retry = Retry::new(backoff, Jitter::from_entropy());
        let (mut lost_since, mut beyond_since): (Option<Instant>, Option<Instant>) = (None, None);
        let (mut has_warned, mut steps_back) = (false, 0);
        let mut outage = Outage::default();
        loop {
            let before = progress.position();
            let stop = self.read(&mut progress, lost_since.is_some()).await;
            self.buffers.set_source(self.slot, None);
            if let Some(reader) = &mut progress.reader {
                reader.restart();
            }
            let stop = match stop {
                StopReason::Failed(error) | StopReason::BeyondEnd(error) if self.is_near => {
                    tracing::info!(topic = %self.topic.name, partition = %self.partition, %error, "the replica in this rack failed");
                    StopReason::Lost(Error::ConnectionLost {
                        address: "the near replica".into(),
                        why: error.to_string(),
                    })
                }
                stop => stop,
            };
            // A long-lived stream without records is no failure: the topic may be idle, or the consumer slow.
            let lasted = progress.opened_at.take().map_or(Duration::ZERO, |at| at.elapsed());
            if let Some(near) = self.near.as_mut().filter(|_| self.is_near) {
                near.reset_backoff_if_stable(lasted);
            }
            let is_refused =
                matches!(&stop, StopReason::Lost(error) if error.code() == Some(ErrorCode::Unavailable));
            let expects_records = !progress.is_caught_up && progress.credit.may_broker_send();
            let was_stalled = is_refused && expects_records && lasted < BUCKET_WAIT_MAX;
            if (lasted >= backoff.longest && !was_stalled) || progress.position() != before {
                (lost_since, beyond_since) = (None, None);
                if !matches!(stop, StopReason::Diverged(_)) {
                    retry.succeeded();
                }
            }
            // A stream's duration does not end an outage, because a broker waits long for a bucket that does not respond.
            if !is_refused || progress.position() != before {
                outage = Outage::default();
            }
            let lost_for = |since: &mut Option<Instant>| since.get_or_insert_with(Instant::now).elapsed();
            let (error, may_wait) = match stop {
                StopReason::Superseded => return,
                StopReason::Moved => continue,
                StopReason::Diverged(_) if steps_back < REWINDS_WITHOUT_BACKOFF => {
                    steps_back += 1;
                    continue;
                }
                StopReason::Diverged(error) => (error, true),
                StopReason::NoFreeStream(error) => {
                    if !std::mem::replace(&mut has_warned, true) {
                        let (topic, partition) = (&self.topic.name, self.partition);
                        tracing::warn!(%topic, %partition, %error, "a partition waits for a stream to its broker");
                    }
                    (error.into(), true)
                }
                // The leader is tried at once.
                StopReason::Lost(_) if self.is_near => {
                    lost_for(&mut lost_since);
                    self.on_follower_failed();
                    continue;
                }
                StopReason::Ended => {
                    self.finish(FetchStatus::Ended, generation).await;
                    return;
                }
                StopReason::Failed(error) => (error, false),
                StopReason::Lost(error) => {
                    // The metadata does not show such a cause, for example an outage of the archive.
                    if is_refused && outage.on_failure(Instant::now()) {
                        tracing::warn!(
                            "partition {} of \"{}\" waits: {error}",
                            self.partition,
                            self.topic.name
                        );
                    }
                    // Even a timeout of zero allows one retry. Only a retry backs off and looks for a new leader, so a partition that
                    // is restarted after each error would otherwise spin.
                    let is_first_failure = lost_since.is_none();
                    if !is_refused && lost_for(&mut lost_since) >= WARNING_INTERVAL {
                        self.warn_of_retries(&error);
                    }
                    (error.into(), lost_for(&mut lost_since) < self.retry_timeout || is_first_failure)
                }
                StopReason::BeyondEnd(error) => {
                    // Other brokers are asked for the leader before each attempt.
                    lost_for(&mut lost_since);
                    let time_max = match self.topic.is_leader_confirmed(self.partition) {
                        true => PAST_LOG_END_WAIT_MIN,
                        false => PAST_LOG_END_WAIT_MAX,
                    };
                    (error, lost_for(&mut beyond_since) < time_max.min(self.retry_timeout))
                }
            };
            if !may_wait {
                self.finish(FetchStatus::Failed(error), generation).await;
                return;
            }
            tracing::debug!(topic = %self.topic.name, partition = %self.partition, %error, "reading again");
            if !self.back_off_until(retry.failed(Instant::now()), generation).await {
                return;
            }
        }
    }

    fn warn_of_retries(&self, error: &Error) {
        if self.client.warnings().delayed_reads.allow(Instant::now()).is_some() {
            let (topic, partition) = (&self.topic.name, self.partition);
            tracing::warn!(target: RETRIES_TARGET, %topic, %partition, %error, "a partition cannot be read; retrying");
        }
    }

    /// Reports how reading ended, and waits for the next request.
    async fn finish(&self, status: FetchStatus, generation: Generation) {
        self.buffers.set_status(self.slot, generation, status);
        self.buffers.wait_for_request(self.slot, generation).await;
    }

    /// Waits for the backoff to end, and returns whether the fetch instruction is still current.
    async fn back_off_until(&self, until: Instant, generation: Generation) -> bool {
        tokio::select! {
            () = sleep_until(until.into()) => true,
            () = self.buffers.wait_for_request(self.slot, generation) => false,
        }
    }

    /// Opens a stream, and reads it to its end.
    async fn read(&mut self, progress: &mut FetchProgress, is_stale: bool) -> StopReason {
        self.note_released(progress);
        let after = self.client.brokers().config().request_timeout;
        // Boxed, to keep the state that each frame needs close together.
        let opened = match timeout(after, Box::pin(self.open(progress, is_stale))).await {
            Ok(opened) => opened,
            Err(_) => {
                let address = format!("the leader of \"{}\", partition {}", self.topic.name, self.partition);
                let what = "opening a consume stream";
                return StopReason::Lost(Error::TimedOut { address, what, after });
            }
        };
        let (mut stream, opened) = match opened {
            Ok(Ok(opened)) => opened,
            Ok(Err(Refused::Failure(failure))) => return self.on_failure(progress, failure),
            Ok(Err(Refused::Diverging(diverging))) => return self.on_diverging(progress, &diverging),
            Err(error) if error.is_retriable() => return StopReason::Lost(error),
            Err(error @ Error::TooManyPartitions { .. }) if self.waits_for_stream => {
                return StopReason::NoFreeStream(error);
            }
            Err(error) => return StopReason::Failed(error.into()),
        };
        if let Some((from, reader)) = progress.diverged_from.zip(progress.reader.as_ref()) {
            stream.answers.stop();
            return StopReason::Failed(self.truncated_error(from, reader.reached()));
        }
        if self.on_opened(progress, &opened) {
            stream.answers.stop();
            return StopReason::Ended;
        }
        self.buffers.set_source(self.slot, Some(stream.broker()));
        let mut leader_check = LeaderCheck::new(Instant::now(), self.check_policy());
        loop {
            if let Some(stop) = self.process_inbox(progress, &mut stream) {
                stream.answers.stop();
                return stop;
            }

            let next_grant_at = progress.released + progress.credit.bytes_before_grant();
            tokio::select! {
                () = self.buffers.wait_for_release(self.slot, progress.generation, next_grant_at) => {}
                exchanged = stream.wait_for_input() => match exchanged {
                    Err(error) => return StopReason::Lost(error),
                    Ok(WakeReason::Received) => leader_check.on_received(),
                    Ok(WakeReason::Written) => {}
                },
                event = leader_check.next() => match event {
                    CheckEvent::Due => leader_check.check(after, self.check_leader()),
                    CheckEvent::Done(Some(seen)) if self.prefers_other_replica(&seen, stream.broker()) => {
                        stream.answers.stop();
                        return StopReason::Moved;
                    }
                    CheckEvent::Done(_) => {}
                },
            }
        }
    }

    fn check_policy(&self) -> CheckPolicy {
        match self.near {
            Some(_) => CheckPolicy::Always,
            None if self.topic.has_followers(self.partition) => CheckPolicy::WhenIdle,
            None => CheckPolicy::Never,
        }
    }

    /// Asks other brokers for the topic, and for the racks of the brokers if they matter.
    fn check_leader(&self) -> impl Future<Output = Result<CheckResult, Error>> + Send + 'static {
        let (client, known, partition) = (self.client.clone(), Arc::clone(&self.topic), self.partition);
        let wants_racks = self.near.is_some();
        async move {
            let topic = refresh_topic(&client, &known, partition).await?;
            let racks = match wants_racks {
                true => Some(client.metadata().racks(near::RESELECT_INTERVAL).await?),
                false => None,
            };
            Ok(CheckResult { topic, racks })
        }
    }

    /// Whether another replica is preferred to the one of this broker.
    fn prefers_other_replica(&mut self, seen: &CheckResult, reads_from: BrokerId) -> bool {
        self.topic = Arc::clone(&seen.topic);
        let near = seen.racks.as_ref().and_then(|racks| self.choose_replica(racks));
        let leader = self.topic.leadership(self.partition).and_then(|leadership| leadership.leader);
        near.or(leader).is_some_and(|broker| broker != reads_from)
    }

    /// Returns the replica in the same rack to read from; `None`: the leader.
    fn choose_replica(&self, racks: &Racks) -> Option<BrokerId> {
        let replicas = Replicas {
            partition: self.partition,
            leader: self.topic.leadership(self.partition).and_then(|leadership| leadership.leader),
            in_sync: self.topic.in_sync(self.partition),
            racks,
        };
        self.near.as_ref().and_then(|near| near.choose(Instant::now(), &replicas))
    }

    fn on_follower_failed(&mut self) {
        if let Some(near) = &mut self.near {
            near.failed(Instant::now());
        }
    }

    async fn open(
        &mut self,
        progress: &mut FetchProgress,
        is_stale: bool,
    ) -> Result<Result<(ConsumeStream, Opened), Refused>, Error> {
        self.is_near = false;
        if is_stale {
            self.refresh_metadata().await?;
        }
        let near = match self.near {
            Some(_) => self.choose_replica(&*self.client.metadata().racks(near::RESELECT_INTERVAL).await?),
            None => None,
        };
        self.is_near = near.is_some();
        let Some(broker) = near else {
            return self.open_at_leader(progress).await;
        };
        let opening = async {
            let connection = self.client.metadata().broker(broker).await?;
            self.open_at(progress, connection).await
        };
        // Uses a short timeout, so that there is time left to try the leader.
        let after = near::FOLLOWER_OPEN_TIMEOUT;
        let (address, what) = (format!("broker {broker}"), "opening a consume stream");
        timeout(after, opening).await.unwrap_or(Err(Error::TimedOut { address, what, after }))
    }

    async fn open_at_leader(
        &mut self,
        progress: &mut FetchProgress,
    ) -> Result<Result<(ConsumeStream, Opened), Refused>, Error> {
        loop {
            // A leader that was killed does not respond, and another broker may lead meanwhile.
            let (client, topic) = (self.client.clone(), Arc::clone(&self.topic));
            let moved = leadership::watch_leader_change(client, topic, self.partition);
            let opening = async {
                let connection = self.client.metadata().leader(&self.topic, self.partition).await?;
                self.open_at(progress, connection).await
            };
            tokio::select! {
                opened = opening => return opened,
                () = moved => {}
            }
            self.refresh_metadata().await?;
        }
    }

    async fn open_at(
        &self,
        progress: &mut FetchProgress,
        connection: Arc<Connection>,
    ) -> Result<Result<(ConsumeStream, Opened), Refused>, Error> {
        let permit = connection.acquire_consume_permit().await?;
        let start = progress.reader.as_ref().map_or(progress.start, |reader| reader.reached().start());
        let header = ConsumeHeader {
            partition: self.topic.partition(self.partition),
            start,
            credit: progress.credit.initial_credit(),
            isolation: self.isolation,
        };
        let mut bytes = StreamKind::Consume.prefix().to_vec();
        header.encode(&mut bytes);
        let opened = answers::open(&connection, &bytes).await?;
        Ok(opened.map(|(send, answers, opened)| {
            (ConsumeStream { connection, send, answers, outgoing: Vec::new(), _permit: permit }, opened)
        }))
    }

    async fn refresh_metadata(&mut self) -> Result<(), Error> {
        self.topic = refresh_topic(&self.client, &self.topic, self.partition).await?;
        Ok(())
    }

    fn frame_seed(&self) -> FrameSeed {
        FrameSeed::new(self.topic.partition(self.partition))
    }

    /// Returns whether there is nothing to read before the end.
    fn on_opened(&self, progress: &mut FetchProgress, opened: &Opened) -> bool {
        self.note_high_watermark(opened.high_watermark);
        if progress.on_opened(self.frame_seed(), opened, self.end) {
            return true;
        }
        self.note_position(progress);
        false
    }

    /// Handles what was received, and grants credit for what was used.
    fn process_inbox(&self, progress: &mut FetchProgress, stream: &mut ConsumeStream) -> Option<StopReason> {
        if self.buffers.request(self.slot).generation != progress.generation {
            return Some(StopReason::Superseded);
        }
        if let Some(stop) = self.take_frames(progress, stream) {
            return Some(stop);
        }
        self.note_released(progress);
        if let Some(grant) = progress.credit.take_grant() {
            stream.outgoing.extend_from_slice(&grant.to_le_bytes());
        }

        if stream.outgoing.len() > CREDIT_BYTES_WAITING_MAX {
            return Some(StopReason::Lost(
                stream.connection.stream_lost_error("the broker does not read flow-control credit"),
            ));
        }
        None
    }

    fn take_frames(&self, progress: &mut FetchProgress, stream: &mut ConsumeStream) -> Option<StopReason> {
        loop {
            if let Some(stop) = self.take_slices(progress, stream) {
                return Some(stop);
            }
            if progress.reader.as_ref().is_some_and(|reader| !reader.is_drained()) {
                return None;
            }
            match stream.answers.inbox.next_message() {
                Ok(None) => return None,
                Ok(Some(Answer::Frames(frames))) => {
                    self.note_high_watermark(frames.high_watermark);
                    let announced = progress.reader.as_mut().map(|r| r.expect_bytes(frames.length as usize));
                    if let Some(Err(why)) = announced {
                        return Some(StopReason::Failed(stream.connection.protocol_error(why).into()));
                    }
                    progress.high_watermark = frames.high_watermark;
                    self.note_position(progress);
                }
                Ok(Some(Answer::Aborted(aborted))) => {
                    if let Some(Err(why)) =
                        progress.reader.as_mut().map(|reader| reader.expect_aborted(aborted))
                    {
                        return Some(StopReason::Failed(stream.connection.protocol_error(why).into()));
                    }
                }
                Ok(Some(Answer::Failure(failure))) => return Some(self.on_failure(progress, failure)),
                Ok(Some(_)) => {
                    let error = stream.connection.protocol_error("it sent an unexpected message");
                    return Some(StopReason::Failed(error.into()));
                }
                Err(error) => {
                    return Some(StopReason::Failed(stream.connection.protocol_error(error).into()));
                }
            }
        }
    }

    fn take_slices(&self, progress: &mut FetchProgress, stream: &mut ConsumeStream) -> Option<StopReason> {
        loop {
            let reader = progress.reader.as_mut()?;
            let slice = match reader.receive(&mut stream.answers.inbox) {
                Ok(Some(slice)) => slice,
                Ok(None) => return None,
                Err(why) => return Some(StopReason::Failed(self.corrupt_error(reader.next_offset(), why))),
            };
            progress.credit.on_received(slice.frames.len());
            let is_end = self.end.is_some_and(|end| slice.next_offset >= end);
            if !self.buffers.put(self.slot, progress.generation, slice) {
                return Some(StopReason::Superseded);
            }
            if is_end {
                return Some(StopReason::Ended);
            }
            self.note_position(progress);
        }
    }

    /// A replica may know a lower high watermark than the leader reported.
    fn note_high_watermark(&self, high_watermark: Offset) {
        let known = if self.is_near { self.buffers.high_watermark(self.slot) } else { Offset::ZERO };
        self.buffers.set_high_watermark(self.slot, high_watermark.max(known));
    }

    /// Reports to the consumer whether everything up to the high watermark has been read.
    fn note_position(&self, progress: &mut FetchProgress) {
        let is_caught_up = progress.position().is_some_and(|position| position >= progress.high_watermark);
        if is_caught_up != progress.is_caught_up {
            progress.is_caught_up = is_caught_up;
            let status = if is_caught_up { FetchStatus::CaughtUp } else { FetchStatus::Reading };
            self.buffers.set_status(self.slot, progress.generation, status);
        }
    }

    fn note_released(&self, progress: &mut FetchProgress) {
        progress.credit.limit_share(self.buffers.share_max());
        let request = self.buffers.request(self.slot);
        if request.generation == progress.generation {
            progress.credit.on_released(request.released - progress.released);
            progress.released = request.released;
        }
    }

    fn on_failure(&self, progress: &FetchProgress, failure: Failure) -> StopReason {
        let (code, log_start, high_watermark) = (failure.code, failure.log_start, failure.high_watermark);
        match code {
            ErrorCode::OffsetOutOfRange => {
                let offset = progress.position().unwrap_or(match progress.start {
                    Start::Offset(offset) => offset,
                    _ => log_start,
                });
                let (topic, partition) = (Arc::clone(&self.topic.name), self.partition);
                let error =
                    ConsumeError::OffsetOutOfRange { topic, partition, offset, log_start, high_watermark };
                // The position was committed, so this leader may be stale and another may have more records.
                match offset > high_watermark && self.topic.has_followers(partition) {
                    true => StopReason::BeyondEnd(error),
                    false => StopReason::Failed(error),
                }
            }
            // The next metadata refresh shows whether the topic was deleted.
            ErrorCode::UnknownTopic | ErrorCode::UnknownPartition => {
                StopReason::Lost(answers::failure_to_error(failure))
            }
            code if code.is_retriable() => StopReason::Lost(answers::failure_to_error(failure)),
            _ => StopReason::Failed(answers::failure_to_error(failure).into()),
        }
    }

    /// Rewinds the reader after the broker reported a divergence.
    fn on_diverging(&self, progress: &mut FetchProgress, diverging: &Diverging) -> StopReason {
        let wrong = |why: &str| {
            let address = format!("the leader of \"{}\", partition {}", self.topic.name, self.partition);
            StopReason::Failed(Error::Protocol { address, why: why.into() }.into())
        };
        let Some(reader) = &mut progress.reader else {
            return wrong("it reported a difference from records that were not read");
        };
        let reached = reader.reached();
        if reader.is_ahead_of(diverging) {
            // The leader may be stale. If other brokers confirm it, its log was restored or truncated.
            let error = self.truncated_error(reached.offset, reader.divergence_point(diverging));
            return match self.topic.has_followers(self.partition) {
                true => StopReason::BeyondEnd(error),
                false => StopReason::Failed(error),
            };
        }
        if !reader.rewind(diverging) {
            return wrong("it reported a difference after the last record that was read");
        }
        let from = *progress.diverged_from.get_or_insert(reached.offset);
        StopReason::Diverged(self.truncated_error(from, reader.reached()))
    }

    fn truncated_error(
        &self,
        offset: Offset,
        ReadPosition { offset: end, last_epoch }: ReadPosition,
    ) -> ConsumeError {
        let (topic, partition) = (Arc::clone(&self.topic.name), self.partition);
        ConsumeError::Truncated { topic, partition, offset, end, leader_epoch: last_epoch }
    }

    fn corrupt_error(&self, offset: Offset, why: String) -> ConsumeError {
        let topic = Arc::clone(&self.topic.name);
        ConsumeError::CorruptFrame { topic, partition: self.partition, offset, why }
    }
}

impl FetchProgress {
    fn new(generation: Generation, start: Start, share: u64) -> FetchProgress {
        FetchProgress {
            generation,
            start,
            reader: None,
            credit: Credit::new(share),
            released: 0,
            high_watermark: Offset::ZERO,
            is_caught_up: false,
            opened_at: None,
            diverged_from: None,
        }
    }

    /// Prepares the reader of a request that continues at a known position.
    fn resume(&mut self, seed: FrameSeed) {
        if let Start::After { offset, last_epoch } = self.start {
            self.reader = Some(FrameReader::after(seed, ReadPosition { offset, last_epoch }));
        }
    }

    /// A stream starts at the offset that the broker reports. Returns whether that is at or after `end`: retention may have
    /// removed all records before it.
    fn on_opened(&mut self, seed: FrameSeed, opened: &Opened, end: Option<Offset>) -> bool {
        let reader = self.reader.get_or_insert_with(|| FrameReader::new(seed, opened.next_offset));
        let next_offset = reader.next_offset();
        self.opened_at = Some(Instant::now());
        self.high_watermark = opened.high_watermark;
        end.is_some_and(|end| next_offset >= end)
    }

    fn position(&self) -> Option<Offset> {
        self.reader.as_ref().map(FrameReader::next_offset)
    }
}

/// Asks other brokers before the leader. A new topic of the same name is an error: its offsets mean other records.
async fn refresh_topic(
    client: &Client,
    known: &TopicMetadata,
    partition: PartitionIndex,
) -> Result<Arc<TopicMetadata>, Error> {
    let topic = client.metadata().refresh_from_others(known, known.leadership(partition)).await?;
    if topic.id != known.id {
        let message = format!("\"{}\" was deleted while it was read, and created again", known.name);
        return Err(Error::broker(ErrorCode::UnknownTopic, message));
    }
    Ok(topic)
}

enum WakeReason {
    Received,
    Written,
}

impl ConsumeStream {
    fn broker(&self) -> BrokerId {
        self.connection.broker_id()
    }

    /// Waits until something was received, or credit was written. Cancel-safe.
    async fn wait_for_input(&mut self) -> Result<WakeReason, Error> {
        let ConsumeStream { connection, send, answers, outgoing, .. } = self;
        let write = async {
            match outgoing.is_empty() {
                true => std::future::pending().await,
                false => send.write(outgoing).await,
            }
        };
        tokio::select! {
            // Credit leaves first, so that the broker does not run out of it.
            biased;
            written = write => match written {
                Ok(count) => {
                    outgoing.drain(..count);
                    Ok(WakeReason::Written)
                }
                // The broker reports the reason on its side of the stream.
                Err(quinn::WriteError::Stopped(_)) => {
                    outgoing.clear();
                    Ok(WakeReason::Written)
                }
                Err(error) => Err(connection.stream_lost_error(error)),
            },
            received = answers.fill_with_frames() => match received {
                Ok(true) => Ok(WakeReason::Received),
                Ok(false) => Err(connection.stream_lost_error("the broker ended the stream")),
                Err(error) => Err(connection.stream_lost_error(error)),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quire_protocol::{LeaderEpoch, TopicId, TopicPartition};

    fn opened_at(offset: u64) -> Opened {
        Opened {
            leader_epoch: LeaderEpoch(0),
            window: 0,
            batch_bytes_max: 0,
            next_offset: Offset(offset),
            log_start: Offset(offset),
            high_watermark: Offset(200),
        }
    }

    #[test]
    fn partition_ends_if_log_start_passed_its_bound() {
        let seed = FrameSeed::new(TopicPartition { topic: TopicId::METADATA, partition: PartitionIndex(0) });
        let end = Some(Offset(100));
        for (next_offset, is_read) in [(99, false), (100, true), (150, true)] {
            let mut progress = FetchProgress::new(0, Start::Beginning, 1);
            assert_eq!(progress.on_opened(seed, &opened_at(next_offset), end), is_read, "from {next_offset}");
            assert_eq!(progress.position(), Some(Offset(next_offset)));
        }
        assert!(
            !FetchProgress::new(0, Start::Beginning, 1).on_opened(seed, &opened_at(150), None),
            "it follows"
        );
    }
}
