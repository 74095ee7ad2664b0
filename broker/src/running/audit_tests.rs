//! The audit log's writer, in a running broker.

use std::sync::Arc;

use futures_util::FutureExt;
use quire_base::log_throttle::LogThrottle;
use quire_engine::controller::CreateTopic;
use quire_handlers::caller::Caller;
use quire_handlers::context::Context;
use quire_handlers::topics;
use quire_protocol::{AUDIT_TOPIC, PartitionIndex, Timestamp, TopicPartition};
use quire_services::audit::writer::{Producer, create_topic_if_missing};
use quire_services::audit::{Protocol, QueuedRecord};

use crate::{Broker, Config};

async fn start(is_audit_enabled: bool) -> anyhow::Result<(Broker, Arc<Context>, tempfile::TempDir)> {
    let dir = tempfile::tempdir()?;
    let mut config = Config::new(dir.path());
    config.is_audit_enabled = is_audit_enabled;
    let broker = Broker::builder().config(config).data_dir(dir.path()).shards(1).start().await?;
    let context = Arc::clone(broker.running.context());
    Ok((broker, context, dir))
}

#[tokio::test]
async fn retry_is_appended_once_and_a_gap_starts_a_new_producer() -> anyhow::Result<()> {
    let (_broker, context, _dir) = start(false).await?;
    create_topic_if_missing(&*context.metadata).await?;
    let topic = context.image().topic_named(AUDIT_TOPIC).expect("it was created").id;
    context.partitions.wait_topic_recorded(topic).await;
    let partition =
        context.partitions.leader_replica(TopicPartition { topic, partition: PartitionIndex(0) })?;
    let records =
        vec![
            QueuedRecord { timestamp: Timestamp(1), json: "{}".into(), is_change: true, changed_by: None };
            2
        ];
    let cluster = context.cluster.clone();
    let ids = context.features.producer_ids.clone();
    let mut producer = Producer { cluster, ids, next: None, warnings: LogThrottle::default() };
    producer.write(&records).await?;
    let before_lost_response = producer.next;
    producer.write(&records).await?;
    producer.next = before_lost_response;
    producer.write(&records).await?;
    assert_eq!(partition.reader().high_watermark().0, 4);

    producer.next = producer.next.map(|(identity, sequence)| (identity, sequence.plus(10)));
    assert!(producer.write(&records).await.is_err());
    producer.write(&records).await?;
    assert_eq!(partition.reader().high_watermark().0, 6);
    Ok(())
}

/// The runtime has one thread, so the writer cannot take the record before the test has seen it.
#[tokio::test]
async fn abandoned_change_is_recorded_as_unknown() -> anyhow::Result<()> {
    let (_broker, context, _dir) = start(true).await?;
    let caller = Caller::new(Arc::clone(&context), "admin".into(), [127, 0, 0, 1].into(), Protocol::Kafka);
    let topic = CreateTopic { name: "flights".into(), partitions: 1, ..CreateTopic::default() };
    assert!(topics::create(&caller, topic).now_or_never().is_none());
    let queued =
        context.features.audit.as_ref().expect("it is enabled").unconfirmed().pop().expect("a record");
    let record: serde_json::Value = serde_json::from_slice(&queued.json)?;
    assert_eq!([&record["resource"], &record["result"]], ["flights", "unknown"]);
    Ok(())
}
