//! The metadata cache: topic ids, partitions and leaders, refreshed when they are old or prove stale.

mod partitioner;
pub(crate) mod topic_ids;

pub use partitioner::TopicPartitioner;

use std::collections::HashMap;
use std::sync::{Arc, RwLock};
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use quire_protocol::rpc::control::{self, request, response};
use quire_protocol::sync::{read_lock, write_lock};
use quire_protocol::topic_config::{MessageTimestampType, TopicConfig};
use quire_protocol::{
    BrokerId, CollectBTree, ErrorCode, LeaderEpoch, PartitionIndex, TopicId, TopicPartition, limits,
};
use tokio::time::{sleep, timeout};

use crate::connection::{BrokerChoice, Brokers, Connection, broker_error};
use crate::error::Error;
use crate::metadata::topic_ids::register_name;

/// How long a second broker may take to confirm that a topic was deleted or re-created.
const DELETION_CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the other brokers have to name the successor of a leader that is cut off. It delays lookups while they are unreachable.
const SUCCESSOR_CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a fenced broker is waited for. It is still tried, because it may be starting or cut off from the others.
pub(crate) const FENCED_BROKER_WAIT: Duration = Duration::from_millis(400);
/// How long to wait for the brokers' addresses before their names are looked up.
const ADDRESS_WAIT_MAX: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct TopicMetadata {
    pub name: Arc<str>,
    pub id: TopicId,
    /// The leader of each partition, by partition index.
    pub leaders: Vec<Leadership>,
    /// How many replicas each partition has.
    replicas: Vec<usize>,
    /// The ISR of each partition.
    pub in_sync: Vec<Vec<BrokerId>>,
    /// The topic's `max.message.bytes`.
    pub message_bytes_max: usize,
    pub timestamp_type: MessageTimestampType,
    /// The topic's `key.index.enable`.
    pub has_key_index: bool,
    pub partitioner: TopicPartitioner,
    /// The broker that returned this metadata.
    reported_by: BrokerId,
    asked_at: Instant,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Leadership {
    pub leader: Option<BrokerId>,
    pub epoch: LeaderEpoch,
}

impl TopicMetadata {
    pub(crate) fn partition(&self, partition: PartitionIndex) -> TopicPartition {
        TopicPartition { topic: self.id, partition }
    }

    pub(crate) fn age(&self) -> Duration {
        self.asked_at.elapsed()
    }

    pub(crate) fn partitions(&self) -> u32 {
        self.leaders.len() as u32
    }

    /// Returns whether both are the same topic with the same partition count, so that no key has moved.
    pub(crate) fn has_partitions_of(&self, other: &TopicMetadata) -> bool {
        self.id == other.id && self.partitions() == other.partitions()
    }

    pub(crate) fn leadership(&self, partition: PartitionIndex) -> Option<Leadership> {
        self.leaders.get(partition.0 as usize).copied()
    }

    pub(crate) fn in_sync(&self, partition: PartitionIndex) -> &[BrokerId] {
        self.in_sync.get(partition.0 as usize).map_or(&[], Vec::as_slice)
    }

    /// Whether the partition has more than one replica.
    pub(crate) fn has_followers(&self, partition: PartitionIndex) -> bool {
        self.replicas.get(partition.0 as usize).is_some_and(|count| *count > 1)
    }

    /// Whether a broker other than the leader reported the leader.
    pub(crate) fn is_leader_confirmed(&self, partition: PartitionIndex) -> bool {
        let leader = self.leadership(partition).and_then(|leadership| leadership.leader);
        leader.is_some_and(|leader| leader != self.reported_by)
    }

    /// Keeps known leaders with a higher epoch, because the responding broker may have stale metadata.
    fn keep_later_leaders(&mut self, known: &TopicMetadata) {
        if known.id != self.id {
            return;
        }
        for (place, before) in known.leaders.iter().enumerate() {
            let Some(now) = self.leaders.get_mut(place) else { return };
            if now.epoch < before.epoch {
                *now = *before;
                self.in_sync[place].clone_from(&known.in_sync[place]);
            }
        }
    }

    fn parse(topic: control::Topic, reported_by: BrokerId) -> Result<TopicMetadata, String> {
        let id = TopicId::from_slice(&topic.id).ok_or("a topic id does not have 16 bytes")?;
        let mut partitions = topic.partitions;
        partitions.sort_by_key(|partition| partition.index);
        if partitions.is_empty() || partitions.len() > limits::TOPIC_PARTITIONS_MAX as usize {
            return Err(format!("a topic has {} partitions", partitions.len()));
        }
        if partitions.iter().zip(0..).any(|(partition, expected)| partition.index != expected) {
            return Err("a topic's partitions are not numbered from 0 on".into());
        }
        let leaders = partitions
            .iter()
            .map(|partition| Leadership {
                leader: partition.leader.map(BrokerId),
                epoch: LeaderEpoch(partition.leader_epoch),
            })
            .collect();
        let replicas = partitions.iter().map(|partition| partition.replicas.len()).collect();
        let ids = |ids: &[u32]| ids.iter().copied().map(BrokerId).collect();
        let in_sync = partitions.iter().map(|partition| ids(&partition.in_sync_replicas)).collect();
        // A newer broker may send other settings that this version cannot parse.
        let is_used = |key: &str| matches!(key, "max.message.bytes" | "message.timestamp.type");
        let overrides = topic.overrides.into_iter().filter(|(key, _)| is_used(key)).collect_map();
        let config = TopicConfig::with_overrides(&overrides).unwrap_or_default();
        Ok(TopicMetadata {
            name: register_name(&topic.name, id),
            id,
            leaders,
            replicas,
            in_sync,
            message_bytes_max: config.message_bytes_max,
            timestamp_type: config.timestamp_type,
            has_key_index: topic.has_key_index,
            partitioner: TopicPartitioner::decode(partitions.len() as u32, topic.keys),
            reported_by,
            asked_at: Instant::now(),
        })
    }
}

/// The rack of each unfenced broker that has one.
pub(crate) type Racks = HashMap<BrokerId, String>;

#[derive(Debug)]
pub(crate) struct Metadata {
    brokers: Arc<Brokers>,
    topics: RwLock<HashMap<Arc<str>, Arc<TopicMetadata>>>,
    /// Serializes lookups, so that waiting callers find the result in the cache.
    asking: tokio::sync::Mutex<()>,
    /// When a lookup last reached no broker, and its error.
    last_outage: RwLock<Option<(Instant, Error)>>,
    /// When a check of a cached topic's name last got no response.
    pub(crate) name_check_failed_at: RwLock<Option<Instant>>,
    age_max: Duration,
    /// The brokers' racks, and when they were fetched.
    racks: RwLock<Option<(Instant, Arc<Racks>)>>,
}

impl Metadata {
    pub(crate) fn new(brokers: Arc<Brokers>) -> Metadata {
        let age_max = brokers.config().metadata_age_max;
        Metadata {
            brokers,
            topics: RwLock::default(),
            asking: tokio::sync::Mutex::default(),
            last_outage: RwLock::default(),
            name_check_failed_at: RwLock::default(),
            age_max,
            racks: RwLock::default(),
        }
    }

    /// Returns the topic of this name, from the cache unless that is too old.
    pub(crate) async fn topic(&self, name: &str) -> Result<Arc<TopicMetadata>, Error> {
        match self.cached_topic(name) {
            Some(topic) if topic.asked_at.elapsed() < self.age_max => Ok(topic),
            Some(old) => self.refresh(&old).await,
            None => {
                let _asking = self.wait_for_turn().await?;
                match self.cached_topic(name) {
                    Some(topic) => Ok(topic),
                    None => self.look_up(name, None, &[]).await,
                }
            }
        }
    }

    /// Returns metadata that was fetched after `since`. A refusal must rest on that, because the topic may have been altered.
    pub(crate) async fn topic_since(&self, name: &str, since: Instant) -> Result<Arc<TopicMetadata>, Error> {
        let known = self.topic(name).await?;
        if known.asked_at > since { Ok(known) } else { self.refresh(&known).await }
    }

    /// Refreshes the topic, unless the cache is newer than `known`. A deletion or re-creation counts only if
    /// two brokers report it, because one may be stale.
    ///
    /// # Errors
    /// If the topic was deleted. The error is retriable if no second broker confirms that.
    pub(crate) async fn refresh(&self, known: &TopicMetadata) -> Result<Arc<TopicMetadata>, Error> {
        self.look_up_again(known, &[]).await
    }

    /// As [`Metadata::refresh`], but queries the leader last: an isolated leader still claims to lead.
    pub(crate) async fn refresh_from_others(
        &self,
        known: &TopicMetadata,
        led: Option<Leadership>,
    ) -> Result<Arc<TopicMetadata>, Error> {
        self.discover_brokers().await;
        let leader = led.and_then(|leadership| leadership.leader);
        self.look_up_again(known, leader.as_slice()).await
    }

    /// Returns whether another broker than the partition's leader names a new leader. Returns `false` if none responds in time.
    pub(crate) async fn has_successor(&self, known: &TopicMetadata, partition: PartitionIndex) -> bool {
        let led = known.leadership(partition);
        let Some(leader) = led.and_then(|leadership| leadership.leader) else { return false };
        self.discover_brokers().await;

        let asked = self.request_topic(BrokerChoice::Others(leader), &known.name);
        let Ok(Ok(reply)) = timeout(SUCCESSOR_CHECK_TIMEOUT, asked).await else { return false };
        reply.has_topic_id(known.id)
            && self.update_cache(&known.name, reply).is_ok_and(|now| now.leadership(partition) != led)
    }

    /// Looks up the successor of the deleted topic `left`. Asks its possibly stale source and leader last.
    pub(crate) async fn look_up_recreated(
        &self,
        left: &TopicMetadata,
        partition: PartitionIndex,
    ) -> Result<Arc<TopicMetadata>, Error> {
        self.discover_brokers().await;
        let _asking = self.wait_for_turn().await?;
        if let Some(topic) = self.cached_topic(&left.name).filter(|topic| topic.id != left.id) {
            return Ok(topic);
        }
        self.forget(&left.name);
        let leader = left.leadership(partition).and_then(|leadership| leadership.leader);
        let behind: Vec<_> = leader.into_iter().chain([left.reported_by]).collect();
        self.look_up(&left.name, None, &behind).await
    }

    /// Fetches the broker list, unless several brokers are known.
    async fn discover_brokers(&self) {
        if self.brokers.known_count() < 2 {
            let _ = self.describe_cluster().await;
        }
    }

    pub(crate) async fn leader(
        &self,
        topic: &TopicMetadata,
        partition: PartitionIndex,
    ) -> Result<Arc<Connection>, Error> {
        let leader = topic.leadership(partition).and_then(|leadership| leadership.leader);
        let no_leader = || Error::NoLeader { topic: topic.name.to_string(), partition, leader };
        let id = leader.ok_or_else(no_leader)?;
        match self.try_broker(id).await? {
            Some(connection) => Ok(connection),
            None => Err(no_leader()),
        }
    }

    /// Returns a connection to this broker.
    ///
    /// # Errors
    /// If the cluster has no such broker, or it cannot be reached.
    pub(crate) fn broker(&self, id: BrokerId) -> BoxFuture<'_, Result<Arc<Connection>, Error>> {
        Box::pin(async move {
            let unknown =
                || Error::broker(ErrorCode::UnknownBroker, format!("no broker {id} in this cluster"));
            self.try_broker(id).await?.ok_or_else(unknown)
        })
    }

    /// Returns a connection to the broker; `None` if the cluster has no such broker.
    pub(crate) async fn try_broker(&self, id: BrokerId) -> Result<Option<Arc<Connection>>, Error> {
        match self.connect(id).await {
            Some(Err(error)) if error.is_unreachable() => {
                // Refreshes the addresses for the next attempt: the broker may have moved.
                let _ = self.describe_cluster().await;
                return Err(error);
            }
            Some(connection) => return connection.map(Some),
            None => {}
        }
        self.describe_cluster().await?;
        self.connect(id).await.transpose()
    }

    /// Waits for the lookup of the broker's name, unless the broker is connected or fenced.
    pub(crate) async fn wait_for_lookup(&self, id: BrokerId) {
        if self.brokers.link_to(id).is_none() {
            let _ = timeout(ADDRESS_WAIT_MAX, self.describe_cluster()).await;
        }
        tokio::select! {
            biased;
            () = self.brokers.wait_for_lookup(id) => {}
            () = self.wait_until_fenced(id) => {}
        }
    }

    /// Connects, but gives up once the broker is fenced, which happens long before the timeout.
    async fn connect(&self, id: BrokerId) -> Option<Result<Arc<Connection>, Error>> {
        tokio::select! {
            biased;
            connected = self.brokers.broker(id) => Some(connected?.map_err(|error| name_broker(error, id))),
            () = self.wait_until_fenced(id) => {
                let why = "it does not answer, and the controller has fenced it".to_owned();
                Some(Err(Error::Unreachable { address: format!("broker {id}"), why }))
            }
        }
    }

    /// Returns once the cluster reports this broker as fenced. Asks every [`FENCED_BROKER_WAIT`], and not at once.
    pub(crate) async fn wait_until_fenced(&self, id: BrokerId) {
        let is_it = |it: &control::Broker| it.id == id.0 && it.state() == control::BrokerState::Fenced;
        loop {
            sleep(FENCED_BROKER_WAIT).await;
            if self.describe_cluster().await.is_ok_and(|cluster| cluster.brokers.iter().any(is_it)) {
                return;
            }
        }
    }

    /// Describes the cluster, and caches the brokers' addresses and racks.
    pub(crate) fn describe_cluster(&self) -> BoxFuture<'_, Result<control::DescribeClusterResponse, Error>> {
        Box::pin(async move {
            let request = request::Body::DescribeCluster(control::DescribeClusterRequest {});
            let (answer, connection) = self.brokers.request_any("describe cluster", request).await?;
            match answer {
                response::Body::DescribeCluster(cluster) => {
                    self.brokers.update_addresses(&cluster.brokers);
                    let is_there = |broker: &&control::Broker| broker.state() != control::BrokerState::Fenced;
                    let racks =
                        cluster.brokers.iter().filter(is_there).filter(|broker| !broker.rack.is_empty());
                    let racks = racks.map(|broker| (BrokerId(broker.id), broker.rack.clone())).collect();
                    let mut known = write_lock(&self.racks);
                    *known = Some((Instant::now(), Arc::new(racks)));
                    drop(known);
                    Ok(cluster)
                }
                _ => Err(connection.protocol_error("unexpected response to describe cluster")),
            }
        })
    }

    /// Returns the racks of unfenced brokers, refreshed if older than `age_max`.
    ///
    /// # Errors
    /// If a refresh is needed and no broker responds.
    pub(crate) async fn racks(&self, age_max: Duration) -> Result<Arc<Racks>, Error> {
        let known = || {
            let known = read_lock(&self.racks);
            known.as_ref().filter(|(at, _)| at.elapsed() < age_max).map(|(_, racks)| Arc::clone(racks))
        };
        if let Some(racks) = known() {
            return Ok(racks);
        }
        let _asking = self.wait_for_turn().await?;
        if let Some(racks) = known() {
            return Ok(racks);
        }
        self.describe_cluster().await.inspect_err(|error| self.record_failure(error))?;
        Ok(known().unwrap_or_default())
    }

    /// Describes the topic at any broker, without log state.
    pub(crate) fn describe<'a>(
        &'a self,
        name: &'a str,
    ) -> BoxFuture<'a, Result<(control::Topic, Arc<Connection>), Error>> {
        Box::pin(async move {
            let request = describe_request(name, false);
            let (answer, connection) = self.brokers.request_any("describe topics", request).await?;
            Ok((parse_topic(&connection, answer)?, connection))
        })
    }

    /// Returns the topic with the state of the logs that this broker holds.
    pub(crate) async fn describe_at(&self, broker: BrokerId, name: &str) -> Result<control::Topic, Error> {
        let connection = self.broker(broker).await?;
        let answer = connection.rpc("describe topics", describe_request(name, true)).await?;
        parse_topic(&connection, answer)
    }

    /// Removes a topic from the cache.
    pub(crate) fn forget(&self, name: &str) {
        write_lock(&self.topics).remove(name);
    }

    /// Waits for earlier lookups. If one of them reaches no broker, its error is returned, so that the timeouts do not add up.
    async fn wait_for_turn(&self) -> Result<tokio::sync::MutexGuard<'_, ()>, Error> {
        let called_at = Instant::now();
        let turn = self.asking.lock().await;
        match &*read_lock(&self.last_outage) {
            Some((failed_at, error)) if *failed_at > called_at => Err(error.clone()),
            _ => Ok(turn),
        }
    }

    fn record_failure(&self, error: &Error) {
        if error.is_unreachable() {
            *write_lock(&self.last_outage) = Some((Instant::now(), error.clone()));
        }
    }

    pub(crate) fn cached_topic(&self, name: &str) -> Option<Arc<TopicMetadata>> {
        read_lock(&self.topics).get(name).cloned()
    }

    async fn look_up_again(
        &self,
        known: &TopicMetadata,
        last: &[BrokerId],
    ) -> Result<Arc<TopicMetadata>, Error> {
        let _asking = self.wait_for_turn().await?;
        let is_later = |topic: &Arc<TopicMetadata>| topic.id == known.id && topic.asked_at > known.asked_at;
        match self.cached_topic(&known.name).filter(is_later) {
            Some(topic) => Ok(topic),
            None => self.look_up(&known.name, Some(known), last).await,
        }
    }

    /// Fetches a topic, and has a second broker confirm a deletion or re-creation. The caller holds `asking`.
    fn look_up<'a>(
        &'a self,
        name: &'a str,
        known: Option<&'a TopicMetadata>,
        last: &'a [BrokerId],
    ) -> BoxFuture<'a, Result<Arc<TopicMetadata>, Error>> {
        Box::pin(async move {
            let first = self.request_topic(BrokerChoice::OthersFirst(last), name).await;
            let first = first.inspect_err(|error| self.record_failure(error))?;
            let cached = self.cached_topic(name);
            let known_ids = known.map(|topic| topic.id).into_iter().chain(cached.map(|topic| topic.id));
            if !first.contradicts(known_ids) {
                return self.update_cache(name, first);
            }
            self.discover_brokers().await;
            if self.brokers.known_count() == 1 {
                // A standalone broker cannot be stale.
                return self.update_cache(name, first);
            }
            let asked =
                timeout(DELETION_CONFIRM_TIMEOUT, self.request_topic(BrokerChoice::Others(first.by), name))
                    .await;
            match asked {
                Ok(Ok(second)) if second.confirms(&first) => self.update_cache(name, second),
                Ok(Ok(second)) if known.is_some_and(|known| second.has_topic_id(known.id)) => {
                    second.topic.map(Arc::new)
                }
                _ => Err(first.unconfirmed_error(name)),
            }
        })
    }

    async fn request_topic(&self, target: BrokerChoice<'_>, name: &str) -> Result<TopicReply, Error> {
        let request = describe_request(name, false);
        let (answer, connection) = self.brokers.request_among(target, "describe topics", request).await?;
        let by = connection.broker_id();
        let parse = |topic| TopicMetadata::parse(topic, by).map_err(|why| connection.protocol_error(why));
        Ok(TopicReply { by, topic: parse_topic(&connection, answer).and_then(parse) })
    }

    fn update_cache(&self, name: &str, reply: TopicReply) -> Result<Arc<TopicMetadata>, Error> {
        if reply.topic.as_ref().is_err_and(|error| error.code() == Some(ErrorCode::UnknownTopic)) {
            self.forget(name);
        }
        let mut topic = reply.topic?;
        if let Some(known) = self.cached_topic(name) {
            topic.keep_later_leaders(&known);
        }
        let topic = Arc::new(topic);
        let mut topics = write_lock(&self.topics);
        topics.insert(Arc::clone(&topic.name), Arc::clone(&topic));
        Ok(topic)
    }
}

