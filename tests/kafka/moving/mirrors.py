"""A Quire cluster that follows sources, and its `quire mirror` commands."""
import json
import re
import subprocess
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from harness.processes import SECONDS_MAX, assert_equal, reserve_address, wait_for
from harness.quire import Cluster, Quire, binary
from harness.relay import Relay

from .side import Settings, Side
from .sources import LEAST_PERMISSIONS, MECHANISM, PASSWORD, USER, Kafka

# Both clusters may have to elect leaders and restart brokers first.
CATCH_UP_SECONDS_MAX = 3 * SECONDS_MAX


def sections(sources: dict[str, Settings]) -> str:
    """The sources as text for a broker's configuration."""
    lines = []
    for name, settings in sources.items():
        lines += [f"[mirror.sources.{name}]", *(f"{key} = {json.dumps(value)}" for key, value in settings.items())]
    return "\n".join(lines) + "\n"


class MirrorCluster(Cluster):
    """Each broker also has a listener with TLS and SCRAM, which clients reach through `link`."""

    def start(self) -> None:
        self.link = Relay()
        self.remote: list[str] = []
        super().start()
        self.side = Side(self.address, self.replicas, self.folder)

    def listeners(self) -> dict[str, dict[str, str]]:
        listen = {"direct": reserve_address(), "remote": reserve_address()}
        self.direct.append(listen["direct"])
        self.remote.append(self.link.add(listen["remote"]))
        return {"listen": listen, "advertise": {"remote": self.remote[-1]}, "security": {"remote": "sasl_tls"}}

    def add_sources(self, **sources: Settings) -> None:
        """Restarts the brokers with these sections."""
        self.kill_all()
        for number in self.BROKERS:
            with open(self.folder / f"{number}.toml", "a") as file:
                file.write(sections(sources))
        self.heal()

    def kill_all(self) -> None:
        for number in list(self.processes):
            self.kill(number)

    def add_user(self, user: str) -> Side:
        """Returns the cluster as the new user sees it."""
        (self.folder / "password").write_text(PASSWORD)
        self("user", "create", user, "--password-file", self.folder / "password")
        printed = self("kafka", "client-config", self.remote[0], "--for", "librdkafka", "--security", "sasl_tls", "--user", user)
        authorities = re.findall(r"-----BEGIN CERTIFICATE.*?END CERTIFICATE-----", printed.replace("\\n", "\n"), re.DOTALL)
        (self.folder / "ca.pem").write_text("\n".join(authorities))
        tls = {"security.protocol": "sasl_ssl", "ssl.ca.location": str(self.folder / "ca.pem")}
        login = {"sasl.mechanism": MECHANISM, "sasl.username": user, "sasl.password": PASSWORD}
        return Side(",".join(self.remote), self.replicas, self.folder, tls | login)

    def section(self) -> Settings:
        """The settings with which another cluster follows this one, once this one has the user."""
        login = {"sasl_mechanism": MECHANISM, "user": USER, "password_file": str(self.folder / "password")}
        return {"bootstrap": self.remote, "ca_file": str(self.folder / "ca.pem"), **login}

    def attempt(self, *words: object) -> subprocess.CompletedProcess[str]:
        """Runs `quire mirror`, and appends the command and its output to mirror.log."""
        config = ["--config", "1.toml"] if words[0] in ("check", "compare", "acls") and "--config" not in words else []
        command = [str(word) for word in (binary(), "mirror", *words, *config)]
        options: dict[str, Any] = {"env": self.env, "cwd": self.folder, "timeout": CATCH_UP_SECONDS_MAX + SECONDS_MAX}
        done = subprocess.run(command, input="", capture_output=True, encoding="utf-8", **options)
        with open(self.folder / "mirror.log", "a") as log:
            log.write(f"$ quire {' '.join(command[1:])}\n{done.stdout}{done.stderr}[{done.returncode}]\n")
        return done

    def mirror(self, *words: object, code: int = 0, saying: str = "") -> str:
        """Expects this exit code, and output that matches the pattern `saying`."""
        done = self.attempt(*words)
        output = done.stdout + done.stderr
        assert done.returncode == code, f"mirror {words} ended with {done.returncode}:\n{output[-3000:]}"
        assert re.search(saying, output, re.IGNORECASE | re.DOTALL), f"mirror {words} does not say {saying!r}:\n{output[-3000:]}"
        return done.stdout

    def status(self, topic: str) -> Any:
        return json.loads(wait_for(f"the status of {topic}", lambda: self.attempt("status", topic, "--json").stdout))

    def catch_up(self, *topics: str) -> None:
        self.mirror("status", *topics, "--wait", "--timeout", f"{CATCH_UP_SECONDS_MAX}s")

    def promotion_offsets(self, topic: str) -> list[int]:
        return [partition["promotion_offset"] for partition in self.status(topic)["partitions"]]

    def expect_halt(self, topic: str, kind: str, offset: int | None = None) -> None:
        """Partition 0 halts, and a planned promotion is refused."""

        def halt() -> Any:
            partition = self.status(topic)["partitions"][0]
            assert partition["halt"], partition
            return partition["halt"]

        found = wait_for(f"{topic} to halt", halt)
        assert re.fullmatch(kind, found["kind"]) and offset in (None, found["offset"]), f"{topic}: {found}"
        self.mirror("status", topic, code=1, saying=r"\s+".join(map(re.escape, found["message"].split())))
        self.mirror("promote", topic, code=1, saying="halted|no such topic|cluster")
        assert_equal(self.status(topic)["state"], "copying")


def as_mirror(quire: Quire) -> MirrorCluster:
    assert isinstance(quire, MirrorCluster)
    return quire


def prepare(kafka: Kafka, cluster: MirrorCluster, **settings: object) -> Side:
    """Starts Kafka, and makes it the cluster's source `kafka`."""
    with ThreadPoolExecutor(1) as pool:
        launched = pool.submit(kafka.launch)
        cluster.add_sources(kafka={**kafka.section(), **settings})
        launched.result()
    source = kafka.ready()
    source.add_acls(USER, *LEAST_PERMISSIONS)
    return source
