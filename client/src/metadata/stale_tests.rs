//! Tests with stale metadata. The mock brokers describe a scripted topic.

use std::net::Ipv4Addr;
use std::sync::Mutex;

use prost::Message;
use quire_protocol::Offset;
use quire_protocol::rpc::PROTOCOL_VERSION;
use quire_protocol::stream::{self, Answer, ConsumeHeader, Failure, Opened, Start, StreamKind};
use quire_protocol::sync::lock;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use super::tests::described;
use super::*;
use crate::client::Client;
use crate::config::{Address, ClientConfig};
use crate::connection::connector::Connector;
use crate::profile::Profile;

/// Each broker's response: a topic id, `Some(None)` for an unknown topic, or `None` for no response.
type ScriptedResponses = Arc<Mutex<Vec<Option<Option<u8>>>>>;

/// A consume stream from this offset is accepted and then fails, as it does when the archive does not respond.
pub(crate) const UNAVAILABLE_OFFSET: Offset = Offset(99);
const ARCHIVE_WAIT: std::time::Duration = std::time::Duration::from_millis(20);

pub(crate) struct MockCluster {
    script: ScriptedResponses,
    brokers: Arc<Brokers>,
    metadata: Metadata,
    /// The brokers that received a describe request, in order.
    asked: Arc<Mutex<Vec<u32>>>,
}

impl MockCluster {
    /// Starts one broker per script entry. Each claims to lead the topic.
    pub(crate) fn new(script: &[Option<Option<u8>>]) -> MockCluster {
        MockCluster::with_config(script, ClientConfig::default())
    }

    pub(crate) fn with_config(script: &[Option<Option<u8>>], config: ClientConfig) -> MockCluster {
        MockCluster::of_release(env!("CARGO_PKG_VERSION"), script, config)
    }

    fn of_release(version: &'static str, script: &[Option<Option<u8>>], config: ClientConfig) -> MockCluster {
        let key = rcgen::KeyPair::generate().expect("a key");
        let params = rcgen::CertificateParams::new(["localhost".to_owned()]).expect("a name");
        let certificate = params.self_signed(&key).expect("self-signed").pem();
        let endpoints: Vec<_> =
            script.iter().map(|_| server_endpoint(&certificate, &key.serialize_pem())).collect();
        let ports: Vec<_> = endpoints.iter().map(|e| e.local_addr().expect("bound").port()).collect();
        let script = Arc::new(Mutex::new(script.to_vec()));
        let asked = Arc::default();
        for (endpoint, id) in endpoints.into_iter().zip(1..) {
            let broker = MockBroker {
                id,
                version,
                ports: ports.clone(),
                script: Arc::clone(&script),
                asked: Arc::clone(&asked),
            };
            tokio::spawn(broker.run(endpoint));
        }
        let profile = Profile::new("localhost").authority_pem(&certificate);
        let connector = Connector::new(&profile, &config).expect("a usable profile");
        let bootstrap = ports.iter().map(|port| Address { host: "127.0.0.1".into(), port: *port }).collect();
        let brokers = Arc::new(Brokers::new(bootstrap, connector, config));
        let metadata = Metadata::new(Arc::clone(&brokers));
        MockCluster { script, brokers, metadata, asked }
    }

    pub(crate) fn client(&self) -> Client {
        Client::of_brokers(Arc::clone(&self.brokers))
    }

    fn set_script(&self, script: &[Option<Option<u8>>]) {
        *lock(&self.script) = script.to_vec();
    }

    /// Returns the brokers that were queried since the last call.
    fn take_queried_brokers(&self) -> Vec<u32> {
        std::mem::take(&mut *lock(&self.asked))
    }
}

fn failure(code: ErrorCode, message: &str) -> Answer {
    Answer::Failure(Failure {
        code,
        log_start: Offset::ZERO,
        high_watermark: Offset::ZERO,
        message: message.into(),
    })
}

fn server_endpoint(certificate: &str, key: &str) -> quinn::Endpoint {
    let chain = vec![CertificateDer::from_pem_slice(certificate.as_bytes()).expect("just made")];
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).expect("just made");
    let provider = Arc::new(quire_transport::provider());
    let mut tls = rustls::ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("it can")
        .with_no_client_auth()
        .with_single_cert(chain, key)
        .expect("they belong together");
    tls.alpn_protocols = vec![stream::ALPN_CLIENT.to_vec()];
    let tls = quinn::crypto::rustls::QuicServerConfig::try_from(tls).expect("TLS 1.3");
    let config = quinn::ServerConfig::with_crypto(Arc::new(tls));
    quinn::Endpoint::server(config, (Ipv4Addr::LOCALHOST, 0).into()).expect("a free port")
}

#[derive(Clone)]
struct MockBroker {
    id: u32,
    version: &'static str,
    ports: Vec<u16>,
    script: ScriptedResponses,
    asked: Arc<Mutex<Vec<u32>>>,
}

