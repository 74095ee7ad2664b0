"""Apache Kafka's side of the race: brokers with a TLS and a plain listener, and one JVM that runs the Java clients."""
import base64
import contextlib
import os
import random
import re
import subprocess
from pathlib import Path

from harness import installs
from harness.apache import DELETE_SOON, KAFKA_JVM, QUICK_SHARE_GROUPS, START_SECONDS_MAX, ApacheKafka, majority
from harness.installs import installed, java
from harness.processes import Process, kill, processor_seconds, run, start, wait_for
from oracle.connection import call

from . import same_client
from .brokers import Brokers
from .rows import BATCH_BYTES, RECORD_BYTES, Figures, Row, Setup, per_gb

# A compiler's thread that ended would take its processor time out of `compiler_seconds`.
JVM = [*KAFKA_JVM, "-XX:-UseDynamicNumberOfCompilerThreads"]
# The default of flush.messages, so it also applies to the coordinator's log.
SYNCED = "log.flush.interval.messages=1\n"
STORE_PASSWORD = "only-for-the-race"
TLS = """
ssl.keystore.location={store}
ssl.keystore.password={password}
ssl.truststore.location={store}
ssl.truststore.password={password}
ssl.enabled.protocols=TLSv1.3
ssl.cipher.suites=TLS_AES_128_GCM_SHA256
"""
CLIENT = """
bootstrap.servers={addresses}
security.protocol=SSL
acks=all
batch.size={batch_bytes}
linger.ms=0
"""
# Kafka's default, which suits throughput. The row with a rate keeps 0, which suits latency.
THROUGHPUT_LINGER = "linger.ms=5"
PAYLOADS = 4096


@installed(same_client.LOADS / "*.java", "clients/java/pom.xml")
def race_classes(folder: Path) -> None:
    installs.compile_java(installs.jars(), folder, same_client.LOADS / "*.java")


def versions() -> dict[str, str]:
    (clients,) = installs.jars().glob("kafka-clients-*.jar")
    return {"kafka": clients.stem.removeprefix("kafka-clients-"), "java": run("java", "--version").splitlines()[0]}


