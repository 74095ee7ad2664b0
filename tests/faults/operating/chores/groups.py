"""Chores that pause, move and delete the groups of a topic."""
import threading
import time
from collections.abc import Iterator, Mapping
from itertools import pairwise
from random import Random

from harness.processes import wait_for

from ..audit import committed_offsets, lasting, wait_for_running_groups
from ..ledger import LATE_SECONDS, Period
from ..positions import Log, is_requested
from ..terminal import INTERRUPTED, PATIENCE_SECONDS, Result, insist, settle
from ..topic import Group, Topic

TARGETS = [("--to", "beginning"), ("--to", "3"), ("--to", "15s"), ("--to", "end"), ("--shift", "-10"), ("--shift", "+2")]
# `quire group explain` reports a partition after ten seconds without a commit.
STALL_SECONDS = 12
# A handler hangs for this long after the start of an undo.
UNDO_SECONDS = 5


def some_groups(topic: Topic, random: Random) -> list[Group]:
    return random.sample(topic.groups, random.randint(2, len(topic.groups)))


def pause(topic: Topic, random: Random) -> Iterator[None]:
    groups = some_groups(topic, random)
    interrupt_after = random.choice([None, None, random.uniform(0, 2)])
    topic.for_each(groups, lambda group: pause_group(topic, group, interrupt_after))
    topic.burst()
    yield

    if random.random() < 0.3:
        topic.for_each(groups, lambda group: follow_explanation(topic, group))
    topic.for_each(groups, lambda group: resume_group(topic, group))
    wait_for_running_groups(topic)
    yield


def pause_group(topic: Topic, group: Group, interrupt_after: float | None) -> None:
    before = topic.describe(group)
    if not before["partitions"]:
        return
    if interrupt_after is not None:
        topic.terminal.interrupt(interrupt_after, "group", "pause", group.name, "--yes")
    topic.terminal.must("group", "pause", group.name, "--yes")

    ends = {}
    if group.is_consuming and not topic.ledger.is_deleted:
        stored_ends = topic.ledger.log_starts | {record.partition: record.offset + 1 for record in topic.terminal.read(topic.name)}
        quiet = [row["partition"] for row in before["partitions"] if row["member"] and row["committed"] is None]
        ends = {partition: stored_ends.get(partition, 0) for partition in quiet}
    group.progress.pause(ends, time.monotonic())


def resume_group(topic: Topic, group: Group) -> None:
    if group.progress.is_paused:
        group.progress.resume()
        topic.terminal.must("group", "resume", group.name, "--yes")


def reset(topic: Topic, random: Random) -> Iterator[None]:
    groups = some_groups(topic, random)
    flag, position = random.choice(TARGETS)
    target = ("--topic", topic.name, flag, position)
    manner = random.choice(["plain", "plain", "forgetful", "interrupted", "repeated"])
    seconds = random.uniform(0, 2)
    results: list[Result] = []

    def move(group: Group) -> None:
        # A shift needs a committed offset.
        if not committed_offsets(topic, group):
            return
        if manner == "forgetful":
            paste_advice(topic, group, reset_group(topic, group, *target, "--yes"))
        elif manner == "interrupted":
            topic.terminal.interrupt(seconds, "group", "reset", group.name, *target, "--live", "--yes")
        for _ in range(2 if manner == "repeated" else 1):
            results.append(reset_group(topic, group, *target, "--live", "--yes", may_be_refused=False))
        # The interrupted reset may have been written after the second one had read the offsets.
        if manner == "interrupted":
            group.progress.undoable = dict.fromkeys(group.progress.undoable, 0)

    if not topic.ledger.is_deleted:
        before = topic.terminal.read_logs(topic.name)
        topic.for_each(groups, move)
        after = topic.terminal.read_logs(topic.name)
        for result in results:
            check_request(result, position, before, after)
    yield

    undo = random.choice([None, undo_all, undo_in_parts, undo_in_parts])
    if undo and not topic.ledger.is_deleted:
        topic.for_each(groups, lambda group: undo(topic, group))
    yield


def check_request(result: Result, position: str, before: Mapping[int, Log], after: Mapping[int, Log]) -> None:
    """A reset prints the offsets that were requested."""
    for row in result.rows:
        partition = row["partition"]
        if before[partition].records and not is_requested(position, row["to"], before[partition], after[partition], row["from"]):
            result.transcript.find(f"`{result.command}` moves partition {partition} from {row['from']} to {row['to']}")


