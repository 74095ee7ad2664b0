"""An archive in a folder. Host 2 runs the copies and the restored clusters that share it."""
import os
import shutil
from pathlib import Path

from harness.processes import run, wait_for
from moving.side import library

from ..operator import Operator
from ..scenario import provokes
from ..site import Site
from .copies import replace

# One such record fills a segment.
RECORD = "x" * 70_000


def found_with_archive(site: Site, *settings: str) -> None:
    site.found_standalone(QUIRE_ARCHIVE_URL=str(site.bucket))
    site("archive", "enable", "--per-topic", "--yes")
    options = [f"--config={setting}" for setting in ("remote.storage.enable=true", "archive.interval.ms=1000", *settings)]
    for topic in ("orders", "other"):
        site("topic", "create", topic, "--partitions", 1, *options)
        archive_a_record(site, topic)


def archive_a_record(site: Site, topic: str = "orders") -> None:
    # The batches of an idempotent producer, such as `quire produce`, stay on the disk for ten minutes.
    producer = library().Producer({"bootstrap.servers": site.address, "log_level": 0})
    producer.produce(topic, RECORD)
    assert producer.flush(60) == 0
    site("archive", "checkpoint")


def local_start(site: Site, topic: str) -> int:
    (status,) = site.json("archive", "status")
    return next(int(one["partitions"][0]["local_start"]) for one in status["topics"] if one["topic"] == topic)


def copy_data(site: Site, target: Path) -> None:
    """Leaves the broker stopped."""
    site.halt(1)
    run("cp", "-a", site.data(1), target)


def block_bucket(site: Site) -> None:
    run("mount", "--no-mtab", "--options-mode=ignore", "-o", "remount,ro", site.bucket)
    site("produce", "orders", "waiting")


def unblock_bucket(site: Site) -> None:
    run("mount", "--no-mtab", "--options-mode=ignore", "-o", "remount,rw", site.bucket)


@provokes("archive-lagging", "restore-point-late", "archive-stalled", minutes=6)
def bucket_away(site: Site, operator: Operator) -> None:
    found_with_archive(site)
    block_bucket(site)
    operator.sees("archive-lagging", alert="QuireArchiveStalled")
    operator.sees("restore-point-late", 240)
    operator.sees("archive-stalled", 360)
    unblock_bucket(site)
    site("archive", "checkpoint")


@provokes("restore-point-stalled", minutes=125)
def bucket_away_for_hours(site: Site, operator: Operator) -> None:
    found_with_archive(site)
    block_bucket(site)
    wait_for("two hours", lambda: site.prometheus.query('quire_findings{check="restore-point-stalled"} > 0'), 125 * 60)
    status = operator.sees("restore-point-stalled", alert="QuireRestorePointOld")
    unblock_bucket(site)
    operator.pastes(status, "quire archive checkpoint")


@provokes("archive-damaged", "archive-object-unreadable", minutes=2)
def deleted_object(site: Site, operator: Operator) -> None:
    found_with_archive(site, "segment.bytes=65536", "local.retention.ms=1000")
    objects = list(site.bucket.rglob("*.frames"))
    for _ in range(2):
        archive_a_record(site)
    wait_for("records that only the archive has", lambda: local_start(site, "orders") > 0, 180)
    for number, file in enumerate(objects):
        shutil.move(file, site.folder / f"object-{number}")

    assert not site.succeeds("consume", "orders", "--no-follow")
    operator.sees("archive-object-unreadable")
    assert not site.succeeds("archive", "checkpoint", "--timeout", "10s")
    operator.sees("archive-damaged", alert="QuireArchiveDamaged")

    for number, file in enumerate(objects):
        shutil.move(site.folder / f"object-{number}", file)
    # The finding about a read lasts for ten minutes, or until a restart.
    site.restart(1)
    site("archive", "checkpoint")
    assert site("consume", "orders", "--no-follow").split() == [RECORD] * 3


@provokes("archive-claimed", minutes=2)
def rehearsal_leaves_a_claim(site: Site, operator: Operator) -> None:
    found_with_archive(site)
    site.boot(2)
    site.on(2, "archive", "restore", site.bucket)
    site.halt(2)
    status = operator.sees("archive-claimed", 180, alert="QuireArchiveShared")
    operator.pastes(status, "quire archive prune", "--yes", URL=site.bucket)


@provokes("archive-shared", minutes=2)
def staging_copy(site: Site, operator: Operator) -> None:
    found_with_archive(site)
    copy_data(site, site.data(2))
    site.boot(1, 2)
    operator.sees("archive-shared", 180, alert="QuireArchiveShared")
    site.halt(2)


@provokes("archive-read-only")
def moved_by_copying(site: Site, operator: Operator) -> None:
    found_with_archive(site)
    copy_data(site, site.disk(1) / "copy")
    replace(site.data(1), site.disk(1) / "copy")
    site.boot(1)
    operator.pastes(operator.sees("archive-read-only"), "quire archive enable", "--yes")
    archive_a_record(site)


@provokes("archive-newer")
def restored_from_older_copy(site: Site, operator: Operator) -> None:
    found_with_archive(site)
    copy_data(site, site.disk(1) / "copy")
    site.boot(1)
    archive_a_record(site)
    site.halt(1)
    replace(site.data(1), site.disk(1) / "copy")

    site.boot(1)
    status = operator.sees("archive-newer")
    site.halt(1)
    operator.pastes(status, "quire cluster recover", f"{site.data(1)} --yes")
    site.boot(1)
    wait_for("the archive's records", lambda: site("consume", "orders", "--no-follow").split() == [RECORD] * 2)


@provokes("archive-changed")
def snapshot_purges_a_topic(site: Site, operator: Operator) -> None:
    found_with_archive(site)
    copy_data(site, site.data(2))
    # A snapshot of a volume keeps the files' creation times, so the broker cannot recognize it.
    os.remove(next(site.data(2).glob("created-*")))
    site.boot(2)
    site.on(2, "topic", "delete", "other", "--purge")
    site.on(2, "archive", "checkpoint")
    site.halt(2)

    site.boot(1)
    operator.pastes(operator.sees("archive-changed"), "quire archive checkpoint")
