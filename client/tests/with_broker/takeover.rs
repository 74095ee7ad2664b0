//! Members that die, lose their network or end their program, and those that must stay in their group.

use std::future::pending;
use std::net::SocketAddr;
use std::time::Duration;

use quire_client::{Attempt, Client, GroupConsumer, GroupConsumerBuilder, NewTopic, SendError, Transport};
use quire_test_support::wait_within;
use quire_testing::TestBroker;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use crate::support::{TIMEOUT, ThreeBrokers, create_when_ready, record};
use crate::transactions::{committed_values, start_producer};

/// The state of the network between a client and its broker.
#[derive(Clone, Copy, PartialEq)]
enum Network {
    Up,
    /// The broker's sockets close, as after a kill. The client's stay open and silent, so the client does not notice.
    ClosedAtBroker,
    /// All sockets close, and new ones too.
    Closed,
    /// Nothing passes, as when a machine vanishes.
    Silent,
}

/// Returns a client whose TCP connections pass a proxy, and the proxy's switch.
async fn client_behind_proxy(rig: &TestBroker) -> (Client, watch::Sender<Network>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("bound");
    let (switch, network) = watch::channel(Network::Up);
    let broker = rig.address();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(forward(client, broker, network.clone()));
        }
    });
    let profile = rig.profile().at(address.to_string()).transport(Transport::Tcp);
    (Client::connect_with(profile).await.expect("connected"), switch)
}

async fn forward(mut client: TcpStream, broker: SocketAddr, mut network: watch::Receiver<Network>) {
    let Ok(mut broker) = TcpStream::connect(broker).await else { return };
    let fault = tokio::select! {
        biased;
        Ok(fault) = async { network.wait_for(|now| *now != Network::Up).await.map(|now| *now) } => fault,
        _ = copy_bidirectional(&mut client, &mut broker) => return,
    };
    match fault {
        Network::Up | Network::Closed => {}
        Network::ClosedAtBroker => {
            drop(broker);
            pending().await
        }
        Network::Silent => pending().await,
    }
}

fn member(client: &Client) -> GroupConsumerBuilder {
    client.consumer().group("g").topics(["t"])
}

async fn send(client: &Client, count: usize) {
    let producer = client.producer().build();
    for _ in 0..count {
        drop(producer.enqueue("t", record("x")).await.expect("room"));
    }
    producer.close().await.expect("acknowledged");
}

