//! A record that breaks a topic's hash is acknowledged only once no broker confirms a read by that hash.

use std::time::Duration;

use anyhow::{Context, Result};
use quire::drill::relay::Conditions;
use quire_client::{BrokerId, KeyHash, NewTopic, Record};

use crate::operator::Operator;

const PARTITIONS: u32 = 3;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_waits_for_a_broker_with_late_metadata_and_outlasts_a_dead_one() -> Result<()> {
    let mut operator = Operator::start_three(&[], Some(1)).await?;
    let status = operator.wait_for_status(|status| status["controller"].is_u64()).await?;
    let controller = status["controller"].as_u64().context("a controller")?;
    let [near, late] = [controller, controller % 3 + 1].map(|id| BrokerId(id as u32));
    let (writer, reader) =
        (operator.node(controller).client().await?, operator.node(late.0.into()).client().await?);

    // In each topic, a key belongs to the late broker's partition, and is then written to the controller's.
    let (producer, mut moves) = (writer.producer().build(), Vec::new());
    for topic in ["slow", "dead"] {
        let new = NewTopic::new(topic).partitions(PARTITIONS).replicas(1).config("key.index.enable", "true");
        writer.admin().create_topic(new).await?;
        let partitions = writer.admin().describe_topic(topic).await?.partitions;
        let led_by =
            |broker| partitions.iter().find(|it| it.leader == Some(broker)).context("each broker leads one");
        let (own, other) = (led_by(late)?.partition, led_by(near)?.partition);
        let mut keys = (0..100).map(|number| format!("key {number}"));
        let key = keys
            .find(|key| KeyHash::Murmur2.partition(key.as_bytes(), PARTITIONS) == own)
            .context("a key")?;
        producer.send(topic, Record::new(key.clone(), "old")).await?;
        moves.push((key, other));
    }

    let (key, other) = moves.remove(0);
    assert_eq!(reader.topic_partitioner("slow").await?.hash(), Some(KeyHash::Murmur2));
    assert_eq!(reader.latest("slow", &key).await?.context("a record")?.value_str(), Some("old"));
    operator.cluster.set_link(
        near,
        late,
        Conditions { delay: Duration::from_millis(300), ..Conditions::default() },
    );
    producer.send_to("slow", other, Record::new(key.clone(), "new")).await?;
    assert_eq!(reader.latest("slow", &key).await?.context("a record")?.value_str(), Some("new"));

    let (key, other) = moves.remove(0);
    operator.node(late.0.into()).kill()?;
    producer.send_to("dead", other, Record::new(key, "new")).await?;
    Ok(())
}
