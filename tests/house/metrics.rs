//! The manual has every metric, rule and alert, and names no others.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Context, Result};
use quire_broker::{Broker, Config, HostPort};
use quire_client::mirror::{StartOptions, TopicSelection};
use quire_client::quota::{QuotaChange, QuotaEntity, QuotaKind};
use quire_client::{Acl, AclOperation, Client, NewTopic, Record};
use quire_node::config::BucketUrl;
use quire_node::kafka_probe::KafkaProbe;
use quire_node::mirror_source::SourceSettings;
use quire_protocol::{Offset, PartitionIndex, TopicId, TopicPartition};
use quire_test_support::{EmbeddedCluster, HANG_TIMEOUT, Retry, http_get, wait_until};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::generated::{assert_generated, manual_pages, read, table};

#[derive(Default)]
struct Metric {
    kind: String,
    help: String,
    /// `None` until a scrape has a series of the metric.
    labels: Option<Vec<String>>,
}

/// Only a series shows its labels, so the test creates users, groups, Kafka requests and failures.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(target_os = "linux"), ignore = "some metrics come from /proc")]
async fn the_manual_has_each_metric() -> Result<()> {
    let any_port = Some(SocketAddr::from(([127, 0, 0, 1], 0)));
    let mut cluster = EmbeddedCluster::start(3, |_, builder| builder.admin(any_port).kafka(any_port)).await?;
    let client = timeout(HANG_TIMEOUT, exercise_cluster(&cluster.brokers[0])).await??;
    let _limited = Client::connect_with(client.admin().create_user("limited").await?).await?;
    client
        .admin()
        .alter_quota(&QuotaChange::new(QuotaEntity::user("limited")).set(QuotaKind::Connections, 9))
        .await?;
    let mirrored = tempfile::tempdir()?;
    let mirror = start_mirror(mirrored.path(), &cluster.brokers[0], &client).await?;
    cluster.brokers.pop().context("three were started")?.shutdown().await;
    // The leader rejects this producer's stream, because a replica is missing.
    let producer = client.producer().build();
    let _refused = producer.enqueue("strict", Record::new("key", "value")).await?;

    cluster.brokers.push(mirror);
    let restored = tempfile::tempdir()?;
    cluster.brokers.push(timeout(HANG_TIMEOUT, start_with_hanging_transaction(restored.path())).await??);
    let queue = tempfile::tempdir()?;
    cluster.brokers.push(timeout(HANG_TIMEOUT, start_with_given_up_record(queue.path())).await??);

    let mut metrics = BTreeMap::<String, Metric>::new();
    wait_until("each metric has a series", async || {
        for broker in &cluster.brokers {
            let address = broker.admin_address().context("no admin server")?;
            collect_metrics(&mut metrics, &http_get(address, "/metrics", 200).await?);
        }
        let empty: Vec<_> =
            metrics.iter().filter(|(_, it)| it.labels.is_none()).map(|(name, _)| name).collect();
        // Only the controller reports this one, and a new controller may not be active yet.
        let is_whole = empty.is_empty() && metrics.contains_key("quire_cluster_partitions");
        Ok(Retry(
            is_whole.then_some(()).with_context(|| format!("the test must cause a series of {empty:?}")),
        ))
    })
    .await?;

    let rows = metrics.into_iter().map(|(name, Metric { kind, help, labels })| {
        let labels: Vec<_> = labels.iter().flatten().map(|label| format!("`{label}`")).collect();
        [format!("`{name}`"), kind, labels.join(", "), help]
    });
    assert_generated("docs/metrics.md", "metrics", &table(["metric", "type", "labels", "meaning"], rows));
    Ok(())
}

/// Creates a user, a group with a backlog, and the topic `strict`, which needs all three brokers.
async fn exercise_cluster(broker: &Broker) -> Result<Client> {
    let client = Client::connect_with(quire::embedded::profile(broker)).await?;
    client.admin().create_user("billing").await?;
    let quota = QuotaChange::new(QuotaEntity::user("admin")).set(QuotaKind::ProduceBytes, 1 << 30);
    client.admin().alter_quota(&quota).await?;
    // With three partitions, each broker leads one.
    let topic = NewTopic::new("strict").partitions(3).replicas(3).config("min.insync.replicas", "3");
    client.admin().create_topic(topic).await?;
    let producer = client.producer().build();
    for partition in 0..3 {
        let record = Record::new("key", "value");
        producer.enqueue_to("strict", PartitionIndex(partition), record).await?.await?;
    }
    let mut consumer = client.consumer().group("billing").topics(["strict"]).build()?;
    for _ in 0..3 {
        consumer.next().await?;
    }
    consumer.commit_sync().await?;
    consumer.leave().await?;
    for partition in 0..3 {
        producer
            .enqueue_to("strict", PartitionIndex(partition), Record::new("key", "backlog"))
            .await?
            .await?;
    }
    lose_a_record(&client).await?;
    let kafka = broker.kafka_address().context("no Kafka listener")?;
    let listener = HostPort { host: kafka.ip().to_string(), port: kafka.port() };
    KafkaProbe::default().look(&listener).await.map_err(anyhow::Error::msg)?;
    Ok(client)
}

