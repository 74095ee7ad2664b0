"""Three brokers with an archive in a folder. Only the settings that describe the machine differ from the defaults."""
import shutil
import tomllib
from pathlib import Path

from harness.processes import SECONDS_MAX, reserve_address
from harness.quire import Cluster
from moving.mirrors import MirrorCluster


class DefaultCluster(Cluster):
    """A broker's number stands for its machine. A replacement has the same number and addresses, and a new id."""

    CONFIG = """
        broker = {{ data_dir = "data-{number}", shards = 1 }}
        network = {{ listen = "{native}", peer_listen = "{peer}" }}
        admin = {{ listen = "127.0.0.1:0" }}
        # With the default timers, brokers that wait for a processor fail over without end.
        cluster = {{ session_ms = 6000, round_trip_ms_max = 250 }}
        [kafka]
    """

    def start(self) -> None:
        self.bucket = self.folder / "data-bucket"
        self.bucket.mkdir()
        self.env["QUIRE_ARCHIVE_URL"] = str(self.bucket)
        super().start()

    def listeners(self) -> dict[str, dict[str, str]]:
        self.direct.append(reserve_address())
        return {"listen": {"direct": self.direct[-1]}}

    def command_prefix(self, number: int) -> list[str]:
        return ["env", f"QUIRE_DRILL_SLOW_DISK={self.slow_switch(number)}"]

    def slow_switch(self, number: int) -> Path:
        """The broker's syncs are slow while this file exists, as in `quire drill --slow-disk`."""
        return self.folder / f"broker-{number}.slow"

    def native_address(self, number: int) -> str:
        return str(tomllib.loads((self.folder / f"{number}.toml").read_text())["network"]["listen"])

    def stop(self, number: int) -> int:
        """Returns the broker's exit code."""
        self.processes[number].terminate()
        self.processes[number].wait(SECONDS_MAX)
        return self.processes.pop(number).returncode

    def replace(self, number: int, token: str) -> None:
        data = (self.folder / f"data-{number}").resolve()
        shutil.rmtree(data)
        data.mkdir(0o700)
        self.launch(number, "--join", self.native_address(min(self.processes)), "--token", token)


class LinkedCluster(DefaultCluster, MirrorCluster):
    """Another cluster can follow this one, over a link that can be cut."""

    def listeners(self) -> dict[str, dict[str, str]]:
        return MirrorCluster.listeners(self)
