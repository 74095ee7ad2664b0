//! The simulated network: delayed and lost messages, ordered streams, and links cut one or both ways.
//!
//! A *call* is one request or response: it arrives at most once. A *stream* models QUIC: messages arrive in
//! order, and loss only delays them. A lasting cut ends its streams: each end times out separately, and
//! messages in flight are lost.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use quire_engine::Time;

use super::rng::Rng;

/// A machine, or a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Node(pub u32);

/// Identifies a stream; never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId(pub u64);

/// An end of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum StreamEnd {
    Opener,
    Accepter,
}

impl StreamEnd {
    /// The opposite end.
    pub fn other(self) -> StreamEnd {
        match self {
            StreamEnd::Opener => StreamEnd::Accepter,
            StreamEnd::Accepter => StreamEnd::Opener,
        }
    }
}

/// The delay and loss of all links.
#[derive(Debug, Clone, Copy)]
pub struct LinkConditions {
    /// The shortest one-way delay.
    pub delay_min: Duration,
    /// The longest one-way delay, without loss.
    pub delay_max: Duration,
    /// Lost calls and retransmitted stream messages, per thousand.
    pub loss_per_mille: u64,
    /// The added delay of a retransmission.
    pub resend: Duration,
    /// Calls with a very long delay, per thousand.
    pub stray_per_mille: u64,
    /// The longest delay of a call that is delayed far beyond the usual.
    pub stray_delay_max: Duration,
}

impl Default for LinkConditions {
    fn default() -> LinkConditions {
        LinkConditions {
            delay_min: Duration::from_micros(50),
            delay_max: Duration::from_millis(2),
            loss_per_mille: 0,
            resend: Duration::from_millis(40),
            stray_per_mille: 0,
            stray_delay_max: Duration::from_millis(1500),
        }
    }
}

/// The links and streams, with the messages in flight.
#[derive(Debug)]
pub struct Network<M> {
    pub conditions: LinkConditions,
    rng: Rng,
    cut: BTreeSet<(Node, Node)>,
    streams: BTreeMap<StreamId, Stream<M>>,
    opened: u64,
}

#[derive(Debug)]
struct Stream<M> {
    opener: Node,
    accepter: Node,
    to_opener: Channel<M>,
    to_accepter: Channel<M>,
}

#[derive(Debug)]
struct Channel<M> {
    queue: VecDeque<(Time, M)>,
    /// The arrival time of the latest message, which no later message may overtake.
    latest: Time,
    is_ended: bool,
}

impl<M> Default for Channel<M> {
    fn default() -> Channel<M> {
        Channel { queue: VecDeque::new(), latest: Time::ZERO, is_ended: false }
    }
}

impl<M> Stream<M> {
    fn channel(&mut self, to: StreamEnd) -> &mut Channel<M> {
        match to {
            StreamEnd::Opener => &mut self.to_opener,
            StreamEnd::Accepter => &mut self.to_accepter,
        }
    }

    fn node(&self, end: StreamEnd) -> Node {
        match end {
            StreamEnd::Opener => self.opener,
            StreamEnd::Accepter => self.accepter,
        }
    }
}

impl<M> Network<M> {
    pub fn new(rng: Rng) -> Network<M> {
        Network {
            conditions: LinkConditions::default(),
            rng,
            cut: BTreeSet::new(),
            streams: BTreeMap::new(),
            opened: 0,
        }
    }

    /// Cuts the link in one direction.
    pub fn cut(&mut self, from: Node, to: Node) {
        self.cut.insert((from, to));
    }

    /// Restores all links.
    pub fn heal(&mut self) {
        self.cut.clear();
    }

    /// Whether the link is cut in this direction.
    pub fn is_cut(&self, from: Node, to: Node) -> bool {
        from != to && self.cut.contains(&(from, to))
    }

    /// When a call that is sent now arrives; `None`: never.
    pub fn call_arrival_time(&mut self, now: Time, from: Node, to: Node) -> Option<Time> {
        let is_lost = self.rng.chance(self.conditions.loss_per_mille);
        let delay = match self.rng.chance(self.conditions.stray_per_mille) {
            true => Duration::from_micros(self.rng.below(self.conditions.stray_delay_max.as_micros() as u64)),
            false => self.rng.latency(self.conditions.delay_min, self.conditions.delay_max),
        };
        (!is_lost && !self.is_cut(from, to)).then_some(now + delay)
    }

    /// Opens a stream. The accepter sees it with the first message.
    pub fn open(&mut self, opener: Node, accepter: Node) -> StreamId {
        let id = StreamId(self.opened);
        self.opened += 1;
        let stream =
            Stream { opener, accepter, to_opener: Channel::default(), to_accepter: Channel::default() };
        self.streams.insert(id, stream);
        id
    }

    /// Sends a message. Returns when [`Network::take_arrived`] has it; `None` if that end is closed.
    pub fn send(&mut self, now: Time, id: StreamId, to: StreamEnd, message: M) -> Option<Time> {
        let stream = self.streams.get_mut(&id)?;
        let mut delay = self.rng.latency(self.conditions.delay_min, self.conditions.delay_max);
        if self.rng.chance(self.conditions.loss_per_mille) {
            delay += self.conditions.resend;
        }
        let channel = stream.channel(to);
        if channel.is_ended {
            return None;
        }
        channel.latest = channel.latest.max(now + delay);
        channel.queue.push_back((channel.latest, message));
        Some(channel.latest)
    }

    /// Sends a message in one write with the next, so that it has no delay of its own.
    pub fn send_with_next(&mut self, id: StreamId, to: StreamEnd, message: M) {
        let channel = self.streams.get_mut(&id).map(|stream| stream.channel(to));
        if let Some(channel) = channel.filter(|channel| !channel.is_ended) {
            channel.queue.push_back((channel.latest, message));
        }
    }

