"""The driver for kcat: it turns jobs into command lines."""
import itertools
import json
import re
import sys
import threading
import time
from subprocess import PIPE, Popen

from jobs import Job, serve

KEY_END, RECORD_END = b"<key ends>", b"<record ends>"
FORMAT = "%p %o %T %K %S %h\n%k%s"
children: list[Popen[bytes]] = []


def kcat(job, settings, *words):
    settings = settings | {"client.id": job.topic, "reconnect.backoff.max.ms": 500}
    options = [word for name, value in settings.items() if value is not None for word in ("-X", f"{name}={value}")]
    # -E: a lost connection is no reason to exit.
    pasted = f'exec kcat {job.access or ""} "$@"'
    child = Popen(["bash", "-c", pasted, "kcat", "-E", "-b", job.brokers, *options, *words], stdin=PIPE, stdout=PIPE, stderr=PIPE)
    children.append(child)
    return child


def options_for(record):
    value, key, partition, _, headers = record
    options = [word for name, data in headers for word in ("-H", name.encode() + b"=" + data)]
    options += ["-p", str(partition)] if partition is not None else []
    options += ["-K", KEY_END] if key is not None else []
    return options + (["-Z"] if value is None else [])


def produce(job):
    """kcat buffers its input, and takes headers and partition as options: each run of similar records is one process."""
    records = job.records()
    for first in records:
        time.sleep(0.02)
        waiting = [first, *itertools.islice(records, job.input.qsize())]
        # Alternating partitions would take a process for each record. The sort keeps each partition's order.
        if all(record[2] is not None for _, record in waiting):
            waiting.sort(key=lambda item: item[1][2])
        # Delivery reports do not name their record, and are in order only inside one partition.
        runs = itertools.groupby(waiting, lambda item: (options_for(item[1]), item[1][2] is None and item[1][1]))
        for (options, _), run in runs:
            send(job, options, dict(run))


def send(job, options, records):
    given = {"acks": job.acks, "compression.type": job.codec, "enable.idempotence": job.idempotent}
    child = kcat(job, given | {"partitioner": "murmur2_random"}, "-P", "-vv", "-t", job.topic, "-D", RECORD_END, *options)
    lines = ((b"" if key is None else key + KEY_END) + (value or b"") + RECORD_END for value, key, *_ in records.values())
    _, messages = child.communicate(b"".join(lines))
    places = re.findall(rb"delivered to partition (\d+) \(offset (-?\d+)\)", messages)
    assert child.returncode == 0 and len(places) == len(records), messages
    for number, place in zip(records, places):
        job.emit("acknowledged", [number, *map(int, place)])


def read_records(job, child):
    for line in child.stdout:
        *numbers, listed = line[:-1].split(b" ", 5)
        partition, offset, timestamp, *lengths = map(int, numbers)
        key, value = (None if length < 0 else child.stdout.read(length) for length in lengths)
        headers = [(name.decode(), data) for name, data in re.findall(rb"([^,=]+)=([^,]*)", listed)]
        job.emit_record(partition, offset, timestamp, key, value, headers)


def read_rebalances(job, child):
    for line in map(bytes.decode, child.stderr):
        sys.stderr.write(line)
        if " rebalanced" in line:
            job.emit("revoked" if "revoke" in line else "assigned", [int(n) for n in re.findall(r"\[(\d+)\]", line)])


def read(job, settings, *words):
    child = kcat(job, settings, "-u", "-f", FORMAT, *words)
    for reader in (read_records, read_rebalances):
        threading.Thread(target=reader, args=[job, child]).start()
    while not job.ended.wait(0.5):
        assert child.poll() is None, f"kcat ended with {child.returncode}"
    child.terminate()
    assert child.wait() == 0, f"kcat ended with {child.returncode}"


def consume(job):
    read(job, {}, "-C", "-t", job.topic, "-o", "beginning")


def join(job):
    given = {
        "auto.offset.reset": "earliest",
        "heartbeat.interval.ms": 300,
        "partition.assignment.strategy": "cooperative-sticky" if job.cooperative else "range",
        "group.instance.id": job.instance,
        "topic.metadata.refresh.interval.ms": job.pattern and 1000,
    }
    read(job, given, "-G", job.topic, job.pattern or job.topic)


def topics(job: Job) -> list[str]:
    output, messages = kcat(job, {}, "-L", "-J", "-m", "60").communicate()
    assert output, messages
    return [one["topic"] for one in json.loads(output)["topics"]]


def offset_at(job):
    output, messages = kcat(job, {}, "-Q", "-m", "60", "-t", f"{job.topic}:0:{job.time}").communicate()
    assert b"offset " in output, messages
    return int(output.split(b"offset ")[1])


def kill_children() -> None:
    for child in children:
        child.kill()


serve(lambda job: globals()[job.do](job), at_end=kill_children)