/// Deletes a record that the group `audit` has not read, and lets the group pass it.
async fn lose_a_record(client: &Client) -> Result<()> {
    let admin = client.admin();
    admin.create_topic(NewTopic::new("trimmed").partitions(1)).await?;
    for value in ["lost", "kept"] {
        client.producer().build().send("trimmed", Record::new("key", value)).await?;
    }
    let topic = admin.describe_topic_metadata("trimmed").await?.id;
    let id = TopicPartition { topic, partition: PartitionIndex(0) };
    admin.reset_group("audit", &[(id, Offset::ZERO)].into(), &[].into()).await?;
    admin.trim_topic("trimmed", [(id.partition, Offset(1))]).await?;

    let mut consumer = client.consumer().group("audit").topics(["trimmed"]).build()?;
    while consumer.next().await.is_err() {}
    Ok(consumer.leave().await?)
}

/// Starts a standalone broker that mirrors the topics of `source`, which `client` administers. Its archive loses its bucket.
async fn start_mirror(data: &Path, source: &Broker, client: &Client) -> Result<Broker> {
    client
        .admin()
        .add_acl(Acl {
            principal: "anonymous".into(),
            operation: AclOperation::Consume,
            prefix: String::new(),
        })
        .await?;
    let kafka = source.kafka_address().context("no Kafka listener")?;
    let section =
        SourceSettings::plaintext(vec![HostPort { host: kafka.ip().to_string(), port: kafka.port() }]);
    let mut config = Config::new(data);
    config.mirror_sources.insert("old".into(), section);
    let bucket = tempfile::tempdir()?;
    config.archive.url = Some(BucketUrl::Directory(bucket.path().into()));
    let any_port = Some(SocketAddr::from(([127, 0, 0, 1], 0)));
    let broker = Broker::builder().config(config).data_dir(data).shards(1).admin(any_port).start().await?;
    let admin = Client::connect_with(quire::embedded::profile(&broker)).await?.admin();
    admin.enable_archive().await?;
    std::fs::rename(bucket.path(), tempfile::tempdir()?.path())?;
    let defaults = [("remote.storage.enable", "true"), ("archive.interval.ms", "100")];
    admin.change_topic_defaults(defaults.map(|(key, value)| (key.into(), value.into())), []).await?;
    wait_until("the source has the permission", async || {
        let started = admin.start_mirrors("old", &TopicSelection::All, &StartOptions::default()).await;
        started.is_ok_and(|topics| topics.iter().all(|it| it.error.is_none()))
    })
    .await;
    Ok(broker)
}

/// Starts a standalone broker whose only partition is restored from before the commit of a transaction.
async fn start_with_hanging_transaction(data: &Path) -> Result<Broker> {
    let admin = Some(SocketAddr::from(([127, 0, 0, 1], 0)));
    let start = || Broker::builder().data_dir(data).shards(1).admin(admin).start();
    let broker = start().await?;
    let client = Client::connect_with(quire::embedded::profile(&broker)).await?;
    client.admin().create_topic(NewTopic::new("accounts").partitions(1)).await?;
    let topic = client.admin().describe_topic_metadata("accounts").await?.id;
    let dir = data.join(format!("topics/{topic}/0"));
    let mut producer = client.producer().transactional("bank").start().await?;
    let transaction = producer.transaction().await?;
    transaction.send("accounts", Record::new("key", "value")).await?;
    // A temporary file may vanish during the copy.
    let files =
        fs::read_dir(&dir)?.flatten().filter_map(|file| Some((file.path(), fs::read(file.path()).ok()?)));
    let backup: Vec<_> = files.collect();
    transaction.commit().await?;
    // The next producer replaces the stored outcome, whose markers would be written again.
    client.producer().transactional("bank").start().await?;
    client.close().await;
    broker.shutdown().await;
    fs::remove_dir_all(&dir)?;
    fs::create_dir(&dir)?;
    backup.into_iter().try_for_each(|(path, bytes)| fs::write(path, bytes))?;
    Ok(start().await?)
}

