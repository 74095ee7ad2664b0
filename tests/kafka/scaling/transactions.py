"""Many transactional ids, and a transaction with many partitions."""
from harness.processes import wait_for

from .meter import CONSTANT, LINEAR, NUMBER, Meter
from .requests import Topics, create_topics, init_transactions
from .wire import Request

# A user may have 16 MiB on each of 16 partitions, and an id counts as about 530 bytes.
IDS = 480_000
# The list is measured before all ids exist, because the harness must decode it.
LISTED_IDS = 160_000


def many_ids(meter: Meter) -> None:
    count, listed = meter.scaled(IDS), meter.scaled(LISTED_IDS)
    meter.call(create_topics(["orders"]))
    producers = [start_producer(meter, f"producer-{number}") for number in range(15)]
    with meter.measuring(f"**{listed:,} transactional ids**: create them", LINEAR):
        meter.fill(init_transactions(f"id-{NUMBER}"), listed)
    assert len(meter.measure("list all", LINEAR, [Request("ListTransactions", 0)] * 3)["TransactionStates"]) > listed
    with meter.measuring(f"**{count:,} transactional ids**: create the rest", LINEAR):
        meter.fill(init_transactions(f"more-{NUMBER}"), count - listed)
    meter.measure("create one", CONSTANT, (init_transactions(f"extra-{number}") for number in range(15)))
    meter.measure("begin a transaction", CONSTANT, (add_partitions(producer, {"orders": 1}) for producer in producers))
    meter.measure("list the open ones", LINEAR, [Request("ListTransactions", 0, StateFilters=["Ongoing"])] * 3)
    meter.measure("commit one", CONSTANT, (Request("EndTxn", 3, Committed=True, **producer) for producer in producers))


def many_participants(meter: Meter, topics: Topics) -> None:
    producer = start_producer(meter, "producer")
    meter.measure("add all to a transaction", LINEAR, [add_partitions(producer, topics)])
    describe = Request("DescribeTransactions", 0, TransactionalIds=["producer"])
    with meter.measuring("commit it", LINEAR):
        meter.call(Request("EndTxn", 3, Committed=True, **producer))
        wait_for("the markers", lambda: meter.call(describe)["TransactionStates"][0]["TransactionState"] == "CompleteCommit")


def start_producer(meter: Meter, name: str) -> dict[str, object]:
    response = wait_for("the transaction coordinator", lambda: meter.call(init_transactions(name)))
    return dict(TransactionalId=name, ProducerId=response["ProducerId"], ProducerEpoch=response["ProducerEpoch"])


def add_partitions(producer: dict[str, object], topics: Topics) -> Request:
    fields = producer | dict(Topics=[dict(Name=name, Partitions=range(count)) for name, count in topics.items()])
    return Request("AddPartitionsToTxn", 3, **{f"V3AndBelow{name}": value for name, value in fields.items()})
