"""Sends a script's requests as users who have, or lack, the permissions that an API needs.

The users differ in their permissions on the cluster and on names that start with `guarded`. On names that start with `open`,
all of them have what the API needs, so that one request can have allowed and refused entries.
"""
import base64
import functools
import hashlib
import hmac
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from .connection import Connection
from .dialogue import Dialogue
from .scripts.acls import ALLOW, DENY, LITERAL, PREFIXED
from .scripts.users import upsertion

RESOURCES = {"topic": 2, "group": 3, "cluster": 4, "id": 5}
OPERATIONS = {"All": 2, "Read": 3, "Write": 4, "Create": 5, "Delete": 6, "Alter": 7, "Describe": 8, "ClusterAction": 9}
OPERATIONS |= {"DescribeConfigs": 10, "AlterConfigs": 11, "IdempotentWrite": 12}
SHA_256 = 1


class Permissions(NamedTuple):
    """Each is an operation and a type of resource, such as `Read topic`."""

    allowed: Iterable[str]
    denied: Iterable[str] = ()


class User(Dialogue):
    """One user's conversation. `admin` prepares the resources, and `topic_id` creates a topic at its first use in a round."""

    def __init__(self, admin: Dialogue, address: str, api: str, number: int, topic_id: Callable[[str], bytes]) -> None:
        super().__init__(address, admin.versions, admin.name)
        self.admin, self.api, self.version, self.topic_id = admin, api, admin.versions[api], topic_id
        # For resources that the script changes.
        self.guarded, self.open = f"guarded-{self.name}-{number}", f"open-{self.name}-{number}"
        log_in(self.connection, f"{api}-{number}")

    def send(self, step: str, adjust: Callable[[Any], object] = lambda _: None, /, **body: Any) -> Any:
        """`adjust` removes from the answer what cannot be compared."""
        answer = self.ask(self.api, None, **body)
        adjust(answer)
        self.first_epoch = self.admin.first_epoch
        return self.record(self.api, step, answer)


class AccessScript:
    """Runs `requests` once for each user. A step's name ends with the user, as in `mixed without Read topic`."""

    def __init__(self, api: str, needed: tuple[str, ...], requests: Callable[[User], None]) -> None:
        self.api, self.needed, self.requests, self.__name__ = api, needed, requests, f"access-{api}"
        self.prepared: set[str] = set()
        self.users = {"with nothing": Permissions(())}
        for one in needed:
            if others := [other for other in needed if other != one]:
                self.users[f"without {one}"] = Permissions(others)
            self.users[f"denied {one}"] = Permissions([f"All {resource}" for resource in RESOURCES], [one])
        if needed:
            self.users["with Describe only"] = Permissions([f"Describe {resource}" for resource in RESOURCES])
            self.users["with enough"] = Permissions(needed)

    def __call__(self, admin: Dialogue, login_address: str) -> None:
        if login_address not in self.prepared:
            self.create_users(admin)
            self.prepared.add(login_address)
        topic_id = functools.cache(admin.create)
        for number, who in enumerate(self.users):
            with User(admin, login_address, self.api, number, topic_id) as user:
                self.requests(user)
            admin.answers |= {(api, f"{step} {who}"): answer for (api, step), answer in user.answers.items()}
        assert any(api == self.api for api, _ in admin.answers), f"the script records no answer to {self.api}"

    def create_users(self, admin: Dialogue) -> None:
        entries, credentials = [], []
        for number, permissions in enumerate(self.users.values()):
            name = f"{self.api}-{number}"
            credentials.append(upsertion(name, SHA_256))
            entries += [entry(name, ALLOW, one, "guarded") for one in permissions.allowed]
            entries += [entry(name, DENY, one, "guarded") for one in permissions.denied]
            entries += [entry(name, ALLOW, one, "open") for one in self.needed if not one.endswith("cluster")]
        results = admin.ask("CreateAcls", None, Creations=entries)["Results"]
        results += admin.ask("AlterUserScramCredentials", None, Upsertions=credentials)["Results"]
        assert not any(one["ErrorCode"] for one in results), results
        admin.settle()


def entry(user: str, permission_type: int, permission: str, prefix: str) -> dict[str, Any]:
    operation, resource = permission.split()
    name, pattern = ("kafka-cluster", LITERAL) if resource == "cluster" else (prefix, PREFIXED)
    where = dict(ResourceType=RESOURCES[resource], ResourceName=name, ResourcePatternType=pattern)
    return where | dict(Principal=f"User:{user}", Host="*", Operation=OPERATIONS[operation], PermissionType=permission_type)


def log_in(connection: Connection, user: str) -> None:
    """SCRAM-SHA-256 (RFC 5802), with the salted password of `upsertion`."""

    def exchange(message: str) -> str:
        answer = connection.call("SaslAuthenticate", 1, AuthBytes=message.encode())
        assert not answer["ErrorCode"], answer
        return str(answer["AuthBytes"].decode())

    connection.call("SaslHandshake", 1, Mechanism="SCRAM-SHA-256")
    first = f"n={user},r=nonce"
    challenge = exchange(f"n,,{first}")
    last = f"c=biws,{challenge.split(',')[0]}"
    key = hmac.digest(upsertion(user, SHA_256)["SaltedPassword"], b"Client Key", "sha256")
    signature = hmac.digest(hashlib.sha256(key).digest(), f"{first},{challenge},{last}".encode(), "sha256")
    exchange(f"{last},p={base64.b64encode(bytes(a ^ b for a, b in zip(key, signature))).decode()}")
