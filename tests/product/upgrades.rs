//! A rolling upgrade from the last release under load, and a rollback to it. The command lines of both versions work at every step.
//!
//! `QUIRE_RELEASED` names the `quire` binary of the last release. CI builds that release and sets the variable.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use quire::drill::cluster::{Cluster, ClusterSetup};
use quire_client::{BrokerId, Client, NewTopic, Offset, PartitionIndex, Position, Record, TopicAlteration};
use quire_tests::chaos::lock_cluster;
use quire_tests::load::{self, Producers, TOPIC};
use quire_tests::process::quire_binary;
use tokio::process::Command;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::support::{TIMEOUT, until};

const RELEASED_BINARY_VARIABLE: &str = "QUIRE_RELEASED";
const PARTITIONS: u32 = 4;
const BROKERS: u32 = 3;
const GROUP: &str = "billing";
/// Records acknowledged per partition after each step.
const ACKS_PER_STEP: u64 = 1_000;

/// Consumes up to the offsets in `ends`, counting how often each record is delivered.
async fn read_as_group(
    client: Client,
    mut ends: watch::Receiver<Option<Vec<Offset>>>,
) -> Result<BTreeMap<(PartitionIndex, Offset), u64>> {
    let mut member = client.consumer().group(GROUP).topics([TOPIC]).from(Position::Beginning).build()?;
    let mut given = BTreeMap::new();
    loop {
        let is_read = |end: &Vec<Offset>| {
            (0..PARTITIONS)
                .zip(end)
                .all(|(partition, end)| given.contains_key(&(PartitionIndex(partition), *end)))
        };
        if ends.borrow_and_update().as_ref().is_some_and(is_read) {
            member.commit_sync().await?;
            member.leave().await?;
            return Ok(given);
        }
        tokio::select! {
            record = member.next() => {
                let record = record?;
                *given.entry((record.partition, record.offset)).or_default() += 1;
            }
            changed = ends.changed() => changed?,
        }
    }
}

async fn wait_in_sync(client: &Client, step: &str) -> Result<()> {
    until(&format!("{step}: a replica is not in sync"), async || {
        let status = client.admin().cluster_status().await?;
        for topic in client.admin().list_topics().await? {
            let found = client.admin().describe_topic(&topic.name).await?.partitions;
            ensure!(
                found.iter().all(|found| found.in_sync_replicas.len() == found.replicas.len()),
                "{status:?}"
            );
        }
        Ok(true)
    })
    .await
}

/// Creates, alters and deletes topics, which writes metadata records that both versions must read.
async fn change_topics(client: &Client, step: usize) -> Result<()> {
    let admin = client.admin();
    let name = format!("during-{step}");
    admin.create_topic(NewTopic::new(&name).partitions(2).config("retention.ms", "3600000")).await?;
    admin.alter_topic(TopicAlteration::new(&name).partitions(3).set("segment.bytes", "1048576")).await?;
    if step > 0 {
        admin.delete_topic(&format!("during-{}", step - 1)).await?;
    }
    Ok(())
}

/// Changes a group's setting, and checks the settings of the earlier steps.
async fn change_group_settings(client: &Client, step: usize) -> Result<()> {
    let admin = client.admin();
    let group = |step| format!("workers-{step}");
    admin.alter_group_config(&group(step), [("share.delivery.count.limit".into(), "7".into())], []).await?;
    let expected: Vec<String> = (0..=step).map(group).collect();
    until("the groups have their settings", async || Ok(admin.list_configured_groups().await? == expected))
        .await
}

/// Pauses a group, and checks that the earlier steps' pauses and deleted topics are kept.
async fn check_pauses_and_deletions(client: &Client, step: usize) -> Result<()> {
    let admin = client.admin();
    let group = |step| format!("paused-{step}");
    let mut member =
        client.consumer().group(group(step)).topics([TOPIC]).from(Position::Beginning).build()?;
    member.next().await?;
    member.commit_sync().await?;
    member.leave().await?;
    admin.pause_group(&group(step)).await?.wait().await?;

    until("the groups are paused", async || {
        Ok(admin.list_paused_groups().await?.into_keys().eq((0..=step).map(group)))
    })
    .await?;
    until("the deleted topics are kept", async || Ok(admin.list_deleted_topics().await?.topics.len() == step))
        .await
}

/// Undeletes a topic under another name, and checks that the earlier steps' renamed topics have their record.
async fn check_renames(client: &Client, step: usize) -> Result<()> {
    let admin = client.admin();
    let renamed = |step| format!("renamed-{step}");
    let topic = admin.create_topic(NewTopic::new("misnamed").partitions(1)).await?;
    let producer = client.producer().build();
    producer.send("misnamed", Record::from_value(renamed(step))).await?;
    producer.close().await?;
    admin.delete_topic("misnamed").await?;
    admin.undelete_topic(topic.id, &renamed(step)).await?;

    for name in (0..=step).map(renamed) {
        let mut consumer = client.consumer().topic(&name).from(Position::Beginning).build().await?;
        let record = consumer.try_next().await?.context("the consumer has no end")?;
        ensure!(record.value_str() == Some(&name), "{name} has {record:?}");
    }
    Ok(())
}

