//! The driver for the crate rdkafka.
#![forbid(unsafe_code)]

mod job;

use std::sync::mpsc::TryRecvError;
use std::time::Duration;

use futures_executor::block_on;
use rdkafka::admin::{
    AdminClient, AdminOptions, AlterConfig, NewPartitions, NewTopic, ResourceSpecifier, TopicReplication,
};
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer, ConsumerContext, Rebalance};
use rdkafka::message::{Header, Headers, OwnedHeaders};
use rdkafka::producer::{BaseRecord, DeliveryResult, Producer, ProducerContext, ThreadedProducer};
use rdkafka::{ClientConfig, ClientContext, Message, Offset, TopicPartitionList};
use serde_json::{Value, json};

use job::{Input, Job, Result};

const TIMEOUT: Duration = Duration::from_secs(60);

fn main() -> Result<()> {
    job::serve(|job, input| match job.text("do") {
        "produce" | "transact" => produce(job, input),
        "consume" => consume(job, input),
        "join" => join(job, input),
        "offset_at" => offset_at(job),
        _ => block_on(administer(job)),
    })
}

impl ClientContext for Job {}

impl ProducerContext for Job {
    type DeliveryOpaque = usize;

    fn delivery(&self, result: &DeliveryResult<'_>, number: usize) {
        match result {
            Ok(message) => self.emit("acknowledged", json!([number, message.partition(), message.offset()])),
            Err((error, _)) => self.emit("failed", json!(error.to_string())),
        }
    }
}

impl ConsumerContext for Job {
    fn post_rebalance(&self, rebalance: &Rebalance<'_>) {
        let (event, list) = match rebalance {
            Rebalance::Assign(list) => ("assigned", list),
            Rebalance::Revoke(list) => ("revoked", list),
            Rebalance::Error(error) => return self.emit("failed", json!(error.to_string())),
        };
        // This version of the crate makes a slice of a null pointer for an empty list.
        if list.count() > 0 {
            self.emit(event, list.elements().iter().map(|one| one.partition()).collect());
        }
    }
}

fn common(job: &Job) -> ClientConfig {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", job.text("brokers")).set("client.id", job.text("topic"));
    config.set("reconnect.backoff.max.ms", "500");
    for (name, value) in job.0["access"].as_object().into_iter().flatten() {
        config.set(name, value.as_str().expect("settings are text"));
    }
    config
}

fn produce(job: &Job, input: &Input) -> Result {
    let (mut config, is_transactional) = (common(job), job.text("do") == "transact");
    if is_transactional {
        config.set("transactional.id", job.text("topic"));
    }
    let producer: ThreadedProducer<Job> = config
        .set("acks", job.number("acks").to_string())
        .set("compression.type", job.text("codec"))
        .set("enable.idempotence", job.0["idempotent"].to_string())
        .set("partitioner", "murmur2_random")
        .create_with_context(job.clone())?;
    let bytes = |text: &Value| text.as_str().map(hex::decode).transpose();
    if is_transactional {
        step(job, &producer, &json!({"step": "init"}))?;
    }
    let mut number = 0;
    for given in input {
        if given["step"].is_string() {
            step(job, &producer, &given)?;
            continue;
        }
        let (key, value) = (bytes(&given["key"])?, bytes(&given["value"])?);
        let mut headers = OwnedHeaders::new();
        for pair in given["headers"].as_array().ok_or("no headers")? {
            let key = pair[0].as_str().ok_or("no name")?;
            headers = headers.insert(Header { key, value: bytes(&pair[1])?.as_ref() });
        }
        let record = BaseRecord {
            topic: job.text("topic"),
            partition: given["partition"].as_i64().map(|partition| partition as i32),
            key: key.as_ref(),
            payload: value.as_ref(),
            timestamp: given["timestamp"].as_i64(),
            headers: Some(headers),
            delivery_opaque: number,
        };
        producer.send(record).map_err(|(error, _)| error)?;
        number += 1;
    }
    Ok(Value::Null)
}

fn step(job: &Job, producer: &ThreadedProducer<Job>, given: &Value) -> Result<()> {
    match given["step"].as_str() {
        Some("init") => producer.init_transactions(TIMEOUT)?,
        Some("begin") => producer.begin_transaction()?,
        Some("commit") => producer.commit_transaction(TIMEOUT)?,
        Some("abort") => producer.abort_transaction(TIMEOUT)?,
        _ => {
            let (source, mut offsets) = (job.text("source"), TopicPartitionList::new());
            let offset = Offset::Offset(given["offset"].as_i64().ok_or("no offset")?);
            offsets.add_partition_offset(source, 0, offset)?;
            let consumer: BaseConsumer = common(job).set("group.id", source).create()?;
            let group = consumer.group_metadata().ok_or("no group")?;
            producer.send_offsets_to_transaction(&offsets, &group, TIMEOUT)?;
        }
    }
    job.emit("stepped", Value::Null);
    Ok(())
}

fn consumer(job: &Job, config: &mut ClientConfig) -> Result<BaseConsumer<Job>> {
    config.set("group.id", job.text("topic")).set("auto.offset.reset", "earliest");
    Ok(config.create_with_context(job.clone())?)
}

