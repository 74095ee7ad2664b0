//! Compares every read and condition by key with a plain scan, on topics with a seeded history and on their copies.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use quire_broker::{Broker, Config};
use quire_client::mirror::{StartOptions, TopicSelection};
use quire_client::{
    Acl, AclOperation, Client, Compression, Condition, ConsumedRecord, KeyHash, NewTopic, Offset,
    PartitionIndex, Partitioner, Record, Timestamp, TopicAlteration,
};
use quire_engine::SplitMix64;
use quire_node::config::BucketUrl;
use quire_node::mirror_source::SourceSettings;
use quire_test_support::unpack_fixture;

use crate::support::{TIMEOUT, until};

const SEED: u64 = 120;
const TOPICS: usize = 12;
const KEYS: u64 = 12;
/// Later than the records of the fixture.
const FIRST_TIME: i64 = 1_400_000_000_000;
/// Two topics with the history [`grown_twice`]. The first has no key index, so a restore leaves its records in the archive.
const GROWN: [&str; 2] = ["grown", "grown-with-ids"];
/// Records of this key fill a compacted topic's first segments.
const FILLER: &str = "filler";
const FILLER_RECORDS: usize = 8;

#[derive(Debug, Clone)]
enum Step {
    /// A new producer writes keys with this hash, or else without settings.
    Write(Option<KeyHash>, Vec<u64>),
    WriteTo(u32, u64),
    Grow(u32),
    Trim(u32),
}

#[derive(Debug)]
struct History {
    topic: String,
    is_compacted: bool,
    steps: Vec<Step>,
}

