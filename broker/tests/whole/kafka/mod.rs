//! Kafka's protocol through raw requests: those of old and new clients, and invalid ones.

mod acls;
mod admission;
mod archived_reads;
mod audit;
mod batches;
mod client_quotas;
mod cluster;
mod committed_reads;
mod configs;
mod consumer_groups;
mod delete_records;
mod descriptions;
mod fetch_sessions;
mod group_admin;
mod group_configs;
mod group_gaps;
mod groups;
mod isolation;
mod key_index;
mod large_requests;
mod leniency;
mod logins;
mod lost_end;
mod malformed;
mod mirror_source;
mod oauth;
mod offsets_by_id;
mod offsets_topic;
mod operators;
mod permissions;
mod records;
mod refusals;
mod share_groups;
mod share_offsets;
mod share_worker;
mod sharing;
mod throttling;
mod topics;
mod transaction_coordinator;
mod undeletion;

use anyhow::{Context, Result, ensure};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use kafka_protocol::messages::{ApiKey, CreateTopicsRequest, metadata_response::MetadataResponseTopic};
use kafka_protocol::messages::{MetadataRequest, TopicName, create_topics_request};
use kafka_protocol::protocol::{Decodable, HeaderVersion, Request, StrBytes};
use quire_broker::Broker;
use quire_test_support::HANG_TIMEOUT;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::support::{TIMEOUT, TestBroker};

async fn start() -> Result<TestBroker> {
    start_in(tempfile::tempdir()?).await
}

async fn start_in(dir: tempfile::TempDir) -> Result<TestBroker> {
    let broker = Broker::builder().data_dir(dir.path()).shards(1).kafka(Some("127.0.0.1:0".parse()?));
    Ok(TestBroker { broker: broker.start().await?, dir })
}

async fn start_connected() -> Result<(TestBroker, Client)> {
    let broker = start().await?;
    let client = Client::connect(&broker).await?;
    Ok((broker, client))
}

/// Like [`start_connected`], but also creates [`records::TOPIC`] with these settings.
async fn start_with_topic(settings: &[(&str, &str)]) -> Result<(TestBroker, Client)> {
    let (broker, mut client) = start_connected().await?;
    client.create_topic(records::TOPIC, settings).await?;
    Ok((broker, client))
}

struct Client {
    stream: TcpStream,
    correlation: i32,
}

impl Client {
    async fn connect(broker: &TestBroker) -> Result<Client> {
        let address = broker.broker.kafka_address().context("it listens for Kafka's clients")?;
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Client { stream, correlation: 0 })
    }

    async fn call<Q: Request>(&mut self, version: i16, request: &Q) -> Result<Q::Response> {
        self.send(version, request).await?;
        let response = self.read::<Q>(version);

        // Tests check that these requests do not wait for a timer: that of a long poll, a rebalance, a quota or a stalled client.
        let prompt = [
            ApiKey::Produce,
            ApiKey::Fetch,
            ApiKey::ShareFetch,
            ApiKey::Metadata,
            ApiKey::ApiVersions,
            ApiKey::JoinGroup,
            ApiKey::SyncGroup,
        ];
        let limit = if prompt.map(|key| key as i16).contains(&Q::KEY) { TIMEOUT } else { HANG_TIMEOUT };
        timeout(limit, response).await.with_context(|| format!("request {} is not answered", Q::KEY))?
    }

    async fn send<Q: Request>(&mut self, version: i16, request: &Q) -> Result<()> {
        let mut body = BytesMut::new();
        request.encode(&mut body, version)?;
        self.send_bytes(Q::KEY, version, Q::header_version(version) == 2, &body).await
    }

    async fn send_bytes(&mut self, key: i16, version: i16, is_flexible: bool, body: &[u8]) -> Result<()> {
        self.correlation += 1;
        let mut bytes = BytesMut::new();
        bytes.put_i16(key);
        bytes.put_i16(version);
        bytes.put_i32(self.correlation);
        bytes.put_i16(4);
        bytes.put_slice(b"test");
        if is_flexible {
            bytes.put_u8(0);
        }
        bytes.put_slice(body);
        self.stream.write_i32(bytes.len() as i32).await?;
        self.stream.write_all(&bytes).await?;
        Ok(())
    }

    async fn read<Q: Request>(&mut self, version: i16) -> Result<Q::Response> {
        let mut bytes = self.read_bytes().await?;
        ensure!(bytes.get_i32() == self.correlation, "the correlation id differs");
        if Q::Response::header_version(version) == 1 {
            ensure!(bytes.get_u8() == 0, "the header has tagged fields");
        }
        let response = Q::Response::decode(&mut bytes, version)?;
        ensure!(bytes.is_empty(), "{} bytes are left of answer {} version {version}", bytes.len(), Q::KEY);
        Ok(response)
    }

    async fn read_bytes(&mut self) -> Result<Bytes> {
        let length = self.stream.read_i32().await?;
        let mut bytes = vec![0; length as usize];
        self.stream.read_exact(&mut bytes).await?;
        Ok(bytes.into())
    }

    /// Whether the broker closes the connection without sending more.
    async fn is_closed(&mut self) -> bool {
        matches!(timeout(TIMEOUT, self.stream.read_u8()).await, Ok(Err(_)))
    }

    async fn create_topic(&mut self, name: &str, settings: &[(&str, &str)]) -> Result<MetadataResponseTopic> {
        let configs = settings.iter().map(|(name, value)| {
            create_topics_request::CreatableTopicConfig::default()
                .with_name(str_bytes(name))
                .with_value(Some(str_bytes(value)))
        });
        let topic = create_topics_request::CreatableTopic::default()
            .with_name(TopicName(str_bytes(name)))
            .with_num_partitions(1)
            .with_replication_factor(-1)
            .with_configs(configs.collect());
        let request = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(10_000);
        let created = self.call(7, &request).await?;
        let created = &created.topics[0];
        ensure!(created.error_code == 0, "{:?}", created.error_message);
        self.topic_metadata(name).await
    }

    async fn topic_metadata(&mut self, name: &str) -> Result<MetadataResponseTopic> {
        let metadata = self.call(12, &metadata_request(name, false)).await?;
        metadata.topics.into_iter().next().context("it is answered")
    }
}

fn str_bytes(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

fn topic_name(name: &str) -> TopicName {
    TopicName(str_bytes(name))
}

fn metadata_request(name: &str, may_create: bool) -> MetadataRequest {
    use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
    let topic = MetadataRequestTopic::default().with_name(Some(TopicName(str_bytes(name))));
    MetadataRequest::default().with_topics(Some(vec![topic])).with_allow_auto_topic_creation(may_create)
}
