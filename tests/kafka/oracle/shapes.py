"""Holds the broker's request shapes against the official field lists.

For every offered version of every API it generates requests from the lists. The broker must answer each in the official
layout, and must refuse a request that lacks its last byte.
"""
import contextlib
import random

from harness.processes import assert_equal
from harness.quire import Dev

from .batches import batch
from .codec import UNKNOWN_TAGS
from .connection import Connection, offered
from .schema import layout, messages, versions

REQUESTS_PER_VERSION = 20
# Quire offers these for old clients. Kafka 4 has removed them from its lists.
UNLISTED = {"Produce": {0, 1, 2}, "OffsetCommit": {1}}


def generate(field, dice, nulls, is_element=False, choices={}):
    """`nulls` is the share of nullable fields that are null, and of tagged fields that are absent. `choices` has values by type."""
    if field.is_nullable and not is_element and dice.random() < nulls:
        return None
    if field.is_array and not is_element:
        return [generate(field, dice, nulls, True, choices) for _ in range(dice.randrange(3) if 0 < nulls < 1 else 2)]
    if field.is_struct:
        present = [one for one in field.fields if one.tag is None or dice.random() >= nulls]
        unknown = {UNKNOWN_TAGS: [(200, b"of a later version")]} if dice.random() < 0.2 else {}
        return {one.name: generate(one, dice, nulls, choices=choices) for one in present} | unknown
    choices = {
        "bool": [False, True],
        "string": ["shapes", "shapes", "", "größe", "long " * 30],
        "bytes": [b"", dice.randbytes(200)],
        "records": [batch()],
        "uuid": [bytes(16), dice.randbytes(16)],
    } | choices
    # Numbers are small, because some are times to wait. acks=0 has no answer.
    return dice.choice([-1, 1] if field.name == "Acks" else choices.get(field.type, [-1, 0, 1, 2, 4]))


def check(address, api, version):
    dice, request = random.Random(f"{api} {version}"), layout(f"{api}Request", version)
    with Connection(address) as connection:
        for nulls in [0, 1] + [0.3] * (REQUESTS_PER_VERSION - 2):
            body = generate(request, dice, nulls)
            try:
                connection.call(api, version, **body)
            except (AssertionError, OSError) as error:
                raise AssertionError(f"{error}; the request was {body!r:.1000}") from error
        connection.send(api, version, generate(request, dice, 0), drop_last_byte=True)
        with contextlib.suppress(ConnectionError):
            answer = connection.receive(api, version)
            assert answer.get("ErrorCode") == 42, f"a truncated request was answered with {answer!r:.300}"


def run(_, folder, report):
    lists, count = messages(), 0
    with Dev(folder / "shapes") as quire:
        quire.create("shapes", 2)
        for api, all_versions in offered(quire.address).items():
            listed = set(versions(lists[f"{api}Request"]["validVersions"]))
            assert_equal({api: all_versions - listed}, {api: UNLISTED.get(api, set())})
            for version in sorted(all_versions & listed):
                with report.catching(f"shapes: {api} v{version}"):
                    check(quire.address, api, version)
                    count += 1
    print(f"shapes: {count} versions of requests agree with the field lists")
