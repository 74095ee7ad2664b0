"""Clients with their libraries' defaults produce and consume under faults. No acknowledged record may be lost or skipped.

Each library has a topic and a group of its name. A producer or a member that fails is replaced, as a supervisor would replace it.
Its unacknowledged records may be missing, and any record may arrive twice.
"""
import contextlib
import itertools
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from random import Random

from card.clients import unconfigured_commands
from card.driver import Driver, Job
from harness.processes import Process, kill, start, wait_for
from harness.quire import binary
from harness.records import Record
from history.faults import Fault, Faults, hang_disk
from history.hosts import HOSTS, Hosts

from . import deployments

PARTITIONS = 3
UNACKNOWLEDGED_MAX = 500
SEND_INTERVAL_SECONDS = 0.05
# Longer than a broker's session, so that its partitions get other leaders.
FAULT_SECONDS = 10
# A member that failed keeps its partitions for its session, which is 45 seconds by default.
CATCH_UP_SECONDS_MAX = 180
# Below the libraries' request timeouts, so that only the brokers can have moved the clients.
HUNG_DISK_PAUSE_SECONDS_MAX = 25
# So many keys reach every partition.
PROBE_RECORDS = 20


class DefaultHosts(Hosts):
    def settings(self, host: int) -> dict[str, str]:
        return {}


class Application:
    """A producer of numbered records, and a member of a group."""

    def __init__(self, cluster: Hosts, topic: str) -> None:
        self.cluster, self.topic = cluster, topic
        self.numbers = itertools.count()

    def produce(self) -> None:
        raise NotImplementedError

    def keep_member(self) -> None:
        raise NotImplementedError

    def acknowledged(self) -> set[int]:
        raise NotImplementedError

    def received(self) -> set[int]:
        raise NotImplementedError

    def stored(self) -> set[int]:
        return set(map(int, self.cluster("consume", self.topic, "--no-follow").split()))

    def has_committed(self) -> bool:
        return sum(offset is not None for offset in self.cluster.committed(self.topic)) == PARTITIONS


class KafkaApplication(Application):
    def __init__(self, cluster: Hosts, topic: str, driver: Driver) -> None:
        super().__init__(cluster, topic)
        self.driver = driver
        self.producers: list[Job] = []
        self.members: list[Job] = []

    def running(self, jobs: list[Job], do: str) -> Job:
        """Returns the last of these jobs, after replacing it if it has failed."""
        if jobs and not jobs[-1].events["failed"]:
            return jobs[-1]
        if jobs:
            jobs[-1].end()
        jobs.append(Job(self.driver, {"do": do, "brokers": self.cluster.address, "topic": self.topic, "unconfigured": True}))
        return jobs[-1]

    def produce(self) -> None:
        producer = self.running(self.producers, "produce")
        if len(producer.sent) - len(producer.events["acknowledged"]) < UNACKNOWLEDGED_MAX:
            text = b"%d" % next(self.numbers)
            producer.send([Record(text, text, partition=None)])

    def keep_member(self) -> None:
        self.running(self.members, "join")

    def acknowledged(self) -> set[int]:
        return {int(job.sent[n].value or b"") for job in self.producers for n, *_ in list(job.events["acknowledged"])}

    def received(self) -> set[int]:
        return {int(record.value or b"") for job in self.members for record in list(job.records)}


class RustApplication(Application):
    """The `quire` command uses the client crate with its defaults."""

    RECORDS_AT_ONCE = 10

    def __init__(self, cluster: Hosts, stack: contextlib.ExitStack) -> None:
        super().__init__(cluster, "rust")
        self.confirmed: list[int] = []
        self.member: Process | None = None
        self.output = cluster.folder / "rust.out"
        self.output.touch()
        self.stack = stack

    def produce(self) -> None:
        numbers = list(itertools.islice(self.numbers, self.RECORDS_AT_ONCE))
        with contextlib.suppress(AssertionError, subprocess.TimeoutExpired):
            self.cluster("produce", self.topic, "--key-separator", ":", input="".join(f"{n}:{n}\n" for n in numbers))
            self.confirmed += numbers
        time.sleep(SEND_INTERVAL_SECONDS * self.RECORDS_AT_ONCE)

    def keep_member(self) -> None:
        if self.member is None or self.member.poll() is not None:
            with open(self.output, "ab") as output:
                command = [binary(), "consume", self.topic, "--group", self.topic]
                self.member = start(command, self.cluster.folder / "rust.log", stdout=output, env=self.cluster.env)
            self.stack.callback(kill, self.member)

    def acknowledged(self) -> set[int]:
        return set(self.confirmed)

    def received(self) -> set[int]:
        # The last line may be incomplete.
        return set(map(int, self.output.read_text().split("\n")[:-1]))