/// Produces, consumes in a group and administers with a command line, and so with the client of its version.
async fn use_command_line(binary: &Path, profile: &Path) -> Result<()> {
    let home = tempfile::tempdir()?;
    let run = async |line: &str| {
        let mut command = Command::new(binary);
        command.arg("--profile").arg(profile).args(line.split(' '));
        command.env_clear().env("HOME", home.path()).current_dir(home.path()).kill_on_drop(true);
        let output = timeout(TIMEOUT, command.output()).await.with_context(|| format!("{command:?}"))??;
        ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?)
    };

    run("cluster ready --wait 30s").await?;
    run("topic create notes --partitions 1").await?;
    let consume = "consume notes --group readers --no-follow";
    for value in ["first", "second"] {
        run(&format!("produce notes {value}")).await?;
        assert_eq!(run(consume).await?.trim_end(), value);
    }
    run("topic trim notes --before 1 --yes").await?;
    run("group reset readers --to beginning --yes").await?;
    assert_eq!(run(consume).await?.trim_end(), "second");
    assert!(run("group describe readers").await?.contains("notes"));

    run("user create reader").await?;
    run("acl add reader consume --topic notes --host 127.0.0.1").await?;
    assert!(run("acl list").await?.contains("reader"));
    run("acl remove reader consume --topic notes --host 127.0.0.1").await?;
    run("user revoke reader --yes").await?;
    assert!(run("user list").await?.contains("reader"));

    run("user delete reader --yes").await?;
    run("group delete readers --yes").await?;
    run("topic delete notes --purge --yes").await?;
    Ok(())
}

fn released_binary() -> Result<PathBuf> {
    let released = std::env::var_os(RELEASED_BINARY_VARIABLE).map(PathBuf::from);
    let released = released
        .with_context(|| format!("{RELEASED_BINARY_VARIABLE} does not name the quire binary of a release"))?;
    Ok(released.canonicalize()?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the binary of the last release in QUIRE_RELEASED"]
async fn a_cluster_of_the_last_release_is_upgraded_and_rolled_back_while_it_serves() -> Result<()> {
    replace_brokers_and_return(&released_binary()?, &quire_binary()?).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the binary of the last release in QUIRE_RELEASED"]
async fn a_new_cluster_is_rolled_back_and_upgraded_while_it_serves() -> Result<()> {
    replace_brokers_and_return(&quire_binary()?, &released_binary()?).await
}

/// Founds a cluster with one binary. Restarts each broker with the other binary, and then each with the founder's again.
async fn replace_brokers_and_return(founder: &Path, other: &Path) -> Result<()> {
    let _alone = lock_cluster().await;
    let folder = tempfile::tempdir()?;
    let mut setup = ClusterSetup::new(founder, folder.path(), BROKERS);
    // These clusters otherwise erase a deleted topic at once.
    let wrapper = vec!["env".to_owned(), "QUIRE_BROKER_UNDELETE_MS=3600000".to_owned()];
    setup.wrappers.extend((1..=BROKERS).map(|id| (BrokerId(id), wrapper.clone())));
    let mut cluster = Cluster::start(setup).await?;
    let client = Client::connect_with(cluster.profile()?).await?;
    client.admin().create_topic(NewTopic::new(TOPIC).partitions(PARTITIONS)).await?;
    let producers = Producers::start(&client, PARTITIONS);
    let (ends, read_until) = watch::channel(None);
    let group = tokio::spawn(read_as_group(client.clone(), read_until));
    producers.wait_for_acks(ACKS_PER_STEP).await?;

    let steps = [other, founder].into_iter().flat_map(|binary| (1..=BROKERS).map(move |id| (id, binary)));
    for (step, (broker, binary)) in steps.enumerate() {
        let name = format!("step {step}, broker {broker} becomes {}", binary.display());
        let node = cluster.node(BrokerId(broker)).context("it exists")?;
        node.terminate().await.context(name.clone())?;
        node.set_binary(binary.to_owned());
        node.start()?;
        node.wait_ready().await.context(name.clone())?;
        change_topics(&client, step).await.context(name.clone())?;
        change_group_settings(&client, step).await.context(name.clone())?;
        check_pauses_and_deletions(&client, step).await.context(name.clone())?;
        check_renames(&client, step).await.context(name.clone())?;
        wait_in_sync(&client, &name).await?;
        for command_line in [founder, other] {
            let profile = node.data().join("client-profile.toml");
            use_command_line(command_line, &profile).await.context(name.clone())?;
        }
        producers.wait_for_acks(ACKS_PER_STEP).await.context(name)?;
    }
    let accounts = producers.stop().await?;
    let last = |account: &load::SendLog| account.acknowledged.last().map(|(_, offset)| *offset);
    ends.send_replace(Some(
        accounts.iter().map(last).collect::<Option<_>>().context("all acknowledged some")?,
    ));
    let given = group.await??;
    let mut all = 0;
    for (partition, account) in (0..PARTITIONS).zip(&accounts) {
        let found = load::read_partition(&client, partition).await?;
        load::check_acked_records(partition, account, &found)?;
        let missing = found.keys().find(|offset| !given.contains_key(&(PartitionIndex(partition), **offset)));
        ensure!(missing.is_none(), "the group was never given {missing:?} of partition {partition}");
        all += account.acknowledged.len();
    }
    client.close().await;
    cluster.terminate().await?;
    let again = given.values().filter(|times| **times > 1).count();
    println!("{all} records acknowledged, all of them there; the group was given each, {again} again");
    Ok(())
}