/// One broker's response about a topic.
#[derive(Debug)]
struct TopicReply {
    by: BrokerId,
    topic: Result<TopicMetadata, Error>,
}

impl TopicReply {
    fn has_topic_id(&self, id: TopicId) -> bool {
        self.topic.as_ref().is_ok_and(|topic| topic.id == id)
    }

    /// Whether the response reports a known topic as missing, or with another id.
    fn contradicts(&self, mut known_ids: impl Iterator<Item = TopicId>) -> bool {
        match &self.topic {
            Ok(topic) => known_ids.any(|id| id != topic.id),
            Err(error) => !error.is_retriable() && known_ids.next().is_some(),
        }
    }

    /// Whether this is the same response from another broker.
    fn confirms(&self, first: &TopicReply) -> bool {
        let is_same = match (&self.topic, &first.topic) {
            (Ok(second), Ok(first)) => second.id == first.id,
            (Err(second), Err(first)) => second.code() == first.code(),
            _ => false,
        };
        is_same && self.by != first.by
    }

    fn unconfirmed_error(&self, name: &str) -> Error {
        let reply = match &self.topic {
            Ok(_) => "was deleted and created again".to_owned(),
            Err(error) => format!("is missing ({error})"),
        };
        let message =
            format!("broker {} reports that \"{name}\" {reply}, which no other broker confirms", self.by);
        Error::broker(ErrorCode::Unavailable, message)
    }
}

