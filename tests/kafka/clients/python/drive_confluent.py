"""The driver for confluent-kafka."""
import functools
import threading
from collections.abc import Callable
from contextlib import closing
from typing import Any

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewPartitions, NewTopic
from jobs import Job, serve


def common(job):
    return {"bootstrap.servers": job.brokers, "client.id": job.topic, "reconnect.backoff.max.ms": 500} | job.access


def new_producer(job: Job) -> Any:
    if job.unconfigured:
        return Producer({"bootstrap.servers": job.brokers})
    given = {"acks": job.acks, "compression.type": job.codec, "enable.idempotence": job.idempotent}
    return Producer(common(job) | given | {"partitioner": "murmur2_random", "transactional.id": job.transactional_id()})


def produce(job):
    producer = new_producer(job)

    def step(name: str, offset: int | None) -> None:
        if name == "offset":
            with new_consumer(job, {"group.id": job.source}) as consumer:
                producer.send_offsets_to_transaction([TopicPartition(job.source, 0, offset)], consumer.consumer_group_metadata())
        else:
            getattr(producer, f"{name}_transaction")()

    def delivered(number, error, message):
        if error:
            job.emit("failed", str(error))
        else:
            job.emit("acknowledged", [number, message.partition(), message.offset()])

    def poll():
        while not job.ended.is_set():
            producer.poll(0.1)

    if job.transactional_id():
        producer.init_transactions()
        job.emit("stepped", None)
    threading.Thread(target=poll, daemon=True).start()
    for number, (value, key, partition, timestamp, headers) in job.records(step):
        more = {"timestamp": timestamp or 0, "headers": headers, "on_delivery": functools.partial(delivered, number)}
        producer.produce(job.topic, value, key, -1 if partition is None else partition, **more)


def new_consumer(job, more):
    return closing(Consumer(common(job) | {"group.id": job.topic, "auto.offset.reset": "earliest"} | more))


def read(job, consumer, commit=lambda offsets: None):
    while not job.ended.is_set():
        if (one := consumer.poll(0.1)) is not None:
            # The consumer reports a missing topic once, and keeps waiting for it.
            if job.unconfigured and one.error() and one.error().code() == KafkaError.UNKNOWN_TOPIC_OR_PART:
                continue
            assert not one.error(), one.error()
            job.emit_record(one.partition(), one.offset(), one.timestamp()[1], one.key(), one.value(), one.headers())
            commit([TopicPartition(one.topic(), one.partition(), one.offset() + 1)])


def committer(job: Job, consumer: Any) -> Callable[[list[Any]], object]:
    if job.commits == "automatic":
        return lambda offsets: None
    if job.commits == "manual":
        return lambda offsets: consumer.commit(offsets=offsets, asynchronous=False)
    producer = Producer(common(job) | {"transactional.id": f"{job.topic}-{job.id}"})
    producer.init_transactions()

    def commit(offsets: list[Any]) -> None:
        producer.begin_transaction()
        producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata())
        producer.commit_transaction()

    return commit


def consume(job):
    with new_consumer(job, {"enable.auto.commit": False}) as consumer:
        consumer.assign([TopicPartition(job.topic, partition, OFFSET_BEGINNING) for partition in range(job.partitions)])
        read(job, consumer)


def join(job):
    if job.unconfigured:
        with closing(Consumer({"bootstrap.servers": job.brokers, "group.id": job.topic} | job.changed)) as consumer:
            consumer.subscribe([job.topic])
            read(job, consumer)
        return

    given = {
        "auto.commit.interval.ms": 1000,
        "enable.auto.commit": job.commit is None and job.commits == "automatic",
        "group.instance.id": job.instance,
    }
    if job.protocol == "classic":
        given["heartbeat.interval.ms"] = 300
        given["partition.assignment.strategy"] = "cooperative-sticky" if job.cooperative else "range"
    else:
        given["group.protocol"] = job.protocol
    if job.pattern:
        given["topic.metadata.refresh.interval.ms"] = 1000
    with new_consumer(job, given) as consumer:
        consumer.subscribe(
            [job.pattern or job.topic],
            on_assign=lambda _, partitions: job.emit_partitions("assigned", partitions),
            on_revoke=lambda _, partitions: job.emit_partitions("revoked", partitions),
        )
        read(job, consumer, committer(job, consumer))
        if job.commit is not None:
            consumer.commit(offsets=[TopicPartition(job.topic, 0, job.commit)], asynchronous=False)


def offset_at(job):
    with new_consumer(job, {}) as consumer:
        return consumer.offsets_for_times([TopicPartition(job.topic, 0, job.time)], 60)[0].offset


def only(futures):
    (future,) = futures.values()
    return future.result()


def administer(job):
    admin, name = AdminClient(common(job)), job.topic
    match job.do:
        case "create_topic":
            only(admin.create_topics([NewTopic(name, job.partitions, job.replicas, config=job.settings)]))
        case "grow_topic":
            only(admin.create_partitions([NewPartitions(name, job.partitions)]))
        case "delete_topic":
            only(admin.delete_topics([name]))
        case "settings":
            return {key: entry.value for key, entry in only(admin.describe_configs([ConfigResource("topic", name)])).items()}
        case "set_settings":
            entries = [ConfigEntry(*pair, incremental_operation=AlterConfigOpType.SET) for pair in job.settings.items()]
            only(admin.incremental_alter_configs([ConfigResource("topic", name, incremental_configs=entries)]))
        case "topics":
            return list(admin.list_topics(timeout=60).topics)
        case "groups":
            return [group.group_id for group in admin.list_consumer_groups().result().valid]
        case "members":
            return len(only(admin.describe_consumer_groups([name])).members)
        case "delete_group":
            only(admin.delete_consumer_groups([name]))


transact = produce
serve(lambda job: globals().get(job.do, administer)(job))
