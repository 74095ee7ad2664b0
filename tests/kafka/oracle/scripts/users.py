"""SCRAM credentials."""
from typing import Any

from ..dialogue import Dialogue


def upsertion(name: str, mechanism: int = 2, **more: Any) -> dict[str, Any]:
    return dict(Name=name, Mechanism=mechanism, Iterations=4096, Salt=b"salt", SaltedPassword=b"s" * 32 * mechanism) | more


def scram_credentials(talk: Dialogue) -> None:
    user, other = talk.name, f"{talk.name}-other"

    def alter(step: str, *upsertions: dict[str, Any], deletions: list[tuple[str, int]] = []) -> None:
        deleted = [dict(Name=name, Mechanism=mechanism) for name, mechanism in deletions]
        talk.ask("AlterUserScramCredentials", step, Upsertions=list(upsertions), Deletions=deleted)

    def describe(step: str, names: list[str] | None) -> None:
        talk.settle()
        talk.ask("DescribeUserScramCredentials", step, Users=names and [dict(Name=name) for name in names])

    alter("nothing")
    alter("new users", upsertion(user), upsertion(other, 1, Iterations=16384))
    describe("one mechanism", [user, "unknown"])
    alter("second mechanism", upsertion(user, 1, Iterations=5000))
    alter("replace", upsertion(user, Iterations=6000))
    describe("all users", None)
    describe("empty list", [])
    describe("one user twice", [user, user, other])
    alter("both mechanisms at once", upsertion(user, 1), upsertion(user, 2))
    alter("set and delete", upsertion(user, 1), deletions=[(user, 2)])
    alter("iterations out of range", upsertion(user, Iterations=4095), upsertion(other, Iterations=16385))
    alter("unknown mechanism", upsertion(user, 3), deletions=[(other, 0)])
    alter("empty name", upsertion(""))
    alter("missing credential", deletions=[(other, 2), ("unknown", 1)])
    alter("delete", deletions=[(user, 1), (other, 1)])
    describe("after a deletion", [user, other])
    alter("delete the last", deletions=[(user, 2)])
    describe("no users", None)
    for name in ("with space", "anonymous"):
        alter(f"user {name}", upsertion(name))
        talk.ask("AlterUserScramCredentials", None, Deletions=[dict(Name=name, Mechanism=2)])


SCRIPTS = [scram_credentials]
