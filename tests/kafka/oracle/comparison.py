"""Runs the same scripts against Apache Kafka and Quire, and holds the differences against DIFFERENCES.md."""
import collections
import re
from collections.abc import Callable
from typing import NamedTuple

from harness.apache import standalone_kafka
from harness.installs import KAFKA
from harness.processes import reserve_address
from harness.quire import Dev, Standalone

from .connection import offered
from .dialogue import Dialogue
from .scripts import (
    acls,
    batches,
    consumer_groups,
    descriptions,
    groups,
    logins,
    odd,
    operators,
    permissions,
    quotas,
    records,
    settings,
    share_groups,
    topics,
    transactions,
    users,
)
from .shapes import UNLISTED

SCRIPTS: list[Callable[..., None]] = topics.SCRIPTS + settings.SCRIPTS + records.SCRIPTS + groups.SCRIPTS + batches.SCRIPTS
SCRIPTS += consumer_groups.SCRIPTS + share_groups.SCRIPTS
SCRIPTS += odd.SCRIPTS + logins.SCRIPTS + users.SCRIPTS
SCRIPTS += operators.SCRIPTS + descriptions.SCRIPTS
SCRIPTS += acls.SCRIPTS + quotas.SCRIPTS + transactions.SCRIPTS
# Last, because their users and open transactions stay in Kafka.
SCRIPTS += permissions.SCRIPTS
# A client without a login may do everything, as with `quire dev`.
WITH_ACLS = """
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:ANONYMOUS
"""
# The mechanisms of Kafka's second listener.
WITH_LOGINS = """
sasl.enabled.mechanisms=SCRAM-SHA-256,OAUTHBEARER
listener.name.sasl_plaintext.oauthbearer.sasl.jaas.config=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule \
    required;
listener.name.sasl_plaintext.scram-sha-256.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;
"""


class QuireWithLogins(Standalone):
    """Has a second listener, with SASL."""

    def listeners(self) -> str:
        return f"plain={self.address},sasl={self.login_address}"

    def start(self) -> None:
        self.login_address = reserve_address()
        self.env["QUIRE_KAFKA_SECURITY"] = "plain=plaintext,sasl=sasl_plaintext"
        (keys := self.folder / "keys.json").write_text('{"keys": []}')
        self.env |= {"QUIRE_OAUTH_ISSUER": "issuer", "QUIRE_OAUTH_AUDIENCES": "oracle", "QUIRE_OAUTH_JWKS": str(keys)}
        super().start()


class Addresses(NamedTuple):
    """The listeners of one side. `admin` and `login` belong to the same broker."""

    plain: str
    admin: str
    login: str


class Difference(NamedTuple):
    api: str
    step: str
    field: str
    kafka: str
    quire: str


def shown(value):
    if isinstance(value, dict):
        return "present" if value else "empty"
    return "null" if value is None else "empty" if value in ("", b"", bytes(16)) else str(value)


def unequal(kafka, quire, path=""):
    if isinstance(kafka, dict) and isinstance(quire, dict):
        for key in kafka | quire:
            if key.startswith("["):  # the only element of a list needs no name
                inner = path + key if len(kafka | quire) > 1 else path
            else:
                inner = f"{path}.{key}".lstrip(".")
            yield from unequal(kafka.get(key, "absent"), quire.get(key, "absent"), inner)
    elif kafka != quire:
        yield path or "answer", shown(kafka), shown(quire)


def answers(side, script, versions, name):
    if script in permissions.SCRIPTS:
        with Dialogue(side.admin, versions, name) as talk:
            script(talk, side.login)
    else:
        with Dialogue(side.login if script in logins.SCRIPTS else side.plain, versions, name) as talk:
            script(talk)
    return talk.answers


def compare(sides, served, report):
    """Returns each difference with the versions that show it. Round n uses the version of each API that is nearest to n."""
    found, compared = collections.defaultdict(set), collections.Counter()
    for script in SCRIPTS:
        with report.catching(f"oracle: {script.__name__}"):
            level = last = min(served[script.api]) if script in permissions.SCRIPTS else 0
            while level <= last:
                versions = {api: min(max(level, min(all)), max(all)) for api, all in served.items()}
                kafka, quire = (answers(side, script, versions, f"{script.__name__}-{level}") for side in sides)
                for (api, step), answer in kafka.items():
                    compared[api, versions[api]] += 1
                    for difference in unequal(answer, quire[api, step]):
                        found[Difference(api, step, *difference)].add(versions[api])
                level += 1
                last = max(max(served[api]) for api in {api for api, _ in kafka} or served)
    if missed := [f"{api} v{one}" for api, all in served.items() for one in all if not compared[api, one]]:
        report.fail("oracle", f"no script sends {', '.join(missed)}")
    if missed := set(served) - {script.api for script in permissions.SCRIPTS}:
        report.fail("oracle", f"scripts/permissions.py has no script for {', '.join(sorted(missed))}")
    print(f"oracle: {compared.total()} answers compared, in {len(compared)} versions of {len(served)} APIs")
    return found


def known_differences():
    lines = (KAFKA / "DIFFERENCES.md").read_text("utf-8").split("\n## ")[0].splitlines()
    rows = [line.replace("`", "").split("|")[1:6] for line in lines if line.startswith("|")]
    return [Difference(*map(str.strip, row)) for row in rows[2:]]


def explains(row, difference):
    def matches(cell, value):
        return any(re.fullmatch(re.escape(choice).replace(r"\*", ".*"), value) for choice in cell.split(", "))

    return all(map(matches, row, difference, strict=False))


def run(_, folder, report):
    with (
        standalone_kafka(folder / "apache", security="SASL_PLAINTEXT", properties=WITH_ACLS + WITH_LOGINS) as kafka,
        Dev(folder / "oracle") as quire,
        QuireWithLogins(folder / "oracle-logins") as second,
    ):
        served = {api: all - UNLISTED.get(api, set()) for api, all in offered(quire.address).items()}
        sides = (
            Addresses(kafka.address, kafka.address, kafka.secured[1]),
            Addresses(quire.address, second.address, second.login_address),
        )
        found = compare(sides, served, report)
    known = known_differences()
    for one, versions in found.items():
        if not any(explains(row, one) for row in known):
            name = f"{one.api} v{min(versions)}-{max(versions)}, {one.step}"
            report.fail(name, f"{one.field}: Kafka {one.kafka}, Quire {one.quire}")
    for row in known:
        if not any(explains(row, one) for one in found):
            report.fail("DIFFERENCES.md", f"no longer a difference: {' | '.join(row)}")
