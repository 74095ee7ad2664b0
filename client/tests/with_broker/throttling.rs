//! Quotas on bytes and connections. The tests assert lower bounds of times, which a loaded machine cannot break.

use std::time::{Duration, Instant};

use futures_util::FutureExt;
use quire_broker::Broker;
use quire_client::quota::{QuotaChange, QuotaEntity, QuotaKind};
use quire_client::{Acl, AclOperation, Client, ClientConfig, ErrorCode, Position, Profile};
use quire_test_support::wait_until;
use tokio::time::{sleep, timeout};

use crate::support::{KillableBroker, admin_profile, connect, partition, record};

const TIMEOUT: Duration = Duration::from_secs(20);

async fn connect_as(profile: Profile, client_id: &str) -> Result<Client, quire_client::Error> {
    Client::connect_configured(
        profile,
        ClientConfig { client_name: client_id.into(), ..ClientConfig::default() },
    )
    .await
}

/// Sets or deletes a quota of the client id `app`.
async fn set_quota(admin: &Client, kind: QuotaKind, limit: Option<u64>) {
    let change = QuotaChange::new(QuotaEntity::client_id("app"));
    let change = match limit {
        Some(limit) => change.set(kind, limit),
        None => change.unset(kind),
    };
    admin.admin().alter_quota(&change).await.expect("changed");
}

