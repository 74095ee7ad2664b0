"""kafka-acls and `quire acl` see and remove each other's entries, and Apache's other tools get what the entries allow."""
import re

from harness.installs import java
from harness.processes import assert_equal, run, wait_for
from harness.quire import Cluster, Quire
from harness.records import numbered

PACKAGE = "org.apache.kafka.tools"
ENTRY = r"principal=User:{}, host=\*, operation=(\w+), permissionType=(\w+)"


def tool() -> list[object]:
    return [*java(f"{PACKAGE}.AclCommand")]


def manage(quire: Quire, command: list[object]) -> None:
    def acls(*words: object) -> str:
        return run(*command, "--bootstrap-server", quire.address, *words)

    def native() -> list[tuple[str, ...]]:
        own = [one for one in quire.json("acl", "list") if one["principal"] == "billing"]
        return sorted((one["operation"], one.get("name") or one["topic_prefix"] or one["group_prefix"]) for one in own)

    def expect(*entries: tuple[str, str]) -> None:
        wait_for(f"the entries {entries}", lambda: native() == sorted(entries))

    acls("--add", "--allow-principal", "User:billing", "--producer", "--topic", "orders", "--transactional-id", "app")
    produced = [("write", "orders"), ("describe", "orders"), ("create", "orders"), ("write", "app"), ("describe", "app")]
    expect(*produced)
    quire("acl", "remove", "billing", "produce", "--topic", "orders")
    quire("acl", "remove", "billing", "write", "--resource", "transactional-id:app")
    quire("acl", "add", "billing", "consume", "--prefix", "ord")
    quire("acl", "add", "billing", "consume", "--topic", "orders", "--deny")
    listed = acls("--list", "--topic", "orders", "--resource-pattern-type", "match")
    expected = [("CREATE", "ALLOW"), ("DESCRIBE", "ALLOW"), ("READ", "ALLOW"), ("READ", "DENY")]
    assert_equal(sorted(re.findall(ENTRY.format("billing"), listed)), expected)
    acls("--remove", "--force", "--topic", "ord", "--resource-pattern-type", "prefixed")
    acls("--remove", "--force", "--deny-principal", "User:billing", "--operation", "Read", "--topic", "orders")
    expect(("describe", "orders"), ("create", "orders"), ("describe", "app"))
    if isinstance(quire, Cluster):  # Kafka's clients of `quire dev` are the built-in administrator
        acls("--add", "--allow-principal", "User:anonymous", "--consumer", "--topic", "orders", "--group", "billing")
        consume_with_entries(quire)


def consume_with_entries(quire: Quire) -> None:
    def call(main: str, *words: object) -> str:
        return run(*java(f"{PACKAGE}.{main}"), "--bootstrap-server", quire.address, *words)

    def reset(offset: int) -> list[int | None]:
        moved = ("--group", "billing", "--topic", "orders", "--to-offset", offset)
        call("consumer.group.ConsumerGroupCommand", "--reset-offsets", *moved, "--execute")
        return quire.committed("billing")

    def consume(count: int) -> list[int | None]:
        call("consumer.ConsoleConsumer", "--topic", "orders", "--group", "billing", "--from-beginning", "--max-messages", count)
        return quire.committed("billing")

    for topic in ("orders", "orders-again"):
        quire.create(topic)
    quire.produce("orders", numbered(0, 10))
    quire("acl", "remove", "anonymous", "administer", "--yes")
    assert_equal(call("TopicCommand", "--list").split(), ["orders"])
    assert_equal(consume(5), [5])
    assert_equal(reset(2), [2])
    quire("acl", "add", "anonymous", "member", "--exact-group", "billing")
    assert_equal(reset(0), [2])
    assert_equal(consume(5), [7])