impl MockBroker {
    async fn run(self, endpoint: quinn::Endpoint) {
        while let Some(incoming) = endpoint.accept().await {
            let broker = self.clone();
            tokio::spawn(async move {
                let Ok(connection) = incoming.await else { return };
                let mut unanswered = Vec::new();
                while let Ok((mut send, mut receive)) = connection.accept_bi().await {
                    let mut prefix = [0; stream::PREFIX_LEN];
                    receive.read_exact(&mut prefix).await.expect("every stream has it");
                    if prefix[0] == StreamKind::Consume as u8 {
                        let answer = broker.consume(&mut receive).await;
                        let mut bytes = Vec::new();
                        answer.encode(&mut bytes);
                        if matches!(answer, Answer::Opened(it) if it.next_offset == UNAVAILABLE_OFFSET) {
                            send.write_all(&std::mem::take(&mut bytes)).await.expect("it is read");
                            tokio::time::sleep(ARCHIVE_WAIT).await;
                            failure(ErrorCode::Unavailable, "no archive").encode(&mut bytes);
                        }
                        send.write_all(&bytes).await.expect("it is read");
                        unanswered.push((send, receive));
                        continue;
                    }
                    let request = receive.read_to_end(limits::RPC_BYTES_MAX).await.expect("a request");
                    // The request starts after the length prefix.
                    let request = control::Request::decode(&request[4..]).expect("a request");
                    let Some(answer) = broker.respond(request.body.expect("a request")) else {
                        unanswered.push((send, receive));
                        continue;
                    };
                    let answer = control::Response { body: Some(answer) }.encode_to_vec();
                    let length = (answer.len() as u32).to_le_bytes();
                    send.write_all(&[&length[..], &answer].concat()).await.expect("it is read");
                    let _ = send.finish();
                }
            });
        }
    }

    async fn consume(&self, receive: &mut quinn::RecvStream) -> Answer {
        let mut header = [0; ConsumeHeader::LEN];
        receive.read_exact(&mut header).await.expect("a header");
        let header = ConsumeHeader::decode(&header).expect("a header");
        Answer::Opened(Opened {
            leader_epoch: LeaderEpoch(0),
            window: 0,
            batch_bytes_max: 0,
            next_offset: match header.start {
                Start::Offset(offset) | Start::After { offset, .. } => offset,
                _ => Offset::ZERO,
            },
            log_start: Offset::ZERO,
            high_watermark: Offset::MAX,
        })
    }

    fn respond(&self, request: request::Body) -> Option<response::Body> {
        Some(match request {
            request::Body::Hello(_) => response::Body::Hello(control::HelloResponse {
                version: PROTOCOL_VERSION,
                broker_id: self.id,
                broker_version: self.version.to_owned(),
                ..Default::default()
            }),
            request::Body::DescribeCluster(_) => {
                let brokers = self.ports.iter().zip(1..).map(|(port, id)| control::Broker {
                    id,
                    host: "127.0.0.1".into(),
                    port: u32::from(*port),
                    ..Default::default()
                });
                let brokers = brokers.collect();
                response::Body::DescribeCluster(control::DescribeClusterResponse {
                    brokers,
                    ..Default::default()
                })
            }
            request::Body::DescribeTopics(_) => {
                lock(&self.asked).push(self.id);
                let topic = match lock(&self.script)[self.id as usize - 1]? {
                    Some(id) => self.led_topic(id),
                    None => control::Topic {
                        error: Some(control::Error::new(ErrorCode::UnknownTopic, "no topic")),
                        ..Default::default()
                    },
                };
                response::Body::DescribeTopics(control::DescribeTopicsResponse { topics: vec![topic] })
            }
            // Each broker's log ends at its id, and the first broker is cut off.
            request::Body::ListOffsets(_) => response::Body::ListOffsets(control::ListOffsetsResponse {
                partitions: vec![control::PartitionOffset { offset: self.id.into(), ..Default::default() }],
                may_be_outdated: self.id == 1,
            }),
            _ => return None,
        })
    }

    fn led_topic(&self, id: u8) -> control::Topic {
        let mut topic = control::Topic { id: vec![id; 16], ..described(&[0]) };
        topic.partitions[0].leader = Some(self.id);
        topic
    }
}

const OLD_TOPIC: Option<Option<u8>> = Some(Some(1));
const NEW_TOPIC: Option<Option<u8>> = Some(Some(2));
const UNKNOWN_TOPIC: Option<Option<u8>> = Some(None);
const NO_RESPONSE: Option<Option<u8>> = None;

fn topic_id_byte(topic: &TopicMetadata) -> u8 {
    topic.id.as_bytes()[0]
}

#[tokio::test]
async fn the_end_of_a_leader_that_is_cut_off_counts_only_without_a_successor() {
    for (script, expected) in [(&[NEW_TOPIC][..], 1), (&[NEW_TOPIC, NEW_TOPIC], 2)] {
        let client = MockCluster::new(script).client();
        let known = client.metadata().topic("t").await.expect("it is there");
        assert_eq!(known.reported_by, BrokerId(1));

        let ends = client.admin().list_offsets("t", [(PartitionIndex(0), crate::Position::End)]).await;
        assert_eq!(ends.expect("a broker responds")[0].offset, Offset(expected));
    }
}