def run(cluster: Hosts, random: Random) -> None:
    with contextlib.ExitStack() as stack:
        applications: list[Application] = [RustApplication(cluster, stack)]
        commands = unconfigured_commands()
        drivers = {name: stack.enter_context(Driver(commands[name], cluster.folder / f"{name}.log")) for name in commands}
        deployments.run(cluster, drivers)

        applications += [KafkaApplication(cluster, name, driver) for name, driver in drivers.items()]
        for one in applications:
            cluster("topic", "create", one.topic, "--partitions", PARTITIONS)

        stack.enter_context(repeating([one.keep_member for one in applications]))
        with repeating([one.produce for one in applications]):
            # By default a new group starts at the end, so it must receive only the records that are sent after its first commits.
            for one in applications:
                wait_for(f"the first commits of {one.topic}", one.has_committed)
            firsts = [next(one.numbers) for one in applications]
            for is_controller in (False, True):
                suffer_hung_disk(cluster, applications, is_controller=is_controller)
            for name, fault in schedule(Faults(cluster, random, {})):
                suffer(cluster, name, fault, applications)

        with ThreadPoolExecutor(len(applications)) as pool:
            problems = [problem for found in pool.map(judge, applications, firsts) for problem in found]
        assert not problems, "\n".join(problems)


@contextlib.contextmanager
def repeating(steps: list[Callable[[], None]]) -> Iterator[None]:
    """Repeats each step on a thread of its own."""
    has_ended = threading.Event()

    def repeat(step: Callable[[], None]) -> None:
        while not has_ended.wait(SEND_INTERVAL_SECONDS):
            step()

    with ThreadPoolExecutor(len(steps)) as pool:
        threads = [pool.submit(repeat, step) for step in steps]
        try:
            yield
        finally:
            has_ended.set()
        for thread in threads:
            thread.result()


def schedule(faults: Faults) -> list[tuple[str, Fault]]:
    def stop_in_turn() -> Fault:
        """The broker that stops last has the newest records, and starts last."""
        hosts = faults.shuffled_hosts()
        for host in hosts:
            faults.cluster.stop([host], signal.SIGTERM)
            time.sleep(1)
        yield f"hosts {hosts}"
        for host in hosts:
            faults.cluster.launch(host)
            time.sleep(3)

    return [
        ("cut links between brokers", faults.partition()),
        ("kill", faults.kill()),
        ("stop of all brokers", faults.down(HOSTS, signal.SIGTERM)),
        ("cut links to brokers and clients", faults.isolate()),
        ("stop of all brokers in turn", stop_in_turn()),
        ("kill of all brokers", faults.kill_all()),
    ]


def suffer_hung_disk(cluster: Hosts, applications: list[Application], *, is_controller: bool) -> None:
    """Every producer and every member must continue while the disk hangs. A controller's disk also stops its metadata."""
    (status,) = wait_for("the status", lambda: cluster.json("cluster", "status"))
    host = next(host for host in HOSTS if (cluster.ids[host] == status["controller"]) == is_controller)
    for description in hang_disk(cluster, host):
        print(f"hung disk: {description}, {'the' if is_controller else 'not the'} controller", flush=True)
        began = time.monotonic()
        time.sleep(1)
        with ThreadPoolExecutor(len(applications)) as pool:
            list(pool.map(wait_for_new_records, applications, itertools.repeat(began)))
    wait_for("the broker's return", lambda: cluster.succeeds("cluster", "status"))
    recover(cluster, applications)


def wait_for_new_records(application: Application, since: float) -> None:
    first = next(application.numbers) + 1
    numbers = set(range(first, first + PROBE_RECORDS))
    while not numbers <= application.acknowledged() & application.received():
        unacknowledged, unread = numbers - application.acknowledged(), numbers - application.received()
        missing = f"{sorted(unacknowledged)} unacknowledged, {sorted(unread)} unread"
        assert time.monotonic() < since + HUNG_DISK_PAUSE_SECONDS_MAX, f"{application.topic} does not continue: {missing}"
        time.sleep(0.2)
    print(f"{application.topic}: continues after {time.monotonic() - since:.1f} s", flush=True)


def suffer(cluster: Hosts, name: str, fault: Fault, applications: list[Application]) -> None:
    for description in fault:
        print(f"{name}: {description}", flush=True)
        time.sleep(FAULT_SECONDS)
    recover(cluster, applications)


def recover(cluster: Hosts, applications: list[Application]) -> None:
    """Returns once every producer has recovered, so that the next fault meets its traffic."""
    wait_for("a whole cluster", cluster.is_ready)
    # Every broker leads a partition of every topic again.
    for one in applications:
        wait_for(f"the preferred leaders of {one.topic}", lambda: cluster.succeeds("topic", "elect", one.topic))
    firsts = [next(one.numbers) for one in applications]
    for one, first in zip(applications, firsts):
        wait_for(f"new acknowledgements of {one.topic}", lambda: max(one.acknowledged()) > first, CATCH_UP_SECONDS_MAX)


def judge(application: Application, first_expected: int) -> list[str]:
    acknowledged = application.acknowledged()
    stored = wait_for(f"the records of {application.topic}", application.stored)
    expected = {number for number in acknowledged & stored if number > first_expected}
    with contextlib.suppress(AssertionError):
        wait_for("the group", lambda: expected <= application.received(), CATCH_UP_SECONDS_MAX)

    missing = {"lost": acknowledged - stored, "skipped": expected - application.received()}
    counts = ", ".join(f"{len(numbers)} {kind}" for kind, numbers in missing.items())
    print(f"{application.topic}: {len(acknowledged)} acknowledged, {counts}", flush=True)
    return [f"{application.topic} {kind} {sorted(numbers)[:10]} of {len(numbers)}" for kind, numbers in missing.items() if numbers]
