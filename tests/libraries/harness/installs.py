"""Installs the pinned clients into target/kafka. An install is repeated when its sources or Python change.

A missing language or an unreachable registry skips a client. A driver that does not compile is a failure.
"""
import contextlib
import fcntl
import functools
import hashlib
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

from .processes import run

ROOT = Path(__file__).resolve().parents[3]
KAFKA = ROOT / "tests/kafka"
FAULTS = ROOT / "tests/faults"
SOURCES = KAFKA / "clients"
TARGET = ROOT / "target"
INSTALL_SECONDS_MAX = 1200
# Short runs are cheaper without the optimizing compiler.
LIGHT_JVM = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx512m"]
UNOPTIMIZED_GO = "-gcflags=all=-N -l -dwarf=false"

build = functools.partial(run, timeout=INSTALL_SECONDS_MAX)


class Skipped(Exception):
    """This machine lacks something; the message names it."""


def need(*programs: str) -> None:
    for program in programs:
        if not shutil.which(program):
            raise Skipped(f"{program} is not installed")


def need_librdkafka() -> None:
    need("cc", "pkg-config")
    if subprocess.run(["pkg-config", "--exists", "rdkafka"]).returncode:
        raise Skipped("librdkafka-dev is not installed")


def download(*command: object, **options: Any) -> None:
    try:
        build(*command, **options)
    except (AssertionError, subprocess.TimeoutExpired) as error:
        raise Skipped(f"the download failed: {error}") from error


def matching(patterns: Iterable[str | Path]) -> list[Path]:
    """The files that match these patterns. A relative pattern starts in tests/kafka."""
    paths = (path for pattern in patterns for path in ROOT.glob(str((KAFKA / pattern).relative_to(ROOT))))
    return sorted(filter(Path.is_file, paths))


def installed(*patterns: str | Path) -> Callable[[Callable[[Path], None]], Callable[[], Path]]:
    """Turns `install(folder)` into a function that returns the folder, up to date with these sources."""

    def decorate(install: Callable[[Path], None]) -> Callable[[], Path]:
        folder = TARGET / "kafka" / install.__name__

        def ensure() -> Path:
            sources = matching(patterns)
            digest = hashlib.sha256(b"".join([sys.version.encode(), *(path.read_bytes() for path in sources)])).hexdigest()
            stamp = folder / "installed"
            folder.parent.mkdir(parents=True, exist_ok=True)
            # Threads install at the same time, and so do the gate's steps.
            with open(folder.with_suffix(".lock"), "w") as lock:
                fcntl.flock(lock, fcntl.LOCK_EX)
                if not stamp.exists() or stamp.read_text() != digest:
                    with contextlib.suppress(FileNotFoundError):
                        shutil.rmtree(folder)
                    folder.mkdir(parents=True)
                    install(folder)
                    stamp.write_text(digest)
            return folder

        return ensure

    return decorate


def download_packages(requirements: str | Path, folder: Path, interpreter: object = sys.executable) -> None:
    download(interpreter, "-m", "pip", "install", "--quiet", "--no-deps", "--target", folder, "-r", KAFKA / requirements)


def python_command(packages: Path, *words: object, interpreter: object = sys.executable) -> list[object]:
    return ["env", f"PYTHONPATH={packages}", interpreter, "-B", *words]


@installed("clients/python/requirements.txt")
def python(folder: Path) -> None:
    download_packages("clients/python/requirements.txt", folder)


@installed("clients/python/requirements-older.txt")
def older_python(folder: Path) -> None:
    """The libraries of 2024 have no builds for later versions of Python."""
    need("micromamba")
    download("micromamba", "create", "-q", "-y", "-p", folder / "env", "-c", "conda-forge", "python=3.12", "pip")
    download_packages("clients/python/requirements-older.txt", folder / "packages", folder / "env/bin/python")


def older_python_command(*words: object) -> list[object]:
    folder = older_python()
    return python_command(folder / "packages", *words, interpreter=folder / "env/bin/python")