/// The number of keys that have reached each kind of assertion.
#[derive(Debug, Default)]
struct Reached {
    absent: usize,
    /// The read of a key with records could skip partitions.
    narrowed: usize,
    split: usize,
    appended: usize,
    refused: usize,
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_and_its_mirror_and_its_restore_agree_with_a_scan() -> Result<()> {
    let (folder, mut random) = (tempfile::tempdir()?, SplitMix64::new(SEED));
    let histories = Vec::from_iter((0..TOPICS).map(|number| History {
        topic: format!("t{number}"),
        is_compacted: number % 4 == 0,
        steps: random_steps(&mut random),
    }));
    let grown =
        GROWN.map(|topic| History { topic: topic.to_owned(), is_compacted: false, steps: grown_twice() });

    let (source, client) = start_with_archive(folder.path(), "source").await?;
    client.admin().enable_archive().await?;
    try_join_all(histories.iter().chain(&grown).map(|history| create(&client, history))).await?;
    try_join_all(histories.iter().chain(&grown[1..]).map(|history| enable_index(&client, &history.topic)))
        .await?;
    let sent = send_ids(&client).await?;
    assert!(sent.iter().all(|(is_repeat, ..)| !is_repeat));
    client.admin().checkpoint_archive(TIMEOUT, |_| {}).await?;
    for history in histories.iter().filter(|history| history.is_compacted) {
        until("the topic is compacted", async || {
            Ok(scan(&client, &history.topic)
                .await?
                .get(FILLER.as_bytes())
                .is_none_or(|left| left.len() < FILLER_RECORDS - 1))
        })
        .await?;
    }

    let (mirror, promoted) = promote_mirror(folder.path(), &source, &client).await?;
    compare_all(&client, &histories).await.context("the source")?;
    client.close().await;
    source.shutdown().await;

    let (successor, restored) = start_with_archive(folder.path(), "successor").await?;
    let bucket = folder.path().join("bucket").display().to_string();
    let report = restored.admin().restore_archive(&bucket, None, None, |_| ()).await?;
    assert!(report.errors.is_empty(), "{report:?}");

    let repeats = Vec::from_iter(sent.iter().map(|(_, partition, offset)| (true, *partition, *offset)));
    for (name, broker, client) in [("the mirror", mirror, promoted), ("the restore", successor, restored)] {
        for topic in GROWN {
            wait_until_checked(&client, topic).await?;
            assert_eq!(
                client.topic_partitioner(topic).await?.fitting_hashes(),
                [KeyHash::Crc32],
                "{name} of {topic}"
            );
        }
        assert_eq!(send_ids(&client).await.context(name)?, repeats, "{name}");
        compare_all(&client, &histories).await.context(name)?;
        client.close().await;
        broker.shutdown().await;
    }
    Ok(())
}

/// The fixture's topic `always` has each key in both partitions, and `idle` is empty.
#[tokio::test(flavor = "multi_thread")]
async fn the_topics_of_the_last_release_agree_with_a_scan() -> Result<()> {
    let data = unpack_fixture(10, "stopped")?;
    let broker = Broker::builder().data_dir(data.path()).start().await?;
    let client = connect(&broker).await?;
    let histories = [("always", random_steps(&mut SplitMix64::new(SEED))), ("idle", grown_twice())]
        .map(|(topic, steps)| History { topic: topic.to_owned(), is_compacted: false, steps });

    for (history, fitting) in histories.iter().zip([&[][..], &KeyHash::ALL[..]]) {
        wait_until_checked(&client, &history.topic).await?;
        assert_eq!(client.topic_partitioner(&history.topic).await?.fitting_hashes(), fitting);
        client.admin().alter_topic(TopicAlteration::new(&history.topic).set("retention.ms", "-1")).await?;
        write(&client, history).await?;
        enable_index(&client, &history.topic).await?;
    }
    compare_all(&client, &histories).await?;

    client.close().await;
    broker.shutdown().await;
    Ok(())
}

/// Most writes of a topic use one hash, so that some topics keep it.
fn random_steps(random: &mut SplitMix64) -> Vec<Step> {
    let any_hash = |random: &mut SplitMix64| KeyHash::ALL.get(random.below(4) as usize).copied();
    let usual = any_hash(random);
    let steps = (0..2 + random.below(5)).map(|_| match random.below(12) {
        kind @ 0..7 => {
            let hash = if kind < 5 { usual } else { any_hash(random) };
            Step::Write(hash, (0..1 + random.below(5)).map(|_| random.below(KEYS)).collect())
        }
        7 => Step::WriteTo(random.below(9) as u32, random.below(KEYS)),
        8 => Step::Trim(random.below(9) as u32),
        _ => Step::Grow(1 + random.below(3) as u32),
    });
    steps.collect()
}

/// CRC-32 fits these keys only by all three partition counts. The last key stays absent.
fn grown_twice() -> Vec<Step> {
    let write = Step::Write(Some(KeyHash::Crc32), (0..KEYS - 1).collect());
    vec![write.clone(), Step::Grow(1), write.clone(), Step::Grow(4), write]
}

fn key_of(number: u64) -> String {
    format!("key {number}")
}

async fn connect(broker: &Broker) -> Result<Client> {
    Ok(Client::connect_with(quire::embedded::profile(broker)).await?)
}

async fn start_with_archive(folder: &Path, name: &str) -> Result<(Broker, Client)> {
    let mut config = Config::new(folder);
    config.archive.url = Some(BucketUrl::Directory(folder.join("bucket")));
    std::fs::create_dir_all(folder.join("bucket"))?;
    let builder = Broker::builder().config(config).data_dir(folder.join(name)).shards(1);
    let broker = builder.kafka(Some(([127, 0, 0, 1], 0).into())).start().await?;
    let client = connect(&broker).await?;
    Ok((broker, client))
}

/// Starts a broker that mirrors all topics of the source, and promotes them.
async fn promote_mirror(folder: &Path, source: &Broker, at_source: &Client) -> Result<(Broker, Client)> {
    let acl = Acl { principal: "anonymous".into(), operation: AclOperation::Administer, prefix: "".into() };
    at_source.admin().add_acl(acl).await?;
    let address =
        source.kafka_address().context("it listens")?.to_string().parse().ok().context("an address")?;
    let mut config = Config::new(folder);
    config.mirror_sources.insert("old".into(), SourceSettings::plaintext(vec![address]));
    let broker = Broker::builder().config(config).data_dir(folder.join("mirror")).shards(1).start().await?;
    let client = connect(&broker).await?;

    let (admin, all) = (client.admin(), TopicSelection::All);
    let started = admin.start_mirrors("old", &all, &StartOptions::default()).await?;
    ensure!(started.iter().all(|topic| topic.is_new), "{started:?}");
    until("the mirrors are promoted", async || Ok(admin.promote_mirrors(&all).await?.waiting_for.is_empty()))
        .await?;
    try_join_all(started.iter().map(|topic| enable_index(&client, &topic.topic))).await?;
    Ok((broker, client))
}

async fn create(client: &Client, history: &History) -> Result<()> {
    let name = history.topic.as_str();
    let topic = NewTopic::new(name)
        .partitions(2)
        .config("retention.ms", "-1")
        .config("remote.storage.enable", "true");
    if !history.is_compacted {
        client.admin().create_topic(topic).await?;
        return write(client, history).await;
    }

    let topic = topic.config("cleanup.policy", "compact,delete").config("segment.bytes", "65536");
    client.admin().create_topic(topic.config("min.cleanable.dirty.ratio", "0.01")).await?;
    write(client, history).await?;
    let producer = client.producer().compression(Compression::None).build();
    for _ in 0..FILLER_RECORDS {
        producer.send(name, Record::new(FILLER, vec![b'x'; 40_000])).await?;
    }
    Ok(())
}

/// The topic must have two partitions.
async fn write(client: &Client, history: &History) -> Result<()> {
    let (topic, admin) = (history.topic.as_str(), client.admin());
    let (mut partitions, mut time) = (2, FIRST_TIME);
    let mut record = |key: u64| {
        time += 1;
        Record::new(key_of(key), "value").with_timestamp(Timestamp(time))
    };

    for step in &history.steps {
        match step {
            Step::Write(hash, keys) => {
                let producer = client
                    .producer()
                    .partitioner(hash.map_or(Partitioner::KeyHash, Partitioner::Hash))
                    .build();
                for key in keys {
                    producer.send(topic, record(*key)).await?;
                }
            }
            Step::WriteTo(partition, key) => {
                client
                    .producer()
                    .build()
                    .send_to(topic, PartitionIndex(partition % partitions), record(*key))
                    .await?;
            }
            Step::Grow(added) => {
                partitions += added;
                admin.alter_topic(TopicAlteration::new(topic).partitions(partitions)).await?;
            }
            Step::Trim(partition) => {
                let log = &admin.describe_topic(topic).await?.partitions[(partition % partitions) as usize];
                let before = Offset(log.log_start.0 + 1).min(log.high_watermark);
                admin.trim_topic(topic, [(log.partition, before)]).await?;
            }
        }
    }
    Ok(())
}

async fn enable_index(client: &Client, topic: &str) -> Result<()> {
    client.admin().alter_topic(TopicAlteration::new(topic).set("key.index.enable", "true")).await?;
    Ok(())
}

async fn wait_until_checked(client: &Client, topic: &str) -> Result<()> {
    until("the keys are scanned", async || Ok(client.topic_partitioner(topic).await?.is_checked())).await
}

/// Sends the same ids in each call, with keys and without. Returns whether each was a repeat, and its place.
async fn send_ids(client: &Client) -> Result<Vec<(bool, PartitionIndex, Offset)>> {
    let (producer, mut places) = (client.producer().build(), Vec::new());
    for number in 0..KEYS {
        let record = if number % 2 == 0 { Record::new(key_of(number), "once") } else { Record::default() };
        let sent = producer.send_once(GROWN[1], format!("id {number}"), record).await?;
        places.push((sent.is_repeat(), sent.partition, sent.offset));
    }
    Ok(places)
}

/// Returns the records of each key, oldest first.
async fn scan(client: &Client, topic: &str) -> Result<BTreeMap<Vec<u8>, Vec<ConsumedRecord>>> {
    let mut consumer = client.consumer().topic(topic).follow(false).build().await?;
    let mut by_key = BTreeMap::<_, Vec<ConsumedRecord>>::new();
    while let Some(record) = consumer.try_next().await? {
        by_key.entry(record.key.clone().unwrap_or_default().to_vec()).or_default().push(record);
    }
    by_key
        .values_mut()
        .for_each(|records| records.sort_by_key(|record| (record.timestamp, record.partition)));
    Ok(by_key)
}

async fn compare_all(client: &Client, histories: &[History]) -> Result<()> {
    let mut reached = Reached::default();
    for history in histories {
        compare(client, history, &mut reached).await.with_context(|| format!("{history:?}"))?;
    }

    let Reached { absent, narrowed, split, appended, refused } = reached;
    let minimum = histories.len().min(3);
    ensure!(
        [absent, narrowed, split, appended, refused].iter().all(|count| *count >= minimum),
        "{reached:?}"
    );
    Ok(())
}

async fn compare(client: &Client, history: &History, reached: &mut Reached) -> Result<()> {
    let topic = history.topic.as_str();
    wait_until_checked(client, topic).await?;
    let (stored, partitioner) = (scan(client, topic).await?, client.topic_partitioner(topic).await?);
    let records_of = |key: &String| stored.get(key.as_bytes()).map_or(&[][..], Vec::as_slice);

    // All reads come first, because an append can change the hashes.
    for key in (0..KEYS).map(key_of) {
        let records = records_of(&key);
        compare_reads(client, history, &key, records).await.with_context(|| key.clone())?;
        let can_skip = partitioner.partitions_of(key.as_bytes()).len() < partitioner.partitions() as usize;
        reached.absent += usize::from(records.is_empty());
        reached.narrowed += usize::from(can_skip && !records.is_empty());
        reached.split += usize::from(records.iter().any(|record| record.partition != records[0].partition));
    }

    let producer = client.producer().build();
    for key in (0..KEYS).map(key_of) {
        let records = records_of(&key);
        let append = async |last| {
            producer
                .send_if(topic, [Record::new(key.clone(), "new")], Condition::last_offset(key.as_str(), last))
                .await
        };
        ensure!(records.is_empty() || append(None).await.is_err(), "{key} exists");

        let own = producer.partition_for(topic, &key).await?;
        // An earlier append can have left a single hash that is not this producer's.
        let current = client.describe_partitioner(topic).await?;
        let follows =
            current.hash().is_none_or(|hash| hash.partition(key.as_bytes(), current.partitions()) == own);
        let holds = follows && records.iter().all(|record| record.partition == own);
        let appended = append(records.last().map(|last| last.offset)).await;
        ensure!(appended.is_ok() == holds, "{key}: {appended:?}");
        reached.appended += usize::from(holds);
        reached.refused += usize::from(!holds);
    }
    Ok(())
}

async fn compare_reads(
    client: &Client,
    history: &History,
    key: &str,
    records: &[ConsumedRecord],
) -> Result<()> {
    let mut found = client.history(&history.topic, key).await?;
    ensure!(found.is_sorted_by_key(|record| record.timestamp), "{found:?}");
    found.sort_by_key(|record| (record.timestamp, record.partition));

    // Since the scan, compaction may have removed a record that a later one in its partition replaces.
    let is_replaced = |record: &ConsumedRecord| {
        history.is_compacted
            && records.iter().any(|later| later.partition == record.partition && later.offset > record.offset)
    };
    let expected = records.iter().filter(|record| found.contains(record) || !is_replaced(record));
    ensure!(found.iter().eq(expected), "the history is {found:?}, and the scan has {records:?}");

    // The fixture has records of one time in two partitions.
    let latest = client.latest(&history.topic, key).await?;
    let time_of = |record: &ConsumedRecord| record.timestamp;
    let is_last = latest.as_ref().map(time_of) == records.last().map(time_of);
    ensure!(
        is_last && latest.iter().all(|latest| records.contains(latest)),
        "the latest is {latest:?} of {records:?}"
    );
    Ok(())
}
