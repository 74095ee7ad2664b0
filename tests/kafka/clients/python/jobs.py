"""The driver's side of the protocol in card/driver.py, for the drivers in Python."""
import itertools
import json
import os
import queue
import sys
import threading
import traceback
from typing import Any

_printing = threading.Lock()


class Job:
    """The arguments are attributes."""

    def __init__(self, arguments):
        self.arguments = {"access": {}, "committed": False, "unconfigured": False, "changed": {}} | arguments
        self.input, self.ended = queue.Queue(), threading.Event()

    def __getattr__(self, name: str) -> Any:
        return self.arguments[name]

    def records(self, step=None):
        """Yields each record with its number. The steps of transactions go to the function `step`, with their offset."""
        numbers = itertools.count()
        for given in iter(self.input.get, None):
            if "step" in given:
                step(given["step"], given.get("offset"))
                self.emit("stepped", None)
            else:
                yield next(numbers), decoded(given)

    def transactional_id(self) -> str | None:
        return str(self.topic) if self.do == "transact" else None

    def isolation_level(self) -> str:
        return "read_committed" if self.committed else "read_uncommitted"

    def emit(self, event, data):
        with _printing:
            print(json.dumps({"id": self.id, "event": event, "data": data}, default=bytes.hex), flush=True)

    def emit_record(self, partition, offset, timestamp, key, value, headers):
        place = {"partition": partition, "offset": offset, "timestamp": timestamp}
        self.emit("record", place | {"key": key, "value": value, "headers": headers or []})

    def emit_partitions(self, event, partitions):
        self.emit(event, [one.partition for one in partitions])

    def run(self, perform):
        try:
            self.emit("done", perform(self))
        except BaseException as error:
            traceback.print_exc()
            self.emit("failed", repr(error))


def decoded(record):
    """In the order in which the libraries take them: value, key, partition, timestamp, headers."""
    value, key = (None if record[name] is None else bytes.fromhex(record[name]) for name in ("value", "key"))
    headers = [(name, bytes.fromhex(data)) for name, data in record["headers"]]
    return value, key, record["partition"], record["timestamp"], headers


def serve(perform, at_end=lambda: None):
    jobs = {}
    for message in map(json.loads, sys.stdin):
        if "do" in message:
            job = jobs[message["id"]] = Job(message)
            threading.Thread(target=job.run, args=[perform]).start()
        elif "record" in message:
            jobs[message["id"]].input.put(message["record"])
        else:
            job = jobs.pop(message["id"])
            job.input.put(None)
            job.ended.set()
    at_end()
    os._exit(0)  # jobs of failed checks may hang
