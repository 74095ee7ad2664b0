"""`quire apply` sets up a cluster, an application writes Avro, and a user who may read only that topic searches it in a browser."""

import json
import os

from harness.installs import ROOT, build, need
from harness.processes import reserve_address, run
from harness.quire import Cluster, Quire, binary
from programs.running import Running

from . import registry, serializers

PASSWORD = "only for this test"
SETUP = """
topics = [{ name = "orders", partitions = 3, replicas = 3 }, { name = "salaries", partitions = 1, replicas = 3 }]
users = [{ name = "shop", password_file = "password" }, { name = "support", password_file = "password" }]
permissions = [
    { principal = "shop", operation = "produce", topic = "orders" },
    { principal = "support", operation = "consume", topic = "orders" },
]
"""


class AppliedCluster(Cluster):
    """Kafka's clients must log in. Every topic, user and permission comes from one file."""

    def listeners(self) -> dict[str, dict[str, str]]:
        self.direct.append(reserve_address())
        return {"listen": {"login": self.direct[-1]}, "security": {"login": "sasl_plaintext"}}

    def grant(self) -> None:
        (self.folder / "password").write_text(PASSWORD)
        (self.folder / "setup.toml").write_text(SETUP)
        self("apply", self.folder / "setup.toml", "--wait", "1m")


def install() -> list[object]:
    need("node", "npm", os.environ.get("CHROMIUM", "chromium"))
    return serializers.install()


def search(quire: Quire, serde: list[object]) -> None:
    login = {
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": "SCRAM-SHA-256",
        "sasl.username": "shop",
        "sasl.password": PASSWORD,
    }
    quire("produce", "salaries", "confidential")
    with registry.serve(quire.folder) as url:
        run(*serde, "write-orders", json.dumps(login | {"bootstrap.servers": quire.address}), url)
        address = reserve_address()
        command = [
            "env",
            "-i",
            f"HOME={quire.folder}",
            binary(),
            "console",
            "--login",
            "--listen",
            address,
            "--schema-registry",
            url,
        ]
        with Running(command, quire.folder / "console.log") as console:
            console.wait("the console", lambda: address in console.output())
            env = os.environ | {"CONSOLE_URL": f"http://{address}/", "CONSOLE_PASSWORD": PASSWORD}
            build("sh", "-c", '"$0" card/team >&2', ROOT / "tests/console/run", env=env)
