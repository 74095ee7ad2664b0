"""Measures Quire over long links, clean and lossy, with each value of QUIRE_CONGESTION_CONTROL.

It runs in a network namespace, and needs `unshare`, `ip` and /dev/net/tun. The link is a Python process, which bounds the rate
where nothing else does.
"""
import argparse
import itertools
import time
import urllib.request

from harness.processes import reserve_address, wait_for
from harness.quire import Quire, binary
from harness.scratch import scratch
from racing.bench import bench, latency_ms
from racing.namespace import enter_namespace
from racing.options import add_option, at_least
from racing.packet_link import FAR, NEAR, Link, connected, lost_share
from racing.rounds import Rounds, log
from racing.rows import RECORD_BYTES, Figures

LINKS = [Link(20), Link(20, 1), Link(20, 0, 12.5, 3), Link(20, 0, 12.5, 60)]
LOADS = [f"{load}-{transport}" for load in ("produce", "consume", "latency") for transport in ("tcp", "quic")] + ["follower"]
WARM_UP_SECONDS = 2
BACKLOG_RECORDS = 400_000


def main(parser: argparse.ArgumentParser, arguments: list[str]) -> None:
    add_options(parser)
    options = parser.parse_args(arguments)
    enter_namespace()
    log(f"measuring {binary()}")
    rounds = Rounds()
    for link, load in itertools.product(options.links, options.loads):
        for _ in range(options.rounds):
            rounds.take(f"{link.name()}: {load}", options.controls, lambda control: measure(link, load, control, options))
    rounds.print_tables()


def add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--links", nargs="+", type=parse_link, default=LINKS, help="RTT_MS[,LOSS_PERCENT[,MB/S,QUEUE_MS]]")
    parser.add_argument("--loads", nargs="+", choices=LOADS, default=LOADS)
    parser.add_argument("--controls", nargs="+", default=["cubic", "auto"], help="values of QUIRE_CONGESTION_CONTROL")
    add_option(parser, "--rounds", at_least(1), 1, "rounds that count")
    add_option(parser, "--seconds", at_least(1), 12, "the length of a measurement; BBR pauses every 10 s")
    add_option(parser, "--rate", at_least(1), 200, "records of 1 KiB a second, for latency")


def parse_link(text: str) -> Link:
    return Link(*map(float, text.split(",")))


def measure(link: Link, load: str, control: str, options: argparse.Namespace) -> Figures:
    with connected(link), scratch() as folder:
        quire = FarQuire(folder / "quire")
        quire.env["QUIRE_CONGESTION_CONTROL"] = control
        with quire:
            if load == "follower":
                figures = quire.catch_up(options.seconds)
            else:
                figures = quire.run_client(load, options.seconds, options.rate)
        return figures | {"dropped, %": 100 * lost_share()}


class FarQuire(Quire):
    """Brokers reach each other over the link. Only the measured clients use it."""

    name = "far"
    replicas = 1

    def start(self) -> None:
        self.ports = {number: reserve_port() for number in (1, 2)}
        self.admin = {number: reserve_address() for number in (1, 2)}
        self.launch(1, "--init")
        self.import_profile("data-1")

    def launch(self, number: int, *options: str) -> None:
        peer_port = reserve_port()
        variables = {"QUIRE_NETWORK_PEER_ADVERTISE": f"{FAR}:{peer_port}", "QUIRE_TLS_NAMES": f"{NEAR},{FAR}"}
        listeners = (f"--listen={NEAR}:{self.ports[number]}", f"--peer-listen={NEAR}:{peer_port}", f"--admin={self.admin[number]}")
        self.start_broker(number, "--data", f"data-{number}", *listeners, *options, variables=variables)

    def run_client(self, load: str, seconds: int, rate: int) -> Figures:
        kind, transport = load.split("-")
        times = ("--duration", f"{seconds}s", "--warm-up", f"{WARM_UP_SECONDS}s")
        scenario = {
            # The run ends with the last acknowledgement, so few records may wait.
            "produce": ("produce", "--in-flight", 6000),
            "consume": ("consume", "--prefill", 5000),
            "latency": ("end-to-end", "--rate", rate),
        }[kind]
        route = ("--broker", f"{FAR}:{self.ports[1]}", "--transport", transport)
        measured = bench(self, *scenario, *times, *route, "--no-page-cache-warm-up")
        if kind == "latency":
            return {"median ms": latency_ms(measured, "end_to_end", 50), "p99 ms": latency_ms(measured, "end_to_end", 99)}
        return {"MB/s": measured[f"{kind}d"]["records_per_second"] * RECORD_BYTES / 1e6}

    def catch_up(self, seconds: int) -> Figures:
        """Measures a new replica of one partition."""
        self.create("backlog")
        self("produce", "backlog", input=("x" * RECORD_BYTES + "\n") * BACKLOG_RECORDS)
        self.launch(2, "--join", f"{NEAR}:{self.ports[1]}", "--token", self("cluster", "token").strip())
        wait_for("the reassignment", lambda: self.json("topic", "reassign", "backlog", 0, "--replicas", "1,2"))
        wait_for("the first fetch", lambda: fetched_bytes(self.admin[2]) > 1e6)
        time.sleep(WARM_UP_SECONDS / 2)
        started, before = ended, fetched = next_fetch(self.admin[2])
        while fetched < 0.9 * BACKLOG_RECORDS * RECORD_BYTES and ended < started + seconds:
            ended, fetched = next_fetch(self.admin[2])
        return {"MB/s": (fetched - before) / (ended - started) / 1e6}


def next_fetch(admin: str) -> tuple[float, float]:
    """Returns the time and the total at the counter's next step. A step can take seconds."""
    before = fetched_bytes(admin)
    time.sleep(0.1)
    wait_for("a fetch", lambda: fetched_bytes(admin) > before)
    return time.monotonic(), fetched_bytes(admin)


def fetched_bytes(admin: str) -> float:
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{admin}/metrics") as metrics:
        return sum(float(line.split()[1]) for line in metrics if line.startswith(b"quire_replica_fetched_bytes_total"))


def reserve_port() -> str:
    return reserve_address().partition(":")[2]
