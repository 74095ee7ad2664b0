"""Disks that are full, or have lost data."""
import re
from pathlib import Path

from harness.processes import wait_for
from history.hosts import HOSTS

from ..operator import Operator
from ..scenario import provokes
from ..site import DISK_BYTES, Site


@provokes("disk-filling", "disk-full", "cannot-write", "reserve-missing", minutes=2)
def filling_disk(site: Site, operator: Operator) -> None:
    site.found_standalone()
    site.create("flood")
    site("produce", "flood", input=("x" * 500_000 + "\n") * 300, timeout=300)

    site.leave_free(1, DISK_BYTES // 12)
    operator.sees("disk-filling", alert="QuireDiskFilling")
    site.leave_free(1, 0)
    operator.sees("reserve-missing")
    operator.sees("cannot-write")
    operator.pastes(operator.sees("disk-full"), "quire topic delete", TOPIC="flood")
    site.create("orders")
    site("produce", "orders", "paid")


@provokes("records-damaged", "unclean-election")
def flipped_bits(site: Site, operator: Operator) -> None:
    """The same record is damaged on all replicas."""
    site.found_cluster(QUIRE_BROKER_SCRUB_INTERVAL_MS="10000")
    site.create("orders")
    for value in ("first", "second", "third"):
        site("produce", "orders", value)
    files = [file for host in HOSTS for file in site.topic_folder(host, "orders").rglob("*.log")]
    site.halt(*HOSTS)
    for file in files:
        file.write_bytes(file.read_bytes().replace(b"second", b"secomd"))

    site.boot(*HOSTS)
    operator.pastes(operator.sees("records-damaged", alert="QuireRecordsUnreadable"), "quire topic elect", "--yes")
    operator.sees("unclean-election")
    assert site("consume", "orders", "--no-follow").split() == ["first", "third"]


@provokes("log-unreadable")
def unreadable_segment(site: Site, operator: Operator) -> None:
    site.found_standalone()
    site("topic", "create", "orders", "--partitions", 1, "--config", "segment.bytes=64KiB")
    for _ in range(3):
        site("produce", "orders", input="x" * 40_000 + "\n")
    site.restart(1)
    # A link to itself cannot be opened, not even by root.
    segment = min(site.topic_folder(1, "orders").rglob("*.log"))
    kept = segment.rename(site.disk(1) / "kept")
    segment.symlink_to(segment.name)

    assert not site.succeeds("consume", "orders", "--no-follow", timeout=90)
    assert "orders-0 from offset 0" in operator.sees("log-unreadable")
    kept.replace(segment)
    assert len(site("consume", "orders", "--no-follow").split()) == 3


@provokes("journal-lost")
def deleted_journal(site: Site, operator: Operator) -> None:
    site.found_standalone()
    site.create("orders")
    for value in ("first", "second"):
        site("produce", "orders", value)
    site.crash(1)
    next(site.data(1).glob("journal-*")).unlink()

    site.boot(1)
    note = re.search(r"delete (\S+) on that broker", operator.sees("journal-lost"))
    assert note
    Path(note[1]).unlink()


@provokes("replicas-suspect", "partitions-offline", minutes=2)
def all_journals_deleted(site: Site, operator: Operator) -> None:
    site.found_cluster()
    site.crash(*HOSTS)
    for host in HOSTS:
        next(site.data(host).glob("journal-*")).unlink()

    site.boot(*HOSTS)
    operator.sees("partitions-offline")
    operator.pastes(operator.sees("replicas-suspect"), "quire cluster elect --dry-run")
    wait_for("the election", lambda: site("cluster", "elect", "--yes"))


@provokes("power-loss-or-copy")
def power_loss(site: Site, operator: Operator) -> None:
    site.found_standalone()
    site.create("orders")
    site.crash(1)
    # The file's name has the id of the machine's boot.
    next(site.data(1).glob("running-*")).rename(site.data(1) / "running-in-an-earlier-boot")
    site.boot(1)
    operator.sees("power-loss-or-copy")
    site.restart(1)
    operator.sees("power-loss-or-copy")
