"""A topic returns from an archive in an S3 server: from an earlier restore point, and after the loss of its cluster."""
import contextlib

from harness.processes import assert_equal, kill
from harness.quire import Dev, Quire
from harness.records import contents, numbered
from harness.s3 import S3, Launcher, minio, seaweedfs

TOPIC = "orders"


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
