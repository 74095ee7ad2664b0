"""A second Quire follows the first from afar. The first is lost, the second takes over, and the first later follows it."""
import contextlib
import json
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from harness.processes import assert_equal, wait_for
from harness.quire import Quire
from programs import builds

from . import history, judging
from .applications import Counter
from .history import GROUPS, Traffic, varied
from .mirrors import CATCH_UP_SECONDS_MAX, MirrorCluster, as_mirror
from .side import wait_until_equal
from .sources import LEAST_PERMISSIONS, USER

DELAY_SECONDS = 0.05  # in each direction
WRITERS = (history.orders, history.payments, history.trimmed, history.emptied, history.stamped)
UNCOMPACTED = [*(writer.__name__ for writer in WRITERS), "clicks", "transfers"]


@contextlib.contextmanager
def second_cluster(first: MirrorCluster, delay_seconds: float = DELAY_SECONDS) -> Iterator[MirrorCluster]:
    with MirrorCluster(first.folder.with_name(f"{first.folder.name}-second")) as second:
        link(first, second, delay_seconds)
        yield second


def link(first: MirrorCluster, second: MirrorCluster, delay_seconds: float = DELAY_SECONDS) -> None:
    """Each cluster is a source of the other, under the names `first` and `second`."""
    for cluster in (first, second):
        cluster.link.delay_seconds = delay_seconds
        cluster.add_user(USER)
        cluster.side.add_acls(USER, *LEAST_PERMISSIONS)
    first.add_sources(second=second.section())
    second.add_sources(first=first.section())


def install_streams() -> list[object]:
    builds.flight_counter()
    return judging.reader()


def fail_over_streams(quire: Quire, _: list[object]) -> None:
    """The first cluster dies while the job commits, and a broker of the standby dies during the promotion."""
    first = as_mirror(quire)
    with second_cluster(first) as second:
        counter = Counter(first.side)
        with counter.start(first.side, "first") as program:
            counter.count_more(first.side, program)
            second.mirror("start", "first", "--all")
            second.catch_up()
            before = len(first.side.read("counts"))
            with counter.feeding(first.side):
                program.wait("a restore point under load", lambda: len(second.side.read("counts")) > before + 200)
                first.kill_all()
        with ThreadPoolExecutor(1) as pool:
            promotion = pool.submit(second.attempt, "promote", "--all", "--force", "--yes")
            wait_for("the promotion to begin", lambda: second.status("counts")["state"] != "copying")
            second.kill(second.side.topics()["counts"][0].leader)
        assert promotion.result().returncode == 0 and "went back to" in promotion.result().stdout, promotion.result()
        second.heal()
        counter.continue_from(second.side)
        with counter.start(second.side, "second") as program:
            counter.count_more(second.side, program)
        first.heal()


def fail_over(quire: Quire, _: list[object]) -> None:
    first, billing = as_mirror(quire), {"billing": GROUPS["billing"]}
    with second_cluster(first) as second:
        for writer in WRITERS:
            writer(first.side, writer.__name__)
        for topic, offsets in billing["billing"].items():
            first.side.commit("billing", topic, offsets)
        traffic = Traffic(first.side)
        with traffic.running(first.side):
            follow(second, "first")
            first.kill(2)
            first.heal()
        lose(first, second)
        judging.assert_groups_resume(second.side, billing)

        with traffic.running(second.side):
            first.link.restore()
            first.heal()
            second.mirror("compare", "orders", code=1)
            first.mirror("start", "second", "orders", code=1, saying="mirror return")
            lines = first.mirror("return", "second", "--all", "--save", "lost", "--yes", "--json").splitlines()
            saved = {one["topic"]: one["saved_records"] for one in map(json.loads, lines) if one["saved_records"]}
            assert_equal(saved, {"orders": 30, "payments": 10})
            wait_for_standby(first)
        billing = {"billing": billing["billing"] | {"orders": [50, 60, 70]}}
        second.side.commit("billing", "orders", billing["billing"]["orders"])
        first.mirror("promote", "--all")
        judging.assert_moved(second.side, first.side, *UNCOMPACTED)
        judging.assert_groups_resume(first.side, billing)
        # The first cluster's producers meet batches with the producer ids that this cluster gave out earlier.
        with traffic.running(first.side):
            judging.assert_writable(second.side, first.side, ["orders", "payments", "emptied"])
        traffic.assert_kept(first.side)


def follow(cluster: MirrorCluster, source: str) -> None:
    cluster.mirror("check", source)
    cluster.mirror("start", source, "--all")
    wait_for_standby(cluster)


def wait_for_standby(cluster: MirrorCluster) -> None:
    cluster.catch_up()
    for topic, offsets in GROUPS["billing"].items():
        wait_until_equal("the group's offsets", lambda: cluster.side.committed("billing", topic), offsets)
    cluster.mirror("compare")


def lose(first: MirrorCluster, second: MirrorCluster) -> None:
    """The standby lacks the last records, and the commit of a transaction."""
    producer = first.side.producer({"transactional.id": "torn", "transaction.timeout.ms": 300_000})
    torn = producer.begin("payments", varied(500, 510))
    judging.wait_for_copy(first.side, second.side, *UNCOMPACTED)
    wait_until_equal("the compacted topic", lambda: second.side.ends("balances"), first.side.ends("balances"))
    copied, ends = first.side.read(*UNCOMPACTED), first.side.ends("orders")
    written_at_ms = time.time() * 1000
    wait_for("a later restore point", lambda: second.status("payments")["restore_point_ms"] > written_at_ms, CATCH_UP_SECONDS_MAX)
    first.link.cut()
    producer.end(commit=True)
    first.side.produce("orders", varied(500, 530, 3))
    first.kill_all()

    second.mirror("promote", "--all", "--timeout", "5s", code=1, saying="--force")
    assert second.attempt("promote", "--all", "--force").returncode, "a forced promotion needs a confirmation"
    judging.assert_read_only(second.side, "orders")
    report = json.loads(second.mirror("promote", "payments", "--force", "--yes", "--json"))
    aborted = [[one["first_offset"] for one in partition["aborted_transactions"]] for partition in report["partitions"]]
    assert_equal(aborted, [[torn[0].offset], []])
    second.mirror("promote", "--all", "--force", "--yes", saying="missing")
    assert_equal(second.promotion_offsets("orders"), ends)
    second.side.wait_until_stable("payments")
    assert_equal(second.side.read(*UNCOMPACTED), copied)
