"""Producing, fetching and offsets."""
from typing import Any

from harness.processes import wait_for

from ..batches import TIME, batch
from ..dialogue import Dialogue


class Log:
    """Requests for one topic, by name and by id."""

    def __init__(self, talk, name, id):
        self.talk, self.name, self.id = talk, name, id

    def request(self, records, partition=0, acks=-1):
        topic = dict(Name=self.name, TopicId=self.id, PartitionData=[dict(Index=partition, Records=records)])
        return dict(Acks=acks, TimeoutMs=30_000, TopicData=[topic])

    def produce(self, step, records, **options):
        self.talk.ask("Produce", step, **self.request(records, **options))

    def fetch(self, step, partitions=(0,), whole={}, **fields):
        wanted = [dict(Partition=one, PartitionMaxBytes=1 << 20) | fields for one in partitions]
        self.talk.ask("Fetch", step, Topics=[dict(Topic=self.name, TopicId=self.id, Partitions=wanted)], **whole)

    def offset(self, step, time, **fields):
        topic = dict(Name=self.name, Partitions=[dict(Timestamp=time, **fields)])
        self.talk.ask("ListOffsets", step, ReplicaId=-1, TimeoutMs=30_000, Topics=[topic])

    def epoch(self, step, **fields):
        self.talk.ask("OffsetForLeaderEpoch", step, ReplicaId=-1, Topics=[dict(Topic=self.name, Partitions=[fields])])


def new_log(talk, settings={}):
    return Log(talk, talk.name, talk.create(talk.name, 2, {"retention.ms": "-1"} | settings))


def unknown_log(talk):
    return Log(talk, "unknown", b"an unknown topic")


def filled_log(talk):
    log = new_log(talk)
    for times in ([0, 10, 20], [30, 90, 40], [50]):
        log.produce(None, batch(times))
    return log


def produce(talk):
    log = new_log(talk, {"max.message.bytes": "2000"})
    log.produce("acks all", batch([0, 1]))
    log.produce("acks 1", batch(), acks=1)
    talk.connection.send("Produce", talk.versions["Produce"], log.request(batch(), acks=0))
    log.produce("after acks 0", batch())
    log.produce("acks 2", batch(), acks=2)
    log.produce("wrong checksum", batch()[:-2] + b"?\0")
    log.produce("too large", batch(value=bytes(2000)))
    log.produce("two batches", batch() * 2)
    log.produce("no batch", b"")
    log.produce("unknown partition", batch(), partition=2)
    unknown_log(talk).produce("unknown topic", batch())
    log.fetch("after refusals")


def append_time(talk):
    new_log(talk, {"message.timestamp.type": "LogAppendTime"}).produce("append time", batch())


def idempotence(talk):
    log = new_log(talk)
    wait_for("producer ids", lambda: not talk.ask("InitProducerId", None, TransactionalId=None)["ErrorCode"])
    first = talk.ask("InitProducerId", "new", TransactionalId=None)["ProducerId"]
    second = talk.ask("InitProducerId", "again", TransactionalId=None, ProducerId=first, ProducerEpoch=0)["ProducerId"]
    for step, producer, epoch, sequence in [
        ("first sequence", first, 0, 0),
        ("next sequence", first, 0, 2),
        ("repeated batch", first, 0, 0),
        ("gap in sequences", first, 0, 6),
        ("new epoch with a gap", first, 1, 4),
        ("new epoch", first, 1, 0),
        ("old epoch", first, 0, 4),
        ("unknown producer", second, 0, 2**31 - 2),
        *((f"wrapped sequence {sequence}", second, 0, sequence) for sequence in range(0, 12, 2)),
        ("fifth last batch", second, 0, 2),
        ("sixth last batch", second, 0, 0),
    ]:
        log.produce(step, batch([0, 1], producer=producer, epoch=epoch, sequence=sequence))
    log.offset("after retries", -1)


def fetch(talk):
    log = filled_log(talk)
    log.fetch("everything", partitions=(0, 1))
    log.fetch("inside a batch", FetchOffset=4)
    log.fetch("at the end", FetchOffset=7, whole=dict(MinBytes=1, MaxWaitMs=10))
    log.fetch("beyond the end", FetchOffset=8)
    log.fetch("negative offset", FetchOffset=-1)
    log.fetch("small partition limit", PartitionMaxBytes=1)
    log.fetch("small total limit", whole=dict(MaxBytes=1))
    log.fetch("read committed", whole=dict(IsolationLevel=1))
    log.fetch("current epoch", CurrentLeaderEpoch=talk.first_epoch)
    log.fetch("future epoch", CurrentLeaderEpoch=5)
    log.fetch("new session", whole=dict(SessionEpoch=0))
    log.fetch("unknown session", whole=dict(SessionId=7, SessionEpoch=1))
    log.fetch("unknown partition", partitions=(2,))
    unknown_log(talk).fetch("unknown topic")


