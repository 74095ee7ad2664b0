"""Many permissions, users and quotas."""
from collections.abc import Iterable

from . import requests
from .meter import CONSTANT, LINEAR, Meter
from .wire import Request

# The limits leave room for the entries that the measurements add.
ACLS = 199_900
USERS = 49_900
TOPIC, PREFIXED, ALL, ALLOW = 2, 4, 2, 3
PRINCIPAL = "User:anonymous"


def many_permissions(meter: Meter) -> None:
    count = meter.scaled(ACLS)
    extra = range(count, count + 15)
    meter.call(requests.create_topics([topic := f"{prefix(1)}orders"]))
    with meter.measuring(f"**{count:,} ACLs** of one user: create them, 100 in a request", LINEAR):
        for first in range(0, count, 100):
            meter.call(create_acls(range(count)[first:first + 100]))
    meter.measure("create one", CONSTANT, (create_acls([number]) for number in extra))
    meter.measure("delete one", CONSTANT, (Request("DeleteAcls", 3, Filters=[acl_filter(prefix(at))]) for at in extra))
    meter.measure("create a topic", CONSTANT, (requests.create_topics([f"extra-{number}"]) for number in extra))
    assert len(meter.measure("list all", LINEAR, [Request("DescribeAcls", 3, **acl_filter(None))] * 3)["Resources"]) >= count
    with meter.measuring("`quire acl list`", LINEAR):
        meter.quire("acl", "list")
    for permission in ("produce", "consume", "join"):
        meter.quire("acl", "add", "anonymous", permission)
    meter.quire("acl", "remove", "anonymous", "administer", "--yes")
    check = Request("Metadata", 12, Topics=[dict(Name=topic)], IncludeTopicAuthorizedOperations=True)
    meter.measure("check all operations on a topic", CONSTANT, [check] * 15)


def many_users(meter: Meter) -> None:
    names = [f"service-{number}" for number in range(meter.scaled(USERS))]
    extra = [[f"extra-{number}"] for number in range(15)]
    with meter.measuring(f"**{len(names):,} users** with quotas: create them, 100 in a request", LINEAR):
        for first in range(0, len(names), 100):
            meter.call(create_users(names[first:first + 100]))
            meter.call(set_quotas(names[first:first + 100]))
    meter.measure("create one", CONSTANT, map(create_users, extra))
    meter.measure("set one quota", CONSTANT, map(set_quotas, extra))
    meter.measure("list the users", LINEAR, [Request("DescribeUserScramCredentials", 0, Users=None)] * 3)
    meter.measure("list the quotas", LINEAR, [Request("DescribeClientQuotas", 1)] * 3)


def prefix(number: int) -> str:
    return f"team-{number}."


def create_acls(numbers: Iterable[int]) -> Request:
    acl = dict(ResourceType=TOPIC, ResourcePatternType=PREFIXED, Principal=PRINCIPAL, Host="*", Operation=ALL, PermissionType=ALLOW)
    return Request("CreateAcls", 3, Creations=[acl | dict(ResourceName=prefix(number)) for number in numbers])


def acl_filter(name: str | None) -> dict[str, object]:
    resource = dict(ResourceTypeFilter=TOPIC, ResourceNameFilter=name, PatternTypeFilter=PREFIXED)
    return dict(resource, PrincipalFilter=PRINCIPAL, HostFilter="*", Operation=ALL, PermissionType=ALLOW)


def create_users(names: list[str]) -> Request:
    users = [dict(Name=name, Mechanism=1, Iterations=4096, Salt=bytes(16), SaltedPassword=bytes(32)) for name in names]
    return Request("AlterUserScramCredentials", 0, Upsertions=users)


def set_quotas(names: list[str]) -> Request:
    change = dict(Key="producer_byte_rate", Value=1e6)
    entries = [dict(Entity=[dict(EntityType="user", EntityName=name)], Ops=[change]) for name in names]
    return Request("AlterClientQuotas", 1, Entries=entries)
