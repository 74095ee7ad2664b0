//! Starting, describing and promoting mirrors, with one broker as the source of another.

use quire_broker::{Broker, Config};
use quire_client::mirror::{MirrorState, StartOptions, TopicSelection};
use quire_client::{Acl, AclOperation, Client, ErrorCode, NewTopic, Offset, Profile};
use quire_node::mirror_source::SourceSettings;
use quire_test_support::{HANG_TIMEOUT, wait_until};
use tempfile::TempDir;
use tokio::time::timeout;

use crate::grouping::member_builder;
use crate::support::{connect, record};

/// A source named `old` with the topics `t`, of one record, and `u`; and a broker without topics.
struct TwoClusters {
    brokers: [Broker; 2],
    source: Client,
    mirror: Client,
    _dir: TempDir,
}

impl TwoClusters {
    async fn start() -> TwoClusters {
        let dir = tempfile::tempdir().expect("a temporary folder");
        let loopback = ([127, 0, 0, 1], 0).into();
        let old = Broker::builder()
            .data_dir(dir.path().join("old"))
            .kafka(Some(loopback))
            .start()
            .await
            .expect("it starts");
        let address = old.kafka_address().expect("it listens").to_string().parse().expect("an address");
        let mut config = Config::new(dir.path());
        config.mirror_sources.insert("old".into(), SourceSettings::plaintext(vec![address]));
        let new = Broker::builder().config(config).data_dir(dir.path().join("new")).anonymous(true);
        let new = new.start().await.expect("it starts");
        let (source, mirror) = (connect(&old).await, connect(&new).await);
        grant_anonymous(&source, AclOperation::Administer, "").await;
        for topic in ["t", "u"] {
            source.admin().create_topic(NewTopic::new(topic).partitions(1)).await.expect("created");
        }
        source.producer().build().send("t", record("first")).await.expect("acknowledged");
        TwoClusters { brokers: [old, new], source, mirror, _dir: dir }
    }

    async fn mirror_all(&self) {
        self.mirror
            .admin()
            .start_mirrors("old", &TopicSelection::All, &StartOptions::default())
            .await
            .expect("started");
    }
}

async fn grant_anonymous(client: &Client, operation: AclOperation, prefix: &str) {
    client
        .admin()
        .add_acl(Acl { principal: "anonymous".into(), operation, prefix: prefix.into() })
        .await
        .expect("given");
}

#[tokio::test(flavor = "multi_thread")]
async fn topics_start_independently_over_several_requests() {
    let clusters = TwoClusters::start().await;
    let (admin, options) = (clusters.mirror.admin(), StartOptions::default());
    admin.create_topic(NewTopic::new("t")).await.expect("created");
    let names = Vec::from_iter((1000..2030).map(|number| number.to_string()).chain(["t".into(), "u".into()]));
    let selection = TopicSelection::Named(names.clone());
    let started = admin.start_mirrors("old", &selection, &options).await.expect("it responds");
    assert!(started.iter().map(|it| &it.topic).eq(&names));
    assert!(started.iter().all(|it| it.is_new == (it.topic == "u") && it.is_new == it.error.is_none()));
    let error =
        admin.start_mirrors("odl", &selection, &options).await.expect_err("no such source").to_string();
    assert!(error.contains("[mirror.sources.odl]") && error.contains("it has: old"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_administrators_change_mirrors_and_others_see_their_topics() {
    let clusters = TwoClusters::start().await;
    clusters.mirror_all().await;
    grant_anonymous(&clusters.mirror, AclOperation::Manage, "t").await;
    let broker = &clusters.brokers[1];
    let profile = Profile::new(format!("quire://{}", broker.address()))
        .authority_pem(broker.credentials().authority_pem);
    let guest = Client::connect_with(profile).await.expect("it is let in").admin();
    let visible = guest.describe_mirrors(&TopicSelection::All).await.expect("described");
    assert_eq!(Vec::from_iter(visible.iter().map(|it| &it.name)), ["t"]);
    let [own, other] = ["t", "u"].map(|name| TopicSelection::Named(vec![name.into()]));
    let errors = [
        guest.describe_mirrors(&other).await.err(),
        guest.start_mirrors("old", &own, &StartOptions::default()).await.err(),
        guest.force_promote_mirrors(&own).await.err(),
    ];
    assert_eq!(errors.map(|error| error?.code()), [Some(ErrorCode::NotAuthorized); 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn consumer_at_the_source_delays_the_promotion_of_every_topic() {
    let clusters = TwoClusters::start().await;
    let (admin, all) = (clusters.mirror.admin(), TopicSelection::All);
    let mut member = member_builder(&clusters.source, "billing").build().expect("settings that hold");
    timeout(HANG_TIMEOUT, member.next()).await.expect("in time").expect("a record");
    clusters.mirror_all().await;
    let described = async || admin.describe_mirrors(&all).await.expect("described");
    wait_until("both are copied", async || described().await.iter().all(|it| it.partitions[0].is_caught_up))
        .await;

    let waiting_for = admin.promote_mirrors(&all).await.expect("it waits").waiting_for;
    assert!(waiting_for.concat().contains("group \"billing\" still consumes \"t\""), "{waiting_for:?}");
    assert!(described().await.iter().all(|it| it.state == MirrorState::Copying));

    wait_until("both are writable", async || {
        admin.force_promote_mirrors(&all).await.expect("accepted").waiting_for.is_empty()
    })
    .await;
    let offsets = Vec::from_iter(described().await.iter().map(|it| it.partitions[0].promotion_offset));
    assert_eq!(offsets, [Some(Offset(1)), Some(Offset(0))]);
    assert_eq!(admin.promote_mirrors(&all).await.expect("it can be repeated"), Default::default());

    clusters.source.admin().create_topic(NewTopic::new("v")).await.expect("created");
    let started = admin.start_mirrors("old", &all, &StartOptions::default()).await.expect("started");
    assert_eq!(Vec::from_iter(started.iter().map(|it| &it.topic)), ["v"], "promoted topics are skipped");
}