class KafkaSide:
    """Starts a cluster, whose processes end with `stack`."""

    def __init__(self, folder: Path, setup: Setup, stack: contextlib.ExitStack) -> None:
        folder.mkdir()
        self.folder = folder
        self.stack = stack
        tls = self.create_certificate()
        kafka = self.start_brokers(setup, tls)
        self.addresses = [kafka.secured[number] for number in kafka.voters]
        self.brokers = Brokers(folder, kafka.address.split(","), list(kafka.processes.values()), {})
        self.config = folder / "client.properties"
        self.payloads = folder / "payloads"
        self.config.write_text(CLIENT.format(addresses=",".join(self.addresses), batch_bytes=BATCH_BYTES) + tls)
        # Without a file of payloads, Apache's tool draws a random number for every byte that it sends.
        source = random.Random(1)
        self.payloads.write_bytes(b"\n".join(base64.b64encode(source.randbytes(RECORD_BYTES * 3 // 4)) for _ in range(PAYLOADS)))
        command = [*java("Load", jvm=["-Duser.language=en", *JVM], more=[race_classes()]), self.config]
        self.load = start(command, folder / "load.log", stdout=subprocess.PIPE)
        stack.callback(kill, self.load)

    def measure(self, side: str, row: Row, is_warm_up: bool = False) -> Figures:
        """The figure `compiling_percent` is the compilers' share of the JVMs' processor time, which falls as they warm up."""
        settings = {"flush.messages": "1"} if side == "kafka-synced" else {}
        brokers = self.brokers._replace(topic_settings=settings, is_warm_up=is_warm_up)
        jvms = [*self.brokers.processes, self.load]
        compiling = sum(map(compiler_seconds, jvms))
        total = sum(map(processor_seconds, jvms))
        figures = self.measure_java(brokers, row) if row.client == "own" else same_client.measure(brokers, row)
        compiling = sum(map(compiler_seconds, jvms)) - compiling
        total = sum(map(processor_seconds, jvms)) - total
        return figures | {"compiling_percent": 100 * compiling / total if total else 0}

    def measure_java(self, brokers: Brokers, row: Row) -> Figures:
        with brokers.topic(row) as topic:
            figures = self.latency(topic, row, row.rate) if row.rate else self.produce(topic, row.records)
            if row.consumes:
                brokers.sync()
                figures |= self.consume(topic, row.records)
        return figures

    def produce(self, topic: str, records: int) -> Figures:
        load = ("--throughput", -1, "--payload-file", self.payloads, "--command-property", THROUGHPUT_LINGER)
        output, cpu = self.timed("produce", *self.tool_flags(topic, records), *load)
        sent, rate = re.findall(r"(\d+) records sent, ([\d.]+) records/sec", output)[-1]
        assert int(sent) == records, f"Kafka acknowledged {sent} of {records} records"
        return {"produce_per_second": float(rate), "produce_cpu_seconds_per_gb": per_gb(cpu, records)}

    def consume(self, topic: str, records: int) -> Figures:
        output, cpu = self.timed("consume", *self.tool_flags(topic, records), "--group", topic, "--timeout", 60_000)
        columns = dict(zip(*(line.split(", ") for line in output.splitlines()[-2:])))
        assert int(columns["data.consumed.in.nMsg"]) == records, output
        return {"consume_per_second": float(columns["fetch.nMsg.sec"]), "consume_cpu_seconds_per_gb": per_gb(cpu, records)}

    def latency(self, topic: str, row: Row, rate: int) -> Figures:
        output, cpu = self.timed("latency", topic, rate, row.records // rate, *row.schedule())
        p50, p99 = (int(nanoseconds) / 1e6 for nanoseconds in output.split())
        # The processor time includes the warm-up.
        records = row.records + row.schedule().warm_up_seconds * rate
        return {"p50_ms": p50, "p99_ms": p99, "produce_cpu_us_per_record": cpu * 1e6 / records}

    def tool_flags(self, topic: str, records: int) -> tuple[object, ...]:
        cluster = ("--bootstrap-server", ",".join(self.addresses), "--command-config", self.config)
        return (*cluster, "--topic", topic, "--num-records", records)

    def timed(self, *words: object) -> tuple[str, float]:
        """Returns a command's output, and the processor seconds that the brokers used meanwhile."""
        usage = self.brokers.watch(lambda: self.command(*words))
        return usage.output, usage.cpu_seconds

    def command(self, *words: object) -> str:
        """Runs a command of Load.java, and returns its output."""
        assert self.load.stdin and self.load.stdout
        self.load.stdin.write("\t".join(map(str, words)).encode() + b"\n")
        self.load.stdin.flush()
        output = ""
        while (line := self.load.stdout.readline().decode()) != "done\n":
            assert line, f"Kafka's clients ended during {words[0]}:\n{output}{(self.folder / 'load.log').read_text()[-3000:]}"
            output += line
        return output

    def create_certificate(self) -> str:
        """Returns the TLS properties of brokers and clients, which all use and trust one self-signed certificate."""
        store = self.folder / "keys.p12"
        subject = ("-dname", "CN=localhost", "-ext", "san=ip:127.0.0.1,dns:localhost")
        run("keytool", "-genkeypair", "-keyalg", "EC", *subject, "-keystore", store, "-storepass", STORE_PASSWORD)
        return TLS.format(store=store, password=STORE_PASSWORD)

    def start_brokers(self, setup: Setup, tls: str) -> ApacheKafka:
        properties = f"min.insync.replicas={majority(setup.brokers)}\n" + tls + DELETE_SOON + QUICK_SHARE_GROUPS
        if setup.kafka_syncs_every_log:
            properties += SYNCED
        peer_security = "SSL" if setup.kafka_replicates_with_tls else "PLAINTEXT"
        kafka = ApacheKafka(self.folder, setup.brokers, jvm=JVM, security="SSL", peer_security=peer_security, properties=properties)
        self.stack.enter_context(kafka)
        kafka.launch()

        def lists_all_brokers(number: int) -> bool:
            return len(call(kafka.plain[number], "Metadata", 7, Topics=[])["Brokers"]) == setup.brokers

        wait_for("Apache Kafka", lambda: all(map(lists_all_brokers, kafka.voters)), START_SECONDS_MAX)
        return kafka


def compiler_seconds(jvm: Process) -> float:
    ticks = 0
    for thread in Path(f"/proc/{jvm.pid}/task").iterdir():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # the thread has ended
            name, _, fields = (thread / "stat").read_text().rpartition(")")
            if "CompilerThre" in name:  # Linux keeps 15 characters of "C2 CompilerThread0"
                ticks += sum(map(int, fields.split()[11:13]))
    return ticks / os.sysconf("SC_CLK_TCK")