def download_jars(pom: str, folder: Path) -> None:
    need("java", "mvn")
    shutil.copy(KAFKA / pom, folder)
    env = os.environ | {"MAVEN_OPTS": " ".join([*LIGHT_JVM, os.environ.get("MAVEN_OPTS", "")])}
    download("mvn", "-q", "-B", "dependency:copy-dependencies", f"-DoutputDirectory={folder}", cwd=folder, env=env)


@installed("clients/java/pom.xml")
def jars(folder: Path) -> None:
    download_jars("clients/java/pom.xml", folder)


@installed("clients/connect/pom.xml")
def connect_jars(folder: Path) -> None:
    download_jars("clients/connect/pom.xml", folder)


@installed("clients/java/older/pom.xml")
def older_jars(folder: Path) -> None:
    download_jars("clients/java/older/pom.xml", folder)


def compile_java(jars: Path, folder: Path, *patterns: str | Path, release: int = 25) -> None:
    """Warnings are errors, except those about the jars' own manifests and class files."""
    need("javac")
    options = [*(f"-J{option}" for option in LIGHT_JVM), "-proc:none", "-Xlint:all,-path,-classfile", "-Werror"]
    options.append(f"--release={release}")
    build("javac", *options, "-cp", jars / "*", "-d", folder, *matching(patterns))


@installed("clients/java/*", "clients/java/newest/*")
def classes(folder: Path) -> None:
    compile_java(jars(), folder, "clients/java/*.java", "clients/java/newest/*.java")


@installed("clients/java/*.java", "clients/java/older/*")
def older_classes(folder: Path) -> None:
    compile_java(older_jars(), folder, "clients/java/*.java", "clients/java/older/*.java", release=21)


@installed()
def older_jvm(folder: Path) -> None:
    """The SASL code of Kafka 3.7 calls `Subject.getSubject`, which fails since Java 23."""
    need("micromamba")
    download("micromamba", "create", "-q", "-y", "-p", folder / "env", "-c", "conda-forge", "openjdk=21")


def java(main: str, *, jvm: Iterable[str] = LIGHT_JVM, jars: Callable[[], Path] = jars, more: Iterable[Path] = ()) -> list[object]:
    """The command that runs a class of Apache's jars, or of the folders `more`."""
    path = os.pathsep.join(map(str, [*more, jars() / "*"]))
    return ["java", *jvm, "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", path, main]


def build_go(folder: Path, output: str, *packages: str, modfile: str = "go.mod") -> None:
    download("go", "mod", "download", f"-modfile={modfile}", cwd=folder)
    options = ("-buildvcs=false", UNOPTIMIZED_GO, f"-modfile={modfile}")
    build("go", "build", *options, "-o", output, *packages, cwd=folder, env=os.environ | {"CGO_ENABLED": "0"})


@installed("clients/go/**/*")
def go(folder: Path) -> None:
    need("go")
    shutil.copytree(SOURCES / "go", folder, dirs_exist_ok=True)
    driver = (folder / "sarama/main.go").read_text()
    (folder / "shopify/main.go").write_text(driver.replace("github.com/IBM/sarama", "github.com/Shopify/sarama"))
    build_go(folder, "bin/", "./...")
    build_go(folder, "older/", "-tags=older", "./franz", "./sarama", modfile="older.mod")


@installed("clients/node/*")
def node(folder: Path) -> None:
    need("node", "npm")
    shutil.copytree(SOURCES / "node", folder, dirs_exist_ok=True)
    download("npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund", cwd=folder)


@installed("clients/rust/Cargo.*", "clients/rust/src/*")
def rust(folder: Path) -> None:
    cargo, objects = os.environ.get("CARGO", "cargo"), folder.with_name("rust-objects")
    need(cargo)
    need_librdkafka()
    download(cargo, "fetch", "--locked", cwd=SOURCES / "rust")
    build(cargo, "build", "--locked", "--target-dir", objects, cwd=SOURCES / "rust")
    shutil.copy(objects / "debug/rdkafka-driver", folder)
