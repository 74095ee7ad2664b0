//! The lag of groups in a broker's metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Instant;

use quire_broker::Broker;
use quire_client::{Client, NewTopic, Record};
use quire_protocol::dead_letter::TOPIC_SETTING;
use quire_protocol::sent_letters::SentLetters;
use quire_protocol::{Offset, PartitionIndex, TopicPartition};
use quire_test_support::{http_get, wait_until};

fn value(page: &str, metric: &str, group: &str) -> Option<f64> {
    let series = format!("quire_group_{metric}{{group=\"{group}\",topic=\"t0\"}} ");
    page.lines().find_map(|line| line.strip_prefix(&series)?.parse().ok())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lag_skips_markers_and_is_reported_beyond_the_series_limit() -> Result<(), Box<dyn std::error::Error>>
{
    let (data, any_port) = (tempfile::tempdir()?, SocketAddr::from(([127, 0, 0, 1], 0)));
    let broker = Broker::builder().data_dir(data.path()).shards(1).admin(Some(any_port)).start().await?;
    let client = Client::connect_with(quire::embedded::profile(&broker)).await?;
    let (admin, mut ids) = (client.admin(), Vec::new());
    for name in (0..42).map(|number| format!("t{number}")) {
        admin.create_topic(NewTopic::new(&name).partitions(1)).await?;
        ids.push(TopicPartition {
            topic: admin.describe_topic_metadata(&name).await?.id,
            partition: PartitionIndex(0),
        });
    }
    let mut producer = client.producer().transactional("bank").start().await?;
    let before_append = Instant::now();
    // Offsets 0 and 2 are committed, and 4 is aborted. A marker follows each.
    for is_committed in [true, true, false] {
        let transaction = producer.transaction().await?;
        transaction.send("t0", Record::new("key", "value")).await?;
        match is_committed {
            true => transaction.commit().await?,
            false => transaction.abort().await?,
        }
    }
    let after_append = Instant::now();
    let idle = BTreeMap::from_iter(ids[1..].iter().map(|id| (*id, Offset(0))));
    for number in 0..101 {
        admin.reset_group(&format!("idle-{number}"), &idle, &BTreeSet::new()).await?;
    }
    for (group, offset) in [("done", 3), ("beyond", 99), ("stopped", 1)] {
        admin.reset_group(group, &[(ids[0], Offset(offset))].into(), &BTreeSet::new()).await?;
    }
    let (age_min, address) = (after_append.elapsed(), broker.admin_address().ok_or("no admin server")?);
    let page = wait_until("the last marker is measured", async || {
        let page = http_get(address, "/metrics", 200).await?;
        let lags = ["stopped", "done", "beyond"].map(|group| value(&page, "lag_records", group));
        Ok((lags == [Some(4.0), Some(0.0), Some(0.0)]
            && page.matches("\nquire_group_lag_seconds{").count() == 4096)
            .then_some(page))
    })
    .await?;
    assert!(!page.contains("quire_group_committed_offset{group=\"stopped\""));
    let age = value(&page, "lag_seconds", "stopped").ok_or("no age")?;
    assert!(
        (age_min.as_secs_f64() - 0.01..before_append.elapsed().as_secs_f64() + 0.01).contains(&age),
        "{age}"
    );
    assert!(value(&page, "unattended_seconds", "stopped").is_some_and(|unattended| unattended < age));
    assert_eq!(
        (value(&page, "lag_seconds", "done"), value(&page, "unattended_seconds", "done")),
        (Some(0.0), None)
    );
    client.close().await;
    broker.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn outstanding_letters_are_counted_and_are_no_groups_lag() -> Result<(), Box<dyn std::error::Error>> {
    let (data, any_port) = (tempfile::tempdir()?, SocketAddr::from(([127, 0, 0, 1], 0)));
    let broker = Broker::builder().data_dir(data.path()).shards(1).admin(Some(any_port)).start().await?;
    let client = Client::connect_with(quire::embedded::profile(&broker)).await?;
    let (admin, producer) = (client.admin(), client.producer().build());
    for (name, has_setting) in [("dlq.mails", true), ("billing.dead", false), ("orders", false)] {
        admin
            .create_topic(NewTopic::new(name).partitions(1).config(TOPIC_SETTING, has_setting.to_string()))
            .await?;
        for _ in 0..5 {
            producer.send(name, Record::new("key", "value")).await?;
        }
    }
    let address = broker.admin_address().ok_or("no admin server")?;
    let wait_for_count = async |count: u64| {
        let expected = [
            "{topic=\"billing.dead\",group=\"billing\"} 5".to_owned(),
            format!("{{topic=\"dlq.mails\",group=\"\"}} {count}"),
        ];
        wait_until("the letters are counted", async || {
            let page = http_get(address, "/metrics", 200).await?;
            let mut series = Vec::from_iter(
                page.lines().filter_map(|it| it.strip_prefix("quire_dead_letters_outstanding")),
            );
            series.sort_unstable();
            Ok((series == expected).then_some(page))
        })
        .await
    };
    wait_for_count(5).await?;

    let topic = admin.describe_topic_metadata("dlq.mails").await?;
    let commit = async |metadata: &str| {
        admin
            .commit_sent_letters(&topic, PartitionIndex(0), &SentLetters::from_commit(Offset(1), metadata))
            .await
    };
    commit("sent 1+2").await?;
    wait_for_count(2).await?;
    commit("sent 1+2 gaps=1").await?;
    let page = wait_for_count(1).await?;
    assert!(!page.contains("@sent"), "{page}");
    client.close().await;
    broker.shutdown().await;
    Ok(())
}