/// One broker with stale metadata must not make producers and consumers fail permanently.
#[tokio::test]
async fn topic_deletion_needs_a_second_broker() {
    for behind in [OLD_TOPIC, UNKNOWN_TOPIC] {
        let cluster = MockCluster::new(&[NEW_TOPIC, NEW_TOPIC, NEW_TOPIC]);
        let known = cluster.metadata.topic("t").await.expect("it is there");
        cluster.set_script(&[behind, NEW_TOPIC, NEW_TOPIC]);
        let again = cluster.metadata.refresh(&known).await.expect("the others know it");
        assert_eq!((topic_id_byte(&known), topic_id_byte(&again)), (2, 2));
        let known = cluster.metadata.topic("t").await.expect("it is known");
        assert_eq!(topic_id_byte(&known), 2, "nothing was forgotten");

        cluster.set_script(&[behind, NO_RESPONSE, NO_RESPONSE]);
        let unconfirmed = cluster.metadata.refresh(&again).await;
        assert!(unconfirmed.as_ref().is_err_and(Error::is_retriable), "{unconfirmed:?}");
        assert_eq!(topic_id_byte(&cluster.metadata.topic("t").await.expect("it is known")), 2);

        cluster.set_script(&[behind, behind, NEW_TOPIC]);
        let confirmed = cluster.metadata.refresh(&again).await;
        match behind {
            UNKNOWN_TOPIC => {
                assert!(confirmed.is_err_and(|error| error.code() == Some(ErrorCode::UnknownTopic)))
            }
            _ => assert_eq!(topic_id_byte(&confirmed.expect("two brokers agree")), 1),
        }
    }
}

#[tokio::test]
async fn a_broker_of_an_unsupported_release_gets_no_request() {
    let cluster = MockCluster::of_release("0.1.6", &[NEW_TOPIC], ClientConfig::default());
    let error = cluster.metadata.topic("t").await.expect_err("the broker is too old");
    assert!(!error.is_retriable() && error.to_string().contains("upgrade the brokers first"), "{error}");
    assert_eq!(cluster.take_queried_brokers(), [0; 0]);
}

#[tokio::test]
async fn standalone_broker_needs_no_confirmation() {
    let cluster = MockCluster::new(&[OLD_TOPIC]);
    let known = cluster.metadata.topic("t").await.expect("it is there");
    cluster.set_script(&[UNKNOWN_TOPIC]);
    let gone = cluster.metadata.refresh(&known).await.expect_err("it was deleted");
    assert_eq!(gone.code(), Some(ErrorCode::UnknownTopic));
}

/// Otherwise a producer would keep querying the broker that still reports the deleted topic.
#[tokio::test]
async fn source_of_a_deleted_topic_is_queried_last() {
    let cluster = MockCluster::new(&[OLD_TOPIC, OLD_TOPIC, OLD_TOPIC]);
    let left = cluster.metadata.topic("t").await.expect("it is there");
    assert_eq!(cluster.take_queried_brokers(), [1]);
    cluster.set_script(&[OLD_TOPIC, NEW_TOPIC, NEW_TOPIC]);
    let instead =
        cluster.metadata.look_up_recreated(&left, PartitionIndex(0)).await.expect("others know better");
    assert_eq!(topic_id_byte(&instead), 2);
    assert_eq!(cluster.take_queried_brokers(), [2]);
    let again = cluster.metadata.look_up_recreated(&left, PartitionIndex(0)).await.expect("it is known");
    assert_eq!((topic_id_byte(&again), cluster.take_queried_brokers()), (2, vec![]));
}

/// Every idle partition checks its leader, so without sharing, idle consumers would flood the brokers.
#[tokio::test]
async fn concurrent_refreshes_share_one_request() {
    let cluster = MockCluster::new(&[NEW_TOPIC, NEW_TOPIC]);
    let known = cluster.metadata.topic("t").await.expect("it is there");
    cluster.take_queried_brokers();
    let led = known.leadership(PartitionIndex(0));
    for _ in 0..3 {
        cluster.metadata.refresh_from_others(&known, led).await.expect("it is there");
    }
    let looks = (0..10).map(|_| cluster.metadata.refresh_from_others(&known, led));
    futures_util::future::join_all(looks).await;
    assert_eq!(cluster.take_queried_brokers(), [2], "and not the leader");
}

/// Otherwise the last of them would wait for ten timeouts.
#[tokio::test]
async fn concurrent_lookups_share_one_timeout() {
    let config = ClientConfig { request_timeout: Duration::from_secs(1), ..ClientConfig::default() };
    let cluster = MockCluster::with_config(&[NO_RESPONSE], config);
    let results = futures_util::future::join_all((0..10).map(|_| cluster.metadata.topic("t"))).await;
    assert!(results.iter().all(|result| matches!(result, Err(Error::TimedOut { .. }))), "{results:?}");
    assert_eq!(cluster.take_queried_brokers(), [1]);
}
