//! Topics and the cluster.

use quire_client::{ErrorCode, NewTopic, Offset, Position, TopicAlteration};
use quire_testing::TestBroker;

use crate::support::{partition, read_to_end, record, record_values};

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_is_created_listed_described_altered_and_deleted() {
    let rig = TestBroker::start().await;
    let admin = rig.client().admin();
    let checked = admin.create_topic(NewTopic::new("flights").partitions(2).validate_only(true)).await;
    assert!(checked.is_ok() && admin.list_topics().await.expect("listed").is_empty());

    let new = NewTopic::new("flights").partitions(2).config("retention.ms", "1000");
    let created = admin.create_topic(new.clone()).await.expect("created");
    assert_eq!(created.partitions.len(), 2);
    let again = admin.create_topic(new).await.expect_err("the name is taken");
    assert_eq!(again.code(), Some(ErrorCode::TopicAlreadyExists));

    rig.client()
        .producer()
        .build()
        .send_to("flights", partition(1), record("a"))
        .await
        .expect("acknowledged");
    let topic = admin.describe_topic("flights").await.expect("described");
    assert_eq!(
        (topic.id, topic.overrides.get("retention.ms").map(String::as_str)),
        (created.id, Some("1000"))
    );
    assert_eq!(topic.config.get("sync").map(String::as_str), Some("always"));
    assert_eq!(topic.partitions[1].high_watermark, Offset(1));
    assert!(topic.partitions[1].size_bytes > 0 && topic.partitions[1].leader.is_some());

    let alteration =
        TopicAlteration::new("flights").partitions(3).unset("retention.ms").set("sync", "interval");
    let altered = admin.alter_topic(alteration).await.expect("altered");
    assert_eq!(altered.partitions.len(), 3);
    assert!(!altered.overrides.contains_key("retention.ms"));
    let sent = rig.client().producer().build().send_to("flights", partition(2), record("b")).await;
    assert_eq!(sent.expect("the new partition takes records").replicas_on_disk, 0);

    let listed = admin.list_topics().await.expect("listed");
    assert_eq!(
        listed.iter().map(|topic| (topic.name.as_str(), topic.partitions)).collect::<Vec<_>>(),
        [("flights", 3)]
    );
    admin.delete_topic("flights").await.expect("deleted");
    assert!(admin.list_topics().await.expect("listed").is_empty());
    let gone = admin.delete_topic("flights").await.expect_err("it is gone");
    assert_eq!(gone.code(), Some(ErrorCode::UnknownTopic));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unknown_topic_suggests_the_nearest() {
    let rig = TestBroker::start().await;
    rig.client().admin().create_topic(NewTopic::new("flights")).await.expect("created");
    let errors = [
        rig.client().admin().describe_topic("fligths").await.map(|_| ()).expect_err("no such topic"),
        rig.client()
            .producer()
            .build()
            .send("fligths", record("a"))
            .await
            .map(|_| ())
            .expect_err("none")
            .into(),
        rig.client().consumer().topic("fligths").build().await.map(|_| ()).expect_err("none").into(),
    ];
    for error in errors {
        assert_eq!(error.code(), Some(ErrorCode::UnknownTopic), "{error}");
        assert_eq!(error.advice(), "Did you mean \"flights\"?");
        assert!(!error.is_retriable());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn offsets_are_listed_for_each_partition_asked() {
    let rig = TestBroker::with_topic("t", 3).await;
    let producer = rig.client().producer().build();
    for _ in 0..5 {
        producer.send_to("t", partition(2), record("a")).await.expect("acknowledged");
    }
    let asked = [
        (partition(2), Position::End),
        (partition(0), Position::End),
        (partition(2), Position::BeforeEnd(2)),
    ];
    let offsets = rig.client().admin().list_offsets("t", asked).await.expect("listed");
    let found: Vec<_> = offsets.iter().map(|answer| (answer.partition.0, answer.offset.0)).collect();
    assert_eq!(found, [(2, 5), (0, 0), (2, 3)]);
    let unknown = rig.client().admin().list_offsets("t", [(partition(3), Position::End)]).await;
    assert_eq!(unknown.expect_err("three partitions").code(), Some(ErrorCode::UnknownPartition));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cluster_names_its_brokers_and_the_client() {
    let rig = TestBroker::start().await;
    let cluster = rig.client().admin().describe_cluster().await.expect("described");
    assert_eq!(cluster.cluster_id, rig.client().cluster_id());
    assert_eq!(cluster.brokers.len(), 1);
    assert_eq!(cluster.brokers[0].port, rig.address().port());
    assert!(!rig.client().principal().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_that_was_created_again_is_produced_to_and_consumed() {
    let rig = TestBroker::with_topic("t", 1).await;
    let producer = rig.client().producer().build();
    producer.send("t", record("old")).await.expect("acknowledged");
    // Another client does it, so that this client's metadata is stale.
    let other = rig.connect().await;
    other.admin().delete_topic("t").await.expect("deleted");
    // The deletion is committed when the response arrives, and applied soon after.
    let refused = loop {
        match producer.send("t", record("lost")).await {
            Ok(_) => {}
            Err(refused) => break refused,
        }
    };
    assert_eq!(refused.code(), Some(ErrorCode::UnknownTopic));
    other.admin().create_topic(NewTopic::new("t")).await.expect("created");
    let sent = producer.send("t", record("new")).await.expect("the new topic takes it");
    assert_eq!(sent.offset, Offset(0));
    let records = read_to_end(rig.client().consumer().topic("t").build().await.expect("built")).await;
    assert_eq!(record_values(&records), ["new"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn records_before_an_offset_are_deleted_on_request() {
    let rig = TestBroker::with_topic("t", 2).await;
    let admin = rig.client().admin();
    let producer = rig.client().producer().build();
    for number in 0..5 {
        producer.send_to("t", partition(0), record(number.to_string())).await.expect("acknowledged");
    }
    let trimmed = admin.trim_topic("t", [(partition(0), Offset(3)), (partition(1), Offset(0))]).await;
    let trimmed: Vec<_> = trimmed.expect("deleted").into_iter().collect();
    assert_eq!(trimmed, [(partition(0), Offset(3)), (partition(1), Offset(0))]);
    let mut consumer = rig.client().consumer().topic("t").build().await.expect("it is there");
    let first = consumer.try_next().await.expect("no error").expect("a record");
    assert_eq!((first.partition, first.offset), (partition(0), Offset(3)));
    // Trim again, and then trim everything.
    let again = admin.trim_topic("t", [(partition(0), Offset(1))]).await.expect("nothing to do");
    assert_eq!(again[&partition(0)], Offset(3));
    assert_eq!(
        admin.trim_topic("t", [(partition(0), Offset(5))]).await.expect("deleted")[&partition(0)],
        Offset(5)
    );
    let sent = producer.send_to("t", partition(0), record("more")).await.expect("acknowledged");
    assert_eq!(sent.offset, Offset(5), "offsets go on");
    let beyond =
        admin.trim_topic("t", [(partition(0), Offset(9))]).await.expect_err("there is no such offset");
    assert_eq!(beyond.code(), Some(ErrorCode::OffsetOutOfRange));
    let missing = admin.trim_topic("t", [(partition(7), Offset(0))]).await;
    assert!(missing.is_err(), "{missing:?}");

    admin.create_topic(NewTopic::new("state").config("cleanup.policy", "compact")).await.expect("created");
    let refused = admin.trim_topic("state", [(partition(0), Offset(0))]).await.expect_err("it is compacted");
    assert_eq!(refused.code(), Some(ErrorCode::NotPossible));
}

#[tokio::test]
async fn only_with_defaults_takes_the_clusters_partition_count() {
    let broker = TestBroker::start().await;
    let partitions = async |topic| broker.create_topic(topic).await.partitions.len();
    assert_eq!(partitions(NewTopic::with_defaults("built-in")).await, 1);
    let admin = broker.client().admin();
    admin.change_topic_defaults([("partitions".into(), "3".into())], []).await.expect("changed");
    assert_eq!(partitions(NewTopic::with_defaults("default")).await, 3);
    assert_eq!(partitions(NewTopic::with_defaults("explicit").partitions(2)).await, 2);
    assert_eq!(partitions(NewTopic::new("released")).await, 1, "programs rely on the order of one partition");
    admin.create_topic(NewTopic::with_defaults("zero").partitions(0)).await.expect_err("0 is no default");
}
