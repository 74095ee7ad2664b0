//! `quire transaction describe` says why a commit waits.

use anyhow::{Result, ensure};
use quire_client::{BrokerId, NewTopic, Offset, PartitionIndex, Position, Record};
use quire_test_support::eventually;
use serde_json::{Value, json};

use crate::operator::{Operator, ensure_contains};
use crate::support::until;

const ID: &str = "bank-1";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_commit_names_each_partition_with_its_reason() -> Result<()> {
    let mut operator = Operator::start_three(&[], None).await?;
    let client = operator.node(1).client().await?;
    let (admin, mut producer) = (client.admin(), client.producer().transactional(ID).start().await?);
    // One reason then arises at the coordinator, and one comes from another broker.
    let coordinator = admin.describe_transaction(ID).await?.coordinator;
    let [leader, stopped] = [0, 1].map(|step| BrokerId((coordinator.0 + step) % 3 + 1));
    let topics: [(_, &[_], _); 3] =
        [("healthy", &[leader], "1"), ("offline", &[stopped], "1"), ("short", &[leader, stopped], "2")];
    for (name, replicas, in_sync) in topics {
        let topic = NewTopic::new(name).partitions(1).replicas(replicas.len() as u32);
        admin.create_topic(topic.config("min.insync.replicas", in_sync)).await?;
        admin.reassign(name, PartitionIndex(0), Some(replicas)).await?;
        until("the replicas have moved", async || {
            let partition = admin.describe_topic(name).await?.partitions.remove(0);
            Ok(partition.replicas == replicas && partition.in_sync_replicas.len() == replicas.len())
        })
        .await?;
    }
    let transaction = producer.transaction().await?;
    for (name, ..) in topics {
        transaction.send(name, Record::from_value("record")).await?;
    }
    operator.node(stopped.0.into()).terminate().await?;

    let missing = async |operator: &Operator| -> Result<Value> {
        let text = operator.run(&format!("transaction describe {ID} --json")).await?;
        Ok(serde_json::from_str::<Value>(text.lines().next().unwrap_or_default())?["missing_markers"].take())
    };
    let too_few =
        format!("broker {leader}: 1 replicas are in sync, fewer than the topic's min.insync.replicas");
    let expected = json!([
        {"partitions": [{"topic": "short", "partition": 0}], "groups": [], "reason": too_few},
        {"partitions": [{"topic": "offline", "partition": 0}], "groups": [], "reason": "the partition has no leader"},
    ]);
    let observe = async {
        eventually(async || {
            let found = missing(&operator).await?;
            ensure!(found == expected, "{found}");
            let lines = " waits for markers: the partition has no leader\n   topic offline   partitions 0\n";
            ensure_contains(operator.run(&format!("transaction describe {ID}")).await?, lines)
        })
        .await?;
        operator.cluster.heal().await?;
        until("no marker is missing", async || Ok(missing(&operator).await? == json!([]))).await
    };
    // The producer may give up before the broker is back. The commit is decided either way.
    let (_, observed) = tokio::join!(transaction.commit(), observe);
    observed?;
    ensure_contains(operator.run(&format!("transaction describe {ID}")).await?, "complete-commit").map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_topic_without_a_leader_gets_its_marker_unless_it_is_purged() -> Result<()> {
    // The drill's brokers delete topics for good.
    let mut operator = Operator::start_three(&["QUIRE_BROKER_UNDELETE_MS=3600000"], None).await?;
    let client = operator.node(1).client().await?;
    let admin = client.admin();
    let mut producer = client.producer().transactional(ID).start().await?;
    let stopped = BrokerId(admin.describe_transaction(ID).await?.coordinator.0 % 3 + 1);
    let topics = ["undeleted", "purged"];
    for name in topics {
        admin.create_topic(NewTopic::new(name).partitions(1).replicas(1)).await?;
        admin.reassign(name, PartitionIndex(0), Some(&[stopped])).await?;
        until("the replica has moved", async || {
            Ok(admin.describe_topic(name).await?.partitions[0].replicas == [stopped])
        })
        .await?;
    }
    let purged = admin.describe_topic_metadata("purged").await?.id;
    let transaction = producer.transaction().await?;
    for name in topics {
        transaction.send(name, Record::from_value("record")).await?;
    }
    operator.node(stopped.0.into()).terminate().await?;
    for name in topics {
        operator.run(&format!("topic delete {name} --yes")).await?;
    }

    let repair = async {
        let purge = format!("topic delete {purged} --purge --if-exists");
        let describe = format!("transaction describe {ID}");
        eventually(async || ensure_contains(operator.run(&describe).await?, &purge)).await?;
        operator.run(&purge).await?;
        until("the purged topic needs no marker", async || {
            Ok(!operator.run(&describe).await?.contains(&purge))
        })
        .await?;
        operator.cluster.heal().await?;
        operator.run("topic undelete undeleted").await
    };
    tokio::join!(transaction.commit(), repair).1?;
    eventually(async || {
        let ends = admin.list_offsets("undeleted", [(PartitionIndex(0), Position::End)]).await?;
        ensure!(ends[0].offset > Offset(1), "the partition has no marker");
        ensure_contains(
            operator.run("consume undeleted --no-follow --format value=%s").await?,
            "value=record",
        )
        .map(drop)
    })
    .await
}
