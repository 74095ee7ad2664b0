"""Chores that delete a topic while its services run. The services usually create the name again within seconds."""
import time
from collections import Counter
from collections.abc import Iterator
from random import Random
from typing import NamedTuple

from harness.processes import wait_for

from ..audit import lasting, wait_for_acknowledgement, wait_for_running_groups, wait_for_traffic
from ..ledger import Period
from ..terminal import PATIENCE_SECONDS, Result, Terminal, insist
from ..topic import Topic, in_parallel
from .topics import remove_protection


class Deletion(NamedTuple):
    id: str
    began: float
    ended: float


def undelete(topic: Topic, random: Random) -> Iterator[None]:
    """One command brings the topic back under its name, and the running services continue."""
    deletion = delete(topic, random)
    yield

    if random.random() < 0.5:
        topic.burst()
    if random.random() < 0.25:
        topic.terminal.must("topic", "create", topic.name, "--if-not-exists")
    yield

    try:
        take_name_back(topic, deletion, random)
    except AssertionError as error:
        topic.transcript.find(f"{topic.name} does not get its name back: {error}")
        keep_under_other_name(topic, deletion)
    yield


def undelete_as(topic: Topic, random: Random) -> Iterator[None]:
    """The services stay with the name, and do not follow the topic."""
    deletion = delete(topic, random)
    yield

    keep_under_other_name(topic, deletion)
    yield


def purge(topic: Topic, random: Random) -> Iterator[None]:
    terminal = topic.terminal
    if standby := topic.standby:
        wait_for(f"the mirror of {topic.name}", lambda: topic.name in standby.topic_ids(), PATIENCE_SECONDS)
    began = time.monotonic()
    if random.random() < 0.5:
        delete(topic, random)
    yield

    command = ("topic", "delete", topic.name, "--purge", "--if-exists", "--yes")
    remove_protection(topic, *command)
    topic.ledger.is_deleted = True
    purged_at = time.monotonic()
    result = terminal.must(*command)
    topic.ledger.purge(began=purged_at, ended=time.monotonic())
    wait_for(f"the purge of {topic.name}", lambda: not terminal.deleted_ids(topic.name))
    if standby:
        with topic.transcript.catching():
            purge_standby(topic, standby, result)
    yield

    terminal.may("topic", "undelete", topic.name)
    create_again(topic, began)
    yield


def purge_standby(topic: Topic, standby: Terminal, result: Result) -> None:
    """The purge names the standby, and the command that erases the records there."""
    advice = ["topic", "delete", topic.name, "--purge"]
    assert f"quire {' '.join(advice)} --profile STANDBY" in result.text, f"a purge is silent about the standby: {result}"
    pasted = standby.must(*advice, "--yes")

    def has_records() -> bool:
        rows = standby.execute("consume", topic.name, "--no-follow", "--json").rows
        return bool(standby.deleted_ids(topic.name)) or any(row["value"] in topic.ledger.purged_values for row in rows)

    assert not lasting(has_records), f"the standby keeps {topic.name}, although {pasted}"


def delete(topic: Topic, random: Random) -> Deletion:
    terminal = topic.terminal
    remove_protection(topic, "topic", "delete", topic.name)
    has_records = bool(terminal.read(topic.name))
    topic.ledger.is_deleted = True
    began = time.monotonic()

    def deleted_ids() -> list[str]:
        return terminal.deleted_ids(topic.name)

    if random.random() < 0.5:
        insist(lambda: terminal.kafka("delete_topics", topic.name, topic.name), deleted_ids)
    else:
        result = terminal.must("topic", "delete", topic.name, "--yes", has_happened=deleted_ids)
        if result.code == 0 and has_records and "--purge" not in result.text:
            topic.transcript.find(f"a deletion does not say how to free the disk: {result}")
    id = wait_for(f"{topic.name} among the deleted topics", deleted_ids)[0]
    ended = time.monotonic()

    # A repeated deletion can hit the topic that the services have created.
    if random.random() < 0.2:
        terminal.may("topic", "delete", topic.name, "--yes")
    return Deletion(id, began, ended)


def take_name_back(topic: Topic, deletion: Deletion, random: Random) -> None:
    terminal = topic.terminal
    names = terminal.topic_ids().keys()
    command = ("topic", "undelete", topic.name if terminal.deleted_ids(topic.name) == [deletion.id] else deletion.id)

    def is_back() -> bool:
        return deletion.id not in terminal.deleted_ids(topic.name)

    if random.random() < 0.2:
        terminal.interrupt(random.uniform(0, 1), *command)
    result = terminal.may(*command)
    if result.code != 0:
        # A topic that was created on purpose gives way only with a flag.
        advised = next((advice for advice in result.advice if "--set-aside" in advice), command)
        result = terminal.must(*advised, has_happened=is_back)
    assert not lasting(lambda: not is_back()), f"it is still deleted, although {result}"

    # The topic that had the name meanwhile is set aside, with the records of that time.
    meanwhile = Period(deletion.began, time.monotonic())
    for name in terminal.topic_ids().keys() - names:
        if name.startswith(f"{topic.name}-set-aside-"):
            topic.ledger.renamed[name] = meanwhile
    keep_newer_deletions(topic, meanwhile)
    topic.last_deleted_at = time.monotonic()
    topic.ledger.undelete(meanwhile)

    for advice in result.advice:
        if advice[0] == "replay":
            with topic.transcript.catching():
                paste_replay(topic, advice)
    with topic.transcript.catching():
        wait_for_running_groups(topic)


def paste_replay(topic: Topic, advice: list[str]) -> None:
    """The replay appends the records that were set aside, and a second one appends none."""
    terminal = topic.terminal
    set_aside = {record.value for record in terminal.read(advice[1])}
    topic.ledger.copied_values |= set_aside

    def copies() -> Counter[str]:
        return Counter(record.value for record in terminal.read(topic.name) if record.value in set_aside)

    result = terminal.must(*advice)
    missing = lasting(lambda: set_aside - copies().keys())
    assert not missing, f"{topic.name} lacks {sorted(missing)[:3]}, although {result}"

    # A producer can still retry a record that has no acknowledgement.
    settled = set(topic.ledger.acknowledged)
    before = copies()
    result = terminal.must(*advice)
    assert not settled & (copies() - before).keys(), f"the advice repeats records when it is pasted again: {result}"


def keep_under_other_name(topic: Topic, deletion: Deletion) -> None:
    rename(topic, deletion.id, Period(topic.ledger.created_at, deletion.ended))
    keep_newer_deletions(topic, Period(deletion.began, time.monotonic()))
    create_again(topic, deletion.began)


def keep_newer_deletions(topic: Topic, period: Period) -> None:
    for id in topic.terminal.deleted_ids(topic.name):
        rename(topic, id, period)


def rename(topic: Topic, id: str, period: Period) -> None:
    terminal = topic.terminal
    name = topic.new_name("saved")
    terminal.must("topic", "undelete", id, "--as", name, has_happened=lambda: name in terminal.topic_ids())
    wait_for(f"the undeletion of {name}", lambda: id not in terminal.deleted_ids(topic.name))
    topic.ledger.renamed[name] = period


def create_again(topic: Topic, deleted_at: float) -> None:
    """The running services continue in the new topic, without a restart."""
    topic.terminal.must("topic", "create", topic.name, "--partitions", 4, "--if-not-exists")
    topic.last_deleted_at = time.monotonic()
    topic.ledger.create_again(deleted_at)
    with topic.transcript.catching():
        in_parallel(lambda service: wait_for_acknowledgement(topic, service), topic.producers)
        wait_for_traffic(topic)
