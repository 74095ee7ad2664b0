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
from .chores import brokers, deletions, disks, groups, topics
from .topic import Topic, in_parallel

KINDS_PER_SEED = 5
OPEN_CHORES_MAX = 3
FAILOVERS = ["planned", "forced"]


class Kind(NamedTuple):
    steps: Callable[[Topic, Random], Iterator[None]]
    # Open chores never share a claim. Each topic has its own claims, except for the brokers.
    claim: str
    # No other chore is open beside it.
    is_alone: bool = False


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
# These run alone, because a full disk refuses the writes of other chores, and erases their deleted topics.
FULL_KINDS = {
    "full-purge": Kind(disks.full("topic delete"), "brokers", is_alone=True),
    "full-trim": Kind(disks.full("topic trim"), "brokers", is_alone=True),
    "full-retention": Kind(disks.full("topic alter"), "brokers", is_alone=True),
    "full-enlarge": Kind(disks.full(disks.ENLARGE), "brokers", is_alone=True),
}
ALL_KINDS = KINDS | FULL_KINDS | {"slow": Kind(disks.slow, "brokers")}


@dataclass
class Chore:
    topic: Topic
    subject: str
    claim: str
    is_alone: bool
    steps: Iterator[None]

    def excludes(self, other: Chore) -> bool:
        return self.claim == other.claim or self.is_alone or other.is_alone

    def step(self) -> bool:
        """Returns false if the chore had no step left, or has failed."""
        with self.topic.transcript.catching():
            for _ in self.steps:
                return True
        return False


def draw_kinds(seed: int, has_disks: bool) -> list[str]:
    """Few kinds, so that rare pairs meet often."""
    random = Random(f"kinds {seed}")
    kinds = random.sample(list(KINDS), KINDS_PER_SEED)
    return [*random.sample(list(FULL_KINDS), len(FULL_KINDS)), "slow", *kinds] if has_disks else kinds


def draw_failovers(seed: int) -> list[str]:
    """Every second one is a failback."""
    random = Random(f"failovers {seed}")
    return random.sample(FAILOVERS * 2, 3)


def spread(chores: list[Chore], periods: int, random: Random) -> list[list[Chore]]:
    drawn = random.choices(range(periods), k=len(chores))
    return [[chore for chore, its_period in zip(chores, drawn) if its_period == period] for period in range(periods)]


def draw_chores(kinds: list[str], count: int, all_topics: list[Topic], random: Random) -> list[Chore]:
    chores = []
    for name in (kinds + random.choices(kinds, k=count))[:count]:
        kind = ALL_KINDS[name]
        (topic,) = random.choices(all_topics, [len(topic.groups) for topic in all_topics])
        subject = "brokers" if kind.claim == "brokers" else topic.name
        steps = kind.steps(topic, Random(random.random()))
        chores.append(Chore(topic, subject, f"{kind.claim} of {subject}", kind.is_alone, steps))
    return chores


def work(waiting: list[Chore], all_topics: list[Topic], random: Random) -> None:
    opened: list[Chore] = []
    while waiting or opened:
        for chore in list(waiting):
            if len(opened) < OPEN_CHORES_MAX and not any(chore.excludes(other) for other in opened):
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
