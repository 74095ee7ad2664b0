"""Kafka Streams and Debezium run on the source, stop, and continue on Quire with only a new address."""
import contextlib
import json
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

from harness.processes import assert_equal, kill, wait_for
from harness.records import Record
from programs import builds, capturing
from programs.exactly_once import streams
from programs.exactly_once.common import RECOVERY_SECONDS_MAX
from programs.running import Running
from tools.connect import worker

from .side import Side, wait_until_equal

FLIGHTS_A_STEP = 500


def value_of(flight: bytes) -> bytes:
    return json.dumps(json.loads(flight)["value"]).encode()


class Counter:
    """The job of `exactly-once-streams`: a destination's committed counts must be 1, 2, 3 and so on."""

    def __init__(self, side: Side) -> None:
        self.flights, self.fed, self.folder = streams.load_flights(), 0, side.folder
        for topic in ("flights", "counts"):
            side.create(topic, 2)

    def start(self, side: Side, state: str, commit_interval_ms: int = 100) -> Running:
        own = {"bootstrap.servers": side.address, "state.dir": f"data-{state}", "commit.interval.ms": commit_interval_ms}
        timing = {"transaction.timeout.ms": 30_000, "repartition.purge.interval.ms": 1000}
        settings = streams.SETTINGS | own | timing | {"group.instance.id": "counter"}
        command = [*builds.flight_counter(), *(f"{name}={value}" for name, value in settings.items())]
        return Running(command, self.folder / "streams.log")

    def feed(self, side: Side) -> None:
        flights = self.flights[self.fed : self.fed + FLIGHTS_A_STEP]
        assert flights, "the sample has too few flights"
        records = (Record(b"%d" % n, value_of(flight), partition=n % 2) for n, flight in enumerate(flights, self.fed))
        side.producer().send("flights", records)
        self.fed += len(flights)

    @contextlib.contextmanager
    def feeding(self, side: Side) -> Iterator[None]:
        """Sends 100 flights a second, without waiting for the brokers, which may be killed."""
        producer, stop = side.producer({"linger.ms": 5}).client, threading.Event()

        def feed() -> None:
            while not stop.wait(0.01) and self.fed < len(self.flights) - FLIGHTS_A_STEP:
                producer.produce("flights", value_of(self.flights[self.fed]), b"%d" % self.fed, partition=self.fed % 2)
                self.fed += 1

        with ThreadPoolExecutor(1) as pool:
            fed = pool.submit(feed)
            try:
                yield
            finally:
                stop.set()
        fed.result()
        producer.purge()

    def continue_from(self, side: Side) -> None:
        """Forgets the flights that a failover has lost."""
        kept = [self.flights[int(one.key or b"")] for one in side.read("flights")]
        self.flights, self.fed = kept + self.flights[self.fed :], len(kept)

    def count_more(self, side: Side, program: Running) -> None:
        self.feed(side)
        program.wait(f"{self.fed} counts", lambda: len(side.read("counts")) >= self.fed, RECOVERY_SECONDS_MAX)
        counts = [b"%b %b" % (one.key or b"", one.value or b"") for one in side.read("counts")]
        assert_equal(sorted(counts), sorted(streams.running_counts(self.flights[: self.fed])))

    def crash(self, side: Side, state: str) -> None:
        """Kills an instance in a transaction, so that the changelog has counts that must not be restored."""
        self.feed(side)
        with self.start(side, state, commit_interval_ms=10_000) as program:

            def uncommitted() -> int:
                return len(side.read("counts", isolation="read_uncommitted")) - len(side.read("counts"))

            before = uncommitted()
            program.wait("uncommitted counts", lambda: uncommitted() > before, RECOVERY_SECONDS_MAX)
            kill(program.process)


class Capture:
    """The job of `debezium`. Only the first worker is given the connector; later ones find it and its position in the topics."""

    def __init__(self, sql: Callable[[str], str], port: str) -> None:
        self.sql, self.port = sql, port
        self.expected: list[tuple[int, str, str | None]] = [(1, "r", "Ada")]
        sql("create table customers (id int primary key, name text); insert into customers values (1, 'Ada')")

    @contextlib.contextmanager
    def running(self, side: Side) -> Iterator[None]:
        # Connect turns idempotence off, so a retry after a broker was killed would repeat events at the source.
        properties = f"plugin.path={builds.debezium()[0]}\noffset.storage.partitions=3\nproducer.enable.idempotence=true\n"
        with worker(side, properties) as rest:
            if len(self.expected) == 1:
                own = {"database.port": self.port, "topic.creation.default.replication.factor": str(side.replicas)}
                wait_for("the connector", lambda: rest("connectors/shop/config", capturing.CONNECTOR | own))
            self.expect(side)
            yield
            self.change()
            self.expect(side)
            position = json.loads(side.read(capturing.TOPIC)[-1].value or "")["source"]["lsn"]
            wait_for("the stored position", lambda: position in capturing.stored_positions(rest))
            assert_equal([task["state"] for task in rest("connectors/shop/status")["tasks"]], ["RUNNING"])

    def change(self) -> None:
        row = len(self.expected) + 1
        self.sql(f"insert into customers values ({row}, 'Bo')")
        self.sql(f"delete from customers where id = {row}")
        self.sql(f"update customers set name = 'Ada {row}' where id = 1")
        self.expected += [(row, "c", "Bo"), (row, "d", None), (row, "tombstone", None), (1, "u", f"Ada {row}")]

    def expect(self, side: Side) -> None:
        def events() -> list[tuple[int, str, str | None]]:
            return [capturing.event(one.key, one.value) for one in side.read(capturing.TOPIC)]

        wait_until_equal("Debezium's events", events, self.expected)
