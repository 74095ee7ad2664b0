"""Measures the processor time that a broker takes for requests."""
import contextlib
import statistics
import time
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple, Self

from harness.processes import connect, wait_for
from harness.quire import Standalone

from . import bystander, requests
from .wire import Request, receive

# The growth of a request's job when the size grows tenfold.
CONSTANT, LINEAR = 1, 10
# `Meter.fill` replaces it with a number.
NUMBER = "#######"
FILL_CONNECTIONS = 256


class Row(NamedTuple):
    name: str
    job: int
    seconds: float
    # The longest wait of the other producer, and of the other group's member.
    waits: list[float]


class Meter:
    def __init__(self, quire: Standalone, divisor: int) -> None:
        self.quire, self.divisor, self.connection = quire, divisor, connect(quire.address)
        self.rows: list[Row] = []
        quire("topic", "create", bystander.NAME, "--partitions", 1, "--config", "sync=interval")
        wait_for("the group coordinators", lambda: self.call(Request("FindCoordinator", 3, Key=bystander.NAME)))
        wait_for("a commit", lambda: self.call(requests.commit(bystander.NAME, {bystander.NAME: 1})))
        epoch = self.call(requests.join(bystander.NAME, "member", [bystander.NAME]))["MemberEpoch"]
        # The producer needs a network thread and a shard. The member also needs a coordinator, and a sync of its partition.
        probes = requests.produce({bystander.NAME: 1}), requests.heartbeat(bystander.NAME, "member", epoch)
        self.bystanders = [bystander.Bystander(quire.address, probe) for probe in probes]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for other in self.bystanders:
            other.stop()
        self.connection.close()

    def scaled(self, limit: int) -> int:
        return limit // self.divisor

    def call(self, request: Request) -> Any:
        return request.decode(request.exchange(self.connection))

    def measure(self, name: str, job: int, repetitions: Iterable[Request]) -> Any:
        """Adds a row with the median cost of the requests, and returns the last response."""
        encoded, responses, marks = list(repetitions), [], []
        self.settle()
        for request in encoded:
            marks.append(self.processor_seconds())
            responses.append(request.exchange(self.connection))
            # Linux updates the clock when the broker's threads go to sleep.
            time.sleep(0.002)
        costs = [after - before for before, after in zip(marks, [*marks[1:], self.processor_seconds()])]
        self.rows.append(Row(name, job, statistics.median(costs), self.take_waits()))
        decoded = {data: request.decode(data) for data, request in dict(zip(responses, encoded)).items()}
        return decoded[responses[-1]]

    @contextlib.contextmanager
    def measuring(self, name: str, job: int) -> Iterator[None]:
        """Adds a row with the cost of the whole block."""
        self.settle()
        before = self.processor_seconds()
        yield
        self.rows.append(Row(name, job, self.processor_seconds() - before, self.take_waits()))

    def fill(self, template: Request, count: int) -> None:
        """Sends the request with each number below `count`, over many connections so that the changes share syncs."""
        with contextlib.ExitStack() as stack:
            connections = [stack.enter_context(connect(self.quire.address)) for _ in range(FILL_CONNECTIONS)]
            for first in range(0, count, len(connections)):
                for number, connection in zip(range(first, count), connections):
                    connection.sendall(template.frame.replace(NUMBER.encode(), b"%07d" % number))
                for response in {receive(connection) for connection in connections[:count - first]}:
                    template.decode(response)

    def settle(self) -> None:
        """Waits until the work that earlier requests have left is done. A wait during that work counts for the last row."""

        def is_idle() -> bool:
            before = self.processor_seconds()
            time.sleep(0.1)
            return self.processor_seconds() - before < 0.025

        wait_for("an idle broker", is_idle)
        waits = self.take_waits()
        if self.rows:
            self.rows[-1].waits[:] = map(max, waits, self.rows[-1].waits, strict=False)

    def take_waits(self) -> list[float]:
        return [other.take_longest_wait() for other in self.bystanders]

    def processor_seconds(self) -> float:
        # The clock that clock_getcpuclockid(3) returns. /proc counts in steps of 10 ms.
        return time.clock_gettime(~self.quire.process.pid << 3 | 2)
