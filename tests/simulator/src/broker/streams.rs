//! The streams of a broker process: to leaders, from followers and from clients.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use quire_engine::producer::UnknownProducerPolicy;
use quire_protocol::batch::BatchHeader;
use quire_protocol::condition::ConditionalAttempt;
use quire_protocol::frame::FrameSeed;
use quire_protocol::replicate::{FollowerMessage, LeaderMessage};
use quire_protocol::stream::{Acks, ProduceHeader};
use quire_protocol::{BrokerId, ErrorCode, limits};
use quire_shard::feed::{ColdRead, Feed, Next, Requests};
use quire_shard::{Downlink, Event, FetchedFrames, PartitionHandle, ProduceRequest};
use quire_storage::ReadError;
use tokio::sync::mpsc;

use super::super::invariants::concat_bytes;
use super::super::network::{StreamEnd, StreamId};
use super::{Effect, Message, ProduceStream, RunningBroker, StreamToFollower, StreamToLeader};

impl RunningBroker {
    /// Sends all pending messages.
    pub(super) fn flush_streams(&mut self, effects: &mut Vec<Effect>) {
        for (leader, up) in &mut self.ups {
            match up.stream {
                None if up.uplink.is_wanted() && !up.is_dialing => {
                    up.is_dialing = true;
                    effects.push(Effect::Connect(*leader));
                }
                None => {}
                Some(stream) => {
                    for message in up.uplink.take() {
                        up.record_message(&message);
                        effects.push(Effect::Send(stream, StreamEnd::Accepter, Message::ToLeader(message)));
                    }
                    if !up.uplink.is_wanted() {
                        up.stream = None;
                        self.events.push(Event::LinkDown { leader: *leader });
                        effects.push(Effect::Disconnect(stream, StreamEnd::Opener));
                        effects.push(Effect::Round);
                    }
                }
            }
        }
        let events = self.events.len();
        for stream in Vec::from_iter(self.downs.keys().copied()) {
            self.feed_follower(stream, effects);
        }
        effects.extend((self.events.len() > events).then_some(Effect::Round));
        self.send_acks(effects);
    }

    /// Runs a read that a stream to a follower has waited for.
    pub fn on_read_due(&mut self, stream: StreamId, read: ColdRead, effects: &mut Vec<Effect>) {
        let events = self.events.len();
        self.finish_read(stream, read, effects);
        self.feed_follower(stream, effects);
        effects.extend((self.events.len() > events).then_some(Effect::Round));
    }

    fn feed_follower(&mut self, stream: StreamId, effects: &mut Vec<Effect>) {
        let Some(down) = self.downs.get_mut(&stream) else { return };
        down.feed.take(|id| {
            let held = self.held.get(&id).filter(|held| held.shared.is_open())?;
            Some(held.handle.clone())
        });
        if let Some(evictions) = &mut self.evictions {
            down.feed.simulate_page_cache(evictions.chance(500));
        }
        while let Some(next) = self.downs.get_mut(&stream).and_then(|down| down.feed.next()) {
            self.execute_for_follower(stream, next, effects);
        }
    }

    fn finish_read(&mut self, stream: StreamId, read: ColdRead, effects: &mut Vec<Effect>) {
        if let Some(next) =
            self.downs.get_mut(&stream).and_then(|down| down.feed.on_read(read.slot, read.run()))
        {
            self.execute_for_follower(stream, next, effects);
        }
    }

    fn execute_for_follower(&mut self, stream: StreamId, next: Next, effects: &mut Vec<Effect>) {
        match next {
            Next::Send { message, frames } => {
                let message = Message::ToFollower(message, concat_bytes(frames));
                effects.push(Effect::Send(stream, StreamEnd::Opener, message));
            }
            Next::Read(read) if self.evictions.is_some() => effects.push(Effect::Read(stream, read)),
            Next::Read(read) => self.finish_read(stream, read, effects),
            Next::Failed { slot, handle, error } => {
                if let ReadError::Corrupt { .. } = &error {
                    self.events.push(Event::ReadFailed { partition: handle.id(), error });
                }
                self.downs
                    .get_mut(&stream)
                    .expect("it has just read")
                    .feed
                    .refuse(slot, ErrorCode::CorruptLog);
            }
        }
    }

