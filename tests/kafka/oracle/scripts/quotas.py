"""Setting, listing and removing client quotas. The limits are so high that they hold back no other script."""
from typing import Any

from ..dialogue import Dialogue

EXACT, DEFAULT, ANY = range(3)
HIGH = 2.0**40
Entity = list[tuple[str, str | None]]
Operations = list[tuple[str, float | None]]


def in_order(talk: Dialogue, api: str, step: str | None, **body: Any) -> None:
    """Records the answer with its lists sorted, because their elements have no identifier."""
    answer = talk.probe(api, None, **body)
    if answer != "closed" and answer["Entries"]:
        for entry in answer["Entries"]:
            entry["Entity"].sort(key=str)
            entry.get("Values", []).sort(key=str)
        answer["Entries"].sort(key=lambda entry: str(entry["Entity"]))
    talk.record(api, step, answer)


def client_quotas(talk: Dialogue) -> None:
    name = talk.name
    user: Entity = [("user", name)]
    rate: Operations = [("producer_byte_rate", HIGH)]

    def alter(step: str | None, *entries: tuple[Entity, Operations], validate_only: bool = False) -> None:
        sent = [
            dict(
                Entity=[dict(EntityType=kind, EntityName=one) for kind, one in entity],
                Ops=[dict(Key=key, Value=value or 0.0, Remove=value is None) for key, value in operations],
            )
            for entity, operations in entries
        ]
        in_order(talk, "AlterClientQuotas", step, Entries=sent, ValidateOnly=validate_only)

    def describe(step: str, *components: tuple[str, int, str | None], strict: bool = False) -> None:
        sent = [dict(EntityType=kind, MatchType=how, Match=one) for kind, how, one in components]
        in_order(talk, "DescribeClientQuotas", step, Components=sent, Strict=strict)

    describe("none yet")
    stored: list[tuple[Entity, Operations]] = [
        (user, [*rate, ("consumer_byte_rate", HIGH + 1), ("request_percentage", 1e6 + 0.5), ("controller_mutation_rate", 1e6)]),
        ([("user", None)], rate),
        ([("user", "<default>")], rate),
        ([("user", f"CN={name}, O=a/b*%")], rate),
        ([("client-id", name)], [*rate, ("controller_mutation_rate", 1e6)]),
        ([("client-id", None)], rate),
        ([*user, ("client-id", name)], rate),
        ([("client-id", None), *user], rate),
        ([("user", None), ("client-id", None)], rate),
        ([("ip", "127.0.0.2")], [("connection_creation_rate", 1e6)]),
        ([("ip", None)], [("connection_creation_rate", 2.0**31 - 1)]),
    ]
    alter("every kind", *stored)
    alter("again", stored[0])
    alter("no entries")
    alter("no operations", ([("user", "idle")], []))
    alter("only validated", ([("user", "validated")], rate), ([("user", "")], rate), validate_only=True)
    alter("remove what is not set", ([("user", "idle")], [("producer_byte_rate", None), ("colour", None)]))
    entities: dict[str, Entity] = {
        "no entity": [],
        "empty name": [("client-id", "")],
        "unknown type": [("group", name)],
        "empty type": [("", name)],
        "ip and user": [("ip", "127.0.0.2"), *user],
        "rate of an ip": [("ip", "127.0.0.2")],
        "type twice": [("user", "first"), *user],
        "long name": [("client-id", "n" * 256)],
    }
    for step, entity in entities.items():
        alter(step, (entity, rate), validate_only=True)
    operations: dict[str, Operations] = {
        "unknown key": [("colour", 1.0)],
        "key of an ip": [("connection_creation_rate", 1.0)],
        "zero": [("producer_byte_rate", 0.0)],
        "negative": [("request_percentage", -1.0)],
        "fraction": [("consumer_byte_rate", 1000.5)],
        "largest": [("consumer_byte_rate", 2.0**63)],
        "too large": [("consumer_byte_rate", 1e19)],
        "not a number": [("request_percentage", float("nan"))],
        "key twice": rate + rate,
        "set and removed": [*rate, ("producer_byte_rate", None)],
        "own keys": [("max_connections", 1000.0), ("max_partitions", 1000.0)],
    }
    for step, chosen in operations.items():
        alter(step, (user, chosen), validate_only=True)
    alter("too large for an ip", ([("ip", None)], [("connection_creation_rate", 2.0**31)]))
    alter("entity twice", (user, rate), (user, rate))
    alter("invalid beside valid", ([("user", "invalid")], [*rate, ("colour", 1.0)]), ([("user", "valid")], rate))
    talk.settle()
    describe("all")
    describe("all, strictly", strict=True)
    for strict in (False, True):
        describe(f"one user {strict}", ("user", EXACT, name), strict=strict)
        describe(f"default user {strict}", ("user", DEFAULT, None), strict=strict)
        describe(f"any client {strict}", ("client-id", ANY, None), strict=strict)
        describe(f"any client of a user {strict}", ("user", EXACT, name), ("client-id", ANY, None), strict=strict)
    describe("any ip", ("ip", ANY, None))
    describe("unknown user", ("user", EXACT, ""))
    describe("unknown type", ("group", ANY, None))
    describe("empty type", ("", ANY, None))
    describe("type twice", ("user", ANY, None), ("user", DEFAULT, None))
    describe("ip and user", ("ip", ANY, None), ("user", ANY, None))
    describe("exact without a name", ("user", EXACT, None))
    describe("default with a name", ("user", DEFAULT, name))
    describe("any with a name", ("user", ANY, name))
    describe("unknown match type", ("user", 3, None))
    alter("remove one and change one", (user, [("producer_byte_rate", None), ("consumer_byte_rate", HIGH + 2)]))
    talk.settle()
    describe("after a change", ("user", EXACT, name), strict=True)
    stored.append(([("user", "valid")], rate))
    removals: list[tuple[Entity, Operations]] = [(entity, [(key, None) for key, _ in chosen]) for entity, chosen in stored]
    alter("remove all", *removals)
    talk.settle()
    describe("none left")


SCRIPTS = [client_quotas]