def undo_all(topic: Topic, group: Group) -> None:
    undo(topic, group, group.progress.undoable)


def undo_in_parts(topic: Topic, group: Group) -> None:
    """The undo of one partition leaves the others to the next undo."""
    undoable = dict(group.progress.undoable)
    if len(undoable) > 1:
        first = min(undoable)
        if undo(topic, group, {first: undoable.pop(first)}, "--partition", str(first)).is_retry:
            return
    undo(topic, group, undoable)


def undo(topic: Topic, group: Group, expected: dict[int, int], *options: str) -> Result:
    """An undo returns to where the group was. Only a reset that may have moved nothing excuses a refusal."""
    result = reset_group(topic, group, "--undo", "--live", "--yes", *options)
    # After an unknown outcome, the second attempt can take back the first.
    if not result.is_retry:
        reached = {row["partition"]: row["to"] for row in result.rows if row.get("topic") == topic.name and row["to"] is not None}
        lacking = {partition: offset for partition, offset in expected.items() if reached.get(partition, -1) < offset}
        assert not lacking and (result.code == 0 or not expected), f"{group.name} does not return to {expected}: {result}"
    return result


def reset_group(topic: Topic, group: Group, *options: str, may_be_refused: bool = True) -> Result:
    """The group continues at the offsets that the command prints. A refused reset moves nothing."""
    began = time.monotonic()

    def attempt() -> Result:
        result = topic.terminal.run("group", "reset", group.name, *options, "--json")
        # A fault can delay a member's fetch beyond the command's patience. The audit checks that the member moves.
        if "the offsets are written" in result.messages:
            result.code = 0
        return result

    result = settle(attempt) if may_be_refused else insist(attempt)
    if result.is_retry:
        group.progress.forget_commits()
    if result.code != 0:
        return result

    # kafka-go rebalances while its handler works.
    during = Period(began, time.monotonic() + (LATE_SECONDS if group.library == "kafka-go" else 0))
    moves = [row for row in result.rows if row["topic"] == topic.name and not row["dry_run"]]
    for row in moves:
        if row["to"] is None:
            group.progress.forget(row["partition"])
        else:
            group.progress.reset(row["partition"], before=row["from"], to=row["to"], during=during)

    # Running members can commit up to a forward reset's offsets before it is written. Any other reset moves the group for certain.
    known = [row for row in moves if row["from"] is not None and row["to"] is not None and not result.is_retry]
    is_stopped = not group.members[0].should_run
    certain = [row for row in known if row["to"] < row["from"] or (is_stopped and row["to"] > row["from"])]
    if moves:
        group.progress.undoable = {row["partition"]: row["from"] for row in certain}
    topic.ledger.forget_trimmed_positions()
    return result


def cancel(topic: Topic, random: Random) -> Iterator[None]:
    """A wrong reset waits for a busy member, and gets Ctrl-C and then `--undo`."""
    yield from reset(topic, random)
    topic.for_each(groups_that_can_hang(topic), lambda group: cancel_reset(topic, group))
    yield


def cancel_reset(topic: Topic, group: Group) -> None:
    def is_under_way() -> bool:
        return "is under way" in topic.terminal.execute("group", "explain", group.name).output

    timer = threading.Timer(UNDO_SECONDS, release, [group])
    try:
        hang(topic, group)
        before = committed_offsets(topic, group)
        # A reset that moves nothing does not count for an undo.
        if all(offset <= topic.ledger.log_starts.get(partition, 0) for partition, offset in before.items()):
            return
        command = ("group", "reset", group.name, "--topic", topic.name, "--to", "beginning", "--live", "--yes")
        mistake = topic.terminal.run(*command, interrupt_if=is_under_way)
        timer.start()
        began = time.monotonic()
        is_known = mistake.code in (0, *INTERRUPTED)
        result = topic.terminal.run("group", "reset", group.name, "--undo", "--live", "--yes", "--json") if is_known else mistake
    finally:
        timer.cancel()
        release(group)

    # A repeated command would change what the undo refers to, so an unknown outcome ends the check.
    group.progress.undoable.clear()
    if result.code != 0:
        assert result.is_temporary, f"{group.name} cannot undo its interrupted reset: {result}"
        topic.terminal.must("group", "resume", group.name, "--yes")
        group.progress.forget_commits()
        return

    # The reset may have been written, and the members may have read again.
    group.progress.skips.clear()
    moves = [row for row in result.rows if row.get("topic") == topic.name and row["to"] is not None]
    if any(row["to"] < before.get(row["partition"], 0) for row in moves):
        topic.transcript.find(f"{group.name} was at {before}, and the undo of an interrupted reset takes back an older one")
        for row in moves:
            group.progress.reset(row["partition"], before=row["from"], to=row["to"], during=Period(began, time.monotonic()))


