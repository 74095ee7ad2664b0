"""A team's move from Apache Kafka: check, start, status, compare, stop the applications, promote, and start them on Quire."""
import time
from concurrent.futures import ThreadPoolExecutor

from harness.processes import assert_equal, reserve_address, wait_for
from harness.quire import Quire
from harness.records import numbered
from harness.relay import Relay
from oracle.connection import Connection
from programs import builds, capturing

from . import history, judging
from .applications import Capture, Counter
from .history import GROUPS, TOPICS, Traffic, noise, varied
from .mirrors import CATCH_UP_SECONDS_MAX, MirrorCluster, as_mirror, prepare
from .side import Side, wait_until_equal
from .sources import USER, Kafka, OlderKafka, older_kafka

# At this rate, the first copy of the topic `archive` lasts until brokers have been killed.
RATE, ARCHIVE_RECORDS, ARCHIVE_RECORD_BYTES = "1MiB", 900, 100_000
BILLING = ("allow read topic prefixed p", "allow read topic literal orders", "deny all topic literal profiles")


def install() -> list[object]:
    builds.flight_counter()
    builds.debezium()
    return judging.reader()


def install_older() -> list[object]:
    older_kafka()
    return judging.reader()


def move_briefly(quire: Quire, _: list[object]) -> None:
    with Kafka(quire.folder / "kafka") as kafka:
        move_from_one_broker(kafka, as_mirror(quire))


def move_from_older(quire: Quire, _: list[object]) -> None:
    """Kafka 2.1 has no topic ids, and can store messages in the formats from before 0.11."""
    cluster, link = as_mirror(quire), Relay()
    with OlderKafka(quire.folder / "kafka", link=link) as kafka:
        source = move_from_one_broker(kafka, cluster)
        formats = {"magic-0": "0.9.0", "magic-1": "0.10.2"}
        for topic, version in formats.items():
            source.create(topic, 1, {"message.format.version": version})
            source.produce(topic, numbered(0, 10))
            source.trim(topic, 3)
        source.create("replaced")
        source.produce("replaced", varied(0, 10))
        cluster.mirror("start", "kafka", "replaced", *formats)
        for topic in formats:
            cluster.expect_halt(topic, "invalid_batch")
            cluster.mirror("status", topic, code=1, saying=r"offset 3 .*0\.11")

        judging.wait_for_copy(source, cluster.side, "replaced")
        copied = source.read("replaced")
        link.cut()
        source.delete("replaced")
        source.create("replaced")
        for start in (100, 110):
            source.produce("replaced", varied(start, start + 10))
        link.restore()
        cluster.expect_halt("replaced", "diverged|topic_replaced")
        assert_equal(cluster.side.read("replaced"), copied)


def move_from_one_broker(kafka: Kafka, cluster: MirrorCluster) -> Side:
    source = prepare(kafka, cluster)
    history.write(source)
    traffic = Traffic(source)
    with traffic.running(source):
        cluster.mirror("check", "kafka")
        cluster.mirror("start", "kafka", "--all")
        cluster.catch_up()
        judging.assert_read_only(cluster.side, "orders")
        cluster.kill(cluster.side.topics()["transfers"][0].leader)
        cluster.heal()
    groups = commit_last(source)
    cluster.mirror("promote", "--all")
    cluster.mirror("compare")
    judge(source, cluster, traffic, groups)
    return source


def move(quire: Quire, _: list[object]) -> None:
    cluster, port = as_mirror(quire), reserve_address().split(":")[1]
    with Kafka(quire.folder / "kafka", 3) as kafka, capturing.postgresql(port, quire.folder / "postgresql.log") as sql:
        source = prepare(kafka, cluster, bytes_per_second=RATE)
        history.write(source)
        source.create("archive", 3)
        source.producer().send("archive", (noise(ARCHIVE_RECORD_BYTES + n, n % 3) for n in range(ARCHIVE_RECORDS)))
        traffic, counter, capture = Traffic(source), Counter(source), Capture(sql, port)
        counter.crash(source, "kept")
        with capture.running(source), counter.start(source, "kept") as program, traffic.running(source):
            counter.count_more(source, program)
            cluster.mirror("check", "kafka")
            cluster.mirror("start", "kafka", "--all")
            for number in cluster.BROKERS:
                counter.feed(source)
                capture.change()
                kill_during_copy(kafka, source, cluster, number)
            cluster.catch_up()
            follow_changes(source, cluster)
            cluster.mirror("compare")
            cluster.mirror("promote", "clicks", "--timeout", "10s", code=1)
            judging.assert_read_only(cluster.side, "clicks")
            counter.count_more(source, program)
            program.stop()

        # Both applications find work waiting after the move.
        counter.feed(source)
        capture.change()
        groups = commit_last(source)
        kill_during_promotion(kafka, cluster)
        cluster.mirror("compare")
        judging.assert_moved(source, cluster.side, "archive", "flights", "counts", "connect-configs", "connect-offsets")
        judge(source, cluster, traffic, groups)
        move_permissions(source, cluster)
        kafka.kill(*kafka.voters)
        with capture.running(cluster.side):
            # The first instance has the state that it wrote on Kafka. The second restores it from the changelog.
            for state in ("kept", "empty"):
                with counter.start(cluster.side, state) as program:
                    counter.count_more(cluster.side, program)


