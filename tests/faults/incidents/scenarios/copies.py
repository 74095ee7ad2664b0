"""Older copies of data directories, and topics that were created again."""
import re
import shutil
import subprocess
from pathlib import Path
from typing import Any

from harness.processes import run, wait_for
from moving.side import library

from ..operator import Operator
from ..scenario import provokes
from ..site import Site


def replace(folder: Path, copy: Path) -> None:
    shutil.rmtree(folder)
    copy.rename(folder)


def open_transaction(site: Site, id: str) -> Any:
    producer = library().Producer({"bootstrap.servers": site.address, "transactional.id": id, "log_level": 0})
    producer.init_transactions(60)
    producer.begin_transaction()
    producer.produce("accounts", id)
    assert producer.flush(60) == 0
    return producer


@provokes("transactions-copied", "transaction-hanging")
def coordinator_older_than_partition(site: Site, operator: Operator) -> None:
    """A backup of a running broker has copied the coordinator's log before a transaction began."""
    site.found_standalone()
    site.create("accounts")
    open_transaction(site, "first").commit_transaction(60)
    state, copy = site.topic_folder(1, "__transaction_state"), site.disk(1) / "copy"
    site.halt(1)
    run("cp", "-a", state, copy)

    site.boot(1)
    open_transaction(site, "second")
    site.halt(1)
    replace(state, copy)
    run("cp", "-a", site.data(1), copy)
    replace(site.data(1), copy)

    site.boot(1)
    operator.pastes(operator.sees("transactions-copied"), "quire transaction list")
    operator.pastes(operator.sees("transaction-hanging"), "quire transaction abort")
    site("produce", "accounts", "later")
    assert site("consume", "accounts", "--no-follow").split() == ["first", "later"]


@provokes("records-dropped", minutes=2)
def leader_from_older_copy(site: Site, operator: Operator) -> None:
    site.found_cluster()
    site("topic", "create", "pair", "--partitions", 1, "--replicas", 2)
    site("produce", "pair", "copied")
    leader, follower = site.replica_hosts("pair")
    copy = site.disk(leader) / "copy"
    # Files vanish during the copy, so `cp` may fail.
    subprocess.run(["cp", "-a", site.data(leader), copy], stderr=subprocess.DEVNULL)
    site("produce", "pair", "lost")

    site.crash(follower)
    wait_for("a leader that is alone", lambda: len(site.partitions("pair")[0]["in_sync_replicas"]) == 1)
    site.crash(leader)
    # An active controller would recognize the copy, which would then wait for both other brokers.
    wait_for("no controller", lambda: operator.status()["controller"] is None)
    replace(site.data(leader), copy)
    site.boot(leader)
    wait_for("a new record", lambda: site.succeeds("produce", "pair", "new"))

    site.boot(follower)
    operator.sees("records-dropped")


@provokes("group-lost-records")
def trim_passes_a_group(site: Site, operator: Operator) -> None:
    site.found_standalone()
    site.create("orders")
    site("produce", "orders", input="order\n" * 5)
    site("consume", "orders", "--group", "billing", "-n", 1)
    site("topic", "trim", "orders", "--before", 3, "--yes")
    with library().Consumer({"bootstrap.servers": site.address, "group.id": "billing", "log_level": 0}) as consumer:
        consumer.subscribe(["orders"])
        assert consumer.poll(60).offset() == 3

    operator.pastes(operator.sees("group-lost-records"), "quire group dismiss")


@provokes("records-skipped")
def consumer_outlives_its_topic(site: Site, operator: Operator) -> None:
    kafka = library()
    site.found_standalone()
    site.create("orders")
    site("produce", "orders", input="old\n" * 5)
    with kafka.Consumer({"bootstrap.servers": site.address, "group.id": "billing", "log_level": 0}) as consumer:
        position = [kafka.TopicPartition("orders", 0, 5)]
        consumer.commit(offsets=position, asynchronous=False)
        site("topic", "delete", "orders", "--yes")
        site.create("orders")
        site("produce", "orders", input="new\n" * 8)
        consumer.commit(offsets=position, asynchronous=False)

    advised = re.search(r"reset the group to offset (\d+) in partition 0", operator.sees("records-skipped"))
    assert advised
    site("group", "reset", "billing", "--topic", "orders", "--to", advised[1])
    assert site("consume", "orders", "--group", "billing", "--no-follow").split() == ["new"] * 8
