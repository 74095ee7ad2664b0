"""Installs the pinned clients into target/kafka. An install is repeated when its sources change.

A missing language or an unreachable registry skips a client. A driver that does not compile is a failure.
"""
import contextlib
import functools
import hashlib
import os
import shutil
import subprocess
import sys
import threading
from pathlib import Path

from .processes import run

HERE = Path(__file__).resolve().parent.parent
SOURCES = HERE / "clients"
TARGET = HERE.parent.parent / "target"
INSTALL_SECONDS_MAX = 1200
# Short runs are cheaper without the optimizing compiler.
LIGHT_JVM = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx512m"]

build = functools.partial(run, timeout=INSTALL_SECONDS_MAX)


class Skipped(Exception):
    """This machine lacks something; the message names it."""


def need(*programs):
    for program in programs:
        if not shutil.which(program):
            raise Skipped(f"{program} is not installed")


def need_librdkafka():
    need("cc", "pkg-config")
    if subprocess.run(["pkg-config", "--exists", "rdkafka"]).returncode:
        raise Skipped("librdkafka-dev is not installed")


def download(*command, **options):
    try:
        build(*command, **options)
    except (AssertionError, subprocess.TimeoutExpired) as error:
        raise Skipped(f"the download failed: {error}") from error


def installed(*patterns):
    """Turns `install(folder)` into a function that returns the folder, up to date with these sources."""

    def decorate(install):
        folder, lock = TARGET / "kafka" / install.__name__, threading.Lock()

        def ensure():
            sources = sorted(path for pattern in patterns for path in SOURCES.glob(pattern) if path.is_file())
            digest = hashlib.sha256(b"".join(path.read_bytes() for path in sources)).hexdigest()
            stamp = folder / "installed"
            with lock:
                if not stamp.exists() or stamp.read_text() != digest:
                    with contextlib.suppress(FileNotFoundError):
                        shutil.rmtree(folder)
                    folder.mkdir(parents=True)
                    install(folder)
                    stamp.write_text(digest)
            return folder

        return ensure

    return decorate


@installed("python/requirements.txt")
def python(folder):
    pip = (sys.executable, "-m", "pip", "install", "--quiet", "--no-deps")
    download(*pip, "--target", folder, "-r", SOURCES / "python/requirements.txt")


def download_jars(pom, folder):
    need("java", "mvn")
    shutil.copy(SOURCES / pom, folder)
    env = os.environ | {"MAVEN_OPTS": " ".join([*LIGHT_JVM, os.environ.get("MAVEN_OPTS", "")])}
    download("mvn", "-q", "-B", "dependency:copy-dependencies", f"-DoutputDirectory={folder}", cwd=folder, env=env)


@installed("java/pom.xml")
def jars(folder):
    download_jars("java/pom.xml", folder)


@installed("connect/pom.xml")
def connect_jars(folder):
    download_jars("connect/pom.xml", folder)


@installed("java/*")
def classes(folder):
    need("javac")
    options = [f"-J{option}" for option in LIGHT_JVM]
    build("javac", *options, "-proc:none", "-cp", jars() / "*", "-d", folder, *SOURCES.glob("java/*.java"))


def java(main, *, jvm=LIGHT_JVM, jars=jars, more=()):
    """The command that runs a class of Apache's jars, or of the folders `more`."""
    path = os.pathsep.join(map(str, [*more, jars() / "*"]))
    return ["java", *jvm, "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", path, main]


@installed("go/**/*")
def go(folder):
    need("go")
    shutil.copytree(SOURCES / "go", folder, dirs_exist_ok=True)
    driver = (folder / "sarama/main.go").read_text()
    (folder / "shopify/main.go").write_text(driver.replace("github.com/IBM/sarama", "github.com/Shopify/sarama"))
    download("go", "mod", "download", cwd=folder)
    env = os.environ | {"CGO_ENABLED": "0"}
    build("go", "build", "-buildvcs=false", "-gcflags=all=-N -l -dwarf=false", "-o", "bin/", "./...", cwd=folder, env=env)


@installed("node/*")
def node(folder):
    need("node", "npm")
    shutil.copytree(SOURCES / "node", folder, dirs_exist_ok=True)
    download("npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund", cwd=folder)


@installed("rust/Cargo.*", "rust/src/*")
def rust(folder):
    cargo, objects = os.environ.get("CARGO", "cargo"), folder.with_name("rust-objects")
    need(cargo)
    need_librdkafka()
    download(cargo, "fetch", "--locked", cwd=SOURCES / "rust")
    build(cargo, "build", "--locked", "--target-dir", objects, cwd=SOURCES / "rust")
    shutil.copy(objects / "debug/rdkafka-driver", folder)


@installed("c/*", "python/requirements.txt")
def load(folder):
    """Uses the system's header and the newer librdkafka of confluent-kafka's wheel: the interface only grows."""
    need_librdkafka()
    (library,) = python().glob("confluent_kafka.libs/librdkafka*")
    build("cc", "-O2", "-Wall", "-o", folder / "load", SOURCES / "c/load.c", library, f"-Wl,-rpath,{library.parent}")