async fn next_offset(consumer: &mut GroupConsumer) -> u64 {
    timeout(TIMEOUT, consumer.next()).await.expect("in time").expect("a record").offset.0
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_stops_delivering_before_another_takes_over_after_its_connection_has_closed() {
    let rig = TestBroker::with_topic("t", 1).await;
    send(rig.client(), 100).await;
    let (client, network) = client_behind_proxy(&rig).await;
    let mut first = member(&client).commit_manually().build().expect("valid");
    assert_eq!(next_offset(&mut first).await, 0);
    let mut second = member(rig.client()).build().expect("valid");

    network.send_replace(Network::ClosedAtBroker);
    assert_eq!(next_offset(&mut second).await, 0);
    let late = timeout(Duration::from_millis(50), first.next()).await;
    assert!(late.is_err(), "the first member has delivered {late:?} from its buffer");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_whose_connections_close_reconnects_and_keeps_its_place() {
    let rig = TestBroker::with_topic("t", 1).await;
    send(rig.client(), 1).await;
    let (client, network) = client_behind_proxy(&rig).await;
    let mut consumer = member(&client).commit_manually().build().expect("valid");
    assert_eq!(next_offset(&mut consumer).await, 0);

    network.send_replace(Network::Closed);
    assert!(timeout(Duration::from_millis(300), consumer.next()).await.is_err());
    network.send_replace(Network::Up);

    // The member waits for longer than its grace. After a removal it would get the uncommitted record again.
    assert!(timeout(Duration::from_secs(3), consumer.next()).await.is_err());
    send(rig.client(), 1).await;
    assert_eq!(next_offset(&mut consumer).await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn members_keep_their_places_when_their_coordinators_fail() {
    let mut trio = ThreeBrokers::start().await;
    let client = trio.client(&[0, 1, 2]).await;
    create_when_ready(&client, NewTopic::new("t").partitions(1)).await;
    send(&client, 1).await;

    // Each broker coordinates some of these groups.
    let mut consumers = Vec::new();
    for number in 0..12 {
        let builder = client.consumer().group(format!("g{number}")).topics(["t"]);
        consumers.push(builder.commit_manually().build().expect("valid"));
    }
    for consumer in &mut consumers {
        assert_eq!(next_offset(consumer).await, 0);
    }

    trio.kill(&[0]);
    send(&client, 1).await;
    for consumer in &mut consumers {
        assert_eq!(next_offset(consumer).await, 1);
        consumer.commit_sync().await.expect("it is still a member");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_jobs_of_a_worker_that_has_vanished_return_before_their_locks_expire() {
    let rig = TestBroker::with_topic("t", 1).await;
    let settings = [("share.record.lock.duration.ms", "600000"), ("share.session.timeout.ms", "3000")];
    let settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned()));
    rig.client().admin().alter_group_config("g", settings, []).await.expect("set");
    let (client, network) = client_behind_proxy(&rig).await;
    let (sender, mut attempts) = mpsc::unbounded_channel();
    let handler = async move |job: Attempt| {
        sender.send(job.offset.0)?;
        pending().await
    };
    let _first = client.share_group("g").topics(["t"]).start(handler.clone()).await.expect("it joins");
    send(rig.client(), 1).await;
    assert_eq!(timeout(TIMEOUT, attempts.recv()).await, Ok(Some(0)));

    // The first worker is idle for longer than its session, and keeps its job.
    let _second = rig.client().share_group("g").topics(["t"]).start(handler).await.expect("it joins");
    assert!(timeout(Duration::from_secs(4), attempts.recv()).await.is_err());

    // The broker closes a silent connection only after 30 s.
    network.send_replace(Network::Silent);
    assert_eq!(timeout(Duration::from_secs(20), attempts.recv()).await, Ok(Some(0)));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_transaction_of_a_dead_member_does_not_wait_for_its_timeout() {
    let rig = TestBroker::with_topic("t", 1).await;
    rig.client().admin().create_topic(NewTopic::new("out").partitions(1)).await.expect("created");
    send(rig.client(), 1).await;
    let (client, network) = client_behind_proxy(&rig).await;
    let mut first = member(&client).commit_manually().build().expect("valid");
    let mut producer = start_producer(&client, "first").await;
    next_offset(&mut first).await;
    let mut transaction = producer.transaction().await.expect("it begins");
    transaction.send("out", record("lost")).await.expect("acknowledged");
    transaction.commit_offsets(&mut first).await.expect("they are pending");

    network.send_replace(Network::Closed);
    let mut second = start_producer(rig.client(), "second").await;
    let copy = second.transform(member(rig.client()), pending::<()>(), async |_, transaction| {
        transaction.enqueue("out", record("copied")).await?;
        Ok::<(), SendError>(())
    });
    let is_copied = async || committed_values(rig.client(), "out").await == ["copied"];
    tokio::select! {
        ended = copy => panic!("{ended:?}"),
        () = wait_within(TIMEOUT, "the second member's output is readable", is_copied) => {}
    }
}

/// A static member has no grace, so only its own request can make it leave.
#[tokio::test(flavor = "multi_thread")]
async fn the_end_of_a_runtime_waits_until_its_dropped_member_has_left() {
    let rig = TestBroker::with_topic("t", 1).await;
    send(rig.client(), 2).await;
    let (client, network) = client_behind_proxy(&rig).await;
    let program = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async {
            let mut consumer = member(&client).instance_id("i").build().expect("valid");
            assert_eq!([next_offset(&mut consumer).await, next_offset(&mut consumer).await], [0, 1]);
        });
        let ended_at = std::time::Instant::now();
        drop(runtime);
        // The process ends here, and its heartbeat thread with it, unless the machine was too slow.
        if ended_at.elapsed() < Duration::from_secs(1) {
            network.send_replace(Network::Closed);
        }
    };
    tokio::task::spawn_blocking(program).await.expect("no panic");

    let mut restarted = member(rig.client()).instance_id("i").build().expect("valid");
    assert_eq!(next_offset(&mut restarted).await, 1);
}