fn positions(job: &Job, partitions: i64, offset: Offset) -> Result<TopicPartitionList> {
    let mut list = TopicPartitionList::new();
    list.add_partition_range(job.text("topic"), 0, partitions as i32 - 1);
    list.set_all_offsets(offset)?;
    Ok(list)
}

fn read(job: &Job, input: &Input, consumer: &BaseConsumer<Job>) -> Result {
    while input.try_recv() == Err(TryRecvError::Empty) {
        let Some(message) = consumer.poll(Duration::from_millis(100)).transpose()? else { continue };
        let headers = message.headers().into_iter().flat_map(|headers| headers.iter());
        let record = json!({
            "partition": message.partition(),
            "offset": message.offset(),
            "timestamp": message.timestamp().to_millis(),
            "key": message.key().map(hex::encode),
            "value": message.payload().map(hex::encode),
            "headers": headers.map(|header| (header.key, header.value.map(hex::encode))).collect::<Vec<_>>(),
        });
        job.emit("record", record);
    }
    Ok(Value::Null)
}

fn consume(job: &Job, input: &Input) -> Result {
    let consumer = consumer(job, common(job).set("enable.auto.commit", "false"))?;
    consumer.assign(&positions(job, job.number("partitions"), Offset::Beginning)?)?;
    read(job, input, &consumer)
}

fn join(job: &Job, input: &Input) -> Result {
    let (mut config, commit) = (common(job), job.0["commit"].as_i64());
    config.set("heartbeat.interval.ms", "300").set("auto.commit.interval.ms", "1000");
    config.set("enable.auto.commit", commit.is_none().to_string());
    if job.0["cooperative"] == true {
        config.set("partition.assignment.strategy", "cooperative-sticky");
    }
    if let Some(instance) = job.0["instance"].as_str() {
        config.set("group.instance.id", instance);
    }
    let pattern = job.0["pattern"].as_str();
    if pattern.is_some() {
        config.set("topic.metadata.refresh.interval.ms", "1000");
    }
    let consumer = consumer(job, &mut config)?;
    consumer.subscribe(&[pattern.unwrap_or(job.text("topic"))])?;
    read(job, input, &consumer)?;
    if let Some(offset) = commit {
        consumer.commit(&positions(job, 1, Offset::Offset(offset))?, CommitMode::Sync)?;
    }
    Ok(Value::Null)
}

fn offset_at(job: &Job) -> Result {
    let times = positions(job, 1, Offset::Offset(job.number("time")))?;
    let consumer: BaseConsumer = common(job).create()?;
    Ok(json!(consumer.offsets_for_times(times, TIMEOUT)?.elements()[0].offset().to_raw()))
}

async fn administer(job: &Job) -> Result {
    let admin: AdminClient<Job> = common(job).create_with_context(job.clone())?;
    let (name, options) = (job.text("topic"), &AdminOptions::new().operation_timeout(Some(TIMEOUT / 2)));
    let specifier = ResourceSpecifier::Topic(name);
    let given = job.0["settings"].as_object().into_iter().flatten();
    let settings = given.filter_map(|(key, value)| Some((key.as_str(), value.as_str()?)));
    match job.text("do") {
        "create_topic" => {
            let replication = TopicReplication::Fixed(job.number("replicas") as i32);
            let num_partitions = job.number("partitions") as i32;
            let topic = NewTopic { name, num_partitions, replication, config: settings.collect() };
            succeeded(admin.create_topics([&topic], options).await?)
        }
        "grow_topic" => {
            let partitions = NewPartitions::new(name, job.number("partitions") as usize);
            succeeded(admin.create_partitions([&partitions], options).await?)
        }
        "delete_topic" => succeeded(admin.delete_topics(&[name], options).await?),
        "settings" => {
            let described = admin.describe_configs([&specifier], options).await?.remove(0)?;
            Ok(described.entries.into_iter().map(|entry| (entry.name, entry.value)).collect())
        }
        "set_settings" => {
            let change = AlterConfig { specifier, entries: settings.collect() };
            succeeded(admin.alter_configs([&change], options).await?)
        }
        "topics" => {
            let metadata = admin.inner().fetch_metadata(None, TIMEOUT)?;
            Ok(metadata.topics().iter().map(|topic| topic.name()).collect())
        }
        "groups" => {
            let list = admin.inner().fetch_group_list(None, TIMEOUT)?;
            Ok(list.groups().iter().map(|group| group.name()).collect())
        }
        "members" => {
            Ok(json!(admin.inner().fetch_group_list(Some(name), TIMEOUT)?.groups()[0].members().len()))
        }
        "delete_group" => succeeded(admin.delete_groups(&[name], options).await?),
        other => Err(format!("unknown job {other}").into()),
    }
}

fn succeeded<T, E: std::fmt::Debug>(mut results: Vec<std::result::Result<T, E>>) -> Result {
    results.remove(0).map(|_| Value::Null).map_err(|error| format!("{error:?}").into())
}