    fn send_acks(&mut self, effects: &mut Vec<Effect>) {
        self.producing.retain(|stream, producing| {
            loop {
                let wire = match producing.replies.try_recv() {
                    Ok(Ok(ack)) => Message::Acked(ack),
                    Ok(Err(error)) => {
                        let failure = error.conflict.map_or(Message::Failed(error.code), Message::Conflict);
                        effects.push(Effect::Send(*stream, StreamEnd::Opener, failure));
                        return false;
                    }
                    Err(mpsc::error::TryRecvError::Empty) => return true,
                    Err(mpsc::error::TryRecvError::Disconnected) => return false,
                };
                effects.push(Effect::Send(*stream, StreamEnd::Opener, wire));
            }
        });
    }

    /// Sends each follower the chain checksum of its next partition.
    pub fn send_chain_checksums(&mut self, effects: &mut Vec<Effect>) {
        for (stream, down) in &mut self.downs {
            let Some(lookup) = down.feed.next_chain() else { continue };
            let (slot, found) = (lookup.slot, lookup.run());
            if let Some(message) = down.feed.chain(slot, found) {
                effects.push(Effect::Send(
                    *stream,
                    StreamEnd::Opener,
                    Message::ToFollower(message, Bytes::new()),
                ));
            }
        }
    }

    /// Handles a new stream to a leader.
    pub fn on_leader_connected(&mut self, leader: BrokerId, stream: StreamId, effects: &mut Vec<Effect>) {
        let Some(up) = self.ups.get_mut(&leader) else { return };
        up.is_dialing = false;
        up.stream = Some(stream);
        up.asked.clear();
        self.events.push(Event::LinkUp { leader });
        effects.push(Effect::Round);
    }

    /// Handles a lost stream. Returns the leader to reconnect to, if any.
    pub fn on_stream_lost(&mut self, stream: StreamId, effects: &mut Vec<Effect>) -> Option<BrokerId> {
        if let Some(down) = self.downs.remove(&stream) {
            down.link.close();
        }
        self.producing.remove(&stream);
        let (leader, up) = self.ups.iter_mut().find(|(_, up)| up.stream == Some(stream))?;
        up.stream = None;
        up.is_dialing = true;
        let leader = *leader;
        self.events.push(Event::LinkDown { leader });
        effects.push(Effect::Round);
        Some(leader)
    }

    /// Handles a message on an outgoing stream. Returns `false` if it is corrupt.
    pub fn receive_as_opener(&mut self, stream: StreamId, wire: Message, effects: &mut Vec<Effect>) -> bool {
        let Some((leader, up)) = self.ups.iter_mut().find(|(_, up)| up.stream == Some(stream)) else {
            return true;
        };
        let Message::ToFollower(message, bytes) = wire else {
            unreachable!("a leader does not send {wire:?}")
        };
        let leader = *leader;
        let frames = match &message {
            LeaderMessage::Frames { slot, .. } => match up.asked.get(slot) {
                Some(seed) => match FetchedFrames::split(*seed, bytes) {
                    Ok(frames) => frames,
                    Err(_) => return false,
                },
                None => Default::default(),
            },
            LeaderMessage::Refused { slot, .. } | LeaderMessage::Diverging { slot, .. } => {
                let seed =
                    up.asked.remove(slot).filter(|_| matches!(message, LeaderMessage::Diverging { .. }));
                let partition = self.held.keys().find(|id| Some(FrameSeed::new(**id)) == seed);
                effects.extend(partition.copied().map(Effect::Diverges));
                Default::default()
            }
            _ => Default::default(),
        };
        self.events.push(Event::FromLeader { leader, message, frames });
        effects.push(Effect::Round);
        true
    }

