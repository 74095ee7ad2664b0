"""Chores on one broker at a time, by the steps of docs/operating.md and docs/recovery.md."""
from collections.abc import Iterator
from random import Random

from harness.processes import wait_for

from ..terminal import PATIENCE_SECONDS
from ..topic import Topic


def restart(topic: Topic, random: Random) -> Iterator[None]:
    cluster = topic.cluster
    number = random.choice(cluster.BROKERS)
    until_success(topic, "cluster", "ready", "--wait", "1m")
    if random.random() < 0.3:
        topic.transcript.note(f"broker {number} gets SIGKILL")
        cluster.kill(number)
    else:
        topic.transcript.note(f"broker {number} gets SIGTERM")
        if code := cluster.stop(number):
            topic.transcript.find(f"broker {number} exits with {code} after SIGTERM")
    yield

    topic.transcript.note(f"broker {number} starts")
    cluster.launch(number)
    until_success(topic, "cluster", "ready", "--wait", "1m")
    yield


def drain(topic: Topic, random: Random) -> Iterator[None]:
    id = broker_id(topic, random.choice(topic.cluster.BROKERS))
    until_success(topic, "cluster", "drain", id)
    yield

    topic.terminal.must("cluster", "drain", id, "--undo")
    yield


def replace(topic: Topic, random: Random) -> Iterator[None]:
    cluster = topic.cluster
    number = random.choice(cluster.BROKERS)
    lost = broker_id(topic, number)
    until_success(topic, "cluster", "ready", "--wait", "1m")
    topic.transcript.note(f"broker {number}, with the id {lost}, loses its disk")
    cluster.kill(number)
    yield

    cluster.replace(number, topic.terminal.must("cluster", "token").output.strip())
    wait_for("the new broker", lambda: broker_id(topic, number) != lost, PATIENCE_SECONDS)

    def is_removed() -> bool:
        topic.terminal.run("cluster", "rebalance", "--without", lost, "--execute")
        result = topic.terminal.run("cluster", "remove", lost)
        assert result.code == 0 or "UNKNOWN_BROKER" in result.messages, str(result)
        return True

    wait_for(f"the removal of broker {lost}", is_removed, PATIENCE_SECONDS)
    yield


def until_success(topic: Topic, *words: object) -> None:
    """For commands that exit with 1 while a replica catches up. Dismisses events, because the ledger accounts for every loss."""

    def succeeds() -> bool:
        result = topic.terminal.run(*words)
        if "quire cluster dismiss" in result.output:
            topic.terminal.run("cluster", "dismiss", "--all")
        assert result.code == 0, str(result)
        return True

    wait_for("a healthy cluster", succeeds, PATIENCE_SECONDS)


def broker_id(topic: Topic, number: int) -> int:
    def ids() -> list[int]:
        rows = [row for status in topic.terminal.execute("cluster", "status", "--json").rows for row in status["brokers"]]
        return [row["broker"] for row in rows if f"{row['host']}:{row['port']}" == topic.cluster.native_address(number)]

    return max(wait_for(f"the id of broker {number}", ids, PATIENCE_SECONDS))