/// Starts a standalone broker with a share group whose workers disconnect until their record reaches the delivery limit.
async fn start_with_given_up_record(data: &Path) -> Result<Broker> {
    let any_port = Some(SocketAddr::from(([127, 0, 0, 1], 0)));
    let broker = Broker::builder().data_dir(data).shards(1).admin(any_port).kafka(any_port).start().await?;
    let client = Client::connect_with(quire::embedded::profile(&broker)).await?;
    let admin = client.admin();
    for operation in [AclOperation::Consume, AclOperation::Join] {
        admin.add_acl(Acl { principal: "anonymous".into(), operation, prefix: String::new() }).await?;
    }
    admin.create_topic(NewTopic::new("jobs").partitions(1)).await?;
    admin.create_topic(NewTopic::new("billing.dead").partitions(1)).await?;
    client.producer().build().send("jobs", Record::new("key", "value")).await?;
    let topic = admin.describe_topic_metadata("jobs").await?.id;
    let id = TopicPartition { topic, partition: PartitionIndex(0) };
    admin.reset_share_group("g", &[(id, Offset::ZERO)].into()).await?;
    let kafka = broker.kafka_address().context("no Kafka listener")?;
    wait_until("the group gives the record up", async || {
        fetch_and_disconnect(kafka, topic).await?;
        let share = admin.group_report("g").await?.share.context("it is a share group")?;
        Ok(share.partitions[&id].given_up == 1)
    })
    .await?;
    admin.pause_group("g").await?.wait().await?;
    Ok(broker)
}

/// Sends ShareFetch 1 for partition 0, as the member `m` of the group `g`.
async fn fetch_and_disconnect(kafka: SocketAddr, topic: TopicId) -> Result<()> {
    let header = [0, 78, 0, 1, 0, 0, 0, 0, 0, 0, 0];
    // The session's epoch, the wait, the least and the most bytes, the most records, and the size of batches.
    let numbers = [0, 1000, 1, 1024, 1, 1].map(i32::to_be_bytes).concat();
    let partitions = [2, 0, 0, 0, 0, 1, 0];
    let request = [&header[..], b"\x02g\x02m", &numbers, &[2], &topic.0, &partitions, &[0, 1, 0]].concat();
    let mut stream = TcpStream::connect(kafka).await?;
    stream.write_u32(request.len() as u32).await?;
    stream.write_all(&request).await?;
    stream.read_u32().await?;
    Ok(())
}

/// Adds the metrics of a page in Prometheus's text format.
fn collect_metrics(metrics: &mut BTreeMap<String, Metric>, page: &str) {
    let mut current = "";
    for line in page.lines().filter(|line| !line.is_empty()) {
        let comment = |prefix: &str| line.strip_prefix(prefix)?.split_once(' ');
        if let Some((name, help)) = comment("# HELP ") {
            metrics.entry(name.to_owned()).or_default().help = help.to_owned();
        } else if let Some((name, kind)) = comment("# TYPE ") {
            metrics.entry(name.to_owned()).or_default().kind = kind.to_owned();
            current = name;
        } else {
            let pairs = line.split(['{', ',']).filter_map(|pair| pair.split_once("=\""));
            let labels = pairs.map(|(label, _)| label.to_owned()).filter(|label| label != "le");
            metrics.entry(current.to_owned()).or_default().labels = Some(labels.collect());
        }
    }
}

#[test]
fn the_manual_names_only_metrics_that_exist() {
    let reference = read("docs/metrics.md");
    // Crates, and the volumes of the compose file.
    let others = ["quire_broker", "quire_client", "quire_testing", "quire_quire"];
    for page in manual_pages() {
        let words = page.text.split(|c: char| !c.is_ascii_alphanumeric() && !"_:".contains(c));
        let names = words.filter_map(|word| word.split("::").next()).map(|word| word.trim_end_matches(':'));
        for name in names.filter(|word| word.starts_with("quire_") || word.contains(":quire_")) {
            // A file such as quire_0.1.2_amd64.deb is no metric.
            let is_metric =
                !others.contains(&name) && !name.ends_with('_') && !name.contains(char::is_numeric);
            let has_row = reference.contains(&format!("\n| `{name}` |"));
            assert!(!is_metric || has_row, "{} names {name}, which docs/metrics.md lacks", page.path);
        }
    }
}

#[test]
fn the_manual_has_the_rules_and_alerts_that_are_shipped() {
    let (rules, metrics) = (read("config/monitoring/rules.yml"), read("docs/metrics.md"));
    let shipped =
        |prefix| BTreeSet::from_iter(rules.lines().filter_map(|line| line.trim().strip_prefix(prefix)));
    let names = metrics.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next());
    assert_eq!(BTreeSet::from_iter(names.filter(|name| name.contains(':'))), shipped("- record: "));
    let runbooks = read("docs/monitoring.md");
    let headings = runbooks.lines().filter_map(|line| line.strip_prefix("### "));
    assert_eq!(BTreeSet::from_iter(headings), shipped("- alert: "));
}
