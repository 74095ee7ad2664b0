//! A cluster that is loaded over Kafka's protocol: its brokers, the leaders of its partitions, and the benchmark's topics.
//!
//! A *lane* is the number of a partition among those of all topics ([`Topics::lane`]).
//!
//! Producers and consumers have one connection to each leader. After a retriable error they close all their connections, ask for the
//! leaders again, and continue. A new leader is rare in a benchmark, and its pause belongs to the result.

pub mod consumer;
mod down_brokers;
pub mod producer;
mod properties;
mod security;
mod topics;

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{MetadataRequest, MetadataResponse, TopicName};
use kafka_protocol::protocol::StrBytes;
use quire_client::Address;
use quire_command::failure::Failure;
use quire_command::output;
use quire_kafka::standby::StandbyMessage;
use quire_kafka::{Client, ClientError, Stage, TlsProblem, broker_addresses};
use tokio::time::{Instant, sleep};

use crate::load::layout::Topics;
use security::Security;

/// How long retriable errors may last. Kafka's default `request.timeout.ms` is as long.
const RETRY_TIME_MAX: Duration = Duration::from_secs(30);
/// The most brokers that are asked for the metadata at once.
const ATTEMPTS_MAX: usize = 5;
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A Kafka cluster, or the Kafka listeners of a Quire cluster.
pub struct KafkaCluster {
    /// The bootstrap addresses, as they were given.
    pub bootstrap: String,
    /// The number of brokers that ran at the start.
    pub brokers: u32,
    /// The number of further brokers, which were down at the start.
    pub brokers_down: u32,
    /// Whether the brokers are Quire's.
    pub is_quire: bool,
    addresses: Vec<(String, u16)>,
    security: Security,
    was_throttled: AtomicBool,
}

/// Why a request failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KafkaError {
    what: Arc<str>,
    is_retriable: bool,
}

/// A connection to a broker, and the numbers of the partitions that the broker leads.
struct Leader {
    client: Client,
    lanes: Vec<u32>,
}

/// Limits how long the retriable errors of one operation may last.
#[derive(Default)]
struct Retries {
    failing_since: Option<Instant>,
}

impl KafkaCluster {
    /// Reads the client's properties, and connects to one of the `bootstrap` brokers.
    ///
    /// # Errors
    /// If the addresses or the properties are invalid, or no broker accepts the connection.
    pub async fn connect(bootstrap: &str, properties: Option<&Path>) -> Result<KafkaCluster, Failure> {
        let addresses = Address::parse_list(bootstrap)
            .ok()
            .filter(|_| bootstrap.split(',').all(|address| address.contains(':')))
            .ok_or_else(|| {
                Failure::usage(format!("--kafka {bootstrap}")).hint("write HOST:PORT, or several with commas")
            })?;
        let mut cluster = KafkaCluster {
            bootstrap: bootstrap.to_owned(),
            brokers: 0,
            brokers_down: 0,
            is_quire: false,
            addresses: addresses.into_iter().map(|address| (address.host, address.port)).collect(),
            security: properties.map(Security::read).transpose()?.unwrap_or_default(),
            was_throttled: AtomicBool::new(false),
        };

        let explain = |error: ClientError| {
            Failure::failed(format!("no connection to {bootstrap} in Kafka's protocol: {error}"))
                .hint(advise(&error))
        };
        let mut client = cluster.connect_to_any().await.map_err(explain)?;
        let metadata =
            client.call(MetadataRequest::default().with_topics(Some(Vec::new()))).await.map_err(explain)?;
        cluster.brokers = metadata.brokers.len().max(1) as u32;
        // Like Kafka's clients, the benchmark goes on when its bootstrap broker stops.
        for broker in broker_addresses(&metadata).map_err(explain)? {
            let address = (broker.host, broker.port);
            if !cluster.addresses.contains(&address) {
                cluster.addresses.push(address);
            }
        }
        cluster.is_quire = client.version::<StandbyMessage>().is_ok();

        match down_brokers::count(&mut client).await {
            Ok(count) => cluster.brokers_down = count,
            Err(error) => output::note(&format!("warning: cannot check whether a broker is down: {error}")),
        }
        Ok(cluster)
    }