def kill_during_copy(kafka: Kafka, source: Side, cluster: MirrorCluster, number: int) -> None:
    """The copy must go on while a broker of each side is down."""
    copied = wait_for("the first copy to begin", lambda: sum(cluster.side.ends("archive")))
    assert number > 1 or copied < ARCHIVE_RECORDS, "the first copy ended before a broker was killed"
    kafka.kill(number)
    cluster.kill(number)
    before = source.ends("clicks")

    def has_grown() -> bool:
        return all(now > then for now, then in zip(cluster.side.ends("clicks"), before))

    wait_for("the copy to continue", has_grown, CATCH_UP_SECONDS_MAX)
    kafka.launch(number)
    cluster.heal()
    kafka.ready()


def follow_changes(source: Side, cluster: MirrorCluster) -> None:
    """New partitions, deleted records and groups' offsets arrive, also after the outages."""
    source.grow("stamped", 2)
    source.producer().send("stamped", varied(0, 10, 2))
    source.trim("orders", 9)
    source.commit("audit", "orders", [10, 11, 12])
    judging.wait_for_copy(source, cluster.side, "stamped", "orders")
    wait_until_equal("the group's offsets", lambda: cluster.side.committed("audit", "orders"), [10, 11, 12])


def kill_during_promotion(kafka: Kafka, cluster: MirrorCluster) -> None:
    """Kills a broker of the source as the command starts, and Quire's controller as soon as it has raised the leader epochs."""
    controller = cluster.json("cluster", "status")[0]["controller"]
    cluster.make_leader(controller, "emptied")
    with ThreadPoolExecutor(1) as pool, Connection(cluster.direct[controller - 1]) as connection:

        def leader_epoch() -> object:
            answer = connection.call("Metadata", 7, Topics=[{"Name": "emptied"}], AllowAutoTopicCreation=False)
            return answer["Topics"][0]["Partitions"][0]["LeaderEpoch"]

        before = leader_epoch()
        promotion = pool.submit(cluster.attempt, "promote", "--all")
        kafka.kill(2)
        while leader_epoch() == before:
            assert not promotion.done(), f"the promotion ended before a broker was killed: {promotion.result().stderr}"
            time.sleep(0.001)
        cluster.kill(controller)
    if promotion.result().returncode:
        cluster.mirror("promote", "--all")
    kafka.launch(2)
    cluster.heal()
    kafka.ready()


def commit_last(source: Side) -> dict[str, dict[str, list[int]]]:
    """A consumer commits just before the promotion, with a leader epoch that Quire has not reached. Returns all groups."""
    offsets = [end - 2 for end in source.ends("clicks")]
    source.commit("late", "clicks", offsets, leader_epoch=1000)
    return GROUPS | {"late": {"clicks": offsets}}


def judge(source: Side, cluster: MirrorCluster, traffic: Traffic, groups: dict[str, dict[str, list[int]]]) -> None:
    judging.assert_moved(source, cluster.side, *TOPICS, "clicks", "transfers")
    judging.assert_same_batches(source, cluster.side, *TOPICS, "clicks", "transfers")
    judging.assert_same_seeks(source, cluster.side, "orders", "profiles", "trimmed", "stamped")
    assert_equal(cluster.promotion_offsets("emptied"), [40, 0])
    with traffic.running(cluster.side):
        judging.assert_writable(source, cluster.side, TOPICS)
    traffic.assert_kept(cluster.side)
    judging.assert_groups_resume(cluster.side, groups)


def move_permissions(source: Side, cluster: MirrorCluster) -> None:
    source.add_acls("billing", *BILLING, "allow read group literal billing")
    cluster.mirror("acls", "kafka", code=1, saying="describe")
    source.add_acls(USER, "allow describe broker literal kafka-cluster")
    billing = cluster.add_user("billing")
    wait_for("the permission", lambda: cluster.mirror("acls", "kafka", saying="billing"))
    assert_equal(cluster.side.acls("billing"), set())
    cluster.mirror("acls", "kafka", "--execute", "--yes")
    wait_until_equal("the permissions", lambda: cluster.side.acls("billing"), source.acls("billing"))
    wait_until_equal("the user's topics", lambda: set(billing.topics()), {"orders", "payments"})
    assert_equal(billing.resume("billing", "orders"), cluster.side.resume("billing", "orders"))
