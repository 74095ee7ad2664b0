"""A share group moves from Apache Kafka with its backlog."""
from harness.processes import assert_equal, wait_for
from harness.quire import Quire
from harness.records import numbered
from oracle.connection import call
from sharing.queues import FROM_THE_START, configure, settings_of

from .mirrors import as_mirror, prepare
from .side import Side, library
from .sources import USER, Kafka

SETTINGS = {**FROM_THE_START, "share.record.lock.duration.ms": "20000", "share.isolation.level": "read_committed"}


def move_queue(quire: Quire, _: list[object]) -> None:
    cluster = as_mirror(quire)
    with Kafka(quire.folder / "kafka") as kafka:
        source = prepare(kafka, cluster)
        source.add_acls(USER, "allow describe_configs group literal *")
        source.create("jobs", 2)
        configure(source.address, "mailers", SETTINGS)
        for start in (0, 10):
            add_jobs(source, start, start + 10)
            assert_equal(work(source, 10), list(range(start, start + 10)))
        add_jobs(source, 20, 50)
        starts = start_offsets(source)
        assert all(starts), starts
        cluster.mirror("start", "kafka", "jobs")
        cluster.mirror("promote", "jobs")
    moved = settings_of(cluster.direct[0], "mailers")
    assert_equal({name: moved[name] for name in SETTINGS}, SETTINGS)
    backlog = [number for number in range(50) if number // 2 >= starts[number % 2]]
    assert_equal(work(cluster.side, len(backlog)), backlog)


def start_offsets(kafka: Side) -> list[int]:
    """Kafka stores a start offset one write late, so it can lie before the last accepted records."""
    wanted = dict(GroupId="mailers", Topics=[dict(TopicName="jobs", Partitions=[0, 1])])
    (group,) = call(kafka.address, "DescribeShareGroupOffsets", 1, Groups=[wanted])["Groups"]
    return [one["StartOffset"] for one in sorted(group["Topics"][0]["Partitions"], key=lambda one: one["PartitionIndex"])]


def add_jobs(side: Side, start: int, end: int) -> None:
    side.produce("jobs", [one._replace(partition=n % 2) for n, one in enumerate(numbered(start, end))])


def work(side: Side, count: int) -> list[int]:
    """Accepts at least `count` jobs, and returns their numbers."""
    numbers: list[int] = []
    with library().ShareConsumer({"bootstrap.servers": side.address, "group.id": "mailers", "log_level": 3}) as worker:
        worker.subscribe(["jobs"])

        def is_done() -> bool:
            numbers.extend(int(message.value().split()[-1]) for message in worker.poll(0.5))
            return len(numbers) >= count

        wait_for(f"{count} jobs", is_done)
        worker.commit_sync()
    return sorted(numbers)