    /// Returns whether the connections use TLS.
    pub fn is_encrypted(&self) -> bool {
        self.security.tls.is_some()
    }

    /// Returns whether a broker has throttled a request since the last call.
    pub fn take_throttling(&self) -> bool {
        self.was_throttled.swap(false, Ordering::Relaxed)
    }

    fn note_throttle_time(&self, milliseconds: i32) {
        if milliseconds > 0 {
            self.was_throttled.store(true, Ordering::Relaxed);
        }
    }

    async fn connect_to(&self, host: &str, port: u16) -> Result<Client, ClientError> {
        Client::connect(host, port, self.security.tls.clone(), self.security.login.clone()).await
    }

    async fn connect_to_any(&self) -> Result<Client, ClientError> {
        let attempts = self
            .addresses
            .iter()
            .take(ATTEMPTS_MAX)
            .map(|(host, port)| Box::pin(self.connect_to(host, *port)));
        futures_util::future::select_ok(attempts).await.map(|(client, _)| client)
    }

    async fn connect_to_broker(&self, metadata: &MetadataResponse, id: i32) -> Result<Client, KafkaError> {
        let brokers = broker_addresses(metadata)?;
        let broker = brokers.iter().find(|broker| broker.id == id);
        let broker =
            broker.ok_or_else(|| KafkaError::retriable("a partition or the cluster has no leader"))?;
        let connected = self.connect_to(&broker.host, broker.port).await;
        connected.map_err(|error| {
            KafkaError::from(error).context(&format!("broker {id} at {}:{}", broker.host, broker.port))
        })
    }

    async fn metadata(&self, names: &[Arc<str>]) -> Result<MetadataResponse, KafkaError> {
        Ok(self.connect_to_any().await?.call(metadata_request(names)).await?)
    }

    /// Returns the number of in-sync replicas of each partition. `connection` is kept for the next call, unless this one fails.
    pub(crate) async fn count_in_sync(
        &self,
        connection: &mut Option<Client>,
        names: &[Arc<str>],
    ) -> Result<Vec<usize>, KafkaError> {
        let mut client = match connection.take() {
            Some(client) => client,
            None => self.connect_to_any().await?,
        };
        let metadata = client.call(metadata_request(names)).await?;
        *connection = Some(client);
        Ok(metadata
            .topics
            .iter()
            .flat_map(|topic| &topic.partitions)
            .map(|partition| partition.isr_nodes.len())
            .collect())
    }

    /// Connects to the leaders of the partitions with these numbers.
    async fn connect_to_leaders(&self, topics: &Topics, lanes: &[u32]) -> Result<Vec<Leader>, KafkaError> {
        let metadata = self.metadata(&topics.names).await?;
        let mut leader_ids = BTreeMap::new();
        for topic in &metadata.topics {
            let name = topic.name.as_ref().map_or("", |name| name.as_str());
            check(topic.error_code, name)?;
            leader_ids.extend(topic.partitions.iter().map(|it| ((name, it.partition_index), it.leader_id.0)));
        }

        let mut led = BTreeMap::<i32, Vec<u32>>::new();
        for &lane in lanes {
            let (name, partition) = topics.partition_of(lane);
            led.entry(leader_ids.get(&(&**name, partition.0 as i32)).copied().unwrap_or(-1))
                .or_default()
                .push(lane);
        }
        let metadata = &metadata;
        let connect = |(id, lanes)| async move {
            Ok(Leader { client: self.connect_to_broker(metadata, id).await?, lanes })
        };
        futures_util::future::try_join_all(led.into_iter().map(connect)).await
    }
}

impl KafkaError {
    fn retriable(what: &str) -> KafkaError {
        KafkaError { what: what.into(), is_retriable: true }
    }

    fn fatal(what: impl fmt::Display) -> KafkaError {
        KafkaError { what: what.to_string().into(), is_retriable: false }
    }

    fn context(self, context: &str) -> KafkaError {
        KafkaError { what: format!("{context}: {}", self.what).into(), ..self }
    }
}

