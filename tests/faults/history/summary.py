"""Prints how much a run did, and how long each kind of fault stopped each kind of client."""
import re
from collections import Counter, defaultdict
from itertools import pairwise

from .checks import stale_gets
from .events import History


def print_summary(history: History) -> None:
    print("events:", {op: len(events) for op, events in history.of.items()})
    print("transactions:", dict(Counter(history.reported.values())))
    print("faults:", dict(Counter(fault["kind"] for fault in history.of["fault"])))
    print("errors:", dict(Counter(event["error"][:110] for event in history.of["error"] + history.of["nack"])))
    ages = [age for age, _ in stale_gets(history)]
    print(f"outdated gets: {len(ages)}, by at most {max(ages, default=0):.2f} s")

    print("longest silence / longest wait after healing (s):")
    for fault, clients in sorted(outages(history).items()):
        print(f"  {fault:13}", *(f"{kind} {silence:.1f}/{wait:.1f} " for kind, (silence, wait) in sorted(clients.items())))


def outages(history: History) -> dict[str, dict[str, tuple[float, float]]]:
    table: dict[str, dict[str, tuple[float, float]]] = defaultdict(dict)
    for (kind, _), times in successes(history).items():
        for fault, healed in zip(history.of["fault"], history.of["healed"]):
            resumed = next((time for time in times if time > healed["time"]), None)
            if resumed is None:
                continue

            marks = [fault["time"], *(time for time in times if fault["time"] < time <= resumed)]
            silence = max(later - earlier for earlier, later in pairwise(marks))
            silence_max, wait_max = table[fault["kind"]].get(kind, (0, 0))
            table[fault["kind"]][kind] = max(silence_max, silence), max(wait_max, resumed - healed["time"])
    return table


def successes(history: History) -> dict[tuple[str, str], list[float]]:
    """The times of successful calls, by the client's kind and name."""
    times = defaultdict(list)
    for ack in history.of["ack"]:
        send = history.sent[ack["id"]]
        if send["topic"] == "input":
            times["produce", f"{ack['by']} {send['partition']}"].append(ack["time"])
    for ended in history.of["ended"]:
        if ended["outcome"] == "committed":
            name = re.split("[.-]", ended["by"])[0]
            times[name.rstrip("0123456789"), name].append(ended["time"])
    times["group", "all"] = [commit["time"] for commit in history.of["committed"]]
    times["conditional", "all"] = [ack["time"] for ack in history.of["cas-ok"]]
    return times
