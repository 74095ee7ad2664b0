"""The launcher of Quire: `quire dev`, a standalone broker or a cluster of three. The `quire` command is the native client."""
import functools
import json
import os
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Self

from .installs import TARGET
from .processes import SECONDS_MAX, Process, kill, reserve_address, run, start, wait_for
from .produce_faults import ProduceRelay
from .records import Record, by_partition


@functools.cache
def binary() -> str | Path:
    if "QUIRE" in os.environ:
        return os.path.abspath(os.environ["QUIRE"])
    built = [path for kind in ("dist", "release", "debug") if (path := TARGET / kind / "quire").exists()]
    return max(built, key=os.path.getmtime) if built else sys.exit("run `cargo build`, or set QUIRE to the binary")


class Quire:
    """Runs inside a `with` block. Kafka's clients connect to `address`; calling the object runs the `quire` command."""

    name: str
    replicas: int
    address: str
    # The brokers' binary, if it is not the clients'.
    broker_program: Path | None = None

    def __init__(self, folder: Path) -> None:
        folder.mkdir()
        self.folder = folder
        self.processes: dict[int, Process] = {}
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(("QUIRE_", "XDG_"))}
        self.env = inherited | {"HOME": str(folder)}

    def start(self) -> None:
        raise NotImplementedError

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.__exit__(True)
            raise
        return self

    def __exit__(self, has_failed: object, *_: object) -> None:
        ended = [number for number, process in self.processes.items() if process.poll() is not None]
        try:
            if self.processes and not has_failed:
                assert not ended, f"{self.name}: brokers {ended} ended by themselves"
                self.processes[1].terminate()
                assert self.processes[1].wait(SECONDS_MAX) == 0, f"{self.name}: broker 1 did not stop cleanly"
        finally:
            for process in self.processes.values():
                kill(process)
        for log in self.folder.glob("broker*.log"):
            assert "panicked" not in log.read_text(), f"a broker panicked: {log}"

    def start_process(self, number: int, *words: object, variables: dict[str, str] = {}, **options: Any) -> Process:
        """Runs `quire` with these words as broker `number`. Clients do not get the `variables`."""
        log = self.folder / f"broker-{number}.log"
        command = [*self.command_prefix(number), self.broker_program or binary(), *words]
        self.processes[number] = start(command, log, env=self.env | variables, cwd=self.folder, **options)
        return self.processes[number]

    def command_prefix(self, number: int) -> list[str]:
        """The command under which this broker runs."""
        return []

    def start_broker(self, number: int, *options: object, variables: dict[str, str] = {}) -> Process:
        return self.start_process(number, "broker", "--stop-on-eof", *options, variables=variables)

    def import_profile(self, data: str) -> None:
        """Waits for the broker with this data directory, and points the `quire` command at it."""
        wait_for(f"the broker in {data}", (self.folder / data / "client-profile.toml").exists)
        wait_for(f"the profile in {data}", lambda: self("cluster", "profile", "--data", self.folder / data) is not None)

    def grant(self) -> None:
        self("acl", "add", "anonymous", "administer")

    def __call__(self, *words: object, **options: Any) -> str:
        return run(binary(), *words, env=self.env, **options)

    def json(self, *words: object) -> list[Any]:
        return [json.loads(line) for line in self(*words, "--json").split("\n") if line]

    def create(self, topic: str, partitions: int = 1) -> None:
        self("topic", "create", topic, "--partitions", partitions, "--replicas", self.replicas)

    def topic(self, topic: str) -> Any:
        return self.json("topic", "describe", topic)[0]

    def group(self, group: str) -> Any:
        return self.json("group", "describe", group)[0]

    def committed(self, group: str) -> list[int | None]:
        return [partition["committed"] for partition in self.group(group)["partitions"]]

    def names(self, kind: str) -> list[str]:
        return [one["name"] for one in self.json(kind, "list")]

    def produce(self, topic: str, records: Iterable[Record], *options: object) -> None:
        """Chooses partitions by key."""
        lines = "".join(json.dumps(record.to_native()) + "\n" for record in records)
        self("produce", topic, "--input", "ndjson", *options, input=lines)

    def consume(self, topic: str, *options: object) -> list[Record]:
        return by_partition(map(Record.from_native, self.json("consume", topic, *(options or ["--no-follow"]))))