def stall(topic: Topic, _random: Random) -> Iterator[None]:
    """A handler hangs at a record. The operator asks why, stops the service, and pastes the advice."""

    def unblock(group: Group) -> None:
        try:
            hang(topic, group)
            time.sleep(STALL_SECONDS)
            explanation = topic.terminal.may("group", "explain", group.name)
            topic.stop(group)
            time.sleep(3)  # More records arrive.
            paste_advice(topic, group, explanation)
        finally:
            release(group)
            topic.start(group)

    topic.for_each(groups_that_can_hang(topic), unblock)
    yield


def groups_that_can_hang(topic: Topic) -> list[Group]:
    """kafka-go rebalances while its handler works, and the manual lets a commit count that arrives after that."""
    return [group for group in topic.groups if group.is_consuming and group.library != "kafka-go" and not topic.ledger.is_deleted]


def hang(topic: Topic, group: Group) -> None:
    topic.transcript.note(f"the handlers of {group.name} hang")
    for member in group.members:
        member.should_hang = True
    wait_for(f"{group.name} to receive a record", lambda: any(member.is_hanging for member in group.members), PATIENCE_SECONDS)


def release(group: Group) -> None:
    for member in group.members:
        member.release()


def outage(topic: Topic, random: Random) -> Iterator[None]:
    """Services stop while records arrive. The operator asks about their groups, or deletes them."""
    groups = some_groups(topic, random)
    topic.for_each(groups, topic.stop)
    topic.burst()
    yield

    action = random.choice([follow_explanation, follow_explanation, delete_group, delete_group_as_kafka_tool])
    topic.for_each(groups, lambda group: action(topic, group))
    yield

    topic.for_each(groups, topic.start)
    yield


def delete_group(topic: Topic, group: Group) -> None:
    check_deletion(topic, group, topic.terminal.may("group", "delete", group.name, "--yes"))


def delete_group_as_kafka_tool(topic: Topic, group: Group) -> None:
    check_deletion(topic, group, settle(lambda: topic.terminal.kafka("delete_consumer_groups", group.name, group.name)))


def check_deletion(topic: Topic, group: Group, result: Result) -> None:
    """The deletion is refused while the session of a member lasts whose request to leave was lost."""
    if result.code == 0 or "UNKNOWN_GROUP" in result.messages or "NOT_FOUND" in result.messages:
        group.progress.delete()
        assert not lasting(lambda: committed_offsets(topic, group)), f"{group.name} keeps its offsets, although {result}"


def follow_explanation(topic: Topic, group: Group) -> None:
    if not topic.ledger.is_deleted:
        paste_advice(topic, group, topic.terminal.may("group", "explain", group.name))


def paste_advice(topic: Topic, group: Group, result: Result) -> None:
    """Advice works in the state that made Quire print it, and does no harm if it is run twice."""
    for advice in result.advice:
        match advice:
            case ["group", "resume", _]:
                group.progress.resume()
                topic.terminal.must(*advice)
                topic.terminal.must(*advice)
            case ["group", "reset", _, *options]:
                paste_reset(topic, group, options)
            case _:
                # Such advice announces no change, so the next audit reports any.
                pasted = topic.terminal.interrupt(15, *advice)
                assert pasted.code != 2, f"the advice {pasted}"


def paste_reset(topic: Topic, group: Group, options: list[str]) -> None:
    first = reset_group(topic, group, *options, may_be_refused=False)
    second = reset_group(topic, group, *options)
    values = dict(pairwise(options))
    if "--partition" not in values or "--dry-run" in options:
        return

    # The advice itself announces the skip. After an attempt with an unknown outcome, the command prints no move.
    if "--forward-only" in options and values["--topic"] == topic.name:
        group.progress.advance(int(values["--partition"]), int(values["--to"]))
    skips_more = any(row["from"] is not None and row["to"] > row["from"] for row in second.rows)
    assert not skips_more, f"the advice `{first.command}` skips another record when repeated"
