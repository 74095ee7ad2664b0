"""Prints how much a run did, and how long each kind of fault stopped each kind of client."""
import re
from collections import Counter, defaultdict
from itertools import pairwise

from operations import Operation, topic_id

from .events import notes
from .model import PROCESSES


def print_summary(history: list[Operation]) -> None:
    print("operations:", dict(Counter(f"{one.kind} {one.action.partition(' ')[0]}" for one in history)))
    print("faults:", dict(Counter(fault.action for fault in notes(history, "fault"))))
    print("errors:", dict(Counter(error.action[:110] for error in notes(history, "error"))))

    print("longest silence / longest wait after healing (s):")
    for fault, clients in sorted(outages(history).items()):
        print(f"  {fault:13}", *(f"{kind} {silence:.1f}/{wait:.1f} " for kind, (silence, wait) in sorted(clients.items())))


def outages(history: list[Operation]) -> dict[str, dict[str, tuple[float, float]]]:
    table: dict[str, dict[str, tuple[float, float]]] = defaultdict(dict)
    faults = list(zip(notes(history, "fault"), notes(history, "healed")))
    for (kind, _), times in successes(history).items():
        for fault, healed in faults:
            resumed = next((time for time in times if time > seconds(healed)), None)
            if resumed is None:
                continue

            marks = [seconds(fault), *(time for time in times if seconds(fault) < time <= resumed)]
            silence = max(later - earlier for earlier, later in pairwise(marks))
            silence_max, wait_max = table[fault.action].get(kind, (0, 0))
            table[fault.action][kind] = max(silence_max, silence), max(wait_max, resumed - seconds(healed))
    return table


def successes(history: list[Operation]) -> dict[tuple[str, str], list[float]]:
    """The times of successful calls, by the client's kind and name."""
    names = list(PROCESSES)
    times = defaultdict(list)
    for success in (one for one in history if one.kind == "ok"):
        name = names[success.process]
        verb, subject, _ = success.action.split(" ", 2)
        if verb == "send" and subject.startswith(topic_id("input")):
            times["produce", f"{name} {subject}"].append(seconds(success))
        elif verb == "send" and subject.startswith(topic_id("indexed")):
            times["conditional", "all"].append(seconds(success))
        elif verb == "end":
            name = re.split("[.-]", name)[0]
            times[name.rstrip("0123456789"), name].append(seconds(success))
        elif verb == "committed":
            times["group", "all"].append(seconds(success))
    return times


def seconds(operation: Operation) -> float:
    return operation.microseconds / 1e6
