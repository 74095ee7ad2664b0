"""The driver for kafka-python."""
from contextlib import closing

from access import security
from jobs import serve
from kafka import ConsumerRebalanceListener, KafkaAdminClient, KafkaConsumer, KafkaProducer, OffsetAndMetadata, TopicPartition
from kafka.admin import ConfigResource, ConfigResourceType
from kafka.coordinator.assignors.cooperative_sticky import CooperativeStickyAssignor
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
    with new(KafkaProducer, job, acks=job.acks, compression_type=codec, enable_idempotence=job.idempotent) as producer:
        for number, (value, key, partition, timestamp, headers) in job.records():
            sent = producer.send(job.topic, value, key, headers, partition, timestamp)
            sent.add_callback(lambda number, place: job.emit("acknowledged", [number, place.partition, place.offset]), number)
            sent.add_errback(lambda error: job.emit("failed", repr(error)))


def read(job, consumer):
    while not job.ended.is_set():
        try:
            polled = consumer.poll(timeout_ms=300)
        except KafkaConnectionError:  # it asked a killed broker for metadata, and leaves the retry to its caller
            continue
        for records in polled.values():
            for one in records:
                job.emit_record(one.partition, one.offset, one.timestamp, one.key, one.value, one.headers)


def consume(job):
    with new(KafkaConsumer, job, auto_offset_reset="earliest") as consumer:
        consumer.assign([TopicPartition(job.topic, partition) for partition in range(job.partitions)])
        read(job, consumer)


def join(job):
    given = {
        "group_id": job.topic,
        "group_instance_id": job.instance,
        "auto_offset_reset": "earliest",
        "enable_auto_commit": job.commit is None,
        "auto_commit_interval_ms": 1000,
        "heartbeat_interval_ms": 300,
        "partition_assignment_strategy": [CooperativeStickyAssignor if job.cooperative else RangePartitionAssignor],
    }
    with new(KafkaConsumer, job, **given) as consumer:
        consumer.subscribe([job.topic], listener=Listener(job))
        # Loads the metadata first. Otherwise the client joins again when it arrives, and if a poll times out during that
        # join, version 3.0.12 neither completes it nor sends heartbeats.
        consumer.topics()
        read(job, consumer)
        if job.commit is not None:
            consumer.commit({TopicPartition(job.topic, 0): OffsetAndMetadata(job.commit)})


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
            case "groups":
                return [group["group_id"] for group in admin.list_groups()]
            case "members":
                return len(admin.describe_groups([name])[name]["members"])
            case "delete_group":
                admin.delete_groups([name])


serve(lambda job: globals().get(job.do, administer)(job))