impl Retries {
    /// Pauses before the next attempt.
    ///
    /// # Errors
    /// Returns `error` if it is not retriable, or if the attempts have failed for too long.
    async fn pause_after(&mut self, error: KafkaError) -> Result<(), KafkaError> {
        if !error.is_retriable
            || self.failing_since.get_or_insert_with(Instant::now).elapsed() >= RETRY_TIME_MAX
        {
            return Err(error);
        }
        sleep(RETRY_INTERVAL).await;
        Ok(())
    }
}

/// Repeats an operation while its errors are retriable.
async fn retry<T, F>(mut attempt: impl FnMut() -> F) -> Result<T, KafkaError>
where
    F: Future<Output = Result<T, KafkaError>>,
{
    let mut retries = Retries::default();
    loop {
        match attempt().await {
            Ok(value) => return Ok(value),
            Err(error) => retries.pause_after(error).await?,
        }
    }
}

/// Converts the error code of a response about `subject`.
fn check(code: i16, subject: &str) -> Result<(), KafkaError> {
    match ResponseError::try_from_code(code) {
        None => Ok(()),
        Some(error @ ResponseError::TopicAuthorizationFailed) => Err(KafkaError::fatal(format!(
            "{subject}: {error}. Every run has new topics, so allow the user to create, write, read and delete those with the prefix \
             quire-bench-"
        ))),
        Some(error) => {
            Err(KafkaError { what: format!("{subject}: {error}").into(), is_retriable: error.is_retriable() })
        }
    }
}

fn metadata_request(names: &[Arc<str>]) -> MetadataRequest {
    let topics = names.iter().map(|name| MetadataRequestTopic::default().with_name(Some(topic_name(name))));
    MetadataRequest::default().with_topics(Some(topics.collect())).with_allow_auto_topic_creation(false)
}

fn topic_name(name: &str) -> TopicName {
    TopicName(StrBytes::from_string(name.to_owned()))
}

/// Groups the entries of partitions by topic, as Kafka's requests list them.
fn by_topic<P, T>(
    topics: &Topics,
    entries: impl IntoIterator<Item = (u32, P)>,
    build: impl Fn(TopicName, Vec<P>) -> T,
) -> Vec<T> {
    let mut grouped = BTreeMap::<&str, Vec<P>>::new();
    for (lane, entry) in entries {
        grouped.entry(topics.partition_of(lane).0).or_default().push(entry);
    }
    grouped.into_iter().map(|(name, partitions)| build(topic_name(name), partitions)).collect()
}

/// Returns a partition's index in its topic, as Kafka's requests have it.
fn index_of(topics: &Topics, lane: u32) -> i32 {
    topics.partition_of(lane).1.0 as i32
}

fn advise(error: &ClientError) -> &'static str {
    match error {
        ClientError::Connect(_) => "check the address, and that it is that of a listener for Kafka's clients",
        ClientError::Tls(TlsProblem::Authority, _) => {
            "give the brokers' authority in --command-config: ssl.truststore.location in Java's file, or ssl.ca.location in kcat's"
        }
        ClientError::Tls(TlsProblem::Name, _) => "use a host name that the broker's certificate has",
        ClientError::Login(_) | ClientError::Mechanism { .. } => {
            "check sasl.mechanism, and sasl.jaas.config or sasl.username and sasl.password in --command-config"
        }
        _ => {
            "if the listener needs TLS or a login, give a client's properties file with --command-config, and check its security.protocol"
        }
    }
}

impl From<ClientError> for KafkaError {
    fn from(error: ClientError) -> KafkaError {
        let is_retriable = matches!(
            error,
            ClientError::Connect(_)
                | ClientError::Timeout
                | ClientError::Closed(Stage::Greeting | Stage::Established)
        );
        KafkaError { what: error.to_string().into(), is_retriable }
    }
}

impl From<KafkaError> for Failure {
    fn from(error: KafkaError) -> Failure {
        Failure::failed(&*error.what)
    }
}

impl fmt::Display for KafkaError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.what)
    }
}

impl fmt::Debug for KafkaCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "KafkaCluster({})", self.bootstrap)
    }
}
