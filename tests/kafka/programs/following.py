"""Rewinds, pauses and skips groups of the clients that have no driver. Both commit records after they have lost the partition."""
import contextlib
import re
import shutil
import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from card.running import PARTITIONS, Deliveries, RunningGroup, rewind, skip_during_pause
from harness import installs
from harness.installs import KAFKA, installed, need
from harness.quire import Quire
from moving.side import library

from .running import Running

SEND_INTERVAL_SECONDS = 0.03


class ProgramGroup(RunningGroup):
    """Its members print a line for each record."""

    def __init__(self, quire: Quire, topic: str, programs: list[Running]) -> None:
        super().__init__(quire, topic, [])
        self.programs = programs

    def deliveries(self) -> Deliveries:
        for program in self.programs:
            assert program.process.poll() is None, f"a member has ended:\n{program.output()[-2000:]}"
        places = (place for program in self.programs for place in re.findall(r"received (\d+) (\d+)\n", program.output()))
        return Counter((int(partition), int(offset)) for partition, offset in places)


def follow(quire: Quire, command: list[object]) -> None:
    for count in (1, 2):
        move_group(quire, command, count)


def move_group(quire: Quire, command: list[object], count: int) -> None:
    topic = f"orders-{count}"
    quire.create(topic, PARTITIONS)
    quire("group", "reset", topic, "--topic", topic, "--to", "beginning")

    def shares() -> list[int]:
        return list(Counter(row["member"] for row in quire.group(topic)["partitions"] if row["member"]).values())

    with contextlib.ExitStack() as stack:
        logs = [quire.folder / f"{topic}-member-{number}.log" for number in range(count)]
        programs = [stack.enter_context(Running([*command, quire.address, topic], log)) for log in logs]
        programs[0].wait_until_equal("the assignment", shares, [PARTITIONS // count] * count)

        group = ProgramGroup(quire, topic, programs)
        rewind(group, traffic(quire, topic))
        with traffic(quire, topic):
            group.change("pause")
            group.change("resume")
        group.produce()
        group.wait_until_read("all records", {(index, offset) for index, end in enumerate(group.ends()) for offset in range(end)})
        skip_during_pause(group)


@contextlib.contextmanager
def traffic(quire: Quire, topic: str) -> Iterator[None]:
    stop = threading.Event()

    def send() -> None:
        producer = library().Producer({"bootstrap.servers": quire.address})
        while not stop.wait(SEND_INTERVAL_SECONDS):
            producer.produce(topic, b"order")
        producer.flush()

    with ThreadPoolExecutor(1) as pool:
        sender = pool.submit(send)
        try:
            yield
        finally:
            stop.set()
    sender.result()


@installed("programs/kafka_go/go.*", "programs/kafka_go/member/*")
def kafka_go_member(folder: Path) -> None:
    need("go")
    shutil.copytree(KAFKA / "programs/kafka_go", folder, dirs_exist_ok=True)
    installs.build_go(folder, "bin/", "./member")


@installed("programs/platformatic/*")
def platformatic_member(folder: Path) -> None:
    need("node", "npm")
    shutil.copytree(KAFKA / "programs/platformatic", folder, dirs_exist_ok=True)
    installs.download("npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund", cwd=folder)


def kafka_go() -> list[object]:
    installs.python()
    return [kafka_go_member() / "bin/member"]


def platformatic() -> list[object]:
    installs.python()
    return ["node", platformatic_member() / "member.js"]
