"""A Flink job copies the topic `lines` through two exactly-once sinks, and is restarted from its checkpoint twice.

The sinks differ in how they find the transactions of a predecessor: `incrementing` probes ids, and `pooling` lists them.
"""
from harness.processes import wait_for
from harness.quire import Cluster, Quire

from ..running import Running
from .common import RECOVERY_SECONDS_MAX, as_cluster, assert_once, feeding, grows, numbered_lines, producing, read

SINKS = ("incrementing", "pooling")
LINES_IN_PART = 600
CRASH_EXIT_CODE = 3


def copy_topic(quire: Quire, command: list[object]) -> None:
    cluster = as_cluster(quire)
    for topic in ("lines", *SINKS):
        cluster.create(topic, 3)
    lines: list[bytes] = []

    def next_part() -> list[bytes]:
        lines.extend(part := numbered_lines(len(lines), len(lines) + LINES_IN_PART))
        return part

    def produce_part() -> None:
        cluster("produce", "lines", input=b"\n".join(next_part()).decode())

    def is_copied() -> bool:
        return all(len(read(cluster, sink)) >= len(lines) for sink in SINKS)

    # The first run halts between a checkpoint and its commit.
    with start_job(cluster, command, 1, "1s") as job:
        produce_part()
        job.wait("the first commits", is_copied, RECOVERY_SECONDS_MAX)
        (cluster.folder / "crash").touch()
        produce_part()
        assert wait_for("the crash", job.process.poll) == CRASH_EXIT_CODE, job.output()[-2000:]
        (cluster.folder / "crash").unlink()
    before = {sink: len(read(cluster, sink)) for sink in SINKS}

    # The second run takes no checkpoint: it commits only the first run's transactions, and is killed with its own open.
    with start_job(cluster, command, 2, "1h") as job:
        have_grown = [grows(cluster, sink, LINES_IN_PART) for sink in SINKS]
        produce_part()
        job.wait("open transactions", lambda: all(has_grown() for has_grown in have_grown), RECOVERY_SECONDS_MAX)
        job.wait("the commits of the checkpoint", lambda: all(len(read(cluster, sink)) > before[sink] for sink in SINKS))

    # The third run repeats those commits, and continues while the brokers are killed.
    with start_job(cluster, command, 3, "1s") as job:
        job.wait("the aborted lines", is_copied, RECOVERY_SECONDS_MAX)
        for broker in cluster.BROKERS:
            is_copying = grows(cluster, SINKS[0], LINES_IN_PART // 4)
            with producing(cluster, "lines") as pipe, feeding(pipe, next_part()):
                job.wait("the first lines", is_copying)
                cluster.kill(broker)
            job.wait("the last line", is_copied, RECOVERY_SECONDS_MAX)
            cluster.heal()
        for sink in SINKS:
            assert_once(cluster, sink, lines)


def start_job(cluster: Cluster, command: list[object], run: int, checkpoint_interval: str) -> Running:
    """Starts from the newest complete checkpoint, if there is one."""
    checkpoints = cluster.folder / "data-checkpoints"
    settings = {
        "execution.checkpointing.dir": checkpoints.as_uri(),
        "execution.checkpointing.interval": checkpoint_interval,
        # The first checkpoint comes at a random time after this pause.
        "execution.checkpointing.min-pause": checkpoint_interval,
        "execution.checkpointing.externalized-checkpoint-retention": "RETAIN_ON_CANCELLATION",
        "io.tmp.dirs": str(cluster.folder / "data-flink"),
        "rest.bind-address": "127.0.0.1",
        "rest.bind-port": "0",
        "jobmanager.bind-host": "127.0.0.1",
        "taskmanager.bind-host": "127.0.0.1",
    }
    if complete := [file.parent for file in checkpoints.glob("*/chk-*/_metadata")]:
        settings["execution.state-recovery.path"] = max(complete, key=lambda one: int(one.name.removeprefix("chk-"))).as_uri()
    words = [f"{name}={value}" for name, value in settings.items()]
    return Running([*command, cluster.address, *words], cluster.folder / f"run-{run}.log")
