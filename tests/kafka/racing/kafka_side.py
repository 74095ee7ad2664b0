"""Apache Kafka's side of the race: brokers with a TLS and a plain listener, and one JVM that runs the Java clients."""
import base64
import contextlib
import os
import random
import re
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness import installs
from harness.apache import CLUSTER_ID, DELETE_SOON, KAFKA_JVM, QUICK_SHARE_GROUPS
from harness.installs import installed, java
from harness.processes import Process, kill, processor_seconds, reserve_address, run, start, wait_for

from . import same_client
from .brokers import Brokers, call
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
BROKER = """
process.roles=broker,controller
node.id={number}
controller.quorum.voters={voters}
controller.listener.names=CONTROLLER
listeners=SSL://{address},PLAINTEXT://{plain},CONTROLLER://{controller}
listener.security.protocol.map=SSL:SSL,PLAINTEXT:PLAINTEXT,CONTROLLER:{protocol}
inter.broker.listener.name={protocol}
log.dirs={data}
min.insync.replicas={majority}
offsets.topic.replication.factor={brokers}
offsets.topic.num.partitions=1
transaction.state.log.replication.factor={brokers}
transaction.state.log.min.isr={majority}
transaction.state.log.num.partitions=1
share.coordinator.state.topic.replication.factor={brokers}
share.coordinator.state.topic.min.isr={majority}
group.initial.rebalance.delay.ms=0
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


@installed("racing/*.java", "clients/java/pom.xml")
def race_classes(folder: Path) -> None:
    installs.compile_java(installs.jars(), folder, "racing/*.java")


def versions() -> dict[str, str]:
    (clients,) = installs.jars().glob("kafka-clients-*.jar")
    return {"kafka": clients.stem.removeprefix("kafka-clients-"), "java": run("java", "--version").splitlines()[0]}


class KafkaSide:
    """Starts a cluster, whose processes end with `stack`."""

    def __init__(self, folder: Path, setup: Setup, stack: contextlib.ExitStack) -> None:
        folder.mkdir()
        self.folder, self.stack = folder, stack
        self.addresses, plain = ([reserve_address() for _ in range(setup.brokers)] for _ in range(2))
        tls = self.create_certificate()
        self.brokers = Brokers(folder, plain, self.start_brokers(setup, plain, tls), {})
        self.config, self.payloads = folder / "client.properties", folder / "payloads"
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
        brokers, jvms = self.brokers._replace(topic_settings=settings, is_warm_up=is_warm_up), [*self.brokers.processes, self.load]
        compiling, total = sum(map(compiler_seconds, jvms)), sum(map(processor_seconds, jvms))
        figures = self.measure_java(brokers, row) if row.client == "own" else same_client.measure(brokers, row)
        compiling, total = sum(map(compiler_seconds, jvms)) - compiling, sum(map(processor_seconds, jvms)) - total
        return figures | {"compiling_percent": 100 * compiling / total if total else 0}

    def measure_java(self, brokers: Brokers, row: Row) -> Figures:
        with brokers.topic(row) as topic:
            figures = self.latency(topic, row.records, row.rate) if row.rate else self.produce(topic, row.records)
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

    def latency(self, topic: str, records: int, rate: int) -> Figures:
        output, cpu = self.timed("latency", topic, rate, records // rate, RECORD_BYTES)
        p50, p99 = (int(nanoseconds) / 1e6 for nanoseconds in output.split())
        # The processor time includes the second of warm-up.
        return {"p50_ms": p50, "p99_ms": p99, "latency_cpu_seconds_per_gb": per_gb(cpu, records + rate)}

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

    def start_brokers(self, setup: Setup, plain: list[str], tls: str) -> list[Process]:
        controllers = [reserve_address() for _ in self.addresses]
        voters = ",".join(f"{number}@{controller}" for number, controller in enumerate(controllers, 1))
        shared = {"voters": voters, "brokers": len(controllers), "majority": len(controllers) // 2 + 1}
        shared["protocol"] = "SSL" if setup.kafka_replicates_with_tls else "PLAINTEXT"
        more = tls + DELETE_SOON + QUICK_SHARE_GROUPS + SYNCED * setup.kafka_syncs_every_log
        files = []
        for number, (address, controller) in enumerate(zip(self.addresses, controllers), 1):
            own = {"number": number, "address": address, "controller": controller, "data": self.folder / f"data{number}"}
            files.append(self.folder / f"broker{number}.properties")
            files[-1].write_text(BROKER.format(**shared, **own, plain=plain[number - 1]) + more)
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda file: run(*java("kafka.tools.StorageTool"), "format", "-t", CLUSTER_ID, "-c", file), files))
        brokers = []
        for file in files:
            brokers.append(start([*java("kafka.Kafka", jvm=JVM), file], file.with_suffix(".log")))
            self.stack.callback(kill, brokers[-1])
        for address in plain:
            wait_for("Apache Kafka", lambda: len(call(address, "Metadata", 7, Topics=[])["Brokers"]) == len(plain), seconds=300)
        return brokers


def compiler_seconds(jvm: Process) -> float:
    ticks = 0
    for thread in Path(f"/proc/{jvm.pid}/task").iterdir():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # the thread has ended
            name, _, fields = (thread / "stat").read_text().rpartition(")")
            if "CompilerThre" in name:  # Linux keeps 15 characters of "C2 CompilerThread0"
                ticks += sum(map(int, fields.split()[11:13]))
    return ticks / os.sysconf("SC_CLK_TCK")
