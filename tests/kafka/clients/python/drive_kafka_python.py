"""The driver for kafka-python 2 and 3."""
from collections.abc import Callable
from contextlib import closing
from typing import Any

import kafka
from access import security
from jobs import Job, serve
from kafka import ConsumerRebalanceListener, KafkaAdminClient, KafkaConsumer, KafkaProducer, OffsetAndMetadata, TopicPartition
from kafka.admin import ConfigResource, ConfigResourceType, NewPartitions, NewTopic
from kafka.coordinator.assignors.range import RangePartitionAssignor
from kafka.errors import KafkaConnectionError


class Listener(ConsumerRebalanceListener):
    def __init__(self, job):
        self.job = job

    def on_partitions_assigned(self, assigned):
        self.job.emit_partitions("assigned", assigned)

    def on_partitions_revoked(self, revoked):
        self.job.emit_partitions("revoked", revoked)


def new(kind, job, **more):
    more |= security(job.access)
    return closing(kind(bootstrap_servers=job.brokers.split(","), client_id=job.topic, reconnect_backoff_max_ms=500, **more))


def produce(job):
    codec = None if job.codec == "none" else job.codec
    given = {"acks": job.acks, "compression_type": codec, "enable_idempotence": job.idempotent}
    with new(KafkaProducer, job, transactional_id=job.transactional_id(), **given) as producer:

        def step(name: str, offset: int | None) -> None:
            if name == "offset":
                producer.send_offsets_to_transaction({TopicPartition(job.source, 0): OffsetAndMetadata(offset, "", -1)}, job.source)
            else:
                getattr(producer, f"{name}_transaction")()

        if job.transactional_id():
            producer.init_transactions()
            job.emit("stepped", None)
        for number, (value, key, partition, timestamp, headers) in job.records(step):
            sent = producer.send(job.topic, value, key, headers, partition, timestamp)
            sent.add_callback(lambda number, place: job.emit("acknowledged", [number, place.partition, place.offset]), number)
            sent.add_errback(lambda error: job.emit("failed", repr(error)))


def read(job, consumer, poll_ms=300, commit=lambda offsets: None):
    while not job.ended.is_set():
        try:
            polled = consumer.poll(timeout_ms=poll_ms)
        except KafkaConnectionError:  # it asked a killed broker for metadata, and leaves the retry to its caller
            continue
        for records in polled.values():
            for one in records:
                job.emit_record(one.partition, one.offset, one.timestamp, one.key, one.value, one.headers)
        if polled:
            commit({place: OffsetAndMetadata(records[-1].offset + 1, "", -1) for place, records in polled.items()})


def committer(job: Job, consumer: Any) -> Callable[[dict[Any, Any]], object]:
    if job.commits == "automatic":
        return lambda offsets: None
    if job.commits == "manual":
        return lambda offsets: consumer.commit(offsets)
    producer = KafkaProducer(bootstrap_servers=job.brokers, transactional_id=f"{job.topic}-{job.id}")
    producer.init_transactions()

    def commit(offsets: dict[Any, Any]) -> None:
        producer.begin_transaction()
        producer.send_offsets_to_transaction(offsets, job.topic)
        producer.commit_transaction()

    return commit


def consume(job):
    with new(KafkaConsumer, job, auto_offset_reset="earliest", isolation_level=job.isolation_level()) as consumer:
        consumer.assign([TopicPartition(job.topic, partition) for partition in range(job.partitions)])
        read(job, consumer)


def join(job):
    given = {
        "group_id": job.topic,
        "auto_offset_reset": "earliest",
        "enable_auto_commit": job.commit is None and job.commits == "automatic",
        "auto_commit_interval_ms": 1000,
        "heartbeat_interval_ms": 300,
        "partition_assignment_strategy": [RangePartitionAssignor],
    }
    # Version 2 has neither static members nor this assignor.
    if job.instance:
        given["group_instance_id"] = job.instance
    if job.cooperative:
        from kafka.coordinator.assignors.cooperative_sticky import CooperativeStickyAssignor

        given["partition_assignment_strategy"] = [CooperativeStickyAssignor]
    if job.pattern:
        given["metadata_max_age_ms"] = 1000
    with new(KafkaConsumer, job, **given) as consumer:
        consumer.subscribe(() if job.pattern else [job.topic], job.pattern, listener=Listener(job))
        # Loads the metadata first. Otherwise the client joins again when it arrives, and if a poll times out during that
        # join, the client neither completes it nor sends heartbeats. It does the same with Apache Kafka.
        consumer.topics()
        # A new topic that matches the pattern starts such a join too, so those polls are long.
        read(job, consumer, 10_000 if job.pattern else 300, committer(job, consumer))
        if job.commit is not None:
            consumer.commit({TopicPartition(job.topic, 0): OffsetAndMetadata(job.commit, "", -1)})


def offset_at(job):
    with new(KafkaConsumer, job) as consumer:
        (found,) = consumer.offsets_for_times({TopicPartition(job.topic, 0): job.time}).values()
        return found.offset


def administer(job):
    name = job.topic
    with new(KafkaAdminClient, job) as admin:
        match job.do:
            case "create_topic":
                topic = {"num_partitions": job.partitions, "replication_factor": job.replicas, "configs": job.settings}
                admin.create_topics({name: topic})
            case "grow_topic":
                admin.create_partitions({name: job.partitions})
            case "delete_topic":
                admin.delete_topics([name])
            case "settings":
                described = admin.describe_configs([ConfigResource(ConfigResourceType.TOPIC, name)], config_filter="all")
                return {key: entry["value"] for key, entry in described["topic"][name].items()}
            case "set_settings":
                results = admin.alter_configs([ConfigResource(ConfigResourceType.TOPIC, name, job.settings)])
                assert results["topic"][name] == "OK", results
            case "topics":
                return admin.list_topics()
            case "groups":
                return [group["group_id"] for group in admin.list_groups()]
            case "members":
                return len(admin.describe_groups([name])[name]["members"])
            case "delete_group":
                admin.delete_groups([name])


def only_resource(response: Any) -> Any:
    """Version 2 returns raw responses about settings, and leaves their error codes to the caller."""
    (result,) = response.to_object()["resources"]
    assert result["error_code"] == 0, result
    return result


def administer_in_version_2(job: Job) -> object:
    name = job.topic
    with new(KafkaAdminClient, job) as admin:
        match job.do:
            case "create_topic":
                admin.create_topics([NewTopic(name, job.partitions, job.replicas, topic_configs=job.settings)])
            case "grow_topic":
                admin.create_partitions({name: NewPartitions(job.partitions)})
            case "delete_topic":
                admin.delete_topics([name])
            case "settings":
                (response,) = admin.describe_configs([ConfigResource(ConfigResourceType.TOPIC, name)])
                return {one["config_names"]: one["config_value"] for one in only_resource(response)["config_entries"]}
            case "set_settings":
                only_resource(admin.alter_configs([ConfigResource(ConfigResourceType.TOPIC, name, job.settings)]))
            case "topics":
                return admin.list_topics()
            case "groups":
                return [group[0] for group in admin.list_consumer_groups()]
            case "members":
                return len(admin.describe_consumer_groups([name])[0].members)
            case "delete_group":
                admin.delete_consumer_groups([name])
    return None


transact = produce
other_jobs = administer_in_version_2 if kafka.__version__.startswith("2.") else administer
serve(lambda job: globals().get(job.do, other_jobs)(job))
