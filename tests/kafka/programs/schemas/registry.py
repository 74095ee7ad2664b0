"""Apicurio Registry, which serves Confluent's interface and keeps its schemas in memory."""

import contextlib
import urllib.request
from collections.abc import Iterator
from pathlib import Path

from harness.installs import LIGHT_JVM, build, download, download_jars, installed, need
from harness.processes import SECONDS_MAX, reserve_address
from programs.running import Running

VERSION = "2.6.13.Final"
START_SECONDS_MAX = 300


@installed("programs/schemas/registry.py")
def apicurio(folder: Path) -> None:
    need("java", "mvn", "tar")
    goal = "org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy"
    artifact = f"io.apicurio:apicurio-registry-app:{VERSION}:tar.gz:all"
    download("mvn", "-q", "-B", goal, f"-Dartifact={artifact}", f"-DoutputDirectory={folder}", cwd=folder)
    (archive,) = folder.glob("*.tar.gz")
    build("tar", "xzf", archive, cwd=folder)
    archive.unlink()


@installed("programs/schemas/pom.xml")
def apicurio_plugins(folder: Path) -> None:
    """The Avro converter for Kafka Connect."""
    (folder / "converter").mkdir()
    download_jars("programs/schemas/pom.xml", folder / "converter")


@contextlib.contextmanager
def serve(folder: Path) -> Iterator[str]:
    """Yields the URL of Confluent's interface."""
    host, port = reserve_address().split(":")
    url, jar = f"http://{host}:{port}/apis/ccompat/v7", apicurio() / f"apicurio-registry-app-{VERSION}-runner.jar"
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    command = ["java", *LIGHT_JVM, f"-Dquarkus.http.host={host}", f"-Dquarkus.http.port={port}", "-jar", jar]
    with Running(command, folder / "registry.log") as server:
        server.wait("the registry", lambda: opener.open(f"{url}/subjects", timeout=SECONDS_MAX).read(), START_SECONDS_MAX)
        yield url
