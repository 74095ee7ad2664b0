"""Installs the services."""
import shutil
from pathlib import Path

from checker import rust_binary
from harness import installs
from harness.installs import FAULTS, KAFKA, installed


def service_commands() -> dict[str, list[object]]:
    """The command for each library. It takes the brokers' addresses as its last argument."""
    rust = rust_binary()
    return {
        "java": installs.java("Service", more=[service_classes()]),
        "librdkafka": installs.python_command(installs.python(), FAULTS / "operating/services/librdkafka.py"),
        "kafka-go": [kafka_go_service() / "bin/service"],
        "rust": [rust, "service"],
    }


@installed(FAULTS / "operating/services/*.java", "clients/java/pom.xml")
def service_classes(folder: Path) -> None:
    installs.compile_java(installs.jars(), folder, FAULTS / "operating/services/*.java")


@installed("programs/kafka_go/go.*", "programs/kafka_go/service/*")
def kafka_go_service(folder: Path) -> None:
    installs.need("go")
    shutil.copytree(KAFKA / "programs/kafka_go", folder, dirs_exist_ok=True)
    installs.build_go(folder, "bin/", "./service")