def sessions(talk: Dialogue) -> None:
    log, session = new_log(talk), 0

    def fetch(step: str, epoch: int, offsets: dict[int, int] = {}, forget: list[int] = [], aside: bool = False) -> None:
        nonlocal session
        topic = dict(Topic=log.name, TopicId=log.id)
        wanted = [dict(Partition=index, FetchOffset=offset, PartitionMaxBytes=1 << 20) for index, offset in offsets.items()]
        body: dict[str, Any] = dict(SessionId=session, SessionEpoch=epoch)
        body["Topics"] = [topic | dict(Partitions=wanted)] if wanted else []
        body["ForgottenTopicsData"] = [topic | dict(Partitions=forget)] if forget else []
        answer = (talk.probe if aside else talk.ask)("Fetch", step, **body)
        session = answer["SessionId"] if epoch == 0 else session

    if talk.versions["Fetch"] < 7:
        log.fetch("before sessions")
        return
    fetch("session starts", 0, {0: 0, 1: 0})
    fetch("session without news", 1)
    log.produce(None, batch())
    fetch("session with records", 2)
    fetch("session repeats records", 3)
    fetch("session moves on", 4, {0: 1})
    fetch("session with an old epoch", 4)
    fetch("session forgets a partition", 5, forget=[0])
    log.produce(None, batch())
    fetch("session ignores that partition", 6)
    fetch("session adds it again", 7, {0: 2})
    fetch("session adds an unknown partition", 8, {2: 0})
    fetch("session repeats the error", 9)
    fetch("session forgets everything", 10, forget=[0, 1, 2])
    fetch("session has ended", 11)
    fetch("session starts again", 0, {1: 0})
    fetch("session closes", -1)
    fetch("session is closed", 1)
    fetch("third session", 0, {1: 0})
    if talk.versions["Fetch"] >= 13:
        talk.record("Fetch", "session without topic ids", talk.connection.call("Fetch", 12, SessionId=session, SessionEpoch=1))
    fetch("session on another connection", 1, aside=True)


def offsets(talk):
    log = filled_log(talk)
    times = {"before all": TIME - 1, "exact time": TIME + 10, "out of order": TIME + 35, "after all": TIME + 91}
    special = [("latest", -1, 0), ("earliest", -2, 0), ("max time", -3, 7), ("local start", -4, 8), ("tiered end", -5, 9)]
    times |= {step: time for step, time, since in special if talk.versions["ListOffsets"] >= since}
    for step, time in times.items():
        log.offset(step, time)
        log.offset(f"{step} of an empty log", time, PartitionIndex=1)
    log.offset("future epoch", -1, CurrentLeaderEpoch=5)
    log.offset("unknown partition", -1, PartitionIndex=2)
    unknown_log(talk).offset("unknown topic", -1)


def epochs(talk):
    log = filled_log(talk)
    log.epoch("current epoch", LeaderEpoch=talk.first_epoch)
    log.epoch("empty log", LeaderEpoch=talk.first_epoch, Partition=1)
    log.epoch("unknown epoch", LeaderEpoch=5)
    log.epoch("no epoch", LeaderEpoch=-1)
    log.epoch("future epoch", CurrentLeaderEpoch=5)
    unknown_log(talk).epoch("unknown topic")


def delete_records(talk: Dialogue) -> None:
    def delete(step: str, *offsets: int, topic: str = talk.name, partition: int = 0, timeout_ms: int = 30_000) -> None:
        partitions = [dict(PartitionIndex=partition, Offset=offset) for offset in offsets]
        talk.ask("DeleteRecords", step, Topics=[dict(Name=topic, Partitions=partitions)], TimeoutMs=timeout_ms)

    log = filled_log(talk)
    delete("beyond the end", 8)
    delete("negative offset", -2)
    delete("no partitions")
    delete("one partition twice", 6, 3)
    delete("before the start", 1)
    log.fetch("deleted records", FetchOffset=0)
    log.offset("earliest after deletion", -2)
    delete("inside a batch", 4)
    delete("negative timeout", 6, timeout_ms=-1)
    delete("everything", -1)
    delete("empty log", -1, partition=1)
    delete("unknown partition", 0, partition=2)
    delete("unknown topic", 0, topic="unknown")
    for policy in ("compact", "compact,delete"):
        name = f"{talk.name}-{policy.replace(',', '-')}"
        talk.create(name, settings={"cleanup.policy": policy})
        delete(policy.replace(",", " and "), 0, topic=name)


def log_dirs(talk):
    talk.ask("DescribeLogDirs", "one partition", Topics=[dict(Topic=filled_log(talk).name, Partitions=[0, 5])])
    talk.ask("DescribeLogDirs", "unknown topic", Topics=[dict(Topic="unknown", Partitions=[0])])


SCRIPTS = [produce, append_time, idempotence, fetch, sessions, offsets, epochs, delete_records, log_dirs]
