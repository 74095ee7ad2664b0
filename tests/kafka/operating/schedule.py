"""Draws chores from a seed, and interleaves their steps.

A chore is a generator that yields after each step. Its number of steps must not depend on the cluster's answers, and it has
a random generator of its own. A seed therefore repeats the order of the steps, although not their timing.
"""
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from random import Random
from typing import NamedTuple

from .audit import audit
from .chores import brokers, deletions, groups, topics
from .topic import Topic, in_parallel

KINDS_PER_SEED = 5
OPEN_CHORES_MAX = 3


class Kind(NamedTuple):
    steps: Callable[[Topic, Random], Iterator[None]]
    # Open chores never share a claim. Each topic has its own claims, except for the brokers.
    claim: str


KINDS = {
    "grow": Kind(topics.grow, "partitions"),
    "alter": Kind(topics.alter, "settings"),
    "protect": Kind(topics.protect, "protection"),
    "trim": Kind(topics.trim, "records"),
    "restore": Kind(topics.restore, "name"),
    "undelete": Kind(deletions.undelete, "name"),
    "undelete-as": Kind(deletions.undelete_as, "name"),
    "purge": Kind(deletions.purge, "name"),
    "pause": Kind(groups.pause, "pause"),
    "reset": Kind(groups.reset, "offsets"),
    "cancel": Kind(groups.cancel, "offsets"),
    "stall": Kind(groups.stall, "members"),
    "outage": Kind(groups.outage, "members"),
    "restart": Kind(brokers.restart, "brokers"),
    "drain": Kind(brokers.drain, "brokers"),
    "replace": Kind(brokers.replace, "brokers"),
}


@dataclass
class Chore:
    topic: Topic
    subject: str
    claim: str
    steps: Iterator[None]

    def step(self) -> bool:
        """Returns false if the chore had no step left, or has failed."""
        with self.topic.transcript.catching():
            for _ in self.steps:
                return True
        return False


def draw_kinds(seed: int) -> list[str]:
    """Few kinds, so that rare pairs meet often."""
    return Random(f"kinds {seed}").sample(list(KINDS), KINDS_PER_SEED)


def draw_chores(kinds: list[str], count: int, all_topics: list[Topic], random: Random) -> list[Chore]:
    chores = []
    for name in (kinds + random.choices(kinds, k=count))[:count]:
        kind = KINDS[name]
        (topic,) = random.choices(all_topics, [len(topic.groups) for topic in all_topics])
        subject = "brokers" if kind.claim == "brokers" else topic.name
        chores.append(Chore(topic, subject, f"{kind.claim} of {subject}", kind.steps(topic, Random(random.random()))))
    return chores


def work(waiting: list[Chore], all_topics: list[Topic], random: Random) -> None:
    opened: list[Chore] = []
    while waiting or opened:
        for chore in list(waiting):
            if len(opened) < OPEN_CHORES_MAX and all(chore.claim != other.claim for other in opened):
                waiting.remove(chore)
                opened.append(chore)

        # Steps on one topic never overlap, because the ledger could not know their order.
        first, second = random.choices(opened, k=2)
        chosen = [first] if first.subject == second.subject else [first, second]
        stepped = [chore for chore, has_stepped in zip(chosen, in_parallel(Chore.step, chosen)) if has_stepped]
        opened = [chore for chore in opened if chore not in chosen or chore in stepped]
        if not stepped:
            continue

        time.sleep(random.choice([0, 0, 1, 3]))
        affected = [topic for topic in all_topics if any(chore.subject in ("brokers", topic.name) for chore in stepped)]
        with first.topic.transcript.catching():
            in_parallel(audit, affected)
