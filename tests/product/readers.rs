//! Consumers whose partition leader is replaced without notice to them.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quire::drill::relay::Conditions;
use quire_client::{BrokerId, Client, Consumer, GroupConsumer, NewTopic, Offset, PartitionIndex, Position};
use quire_test_support::eventually;
use quire_tests::chaos::Trial;
use tokio::time::timeout;

const BROKERS: [BrokerId; 3] = [BrokerId(1), BrokerId(2), BrokerId(3)];
const PARTITION: PartitionIndex = PartitionIndex(0);
/// Time for a consumer to find the new leader. Well below the idle timeout, which would close the connection
/// to a paused broker anyway.
const FAILOVER_TIME_MAX: Duration = Duration::from_secs(6);

/// Sets the links between `broker` and the other brokers, in both directions.
fn set_links(trial: &Trial, broker: BrokerId, conditions: Conditions) {
    for other in BROKERS.into_iter().filter(|other| *other != broker) {
        trial.cluster.set_link(broker, other, conditions);
        trial.cluster.set_link(other, broker, conditions);
    }
}

/// Reads until a record at or after `offset` arrives.
async fn read_to_offset(consumer: &mut Consumer, offset: Offset) -> Result<()> {
    loop {
        let record = consumer.next().await.context("a consumer that follows has no end")??;
        if record.offset >= offset {
            return Ok(());
        }
    }
}

/// Checks that the consumer reaches the new leader's log end after the failover.
async fn check_follows_failover(trial: &mut Trial, consumer: &mut Consumer, lost: BrokerId) -> Result<()> {
    trial.wait_leaders_moved(lost).await?;
    trial.wait_for_writes().await?;
    let ends = trial.client.admin().list_offsets(trial.topic(), [(PARTITION, Position::End)]).await?;
    let end = ends.first().context("one was asked for")?.offset;
    let found = timeout(FAILOVER_TIME_MAX, read_to_offset(consumer, end)).await;
    found.with_context(|| format!("the consumer still reads from broker {lost}, which was deposed"))?
}

/// An isolated leader keeps responding without new records, and a paused leader does not respond. The
/// consumer must wait neither for the fault to end nor for the connection to time out.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn consumer_leaves_deposed_leader() -> Result<()> {
    let mut trial =
        Trial::start("readers of a lost leader", 0x131, |setup, _| setup.peer_relays = Some(0x131)).await?;
    let topic = trial.topic().to_owned();
    let client = Client::connect_with(trial.cluster.profile()?).await?;
    let from_end = client.consumer().topic(&topic).partitions([PARTITION]).from(Position::End);
    let mut consumer = from_end.follow(true).build().await?;
    read_to_offset(&mut consumer, Offset(0)).await?;

    let leader = trial.leader(0).await?;
    trial.start_fault(&format!("broker {leader} and the others do not reach each other"));
    set_links(&trial, leader, Conditions::CUT);
    check_follows_failover(&mut trial, &mut consumer, leader).await?;
    set_links(&trial, leader, Conditions::default());
    trial.wait_in_sync().await?;

    let leader = trial.leader(0).await?;
    trial.start_fault(&format!("SIGSTOP broker {leader}"));
    trial.node(leader)?.pause()?;
    check_follows_failover(&mut trial, &mut consumer, leader).await?;
    trial.node(leader)?.resume()?;
    trial.wait_in_sync().await?;

    drop(consumer);
    client.close().await;
    trial.finish().await?;
    Ok(())
}

/// Reads up to `offset` as a group member, commits and leaves. Returns the first offset read.
async fn read_in_group(mut member: GroupConsumer, offset: Offset) -> Result<Offset> {
    let mut first = None;
    loop {
        let record = member.next().await?;
        if record.partition == PARTITION {
            first.get_or_insert(record.offset);
            if record.offset >= offset {
                break;
            }
        }
    }
    member.leave().await?;
    first.context("a record was read")
}

/// If the deposed leader reported the committed offset as out of range, the member would consume records twice.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn deposed_leader_does_not_rewind_group() -> Result<()> {
    let mut trial =
        Trial::start("a group of a lost leader", 0x133, |setup, _| setup.peer_relays = Some(0x133)).await?;
    let topic = trial.topic().to_owned();
    let client = Client::connect_with(trial.cluster.profile()?).await?;
    let member =
        |client: &Client, group: &str| client.consumer().group(group).topics([topic.as_str()]).build();
    let leader = trial.leader(0).await?;
    let mut groups = (0..).map(|number| format!("late-{number}"));
    let group = loop {
        let group = groups.next().context("there is always another")?;
        read_in_group(member(&client, &group)?, Offset::ZERO).await?;
        if client.admin().describe_group(&group).await?.coordinator != leader {
            break group;
        }
    };

    trial.start_fault(&format!("broker {leader} and the others do not reach each other"));
    set_links(&trial, leader, Conditions::CUT);
    trial.wait_leaders_moved(leader).await?;
    trial.wait_for_writes().await?;
    // A leader reports no end offset while the controller is being replaced.
    let ends =
        eventually(async || Ok(client.admin().list_offsets(&topic, [(PARTITION, Position::End)]).await?))
            .await?;
    let end = ends.first().context("one was asked for")?.offset;
    timeout(FAILOVER_TIME_MAX, read_in_group(member(&client, &group)?, end)).await.context("not read")??;

    // This client bootstraps from the isolated broker.
    let late = Client::connect_with(trial.node(leader)?.profile()?).await?;
    let first = timeout(FAILOVER_TIME_MAX, read_in_group(member(&late, &group)?, end)).await;
    let first = first.context("the group does not go on")??;
    ensure!(first >= end, "the group has committed {end} or more, and was given {first}");
    set_links(&trial, leader, Conditions::default());
    trial.wait_in_sync().await?;

    client.close().await;
    late.close().await;
    trial.finish().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_consumer_that_is_built_during_a_failover_waits_for_the_leader() -> Result<()> {
    let mut trial = Trial::start("a consumer built without a leader", 0x132, |_, _| {}).await?;
    let alone = BROKERS[2];
    trial.client.admin().create_topic(NewTopic::new("alone").partitions(1).replicas(1)).await?;
    trial.client.admin().reassign("alone", PARTITION, Some(&[alone])).await?;
    let is_placed = |leader| move |found: &[quire_client::PartitionDescription]| found[0].leader == leader;
    trial.wait_for_topic("alone", "it did not move", is_placed(Some(alone))).await?;
    trial.start_fault(&format!("kill -9 broker {alone}, with the one replica of a topic"));
    trial.node(alone)?.kill()?;
    trial.wait_for_topic("alone", "it has a leader still", is_placed(None)).await?;

    let client = Client::connect_with(trial.cluster.profile()?).await?;
    let until_end = || client.consumer().topic("alone").until(Position::End);
    let given_up = until_end().retry_timeout(Duration::from_millis(300)).build().await;
    ensure!(given_up.is_err(), "the log end is unknown without a leader");
    let building = tokio::spawn(until_end().build());
    trial.node(alone)?.start()?;
    let consumer = timeout(Duration::from_secs(20), building).await.context("no answer")??;
    ensure!(consumer?.next().await.is_none(), "the topic is empty");

    client.close().await;
    trial.wait_for_writes().await?;
    trial.finish().await?;
    Ok(())
}
