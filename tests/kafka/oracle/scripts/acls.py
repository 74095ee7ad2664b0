"""Creating, listing and deleting ACLs. The client is a super user of both brokers."""
from typing import Any

from ..dialogue import Dialogue

ANY, MATCH, LITERAL, PREFIXED = 1, 2, 3, 4
TOPIC, GROUP, CLUSTER, TRANSACTIONAL_ID, TOKEN, USER = range(2, 8)
ALL, READ, WRITE, ALTER, DESCRIBE = 2, 3, 4, 7, 8
DENY, ALLOW = 2, 3


def in_order(talk: Dialogue, api: str, step: str, **body: Any) -> None:
    """Records the answer with its entries sorted, because they have no identifier."""
    answer = talk.probe(api, None, **body)
    if answer != "closed":
        for owner in [answer, *answer.get("Resources", []), *answer.get("FilterResults", [])]:
            for key in ("Acls", "MatchingAcls"):
                owner.get(key, []).sort(key=str)
        answer.get("Resources", []).sort(key=str)
        for owner, key in [(answer, "Resources"), *((result, "MatchingAcls") for result in answer.get("FilterResults", []))]:
            for entry in owner.get(key, []):
                entry["Resource"] = entry.pop("ResourceName")  # one name can have several types and patterns
    talk.record(api, step, answer)


def acls(talk: Dialogue) -> None:
    name, user = talk.name, f"User:{talk.name}"

    def entry(**changed: Any) -> dict[str, Any]:
        usual = dict(ResourceType=TOPIC, ResourceName=name, ResourcePatternType=LITERAL, Principal=user, Host="*")
        return usual | dict(Operation=READ, PermissionType=ALLOW) | changed

    def selecting(**changed: Any) -> dict[str, Any]:
        usual = dict(ResourceTypeFilter=ANY, ResourceNameFilter=None, PatternTypeFilter=ANY, PrincipalFilter=user, HostFilter=None)
        return usual | dict(Operation=ANY, PermissionType=ANY) | changed

    def create(step: str, *entries: dict[str, Any]) -> None:
        talk.probe("CreateAcls", step, Creations=list(entries))

    create(
        "every kind",
        entry(),
        entry(),
        entry(Operation=WRITE, PermissionType=DENY),
        entry(Operation=ALL, ResourceName="*"),
        entry(ResourceName=name[:3], ResourcePatternType=PREFIXED),
        entry(ResourceName="*", ResourcePatternType=PREFIXED),
        entry(ResourceName="__consumer_offsets"),
        entry(ResourceType=GROUP, Operation=ALTER),
        entry(ResourceType=CLUSTER, ResourceName="kafka-cluster", Operation=12),
        entry(ResourceType=TRANSACTIONAL_ID, Operation=15),
        entry(ResourceType=TOKEN, Operation=DESCRIBE),
        entry(ResourceType=USER, Operation=13),
        entry(Principal=f"Group:{name}"),
        entry(Principal=f"User:CN={name},O=a:b"),
    )
    create("again", entry())
    create("none")
    invalid = entry(ResourceName=""), entry(ResourceType=CLUSTER), entry(Principal=name)
    create("invalid beside valid", *invalid, entry(Operation=DESCRIBE))
    create("any operation", entry(Operation=ANY))
    create("matching pattern", entry(ResourcePatternType=MATCH))
    create("unknown operation", entry(Operation=0))
    create("one host", entry(Principal=f"User:host-{name}", ResourceName="other", Host="127.0.0.1"))
    create("long name", entry(Principal=f"User:long-{name}", ResourceName="n" * 256))
    talk.settle()
    filters = {
        "of a user": selecting(),
        "of another type": selecting(PrincipalFilter=f"Group:{name}"),
        "distinguished name": selecting(PrincipalFilter=f"User:CN={name},O=a:b"),
        "without a type": selecting(PrincipalFilter=name),
        "of a name": selecting(ResourceNameFilter=name, PrincipalFilter=None),
        "covering a name": selecting(ResourceTypeFilter=TOPIC, ResourceNameFilter=name, PatternTypeFilter=MATCH),
        "covering any name": selecting(PatternTypeFilter=MATCH),
        "prefixed": selecting(PatternTypeFilter=PREFIXED),
        "wildcard": selecting(ResourceNameFilter="*", PatternTypeFilter=LITERAL),
        "operation all": selecting(Operation=ALL),
        "denials": selecting(PermissionType=DENY, HostFilter="*"),
        "another host": selecting(HostFilter="127.0.0.1"),
        "empty name": selecting(ResourceNameFilter=""),
        "unknown operation": selecting(Operation=0),
    }
    for step, chosen in filters.items():
        in_order(talk, "DescribeAcls", step, **chosen)
    in_order(talk, "DeleteAcls", "unknown operation", Filters=[filters["unknown operation"]])
    in_order(talk, "DeleteAcls", "overlapping", Filters=[filters[step] for step in ("denials", "covering a name", "another host")])
    talk.settle()
    in_order(talk, "DescribeAcls", "after a deletion", **selecting())
    in_order(talk, "DeleteAcls", "none", Filters=[])
    in_order(talk, "DeleteAcls", "the rest", Filters=[selecting()])


SCRIPTS = [acls]
