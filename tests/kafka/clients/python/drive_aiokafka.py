"""The driver for aiokafka. Each job has its own event loop."""
import asyncio
import functools

from access import security
from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, ConsumerRebalanceListener, TopicPartition
from aiokafka.admin import AIOKafkaAdminClient, NewPartitions, NewTopic
from aiokafka.admin.config_resource import ConfigResource, ConfigResourceType
from jobs import serve


class Listener(ConsumerRebalanceListener):
    def __init__(self, job):
        self.job = job

    def on_partitions_assigned(self, assigned):
        self.job.emit_partitions("assigned", assigned)

    def on_partitions_revoked(self, revoked):
        self.job.emit_partitions("revoked", revoked)


def common(job):
    return {"bootstrap_servers": job.brokers.split(","), "client_id": job.topic} | security(job.access)


async def produce(job):
    def delivered(number, future):
        if future.exception():
            job.emit("failed", repr(future.exception()))
        else:
            place = future.result()  # None with acks=0
            job.emit("acknowledged", [number, place and place.partition, place and place.offset])

    def step(name: str, offset: int | None) -> None:
        """Runs on the thread that waits for the next record."""
        if name == "offset":
            call = producer.send_offsets_to_transaction({TopicPartition(job.source, 0): offset}, job.source)
        else:
            call = getattr(producer, f"{name}_transaction")()
        asyncio.run_coroutine_threadsafe(call, loop).result()

    records, loop, given = job.records(step), asyncio.get_running_loop(), {}
    if not job.unconfigured:
        codec = None if job.codec == "none" else job.codec
        given = {"acks": job.acks, "compression_type": codec, "enable_idempotence": job.idempotent}
    async with AIOKafkaProducer(**common(job), **given, transactional_id=job.transactional_id()) as producer:
        if job.transactional_id():
            job.emit("stepped", None)
        while item := await asyncio.to_thread(next, records, None):
            number, record = item
            (await producer.send(job.topic, *record)).add_done_callback(functools.partial(delivered, number))


async def read(job, consumer):
    while not job.ended.is_set():
        for records in (await consumer.getmany(timeout_ms=100)).values():
            for one in records:
                job.emit_record(one.partition, one.offset, one.timestamp, one.key, one.value, one.headers)


async def consume(job):
    async with AIOKafkaConsumer(**common(job), auto_offset_reset="earliest", isolation_level=job.isolation_level()) as consumer:
        consumer.assign([TopicPartition(job.topic, partition) for partition in range(job.partitions)])
        await read(job, consumer)


async def join(job):
    if job.unconfigured:
        async with AIOKafkaConsumer(job.topic, **common(job), group_id=job.topic) as consumer:
            await read(job, consumer)
        return

    consumer = AIOKafkaConsumer(
        **common(job),
        group_id=job.topic,
        group_instance_id=job.instance,
        auto_offset_reset="earliest",
        enable_auto_commit=job.commit is None,
        auto_commit_interval_ms=1000,
        heartbeat_interval_ms=300,
        session_timeout_ms=30_000,
        metadata_max_age_ms=1000 if job.pattern else 300_000,
    )
    consumer.subscribe(() if job.pattern else [job.topic], job.pattern, listener=Listener(job))
    async with consumer:
        await read(job, consumer)
        if job.commit is not None:
            await consumer.commit({TopicPartition(job.topic, 0): job.commit})


async def offset_at(job):
    async with AIOKafkaConsumer(job.topic, **common(job)) as consumer:
        (found,) = (await consumer.offsets_for_times({TopicPartition(job.topic, 0): job.time})).values()
        return found.offset


def only(response, field):
    """The admin client returns raw responses, and leaves their error codes to the caller."""
    (result,) = response.to_object()[field]
    assert result["error_code"] == 0, result
    return result


async def administer(job):
    name = job.topic
    admin = AIOKafkaAdminClient(**common(job))
    await admin.start()
    try:
        match job.do:
            case "create_topic":
                topic = NewTopic(name, job.partitions, job.replicas, topic_configs=job.settings)
                only(await admin.create_topics([topic]), "topic_errors")
            case "grow_topic":
                await admin.create_partitions({name: NewPartitions(job.partitions)})
            case "delete_topic":
                only(await admin.delete_topics([name]), "topic_error_codes")
            case "settings":
                (response,) = await admin.describe_configs([ConfigResource(ConfigResourceType.TOPIC, name)])
                return {one["config_names"]: one["config_value"] for one in only(response, "resources")["config_entries"]}
            case "set_settings":
                (response,) = await admin.alter_configs([ConfigResource(ConfigResourceType.TOPIC, name, job.settings)])
                only(response, "resources")
            case "topics":
                return await admin.list_topics()
            case "groups":
                return [group[0] for group in await admin.list_consumer_groups()]
            case "members":
                (response,) = await admin.describe_consumer_groups([name])
                return len(only(response, "groups")["members"])
    finally:
        await admin.close()


transact = produce
serve(lambda job: asyncio.run(globals().get(job.do, administer)(job)))
