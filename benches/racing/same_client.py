"""The rows in which one program, with franz-go or librdkafka, runs against both sides."""
import shutil
import statistics
from pathlib import Path

from harness import installs
from harness.installs import installed
from harness.processes import run

from .brokers import Brokers, Usage
from .rows import STEADY_WARM_UP_SECONDS, Figures, Row, per_gb

LOADS = installs.ROOT / "benches/racing/loads"
COMMITS = 200


@installed("clients/go/go.*", LOADS / "franz.go")
def franz_load(folder: Path) -> None:
    """The load has the same version of franz-go as the card's driver, but is optimized."""
    installs.need("go")
    for source in installs.matching(["clients/go/go.*", LOADS / "franz.go"]):
        shutil.copy(source, folder)
    installs.download("go", "mod", "download", cwd=folder)
    installs.build("go", "build", "-buildvcs=false", "-o", "load", "franz.go", cwd=folder)


@installed(LOADS / "librdkafka.c", "clients/python/requirements.txt")
def librdkafka_load(folder: Path) -> None:
    """Uses the system's header and the newer librdkafka of confluent-kafka's wheel: the interface only grows."""
    installs.need_librdkafka()
    (library,) = installs.python().glob("confluent_kafka.libs/librdkafka*")
    options = ("-std=gnu2x", "-O2", "-Wall", f"-Wl,-rpath,{library.parent}")
    installs.build("cc", *options, "-o", folder / "load", LOADS / "librdkafka.c", library)


def program(row: Row) -> Path:
    return (franz_load() if row.client == "franz-go" else librdkafka_load()) / "load"


def measure(brokers: Brokers, row: Row) -> Figures:
    return (transactions if row.transacts else waiting if row.waiting_seconds else bulk)(brokers, row)


def bulk(brokers: Brokers, row: Row) -> Figures:
    figures = {}
    with brokers.topic(row) as topic:
        for action in ("produce", "consume"):
            brokers.sync()
            usage = load(brokers, row, action, topic)
            figures[f"{action}_per_second"] = row.records / float(usage.output)
            figures[f"{action}_cpu_seconds_per_gb"] = per_gb(usage.cpu_seconds, row.records)
            figures[f"{action}_memory_mib"] = usage.memory_mib
    return figures


def waiting(brokers: Brokers, row: Row) -> Figures:
    with brokers.topic(row) as topic:
        idle_before, all_before = machine_ticks()
        usage = load(brokers, row, "steady" if row.is_steady else "wait", topic)
        idle_after, all_after = machine_ticks()
    records, seconds, p50, p99 = map(float, usage.output.split())
    untimed = STEADY_WARM_UP_SECONDS * row.steady_rate if row.is_steady else 0
    return {
        "produce_per_second": records / seconds,
        "p50_ms": p50 * 1e3,
        "p99_ms": p99 * 1e3,
        "produce_cpu_us_per_record": usage.cpu_seconds * 1e6 / (records + untimed),
        "produce_memory_mib": usage.memory_mib,
        "machine_busy_percent": 100 - 100 * (idle_after - idle_before) / (all_after - all_before),
    }


def machine_ticks() -> tuple[int, int]:
    """The idle time and the whole time of all cores."""
    ticks = list(map(int, Path("/proc/stat").read_text().split()[1:9]))
    idle, waiting_for_disk = ticks[3:5]
    return idle + waiting_for_disk, sum(ticks)


def transactions(brokers: Brokers, row: Row) -> Figures:
    def seconds(action: str, row: Row) -> list[float]:
        with brokers.topic(row) as topic:
            return list(map(float, load(brokers, row, action, topic).output.split()))

    percentiles = statistics.quantiles(seconds("commits", row._replace(partitions=2, records=COMMITS)), n=100)
    (without,), (within,) = seconds("idempotent", row), seconds("transact", row)
    return {
        "p50_ms": percentiles[49] * 1e3,
        "p99_ms": percentiles[98] * 1e3,
        "idempotent_per_second": row.records / without,
        "transactional_per_second": row.records / within,
        "transactional_to_idempotent": without / within,
    }


def load(brokers: Brokers, row: Row, action: str, topic: str) -> Usage:
    command = [program(row), action, ",".join(brokers.addresses), topic, row.waiting_seconds or row.records]
    if row.is_steady:
        command.append(row.steady_rate)
    return brokers.watch(lambda: run(*command, timeout=60 + row.waiting_seconds + row.records / 10_000))
