"""Installs the pinned programs into target/kafka. Each public function returns the command that starts one."""
import shutil
from pathlib import Path

from harness import installs
from harness.installs import KAFKA, build, compile_java, download, download_jars, download_packages, installed, need

from .capturing import postgresql_programs

SOURCES = KAFKA / "programs"


@installed("programs/streams/pom.xml")
def streams_jars(folder: Path) -> None:
    download_jars("programs/streams/pom.xml", folder)


@installed("programs/streams/*")
def streams_classes(folder: Path) -> None:
    compile_java(streams_jars(), folder, "programs/streams/*.java")


def streams() -> list[object]:
    return installs.java("Counter", jars=streams_jars, more=[streams_classes()])


def flight_counter() -> list[object]:
    return installs.java("FlightCounter", jars=streams_jars, more=[streams_classes()])


@installed("programs/flink/pom.xml")
def flink_jars(folder: Path) -> None:
    download_jars("programs/flink/pom.xml", folder)


@installed("programs/flink/*")
def flink_classes(folder: Path) -> None:
    compile_java(flink_jars(), folder, "programs/flink/*.java")


def flink() -> list[object]:
    return installs.java("Copier", jars=flink_jars, more=[flink_classes()])


@installed("programs/spring/pom.xml")
def spring_jars(folder: Path) -> None:
    download_jars("programs/spring/pom.xml", folder)


@installed("programs/spring/*")
def spring_classes(folder: Path) -> None:
    compile_java(spring_jars(), folder, "programs/spring/*.java")


def spring() -> list[object]:
    return installs.java("billing.Billing", jars=spring_jars, more=[spring_classes()])


@installed("programs/mirror/pom.xml")
def mirror_jars(folder: Path) -> None:
    download_jars("programs/mirror/pom.xml", folder)


def mirror_maker() -> list[object]:
    return installs.java("org.apache.kafka.connect.mirror.MirrorMaker", jars=mirror_jars)


@installed("programs/debezium/pom.xml")
def debezium_plugins(folder: Path) -> None:
    """Connect loads each subfolder as one plugin."""
    (folder / "debezium").mkdir()
    download_jars("programs/debezium/pom.xml", folder / "debezium")


def debezium() -> list[object]:
    """Debezium is a plugin, so this returns its folder instead of a command."""
    postgresql_programs()
    installs.connect_jars()
    return [debezium_plugins()]


@installed("programs/quix/requirements.txt")
def quix_packages(folder: Path) -> None:
    download_packages("programs/quix/requirements.txt", folder)


def quix() -> list[object]:
    return installs.python_command(quix_packages(), SOURCES / "quix/counter.py")


@installed("programs/faststream/requirements.txt")
def faststream_packages(folder: Path) -> None:
    download_packages("programs/faststream/requirements.txt", folder)


def faststream() -> list[object]:
    return installs.python_command(faststream_packages(), SOURCES / "faststream/billing.py")


@installed("programs/kafka_go/*")
def kafka_go_binaries(folder: Path) -> None:
    need("go")
    shutil.copytree(SOURCES / "kafka_go", folder, dirs_exist_ok=True)
    installs.build_go(folder, "newest")
    installs.build_go(folder, "older", modfile="older.mod")


def kafka_go() -> list[object]:
    return [kafka_go_binaries() / "newest"]


def older_kafka_go() -> list[object]:
    return [kafka_go_binaries() / "older"]


@installed("programs/confluent_js/package*.json", "clients/python/requirements.txt")
def confluent_js_packages(folder: Path) -> None:
    """The package's install script downloads a binary from GitHub, or builds librdkafka with downloaded sources of OpenSSL.

    This compiles only the package's C++, and links the librdkafka of confluent-kafka's wheel, which has the same version.
    """
    need("node", "npm", "c++")
    headers = Path(shutil.which("node") or "").resolve().parent.parent / "include/node"
    if not headers.is_dir():
        raise installs.Skipped(f"Node's headers are not in {headers}")
    for file in SOURCES.glob("confluent_js/package*.json"):
        shutil.copy(file, folder)
    download("npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund", cwd=folder)
    package = folder / "node_modules/@confluentinc/kafka-javascript"
    librdkafka = package / "deps/librdkafka"
    (librdkafka / "config.h").touch()
    (package / "build/Release").mkdir(parents=True)
    (library,) = installs.python().glob("confluent_kafka.libs/librdkafka*")
    includes = [headers, folder / "node_modules/nan", package, librdkafka / "src", librdkafka / "src-cpp"]
    sources = [*package.glob("src/*.cc"), *librdkafka.glob("src-cpp/*.cpp")]
    options = ["-std=c++20", "-shared", "-fPIC", "-w", "-DBUILDING_NODE_EXTENSION", *(f"-I{path}" for path in includes)]
    addon = package / "build/Release/confluent-kafka-javascript.node"
    build("c++", *options, "-o", addon, *sources, library, f"-Wl,-rpath,{library.parent}")


def confluent_js() -> list[object]:
    return ["env", f"NODE_PATH={confluent_js_packages() / 'node_modules'}", "node", SOURCES / "confluent_js/billing.js"]