class Dev(Quire):
    name = "dev"
    replicas = 1

    def start(self) -> None:
        ports = [word for option in ("--listen", "--admin", "--kafka") for word in (option, "127.0.0.1:0")]
        options = ("--data", self.folder / "data", "--json", "--no-console", *ports)
        process = self.start_process(1, "dev", *options, stdout=subprocess.PIPE)
        assert process.stdout
        ready = process.stdout.readline()
        assert ready, "quire dev did not start"
        self.address = json.loads(ready)["kafka"]


class Standalone(Quire):
    """For measurements: a broker with default settings, except that it frees the space of a deleted topic at once."""

    name = "standalone"
    replicas = 1
    options: tuple[object, ...] = ()

    def listeners(self) -> str:
        return self.address

    def start(self) -> None:
        self.address = reserve_address()
        variables = {"QUIRE_KAFKA_LISTEN": self.listeners(), "QUIRE_BROKER_DELETION_GRACE_MS": "0"}
        options = ("--data", self.folder / "data", "--listen", "127.0.0.1:0", "--no-admin", *self.options)
        self.process = self.start_broker(1, *options, variables=variables)
        self.import_profile("data")
        self.grant()


class Cluster(Quire):
    """Each broker has a second listener, which advertises a port of `relay`. Clients reach those at `relayed_address`."""

    name = "cluster"
    replicas = 3
    BROKERS = (1, 2, 3)
    CONFIG = """
        broker = {{ data_dir = "data-{number}", shards = 1 }}
        network = {{ listen = "{native}", peer_listen = "{peer}" }}
        admin = {{ enabled = false }}
        # Leaders move only when a check moves them, also on a loaded machine.
        cluster = {{ session_ms = 3000, leader_return_ms = 0 }}
        [kafka]
    """
    direct: list[str]
    relayed: list[str]

    def start(self) -> None:
        self.relay = ProduceRelay()
        self.direct = []
        self.relayed = []
        native = {}
        for number in self.BROKERS:
            native[number] = reserve_address()
            config = self.CONFIG.format(number=number, native=native[number], peer=reserve_address())
            for option, values in self.listeners().items():
                config += f"{option} = {json.dumps(list(map('='.join, values.items())))}\n"
            (self.folder / f"{number}.toml").write_text(config)
            if number == 1:
                self.launch(number, "--init")
            else:
                self.launch(number, "--join", native[1], "--token", self("cluster", "token").strip())
            self.import_profile(f"data-{number}")
        self.address = ",".join(self.direct)
        self.relayed_address = ",".join(self.relayed)
        self.grant()
        self.wait_until_whole()

    def listeners(self) -> dict[str, dict[str, str]]:
        """The next broker's options under [kafka], each with a value for each listener's name."""
        listen = {"direct": reserve_address(), "relayed": reserve_address()}
        self.direct.append(listen["direct"])
        self.relayed.append(self.relay.add(listen["relayed"]))
        return {"listen": listen, "advertise": {"relayed": self.relayed[-1]}}

    def launch(self, number: int, *options: str) -> None:
        self.start_broker(number, "--config", f"{number}.toml", *options)

    def kill(self, number: int) -> None:
        kill(self.processes.pop(number))

    def heal(self) -> None:
        """Starts the killed brokers again."""
        for number in set(self.BROKERS) - set(self.processes):
            self.launch(number)
        self.wait_until_whole()

    def wait_until_whole(self) -> None:
        def is_whole() -> bool:
            (status,) = self.json("cluster", "status")
            return len(status["voters"]) == 3 and not status["under_replicated"] and not status["reassigning"]

        wait_for("a whole cluster", is_whole)

    def make_leader(self, number: int, topic: str) -> None:
        """Moves the leadership of partition 0 to this broker."""
        replicas = ",".join(map(str, sorted(self.BROKERS, key=lambda broker: broker != number)))
        wait_for("the reassignment", lambda: self.json("topic", "reassign", topic, 0, "--replicas", replicas))

        def leads() -> Any:
            self("topic", "elect", topic)
            return self.topic(topic)["partitions"][0]["leader"] == number

        wait_for(f"broker {number} to lead {topic}", leads)