    /// Handles a message on a stream that `from` opened.
    pub fn receive_as_accepter(
        &mut self,
        stream: StreamId,
        from: BrokerId,
        wire: Message,
        effects: &mut Vec<Effect>,
    ) {
        match wire {
            Message::ToLeader(message) => {
                let down = self.downs.entry(stream).or_insert_with(|| {
                    let link = Arc::new(Downlink::new(from));
                    let (requests, feed) = (Requests::new(Arc::clone(&link)), Feed::new(Arc::clone(&link)));
                    StreamToFollower { link, requests, feed }
                });
                let events = down.requests.take(message, 1, |_| 0).expect("there are few partitions");
                self.events.extend(events.into_iter().map(|(_, event)| event));
                self.flush_streams(effects);
                effects.push(Effect::Round);
            }
            Message::OpenProduce(header) => self.open_produce_stream(stream, header, effects),
            Message::Batch(batch) => self.produce(stream, &batch, None, effects),
            Message::ConditionalBatch(batch, attempt) => self.produce(stream, &batch, Some(attempt), effects),
            Message::Finish => {
                if let Some(producing) = self.producing.get_mut(&stream) {
                    producing.reply = None;
                }
            }
            other => unreachable!("nobody who opens a stream sends {other:?}"),
        }
    }

    fn open_produce_stream(&mut self, stream: StreamId, header: ProduceHeader, effects: &mut Vec<Effect>) {
        let handle = match self.partition(header.partition) {
            _ if self.image().is_soft_deleted(header.partition.topic) => Err(ErrorCode::UnknownTopic),
            Some(handle) if handle.role().is_leading && self.closing.is_none() => Ok(handle),
            Some(_) => Err(ErrorCode::NotLeader),
            None if self.image().topic(header.partition.topic).is_none() => Err(ErrorCode::UnknownTopic),
            None => Err(ErrorCode::Unavailable),
        };
        let admitted = handle.and_then(|handle| {
            handle.admit_producer(&header).map(|opened| (handle, opened)).map_err(|error| error.code)
        });
        let wire = match admitted {
            Ok((handle, opened)) => {
                let (reply, replies) = mpsc::channel(limits::PRODUCE_WINDOW_BATCHES as usize + 1);
                let producing = ProduceStream { handle, header, reply: Some(reply), replies };
                self.producing.insert(stream, producing);
                Message::Opened(opened)
            }
            Err(code) => Message::Failed(code),
        };
        effects.push(Effect::Send(stream, StreamEnd::Opener, wire));
    }

    /// Appends a batch with `acks=0`.
    pub fn produce_without_acks(&mut self, handle: &PartitionHandle, batch: BytesMut) {
        let request = ProduceRequest {
            header: BatchHeader::check(&batch).expect("its header is right"),
            batch,
            leader_epoch: handle.leader_epoch(),
            acks: Acks::None,
            permit: Arc::clone(&self.memory).try_acquire_owned().expect("there is room").into(),
            unknown_producer: UnknownProducerPolicy::Reject,
            condition: None,
            enlisted: None,
            reply: mpsc::channel(1).0.into(),
        };
        self.events.push(Event::Produce(handle.id(), request));
    }

    fn produce(
        &mut self,
        stream: StreamId,
        batch: &Bytes,
        attempt: Option<ConditionalAttempt>,
        effects: &mut Vec<Effect>,
    ) {
        let Some(producing) = self.producing.get(&stream) else { return };
        let Some(reply) = producing.reply.clone() else { return };
        let permit = Arc::clone(&self.memory).try_acquire_owned().expect("there is room").into();
        let request = ProduceRequest {
            header: BatchHeader::check(batch).expect("streams do not damage what they carry"),
            batch: batch[..].into(),
            leader_epoch: producing.header.leader_epoch,
            acks: producing.header.acks,
            permit,
            unknown_producer: UnknownProducerPolicy::Reject,
            condition: attempt.map(Box::new),
            enlisted: None,
            reply: reply.into(),
        };
        self.events.push(Event::Produce(producing.handle.id(), request));
        effects.push(Effect::Round);
    }
}

impl StreamToLeader {
    fn record_message(&mut self, message: &FollowerMessage) {
        match message {
            FollowerMessage::Follow(follow) => {
                self.asked.insert(follow.slot, FrameSeed::new(follow.partition));
            }
            FollowerMessage::Unfollow { slot } => {
                self.asked.remove(slot);
            }
            FollowerMessage::Progress(_) | FollowerMessage::Compacted { .. } => {}
        }
    }
}
