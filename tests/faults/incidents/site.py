"""Three hosts with default settings. Each has its own disk, clock and list of host names, which a scenario can spoil."""
import contextlib
import glob
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any

from harness.processes import SECONDS_MAX, kill, run, start, wait_for
from harness.quire import binary
from history.hosts import HOSTS, Hosts, address

from .prometheus import Prometheus
from .traffic import PLACES, TOPIC, Traffic

DISK_BYTES = 1024**3
DAY_SECONDS = 86_400


class Site(Hosts):
    """A scenario begins with `found_cluster` or `found_standalone`."""

    def __init__(self, folder: Path, seed: int) -> None:
        super().__init__(folder)
        self.random = Random(f"{seed} {folder.name}")
        self.bucket = folder / "bucket"
        self.variables: dict[int, dict[str, str]] = {host: {} for host in HOSTS}
        self.is_cluster = False
        self.traffic: Traffic | None = None
        self.watchers = contextlib.ExitStack()
        self.mounts = contextlib.ExitStack()

    def start(self) -> None:
        for host in HOSTS:
            self.mount(self.disk(host))
            self.names_file(host).write_text("".join(f"{address(other)} host{other}.test\n" for other in HOSTS))
        self.mount(self.bucket)

    def __exit__(self, has_failed: object, *_: object) -> None:
        with self.mounts:
            self.watchers.close()
            super().__exit__(has_failed)

    def found_cluster(self, **variables: str) -> None:
        """Starts three brokers, Prometheus and the traffic. The variables are for all brokers."""
        self.is_cluster = True
        for host in HOSTS:
            self.variables[host] |= variables
        super().start()
        self.create(TOPIC, len(PLACES))
        self.watch(HOSTS)
        self.traffic = Traffic(self.address)
        self.watchers.callback(self.traffic.stop)
        self.wait_for_traffic()

    def found_standalone(self, **variables: str) -> None:
        """Starts a broker on host 1, and Prometheus. The other hosts are free for other clusters."""
        self.replicas = 1
        self.address = f"{address(1)}:9092"
        for host in HOSTS:
            self.variables[host] |= variables
        self.launch(1)
        self.import_profile(str(self.data(1)))
        self.grant()
        self.watch([1])

    def watch(self, hosts: list[int]) -> None:
        self.prometheus = Prometheus(self.folder, [f"{address(host)}:9644" for host in hosts])
        self.watchers.callback(self.prometheus.stop)
        self.prometheus.wait_for_brokers(len(hosts))

    def wait_for_traffic(self) -> None:
        if traffic := self.traffic:
            now = time.monotonic()
            wait_for("records in all partitions", lambda: traffic.has_flowed_since(now), 2 * SECONDS_MAX)

    def settings(self, host: int) -> dict[str, str]:
        machine = {"QUIRE_ADMIN_LISTEN": f"{address(host)}:9644", "QUIRE_DRILL_SLOW_DISK": str(self.slow_switch(host))}
        return machine | self.variables[host]

    def cluster_options(self, host: int) -> list[str]:
        return super().cluster_options(host) if self.is_cluster else []

    def command_prefix(self, number: int) -> list[str]:
        # `ip netns exec` gives the command a mount namespace of its own.
        script = 'mount --no-mtab --bind "$0" /etc/hosts && exec "$@"'
        return [*super().command_prefix(number), "sh", "-c", script, str(self.names_file(number))]

    def disk(self, host: int) -> Path:
        return self.folder / f"disk-{host}"

    def data(self, host: int) -> Path:
        return self.disk(host) / "data"

    def names_file(self, host: int) -> Path:
        return self.folder / f"names-{host}"

    def slow_switch(self, host: int) -> Path:
        """The broker's syncs are slow while this file exists."""
        return self.folder / f"slow-{host}"

    def mount(self, point: Path) -> None:
        point.mkdir()
        run("mount", "--no-mtab", "-t", "tmpfs", "-o", f"size={DISK_BYTES}", "tmpfs", point)
        self.mounts.callback(run, "umount", "--no-mtab", "--lazy", point)

    def leave_free(self, host: int, free_bytes: int) -> None:
        """Acts as another program that fills the disk. Deleting the file `ballast` frees the space."""
        ballast = self.disk(host) / "ballast"
        ballast.touch()
        length = ballast.stat().st_size + shutil.disk_usage(ballast).free - free_bytes
        # The broker writes meanwhile, so the last blocks may be gone.
        for less in range(0, 64 << 20, 64 << 10):
            if subprocess.run(["fallocate", "--length", str(length - less), ballast], stderr=subprocess.DEVNULL).returncode == 0:
                return
        raise AssertionError(f"cannot fill the disk of host {host}")

    def fake_clock(self, name: str, offset_seconds: int) -> dict[str, str]:
        """Sets this wall clock, and returns the variables of a process that follows it within a second."""
        file = self.folder / f"clock-{name}"
        file.with_suffix(".next").write_text(f"{offset_seconds:+}\n")
        file.with_suffix(".next").replace(file)
        (library,) = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")
        options = dict.fromkeys(["FAKETIME_CACHE_DURATION", "FAKETIME_DONT_FAKE_MONOTONIC", "NO_FAKE_STAT"], "1")
        return options | {"LD_PRELOAD": library, "FAKETIME_TIMESTAMP_FILE": str(file)}

    @contextlib.contextmanager
    def spoiled_syncs(self, host: int, how: str) -> Iterator[None]:
        """`how` is an injection of strace, such as `error=EIO`."""
        options = ["-f", "-qq", "-o", "/dev/null", "-e", "trace=fdatasync,fsync", "-e", f"inject=fdatasync,fsync:{how}"]
        tracer = start(["strace", *options, "-p", self.processes[host].pid], self.folder / "strace.log")
        try:
            yield
        finally:
            kill(tracer)

    def halt(self, *hosts: int) -> None:
        self.stop(list(hosts), signal.SIGTERM)

    def crash(self, *hosts: int) -> None:
        self.stop(list(hosts), signal.SIGKILL)

    def boot(self, *hosts: int) -> None:
        """Starts the brokers, and waits until each responds."""
        for host in hosts:
            self.launch(host)
        for host in hosts:
            wait_for(f"the broker on host {host}", lambda: self.on(host, "topic", "list") is not None)

    def restart(self, *hosts: int, **variables: str) -> None:
        self.halt(*hosts)
        for host in hosts:
            self.variables[host] |= variables
        self.boot(*hosts)

    def on(self, host: int, *words: object, **options: Any) -> str:
        """Runs a command as the administrator of this host's broker."""
        return self(*words, "--profile", self.data(host) / "client-profile.toml", "--broker", f"{address(host)}:9440", **options)

    def unchecked(self, *words: str) -> str:
        """Returns all that a command prints, also if it fails."""
        command = [str(binary()), *words]
        ended = subprocess.run(command, env=self.env, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=SECONDS_MAX)
        return ended.stdout + ended.stderr

    def host_of(self, broker: int) -> int:
        return next(host for host, id in self.ids.items() if id == broker)

    def controller_first(self) -> list[int]:
        """Returns the three hosts, starting with the active controller's."""
        controller = self.host_of(wait_for("a controller", lambda: self.json("cluster", "status")[0]["controller"]))
        return sorted(HOSTS, key=lambda host: host != controller)

    def replica_hosts(self, topic: str) -> list[int]:
        """Returns the hosts of partition 0, starting with the preferred leader's."""
        return [self.host_of(broker) for broker in self.partitions(topic)[0]["replicas"]]

    def topic_folder(self, host: int, topic: str) -> Path:
        return self.data(host) / "topics" / str(self.topic(topic)["id"]).replace("-", "")