fn describe_request(name: &str, with_log_state: bool) -> request::Body {
    let names = vec![name.to_owned()];
    request::Body::DescribeTopics(control::DescribeTopicsRequest { names, with_log_state })
}

fn parse_topic(connection: &Connection, answer: response::Body) -> Result<control::Topic, Error> {
    let response::Body::DescribeTopics(answer) = answer else {
        return Err(connection.protocol_error("unexpected response to describe topics"));
    };
    let topic = answer.topics.into_iter().next();
    let topic = topic.ok_or_else(|| connection.protocol_error("it left out the topic asked for"))?;
    match &topic.error {
        Some(error) if error.code != 0 => Err(broker_error(error, &topic.suggestion)),
        _ => Ok(topic),
    }
}

/// Adds the broker's id to a failure to connect, because the user may never have seen its advertised address.
fn name_broker(error: Error, id: BrokerId) -> Error {
    match error {
        Error::Unreachable { address, why } => Error::Unreachable {
            address,
            why: format!("{why}; that is the advertised address of broker {id}"),
        },
        other => other,
    }
}

#[cfg(test)]
pub(crate) mod stale_tests;

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Creates a topic whose partitions have these leaders.
    pub(crate) fn led_by(id: u8, leaders: &[Option<BrokerId>]) -> TopicMetadata {
        let indexes: Vec<_> = (0..leaders.len() as u32).collect();
        let mut topic = control::Topic { id: vec![id; 16], ..described(&indexes) };
        for (partition, leader) in topic.partitions.iter_mut().zip(leaders) {
            partition.leader = leader.map(|leader| leader.0);
        }
        TopicMetadata::parse(topic, BrokerId(1)).expect("complete")
    }

    #[test]
    fn unknown_setting_does_not_hide_the_known_ones() {
        let overrides =
            [("max.message.bytes", "4096"), ("message.timestamp.type", "LogAppendTime"), ("new", "1")];
        let overrides = overrides.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        let topic = TopicMetadata::parse(control::Topic { overrides, ..described(&[0]) }, BrokerId(1))
            .expect("valid");
        assert_eq!(
            (topic.message_bytes_max, topic.timestamp_type),
            (4096, MessageTimestampType::LogAppendTime)
        );
    }

    pub(super) fn described(indexes: &[u32]) -> control::Topic {
        let partitions = indexes.iter().map(|index| control::Partition {
            index: *index,
            leader: Some(*index + 10),
            in_sync_replicas: vec![*index + 10],
            ..Default::default()
        });
        let partitions = partitions.collect();
        control::Topic { name: "t".into(), id: vec![7; 16], partitions, ..Default::default() }
    }

    #[test]
    fn partitions_are_put_in_order_with_their_leaders() {
        let topic = TopicMetadata::parse(described(&[1, 0, 2]), BrokerId(1)).expect("complete");
        let leaders: Vec<_> = topic.leaders.iter().filter_map(|l| l.leader).collect();
        assert_eq!(leaders, [BrokerId(10), BrokerId(11), BrokerId(12)]);
        assert_eq!(topic.in_sync(PartitionIndex(1)), [BrokerId(11)]);
    }

    #[test]
    fn stale_response_does_not_lower_leader_epoch() {
        let epochs = |epochs: [u32; 2], leader: u32| {
            let mut topic = described(&[0, 1]);
            for (partition, epoch) in topic.partitions.iter_mut().zip(epochs) {
                (partition.leader_epoch, partition.leader) = (epoch, Some(leader));
            }
            TopicMetadata::parse(topic, BrokerId(1)).expect("complete")
        };
        let known = epochs([5, 5], 1);
        let mut answered = epochs([4, 6], 2);
        answered.keep_later_leaders(&known);
        let leaders: Vec<_> = answered.leaders.iter().map(|l| (l.leader, l.epoch)).collect();
        let expected = [(Some(BrokerId(1)), LeaderEpoch(5)), (Some(BrokerId(2)), LeaderEpoch(6))];
        assert_eq!(leaders, expected);
    }

    #[test]
    fn malformed_topic_is_rejected() {
        for indexes in [&[][..], &[1], &[0, 0], &[0, 2]] {
            assert!(TopicMetadata::parse(described(indexes), BrokerId(1)).is_err(), "{indexes:?}");
        }
        let short_id = control::Topic { id: vec![1; 15], ..described(&[0]) };
        assert!(TopicMetadata::parse(short_id, BrokerId(1)).is_err());
    }

    #[test]
    fn only_another_broker_confirms_a_contradiction() {
        let reply = |by, id: Option<u8>| {
            let gone = || Error::broker(ErrorCode::UnknownTopic, "no topic");
            let known = |id| control::Topic { id: vec![id; 16], ..described(&[0]) };
            let parse = |id| TopicMetadata::parse(known(id), BrokerId(by)).expect("complete");
            TopicReply { by: BrokerId(by), topic: id.map(parse).ok_or_else(gone) }
        };
        let known_ids = || [TopicId([7; 16])].into_iter();
        assert!(!reply(1, Some(7)).contradicts(known_ids()));
        assert!(!reply(1, None).contradicts(std::iter::empty()), "the topic was never known");
        for first in [None, Some(6)] {
            assert!(reply(1, first).contradicts(known_ids()));
            assert!(reply(2, first).confirms(&reply(1, first)));
            assert!(!reply(1, first).confirms(&reply(1, first)), "it is behind still");
            assert!(!reply(2, Some(7)).confirms(&reply(1, first)));
            assert!(reply(1, first).unconfirmed_error("t").is_retriable());
        }
    }

    #[test]
    fn overrides_that_matter_to_a_client_are_taken() {
        let mut topic = described(&[0]);
        topic.overrides.insert("max.message.bytes".into(), "5000".into());
        topic.overrides.insert("message.timestamp.type".into(), "LogAppendTime".into());
        let topic = TopicMetadata::parse(topic, BrokerId(1)).expect("complete");
        assert_eq!(topic.message_bytes_max, 5000);
        assert_eq!(topic.timestamp_type, MessageTimestampType::LogAppendTime);
    }
}
