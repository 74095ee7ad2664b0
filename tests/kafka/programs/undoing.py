"""A topic returns after Kafka's tool has deleted it, and after the loss of its cluster."""
import contextlib
import json
import subprocess
from itertools import zip_longest
from typing import Any

from harness import installs
from harness.processes import Process, assert_equal, kill, start, wait_for
from harness.quire import Dev, Quire
from harness.records import contents, numbered
from harness.s3 import S3, Launcher, minio, seaweedfs
from tools.commands import PACKAGE, tool

TOPIC = "orders"
GROUPS = ("classic", "consumer")


def install() -> list[object]:
    installs.jars()
    return installs.python_command(installs.python(), installs.SOURCES / "python" / "undeleted.py")


def undelete(quire: Quire, command: list[object]) -> None:
    def ends() -> list[int]:
        return [partition["high_watermark"] for partition in quire.topic(TOPIC)["partitions"]]

    def wait_for_commits(what: str, least: list[int]) -> None:
        for group in GROUPS:
            wait_for(f"{group} {what}", lambda: all((it or 0) >= end for it, end in zip_longest(quire.committed(group), least)))

    quire.create(TOPIC, 3)
    load = start([*command, quire.address, TOPIC], quire.folder / "load.log", stdout=subprocess.PIPE)
    try:
        wait_for_commits("to commit", [100] * 3)
        tool(quire, f"{PACKAGE}.TopicCommand", "--topic", TOPIC)("--delete")
        assert TOPIC not in tool(quire, f"{PACKAGE}.TopicCommand")("--list").split()
        quire("topic", "undelete", TOPIC)
        wait_for_commits("to read new records", [end + 100 for end in ends()])
        stop(load)
        wait_for_commits("to reach the end", ends())
        result = stop(load)
    finally:
        kill(load)
    stored = {(record.partition, record.offset): record.value for record in quire.consume(TOPIC)}
    for partition, offset, value in result["acknowledged"]:
        assert_equal(stored.get((partition, offset)), value.encode())
    for group in GROUPS:
        assert_continues(group, result["groups"][group], ends())


def stop(load: Process) -> Any:
    assert load.stdin and load.stdout
    load.stdin.write(b"\n")
    load.stdin.flush()
    return json.loads(load.stdout.readline())


def assert_continues(group: str, events: list[list[Any]], ends: list[int]) -> None:
    """The group skips no record, and repeats none whose commit was confirmed."""
    committed, read = [0] * len(ends), [0] * len(ends)
    for kind, partition, offset in events:
        if kind == "commit":
            committed[partition] = offset
        else:
            assert committed[partition] <= offset <= read[partition], f"{group} read {partition}:{offset}, after {committed}"
            read[partition] = max(read[partition], offset + 1)
    assert_equal(read, ends)


class ArchivingDev(Dev):
    """`quire dev` with its archive in an S3 server."""

    launcher: Launcher

    def start(self) -> None:
        self.stack = contextlib.ExitStack()
        self.s3 = S3(self.folder / "s3", 0, self.stack, self.launcher)
        self.env |= self.s3.variables("quire")
        super().start()

    def __exit__(self, has_failed: object, *_: object) -> None:
        with self.stack:
            super().__exit__(has_failed)


class MinioDev(ArchivingDev):
    launcher = staticmethod(minio)


class SeaweedDev(ArchivingDev):
    launcher = staticmethod(seaweedfs)


def restore(quire: Quire, _command: list[object]) -> None:
    assert isinstance(quire, Dev)
    url, records = quire.env["QUIRE_ARCHIVE_URL"], numbered(0, 2000)
    quire("archive", "enable", "--yes")
    quire("topic", "create", TOPIC, "--partitions", 1, "--config", "remote.storage.enable=true")
    quire.produce(TOPIC, records[:1000])
    before = quire.json("archive", "checkpoint")[0]["cut_time"]
    quire.produce(TOPIC, records[1000:])
    quire("archive", "restore", url, "--topic", TOPIC, "--at", f"@{before}", "--as", "before")
    assert_equal(contents(quire.consume("before")), contents(records[:1000]))
    quire("topic", "delete", "before", "--purge")
    quire("archive", "checkpoint")
    kill(quire.processes.pop(1))
    (quire.folder / "data").rename(quire.folder / "lost")
    Dev.start(quire)
    quire("archive", "restore", url)
    assert_equal(contents(quire.consume(TOPIC)), contents(records))
    quire("archive", "verify", url)
