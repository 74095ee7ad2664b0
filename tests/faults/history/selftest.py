"""Shows that the clients record all that the checker needs: spoils a real history in one way at a time."""
import re
from collections import Counter
from collections.abc import Iterator

import checker
from operations import place, topic_id

from .model import PLAIN_GROUP, PROCESSES, REPLICAS

FAR_OFFSET = 10**9
INPUT = place("input", 0)


def missed_violations(history: str) -> Iterator[str]:
    for number, (kind, spoiled) in enumerate(Spoiler(history).ways(), 1):
        if kind not in checker.violations(spoiled):
            yield f"{kind} (way {number})"


class Spoiler:
    def __init__(self, history: str) -> None:
        self.history = history

    def ways(self) -> Iterator[tuple[str, str]]:
        """Each property, with a history that violates it."""
        read = self.find(rf"^.* {PROCESSES['reader']} ok poll live {INPUT} \d+=(\S+)\n")
        inputs = self.final("input", 2)
        yield "missed records", self.edit(inputs, r" \d+=\S+", "")
        yield "missed records", self.edit(self.final("expiring", 3), r" \d+=\S+$", "")
        yield "duplicates", self.edit(inputs, "$", f" {FAR_OFFSET}={read[1]}")
        yield "non-monotonic sends", self.swap()
        yield "inconsistent offsets", self.edit(read, r"=\S+", f"={inputs[0].rpartition('=')[2]}")
        yield "phantoms", self.edit(read, r"=\S+", "=999:0")
        yield "lost writes", self.erase(read[1])
        yield "missed records", self.history.replace(read[0], "")
        yield "non-monotonic polls", self.history.replace(read[0], read[0] * 2)
        yield "compacted values", self.revive()
        yield from self.ways_of_transactions()
        yield from self.ways_of_groups()
        yield from self.ways_of_conditions()

    def ways_of_transactions(self) -> Iterator[tuple[str, str]]:
        outcomes = dict(re.findall(r" end (\S+) (\w+)$", self.history, re.MULTILINE))
        sends = re.findall(rf"invoke send {topic_id('outcomes')}-\d (\S+) .*\bin (\S+)", self.history)
        sizes = Counter(txn for _, txn in sends)
        aborted = next(id for id, txn in sends if outcomes.get(txn) == "aborted")
        partition = self.find(rf"invoke send (\S+) {aborted} ")[1]
        # The read comes last, because a value that is read before its send is a phantom.
        yield "aborted reads", f"{self.history}0 0 999 ok poll live {partition} {FAR_OFFSET}={aborted}\n"
        yield "torn transactions", self.erase(next(id for id, txn in sends if outcomes.get(txn) == "committed" and sizes[txn] > 1))

    def ways_of_groups(self) -> Iterator[tuple[str, str]]:
        one, other, *_ = re.findall(r"=(\S+)", self.final("output-consumer", 1)[0])
        source = self.find(rf"invoke send \S+ {other} .*copies (\S+)")[1]
        yield "inexact copies", self.edit(self.find(rf"^.* invoke send \S+ {one} .*"), r"copies \S+", f"copies {source}")
        yield "inexact copies", self.erase(one)

        group = PROCESSES[PLAIN_GROUP]
        yield "missed records", re.sub(rf"^.* delivered {INPUT} {group} .*\n", "", self.history, flags=re.MULTILINE)
        first = self.find(f"delivered {INPUT} {group} .*")[0]
        yield "forgotten commits", f"{self.history}0 0 999 info assigned {INPUT} {group}\n0 0 999 ok {first}\n"

    def ways_of_conditions(self) -> Iterator[tuple[str, str]]:
        append = self.find(rf"^.* ok send {topic_id('indexed')}-\d (\S+) at .*")
        invocation = self.find(rf"^.* invoke send \S+ {append[1]} .*")
        yield "broken conditions", self.edit(invocation, r"expects \S+", f"expects {FAR_OFFSET}")
        yield "lost writes", self.erase(append[1])
        yield "aborted reads", self.edit(append, "ok send .*", f"fail conflict {append[1]} {FAR_OFFSET}")
        *_, last_get = re.finditer(r"^.* ok got .*", self.history, re.MULTILINE)
        yield "stale gets", self.edit(last_get, r"\S+$", "none")

    def find(self, pattern: str) -> re.Match[str]:
        found = re.search(pattern, self.history, re.MULTILINE)
        assert found, f"the history is too short to have {pattern}"
        return found

    def final(self, topic: str, host: int) -> re.Match[str]:
        return self.find(rf"^\d+ \d+ {PROCESSES[REPLICAS[host]]} ok poll final {place(topic, 0)}.*")

    def edit(self, line: re.Match[str], pattern: str, replacement: str) -> str:
        return self.history[: line.start()] + re.sub(pattern, replacement, line[0], count=1) + self.history[line.end() :]

    def erase(self, id: str) -> str:
        """Removes a record from every replica."""
        return re.sub(" poll final .*", lambda line: re.sub(rf" \d+={id}\b", "", line[0]), self.history)

    def swap(self) -> str:
        """Exchanges two invocations of one producer."""
        one, other, *_ = re.findall(f" {PROCESSES['idem1']} invoke send {INPUT} .*", self.history)
        return re.sub(f"{one}|{other}", lambda send: other if send[0] == one else one, self.history)

    def revive(self) -> str:
        """One replica loses the tombstones, and keeps the values that they delete."""
        tombstones = set(re.findall(r"invoke send \S+ (\S+) .* tombstone", self.history))
        reads = re.findall(rf" {PROCESSES['reader']} ok poll live {place('compacted', 0)} (\d+)=(\S+)", self.history)
        values = "".join(f" {offset}={id}" for offset, id in reads if id not in tombstones)
        return self.edit(self.final("compacted", 1), r" \d+=.*", values)
