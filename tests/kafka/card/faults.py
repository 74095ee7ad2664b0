"""The rows of the card with faults. They run on a cluster only.

All clients share each kill: a check yields the next action on the cluster, and continues when every client's check has
arrived there and the action is done.
"""
from harness.processes import assert_equal, wait_for
from harness.records import by_partition, contents, numbered

from .transaction_faults import transactions_killed

LOSS = 0.3
LOST_ANSWERS_MIN = 10


def more(producer, count, partitions=3):
    return numbered(len(producer.sent), len(producer.sent) + count, partitions)


def without_time(records):
    return [record._replace(timestamp=None) for record in by_partition(records)]


def assert_once(cluster, topic, producer):
    """The log has each record once, in the order of sending, at the offset that the producer was given."""
    acknowledged = producer.acknowledged()
    assert_equal(without_time(cluster.consume(topic)), without_time(acknowledged))


def fill_window(producer, faults, batches):
    """Leaves the producer with batches in flight to partition 0 that the broker has committed."""
    for _ in range(2):  # some clients pipeline only after their first answers
        producer.send(more(producer, 1, partitions=1))
        producer.acknowledged()
    faults.withhold()
    for count in range(1, batches + 1):
        producer.send(more(producer, 1, partitions=1))
        wait_for(f"{count} batches in flight", lambda: faults.withheld >= count)


def has_serving_successor(cluster, topic):
    partition = cluster.topic(topic)["partitions"][0]
    return partition["leader"] not in (None, 1) and not partition["error"]


def lost_answers(cluster, client, topic):
    """idempotence: 30 % of answers lost"""
    cluster.create(topic, 3)
    faults = cluster.relay.faults[topic]
    faults.loss = LOSS
    with client.producer(idempotent=True, brokers=cluster.relayed_address) as producer:
        while faults.lost < LOST_ANSWERS_MIN:
            assert len(producer.sent) < 10_000, "the client does not use the advertised addresses"
            producer.send(by_partition(more(producer, 30)))
            producer.acknowledged()
        assert_once(cluster, topic, producer)


def late_retry(cluster, client, topic):
    """idempotence: a retry after the records were deleted"""
    cluster.create(topic)
    faults = cluster.relay.faults[topic]
    with client.producer(idempotent=True, brokers=cluster.relayed_address) as producer:
        fill_window(producer, faults, client.in_flight)
        cluster("topic", "trim", topic, "--before", "end", "--yes")
        faults.release()
        assert_equal([record.offset for record in producer.acknowledged()], list(range(len(producer.sent))))
        assert_equal(cluster.consume(topic), [])


def killed_in_flight(cluster, client, topic):
    """idempotence: leader killed with batches in flight"""
    cluster.create(topic, 3)
    faults = cluster.relay.faults[topic]
    cluster.make_leader(1, topic)
    yield cluster.wait_until_whole
    with client.producer(idempotent=True, brokers=cluster.relayed_address) as producer:
        fill_window(producer, faults, client.in_flight)
        yield lambda: cluster.kill(1)
        # If the successor starts to lead between two retries, librdkafka acknowledges the first implicitly, without an offset.
        wait_for("a successor that serves", lambda: has_serving_successor(cluster, topic))
        faults.release()
        producer.send(by_partition(more(producer, 30)))
        assert_once(cluster, topic, producer)


def killed(cluster, client, topic):
    """leader and coordinator killed"""
    cluster.create(topic, 3)
    with client.producer() as producer, client.start("consume", partitions=3) as consumer, client.member() as member:

        def pass_records():
            producer.send(by_partition(more(producer, 15)))
            sent = set(contents(producer.acknowledged()))
            consumer.wait("the consumer's records", lambda: set(contents(consumer.records)) == sent)
            member.wait("the member's records", lambda: set(contents(member.records)) == sent)

        # The readers find their first offsets before a leader moves: aiokafka repeats that lookup without refreshing its metadata.
        pass_records()
        for number in cluster.BROKERS:  # one of them is the coordinator
            cluster.make_leader(number, topic)
            pass_records()
            yield lambda: cluster.kill(number)
            pass_records()
            yield cluster.heal
        # Without idempotence a retry may repeat a record, but each acknowledged one is at its offset.
        stored = cluster.consume(topic)
        assert_equal(set(producer.acknowledged()) - set(without_time(stored)), set())
        assert_equal(consumer.read(len(stored)), stored)
        wait_for("the member's commits", lambda: sum(filter(None, cluster.committed(topic))) == len(stored))


def consumer_killed(cluster, client, topic):
    """group.protocol=consumer: coordinator killed"""
    cluster.create(topic, 3)
    with client.member(protocol="consumer") as member:

        def pass_records(count):
            cluster.produce(topic, numbered(count - 10, count))
            assert_equal(sorted(contents(member.read(count))), sorted(contents(numbered(0, count))))
            wait_for("the member's commits", lambda: sum(filter(None, cluster.committed(topic))) == count)

        pass_records(10)
        generation = cluster.group(topic)["generation"]
        for number in cluster.BROKERS:  # one of them is the coordinator
            yield lambda: cluster.kill(number)
            pass_records(10 + 10 * number)
            yield cluster.heal
        assert_equal((cluster.group(topic)["generation"], member.events["revoked"]), (generation, []))


RELAYED = [lost_answers, late_retry]
KILLS = [killed_in_flight, killed, consumer_killed, transactions_killed]
