//! Brokers that are unreachable, restart, or belong to another cluster.

use std::assert_matches;
use std::time::Duration;

use futures_util::FutureExt;
use quire_client::{Client, ClientConfig, Error, ErrorCode, NewTopic, Position, Profile, SendError};
use quire_test_support::{HANG_TIMEOUT, wait_within};
use quire_testing::TestBroker;
use tokio::time::timeout;

use crate::counters::producer_counts;
use crate::support::{Relay, TIMEOUT, fast_retry_config, read_to_end, record, record_values, start_broker};

/// The handshake must also finish within the idle timeout, even on a busy machine.
const SHORT_IDLE_TIMEOUT: Duration = Duration::from_millis(1500);

#[tokio::test(flavor = "multi_thread")]
async fn closed_port_is_detected_at_once() {
    let mut rig = TestBroker::start().await;
    let profile = rig.profile();
    rig.stop().await;
    let never = 10 * TIMEOUT;
    let config = ClientConfig { connect_timeout: never, idle_timeout: never, ..ClientConfig::default() };
    let connected = timeout(TIMEOUT, Client::connect_configured(profile, config)).await;
    let error = connected.expect("it waits for no timeout").expect_err("no broker is there");
    assert!(matches!(error, Error::Unreachable { .. }) && error.is_retriable(), "{error}");
    assert!(error.advice().contains("the broker runs"), "{}", error.advice());
    assert!(error.to_string().contains("nothing listens there"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn unresponsive_address_times_out() {
    let silent = std::net::UdpSocket::bind("127.0.0.1:0").expect("a free port");
    let rig = TestBroker::start().await;
    let profile = rig.profile().at(format!("quire://{}", silent.local_addr().expect("bound")));
    let config = ClientConfig { connect_timeout: Duration::from_millis(300), ..fast_retry_config() };
    let error = Client::connect_configured(profile, config).await.expect_err("no broker responds");
    assert!(error.to_string().contains("no answer within 300ms"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_of_another_cluster_are_refused_by_either_side() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().expect("a temporary folder"));
    let any_port = "127.0.0.1:0".parse().expect("an address");
    let (ours, theirs) =
        (start_broker(dirs[0].path(), any_port).await, start_broker(dirs[1].path(), any_port).await);
    let (own, other) = (ours.credentials(), theirs.credentials());
    let address = format!("quire://{}", ours.address());
    let wrong_authority = Profile::new(&address)
        .authority_pem(other.authority_pem.clone())
        .identity_pem(own.certificate_pem.clone(), own.key_pem.clone());
    let wrong_identity = Profile::new(&address)
        .authority_pem(own.authority_pem.clone())
        .identity_pem(other.certificate_pem, other.key_pem);
    let no_identity = Profile::new(&address).authority_pem(own.authority_pem);
    let cases = [
        (wrong_authority, "the broker's certificate is not one the profile trusts"),
        (wrong_identity, "the broker refused this client's certificate"),
        (no_identity, "the broker refused this client's certificate"),
    ];
    for (profile, part) in cases {
        let error = Client::connect_configured(profile, fast_retry_config()).await.expect_err(part);
        assert!(matches!(error, Error::CertificateRefused { .. }) && !error.is_retriable(), "{error}");
        assert!(error.to_string().contains(part), "{error}");
        assert!(error.advice().contains("profile"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_producer_survives_its_brokers_restart_without_losing_or_reordering() {
    let mut rig = TestBroker::with_topic("t", 1).await;
    let producer = rig.client().producer().build();
    producer.send("t", record("0")).await.expect("acknowledged");
    let background = producer.clone();
    let sending = tokio::spawn(async move {
        for number in 1..2_000 {
            drop(background.enqueue("t", record(number.to_string())).await.expect("room"));
            if number % 100 == 0 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        }
        background.flush().await
    });
    tokio::time::sleep(Duration::from_millis(30)).await;
    rig.restart().await;
    timeout(HANG_TIMEOUT, sending).await.expect("in time").expect("no panic").expect("all acknowledged");

    let client = rig.connect().await;
    let read = record_values(&read_to_end(client.consumer().topic("t").build().await.expect("built")).await);
    // A batch whose ack was lost may be duplicated later as a whole; nothing is missing or reordered.
    let mut expected = 0u32;
    for value in &read {
        let number: u32 = value.parse().expect("a number");
        assert!(number <= expected, "{number} came where {expected} was due");
        expected = expected.max(number + 1);
    }
    assert_eq!(expected, 2_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_continues_after_its_brokers_restart() {
    let mut rig = TestBroker::with_topic("t", 2).await;
    let producer = rig.client().producer().build();
    producer.send("t", record("before")).await.expect("acknowledged");
    let mut consumer = rig.client().consumer().topic("t").follow(true).build().await.expect("built");
    let first = consumer.next().await.expect("it follows").expect("a record");
    assert_eq!(first.value.as_deref(), Some(b"before".as_slice()));
    rig.restart().await;
    producer.send("t", record("after")).await.expect("acknowledged");
    let next = timeout(HANG_TIMEOUT, consumer.next()).await.expect("in time");
    let next = next.expect("it follows").expect("a record");
    assert_eq!(next.value.as_deref(), Some(b"after".as_slice()));
}

#[tokio::test(flavor = "multi_thread")]
async fn delivery_timeout_reports_its_cause() {
    let mut rig = TestBroker::with_topic("t", 1).await;
    // The first record must be acknowledged within this time, also on a busy machine.
    let limit = Duration::from_secs(3);
    let producer = rig.client().producer().delivery_timeout(limit).build();
    producer.send("t", record("a")).await.expect("acknowledged");
    let consumer = rig.client().consumer().topic("t").from(Position::End).follow(true);
    let mut consumer = consumer.retry_timeout(limit).build().await.expect("built");
    rig.stop().await;
    let delivery = producer.enqueue("t", record("b")).await.expect("room");
    let failed = timeout(Duration::from_secs(20), delivery).await.expect("in time").expect_err("no broker");
    let SendError::DeliveryTimeout { cause: Some(cause), .. } = &failed else { panic!("{failed:?}") };
    assert!(cause.is_retriable(), "{cause}");
    assert_eq!(producer.flush().await, Err(failed.clone()), "a flush reports unawaited failures");
    assert_eq!(
        producer.flush().await,
        Err(failed),
        "another future of this task may have enqueued the record"
    );
    let of_other_task = producer.clone();
    assert_eq!(tokio::spawn(async move { of_other_task.flush().await }).await.expect("no panic"), Ok(()));
    let [sent, _, failed, buffered] = producer_counts(&producer);
    assert_eq!((sent, failed, buffered), (1, 1, 0));
    let ended = timeout(Duration::from_secs(20), consumer.next()).await.expect("in time");
    assert!(ended.expect("an error first").is_err_and(|error| error.is_retriable()));
    assert!(consumer.next().await.is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn records_are_resent_after_an_idle_timeout() {
    let rig = TestBroker::with_topic("t", 1).await;
    let relay = Relay::start(rig.address()).await;
    let profile = rig.profile().at(format!("quire://{}", relay.address));
    let config = ClientConfig { idle_timeout: SHORT_IDLE_TIMEOUT, ..fast_retry_config() };
    let client = Client::connect_configured(profile, config).await.expect("the relay leads to the broker");
    let mut consumer = client.consumer().topic("t").follow(true).build().await.expect("built");
    let producer = client.producer().build();
    producer.send("t", record("a")).await.expect("acknowledged");
    assert!(consumer.next().await.expect("it follows").is_ok());

    relay.set_cut(true);
    let delivery = producer.enqueue("t", record("b")).await.expect("room");
    // As when a broker is killed: the connection is not closed.
    let lost = client.admin().list_topics().await.expect_err("nothing gets through");
    assert_matches!(lost, Error::ConnectionLost { .. }, "{lost}");
    relay.set_cut(false);
    let sent = timeout(HANG_TIMEOUT, delivery).await.expect("in time").expect("acknowledged");
    let arrived = timeout(HANG_TIMEOUT, consumer.next()).await.expect("in time");
    let arrived = arrived.expect("it follows").expect("a record");
    assert_eq!((arrived.offset, arrived.value.as_deref()), (sent.offset, Some(b"b".as_slice())));
    let [sent, retried, failed, buffered] = producer_counts(&producer);
    assert_eq!((sent, retried > 0, failed, buffered), (2, true, 0, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_of_a_quiet_topic_survives_one_lost_connection_after_another() {
    let rig = TestBroker::with_topic("t", 1).await;
    let relay = Relay::start(rig.address()).await;
    let profile = rig.profile().at(format!("quire://{}", relay.address));
    let config = ClientConfig { idle_timeout: SHORT_IDLE_TIMEOUT, ..fast_retry_config() };
    let client = Client::connect_configured(profile, config).await.expect("the broker is there");
    let retry_timeout = 3 * SHORT_IDLE_TIMEOUT;
    let consumer = client.consumer().topic("t").follow(true).retry_timeout(retry_timeout);
    let mut consumer = consumer.build().await.expect("built");
    for _ in 0..2 {
        // The outages are further apart than the retry timeout, and each is much shorter.
        let nothing = timeout(retry_timeout + Duration::from_millis(100), consumer.next()).await;
        assert!(nothing.is_err(), "{nothing:?}");
        relay.set_cut(true);
        client.admin().list_topics().await.expect_err("nothing gets through");
        relay.set_cut(false);
    }
    rig.client().producer().build().send("t", record("a")).await.expect("acknowledged");
    let next = timeout(HANG_TIMEOUT, consumer.next()).await.expect("in time");
    assert_eq!(next.expect("it follows").expect("a record").value.as_deref(), Some(b"a".as_slice()));
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_metadata_does_not_block_during_an_outage() {
    let mut rig = TestBroker::with_topic("t", 1).await;
    let config = ClientConfig { metadata_age_max: Duration::ZERO, ..fast_retry_config() };
    let client = Client::connect_configured(rig.profile(), config).await.expect("connected");
    let producer = client.producer().delivery_timeout(Duration::from_secs(20)).build();
    producer.send("t", record("0")).await.expect("acknowledged");
    rig.stop().await;
    for number in 1..4 {
        let enqueued = producer.enqueue("t", record(number.to_string())).now_or_never();
        drop(enqueued.expect("it does not wait for metadata").expect("room"));
    }
    rig.restart().await;
    producer.flush().await.expect("all acknowledged");

    rig.connect().await.admin().delete_topic("t").await.expect("deleted");
    let refused = async {
        loop {
            if let Err(error) = producer.send("t", record("4")).await {
                return error;
            }
        }
    };
    let refused = timeout(Duration::from_secs(20), refused).await.expect("it fails in time");
    assert_eq!(refused.code(), Some(ErrorCode::UnknownTopic), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_host_name_has_its_own_error() {
    let rig = TestBroker::start().await;
    let profile = rig.profile().server_name("elsewhere.example");
    let error = Client::connect_configured(profile, fast_retry_config()).await.expect_err("not its name");
    assert!(matches!(error, Error::CertificateName { .. }) && !error.is_retriable(), "{error}");
    let text = error.to_string();
    assert!(
        text.contains("not for the name \"elsewhere.example\"; ") && text.contains("localhost"),
        "{text}"
    );
    assert!(error.advice().contains("tls.names"), "{}", error.advice());
}

/// A dead host in the profile must not cost a new client its whole connect timeout.
#[tokio::test(flavor = "multi_thread")]
async fn a_silent_address_does_not_hold_up_the_next() {
    let rig = TestBroker::start().await;
    let silent = std::net::UdpSocket::bind("127.0.0.1:0").expect("a free port");
    let addresses = format!("{},{}", silent.local_addr().expect("bound"), rig.address());
    let long = Duration::from_secs(600);
    let config = ClientConfig { connect_timeout: long, idle_timeout: long, ..fast_retry_config() };
    let connecting = Client::connect_configured(rig.profile().at(addresses), config);
    let connected = timeout(Duration::from_secs(9), connecting).await;
    assert_eq!(
        connected.expect("before any timeout").expect("connected").cluster_id(),
        rig.client().cluster_id()
    );
}

#[test]
fn a_producers_tasks_end_with_their_topic() {
    const PARTITIONS: usize = 20;
    let [brokers, clients] = [(); 2].map(|()| tokio::runtime::Runtime::new().expect("a runtime"));
    let rig = brokers.block_on(TestBroker::with_topic("t", PARTITIONS as u32));
    clients.block_on(async {
        let config = ClientConfig { metadata_age_max: Duration::from_millis(100), ..fast_retry_config() };
        let client = Client::connect_configured(rig.profile(), config).await.expect("connected");
        let (admin, producer) = (rig.client().admin(), client.producer().build());
        admin.create_topic(NewTopic::new("stays")).await.expect("created");
        for topic in ["t", "stays"] {
            producer.send(topic, record("before")).await.expect("acknowledged");
        }
        let tasks = || clients.metrics().num_alive_tasks();
        assert!(tasks() > PARTITIONS);
        admin.delete_topic("t").await.expect("deleted");
        wait_within(TIMEOUT, "they end without a further record", async || tasks() <= PARTITIONS / 2).await;
        let refused = producer.send("t", record("refused")).await.expect_err("no such topic");
        assert_eq!(refused.code(), Some(ErrorCode::UnknownTopic));

        admin.create_topic(NewTopic::new("t")).await.expect("created again");
        for (topic, expected) in [("t", &["after"][..]), ("stays", &["before", "after"])] {
            producer.send(topic, record("after")).await.expect("acknowledged");
            let consumer = client.consumer().topic(topic).build().await.expect("a consumer");
            assert_eq!(record_values(&read_to_end(consumer).await), expected);
        }
    });
}