    /// The messages that have arrived at an end by now, in order. None while the link is cut.
    pub fn take_arrived(&mut self, now: Time, id: StreamId, at: StreamEnd) -> Vec<M> {
        let Some(stream) = self.streams.get_mut(&id) else { return Vec::new() };
        let (from, to) = (stream.node(at.other()), stream.node(at));
        if self.cut.contains(&(from, to)) {
            return Vec::new();
        }
        let channel = stream.channel(at);
        let mut arrived = Vec::new();
        while let Some((_, message)) = channel.queue.pop_front_if(|(due, _)| *due <= now) {
            arrived.push(message);
        }
        arrived
    }

    /// The opener and accepter of a stream.
    pub fn stream_nodes(&self, id: StreamId) -> Option<(Node, Node)> {
        self.streams.get(&id).map(|stream| (stream.opener, stream.accepter))
    }

    /// Closes one end. Its sent messages still arrive. The stream is removed when both ends are closed.
    pub fn close_end(&mut self, id: StreamId, at: StreamEnd) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        let channel = stream.channel(at);
        channel.is_ended = true;
        channel.queue.clear();
        if stream.to_opener.is_ended && stream.to_accepter.is_ended {
            self.streams.remove(&id);
        }
    }

    /// Closes a stopped node's streams; only a prefix of its messages arrives. Returns the open peer ends.
    pub fn disconnect_node(&mut self, node: Node) -> Vec<(StreamId, StreamEnd)> {
        let mut left = Vec::new();
        let mine = |stream: &Stream<M>| stream.opener == node || stream.accepter == node;
        let ids: Vec<_> = self.streams.iter().filter(|(_, s)| mine(s)).map(|(id, _)| *id).collect();
        for id in ids {
            let stream = self.streams.get_mut(&id).expect("just listed");
            let here = if stream.opener == node { StreamEnd::Opener } else { StreamEnd::Accepter };
            let away = stream.channel(here.other());
            let kept = self.rng.below(away.queue.len() as u64 + 1) as usize;
            away.queue.truncate(kept);
            let is_peer_open = !away.is_ended;
            self.close_end(id, here);
            if is_peer_open {
                left.push((id, here.other()));
            }
        }
        left
    }

    /// Every stream between two nodes.
    pub fn streams_between(&self, one: Node, other: Node) -> Vec<StreamId> {
        let is_between = |stream: &Stream<M>| {
            (stream.opener, stream.accepter) == (one, other)
                || (stream.opener, stream.accepter) == (other, one)
        };
        self.streams.iter().filter(|(_, stream)| is_between(stream)).map(|(id, _)| *id).collect()
    }

    /// Every stream, with the next arrival at each end.
    pub fn pending_arrivals(&self) -> Vec<(StreamId, StreamEnd, Time)> {
        let next =
            |id: StreamId, end, channel: &Channel<M>| channel.queue.front().map(|(due, _)| (id, end, *due));
        let ends = |(id, stream): (&StreamId, &Stream<M>)| {
            [
                next(*id, StreamEnd::Opener, &stream.to_opener),
                next(*id, StreamEnd::Accepter, &stream.to_accepter),
            ]
        };
        self.streams.iter().flat_map(ends).flatten().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE_A: Node = Node(1);
    const NODE_B: Node = Node(2);

    fn time_after_delivery() -> Time {
        Time::ZERO + Duration::from_secs(60)
    }

    fn test_network() -> Network<u32> {
        Network::new(Rng::new(7))
    }

    #[test]
    fn stream_keeps_order_despite_retransmissions() {
        let mut network = test_network();
        network.conditions.loss_per_mille = 300;
        let id = network.open(NODE_A, NODE_B);
        for message in 0..200 {
            network.send(Time::ZERO, id, StreamEnd::Accepter, message);
        }
        assert_eq!(
            network.take_arrived(time_after_delivery(), id, StreamEnd::Accepter),
            (0..200).collect::<Vec<_>>()
        );
    }

    #[test]
    fn one_way_cut_delays_messages_until_healed() {
        let mut network = test_network();
        let id = network.open(NODE_A, NODE_B);
        network.cut(NODE_A, NODE_B);
        network.send(Time::ZERO, id, StreamEnd::Accepter, 1);
        network.send(Time::ZERO, id, StreamEnd::Opener, 2);
        assert_eq!(network.call_arrival_time(Time::ZERO, NODE_A, NODE_B), None);
        assert!(network.take_arrived(time_after_delivery(), id, StreamEnd::Accepter).is_empty());
        assert_eq!(network.take_arrived(time_after_delivery(), id, StreamEnd::Opener), [2]);
        network.heal();
        assert_eq!(network.take_arrived(time_after_delivery(), id, StreamEnd::Accepter), [1]);
    }

    #[test]
    fn stopped_node_delivers_a_prefix_of_its_messages() {
        let mut network = test_network();
        let id = network.open(NODE_A, NODE_B);
        for message in 0..50 {
            network.send(Time::ZERO, id, StreamEnd::Accepter, message);
            network.send(Time::ZERO, id, StreamEnd::Opener, message);
        }
        assert_eq!(network.disconnect_node(NODE_A), [(id, StreamEnd::Accepter)]);
        assert!(
            network.take_arrived(time_after_delivery(), id, StreamEnd::Opener).is_empty(),
            "nothing arrives where nothing runs"
        );
        let arrived = network.take_arrived(time_after_delivery(), id, StreamEnd::Accepter);
        assert!(arrived.len() < 50);
        assert_eq!(arrived, (0..arrived.len() as u32).collect::<Vec<_>>());
        network.close_end(id, StreamEnd::Accepter);
        assert_eq!(network.stream_nodes(id), None);
    }
}