async fn wait_until_throttled(admin: &Client, kind: QuotaKind) {
    wait_until("a meter is throttled", async || {
        let usage = admin.admin().quota_usage().await.expect("reported");
        let meter = usage.meters.into_iter().find(|meter| meter.kind == kind && meter.is_throttled)?;
        assert_eq!((meter.user, meter.client_id.as_deref()), (None, Some("app")));
        Some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_and_streams_share_one_rate_in_both_directions() {
    let rig = KillableBroker::with_topic(4).await;
    set_quota(&rig.client, QuotaKind::ProduceBytes, Some(100_000)).await;
    set_quota(&rig.client, QuotaKind::ConsumeBytes, Some(100_000)).await;
    let app = async || connect_as(admin_profile(&rig.broker), "app").await.expect("connected");
    let clients = [app().await, app().await];
    let producers = clients.each_ref().map(|client| client.producer().batch_bytes(10_500).build());
    // After the burst and the last batch, 200,000 bytes take 0.9 s.
    let (started, least) = (Instant::now(), Duration::from_millis(850));
    for at in 0..20 {
        let enqueued = producers[at as usize % 2].enqueue_to("t", partition(at / 5), record(vec![7; 10_000]));
        drop(enqueued.await.expect("accepted"));
    }
    for producer in &producers {
        timeout(TIMEOUT, producer.flush()).await.expect("in time").expect("delivered");
    }
    assert!(started.elapsed() >= least, "{:?}", started.elapsed());

    let started = Instant::now();
    let mut consumer = clients[0]
        .consumer()
        .topic("t")
        .from(Position::Beginning)
        .follow(true)
        .build()
        .await
        .expect("opened");
    for _ in 0..20 {
        timeout(TIMEOUT, consumer.next()).await.expect("in time").expect("no end").expect("a record");
    }
    // Each of the four streams may have read once before another was charged.
    assert!(started.elapsed() >= Duration::from_millis(550), "{:?}", started.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
async fn quotas_apply_to_open_streams_and_their_change_ends_a_wait() {
    let rig = KillableBroker::with_topic(1).await;
    let app = connect_as(admin_profile(&rig.broker), "app").await.expect("connected");
    let producer = app.producer().build();
    let mut consumer =
        app.consumer().topic("t").from(Position::Beginning).follow(true).build().await.expect("opened");
    let mut next =
        async |time| timeout(time, consumer.next()).await.ok().flatten().map(|it| it.expect("a record"));
    producer.send("t", record("opens the stream")).await.expect("acknowledged");
    next(TIMEOUT).await.expect("the first record");
    set_quota(&rig.client, QuotaKind::ProduceBytes, Some(1)).await;
    set_quota(&rig.client, QuotaKind::ConsumeBytes, Some(1)).await;
    // A later request makes sure that the broker has passed the change on to its streams.
    rig.client.admin().list_quotas().await.expect("listed");
    producer.send("t", record(vec![7; 10_000])).await.expect("it overdraws the quota");
    next(TIMEOUT).await.expect("it overdraws the quota");
    wait_until_throttled(&rig.client, QuotaKind::ProduceBytes).await;
    wait_until_throttled(&rig.client, QuotaKind::ConsumeBytes).await;

    let mut held = producer.enqueue("t", record("held")).await.expect("accepted");
    rig.client.producer().build().send("t", record("other")).await.expect("another client id has no quota");
    assert!(next(Duration::from_millis(300)).await.is_none() && (&mut held).now_or_never().is_none());
    set_quota(&rig.client, QuotaKind::ProduceBytes, Some(1 << 30)).await;
    timeout(TIMEOUT, held).await.expect("a raised quota ends the wait").expect("acknowledged");
    set_quota(&rig.client, QuotaKind::ConsumeBytes, None).await;
    next(TIMEOUT).await.expect("a deleted quota ends the wait");
    let meters = rig.client.admin().quota_usage().await.expect("reported").meters;
    assert_eq!(
        meters.iter().map(|it| (it.kind, it.limit)).collect::<Vec<_>>(),
        [(QuotaKind::ProduceBytes, 1 << 30)]
    );
}

/// The buffer is larger than the connection's flow-control window, and would take hours to send.
#[tokio::test(flavor = "multi_thread")]
async fn full_buffer_fails_nothing_and_blocks_no_request() {
    let rig = KillableBroker::with_topic(8).await;
    set_quota(&rig.client, QuotaKind::ProduceBytes, Some(1000)).await;
    let app = connect_as(admin_profile(&rig.broker), "app").await.expect("connected");
    let producer = app.producer().delivery_timeout(Duration::from_secs(2)).memory_bytes(24 << 20).build();
    let value = bytes::Bytes::from(vec![7; 900_000]);
    let flood = async {
        for at in (0..8).cycle() {
            drop(
                producer
                    .enqueue_to("t", partition(at), record(value.clone()))
                    .await
                    .expect("it waits for room"),
            );
        }
    };
    tokio::select! {
        () = flood => {}
        () = sleep(Duration::from_secs(4)) => {}
    }
    timeout(TIMEOUT, app.admin().list_topics()).await.expect("the window has room").expect("listed");
    let stats = producer.stats();
    assert_eq!((stats.sent, stats.failed, stats.retried), (1, 0, 0), "{stats:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_beyond_the_quota_are_refused_except_for_administrators() {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let broker = Broker::builder().data_dir(dir.path()).anonymous(true).start().await.expect("it starts");
    let admin = connect(&broker).await;
    let profile = Profile::new(format!("quire://{}", broker.address()))
        .authority_pem(broker.credentials().authority_pem);
    let guest = async |client_id| connect_as(profile.clone(), client_id).await;
    let earlier = guest("app").await.expect("there is no quota yet");
    set_quota(&admin, QuotaKind::Connections, Some(2)).await;
    let _second = guest("app").await.expect("the quota is two");
    let refused = guest("app").await.expect_err("the earlier connection counts");
    assert_eq!(refused.code(), Some(ErrorCode::LimitExceeded));
    assert!(
        refused.to_string().contains("client-id \"app\" has reached its quota max_connections = 2"),
        "{refused}"
    );
    let other = guest("other").await.expect("another client id has no quota");
    assert_eq!(
        other.admin().quota_usage().await.expect_err("no permission").code(),
        Some(ErrorCode::NotAuthorized)
    );
    let meter = &admin.admin().quota_usage().await.expect("reported").meters[0];
    assert_eq!((meter.used, meter.limit, meter.refused_connections, meter.is_throttled), (2, 2, 1, true));

    earlier.close().await;
    let _third = wait_until("the closed connection makes room", async || guest("app").await.ok()).await;
    let acl =
        Acl { principal: "anonymous".into(), operation: AclOperation::Administer, prefix: String::new() };
    admin.admin().add_acl(acl).await.expect("granted");
    guest("app").await.expect("an administrator is never refused");
}

/// Creates a user who may consume the topic `t` in the group `g`.
async fn create_member_user(admin: &Client) -> Profile {
    let admin = admin.admin();
    let profile = admin.create_user("app").await.expect("created");
    for (operation, prefix) in [(AclOperation::Consume, "t"), (AclOperation::Join, "g")] {
        admin
            .add_acl(Acl { principal: "app".into(), operation, prefix: prefix.into() })
            .await
            .expect("granted");
    }
    profile
}

async fn wait_until_within_quota(admin: &Client) {
    wait_until("no meter exceeds its quota", async || {
        let usage = admin.admin().quota_usage().await.expect("reported");
        usage.meters.iter().all(|meter| meter.used <= meter.limit).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_works_with_a_quota_of_one_connection() {
    let broker = quire_testing::TestBroker::with_topic("t", 1).await;
    let profile = create_member_user(broker.client()).await;
    set_quota(broker.client(), QuotaKind::Connections, Some(1)).await;
    crate::workers::produce_keys(broker.client(), [1]).await;

    let app = connect_as(profile, "app").await.expect("its first connection");
    let mut member = crate::workers::group(&app).start().await.expect("it starts");
    timeout(TIMEOUT, member.next()).await.expect("in time").expect("a record");
    member.commit_sync().await.expect("committed");
}

/// The connection of a blocked program times out, so that the heartbeats hold the quota's only place.
#[test]
fn program_shares_the_connection_of_its_heartbeats_if_the_quota_refuses_another() {
    let outside = tokio::runtime::Runtime::new().expect("a runtime");
    let program = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let broker = outside.block_on(quire_testing::TestBroker::with_topic("t", 1));
    let admin = broker.client();
    let profile = outside.block_on(create_member_user(admin));
    outside.block_on(crate::workers::produce_keys(admin, [1]));

    let config = ClientConfig {
        client_name: "app".into(),
        idle_timeout: Duration::from_secs(3),
        ..ClientConfig::default()
    };
    let mut member = program.block_on(async {
        let app = Client::connect_configured(profile, config).await.expect("connected");
        let mut member = crate::workers::group(&app).start().await.expect("it starts");
        timeout(TIMEOUT, member.next()).await.expect("in time").expect("a record");
        member
    });

    outside.block_on(async {
        set_quota(admin, QuotaKind::Connections, Some(1)).await;
        wait_until_within_quota(admin).await;
        crate::workers::produce_keys(admin, [2]).await;
    });
    program.block_on(async move {
        timeout(TIMEOUT, member.next()).await.expect("in time").expect("the second record");
        member.commit_sync().await.expect("committed");
    });
}
