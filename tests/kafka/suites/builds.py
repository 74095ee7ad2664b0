"""Compiles the tests that ship inside the packages which the drivers and programs pin."""
import json
import os
import shutil
from pathlib import Path

from harness.installs import KAFKA, build, download, installed, need
from harness.processes import run

# Some of franz-go's tests skip themselves unless an earlier test has asked the broker for its versions.
PROBE_FIRST = """package kgo
import ("os"; "testing")
func TestMain(m *testing.M) { if os.Getenv("KGO_SEEDS") != "" { adm() }; m.Run() }
"""


def replace(path: Path, old: str, new: str) -> None:
    text = path.read_text("utf-8")
    assert old in text, f"{path} no longer contains {old}"
    path.write_text(text.replace(old, new), "utf-8")


def copy_module(folder: Path, pins: str, module: str) -> None:
    """Copies the version that the go.mod in `pins` names."""
    need("go")
    download("go", "mod", "download", module, cwd=KAFKA / pins)
    source = json.loads(run("go", "mod", "download", "-json", module, cwd=KAFKA / pins))["Dir"]
    shutil.copytree(source, folder, dirs_exist_ok=True, ignore=shutil.ignore_patterns("examples"))
    run("chmod", "-R", "u+w", folder)
    download("go", "mod", "download", cwd=folder)


def compile_tests(folder: Path, *packages: str) -> None:
    """Each package's folder gets a program named `tests`."""
    for package in packages:
        options = ("-c", "-vet=off", "-buildvcs=false", "-gcflags=all=-N -l -dwarf=false", "-o", "tests")
        build("go", "test", *options, cwd=folder / package, env=os.environ | {"CGO_ENABLED": "0"})


@installed("clients/go/go.mod", "suites/builds.py")
def franz_go_tests(folder: Path) -> None:
    """The tests of kadm are left out, because they use no broker."""
    copy_module(folder, "clients/go", "github.com/twmb/franz-go")
    # One test ignores KGO_TEST_RECORDS.
    replace(folder / "pkg/kgo/produce_request_test.go", "int64(20_000)", "int64(testRecordLimit)")
    (folder / "pkg/kgo/first_test.go").write_text(PROBE_FIRST)
    compile_tests(folder, "pkg/kgo")


@installed("programs/kafka_go/go.mod", "suites/builds.py")
def kafka_go_tests(folder: Path) -> None:
    copy_module(folder, "programs/kafka_go", "github.com/segmentio/kafka-go")
    # The helper getOffsets omits a call that sets defaults, and panics with any broker.
    call = "conn, err := cg.coordinator()"
    replace(folder / "reader_test.go", call, "cg.config.Topics = []string{config.Topic}; cg.config.Validate(); " + call)
    # This test expects two readers to get equal halves of its topic.
    scenario = '"consumer group rebalance",\n\t\t\tpartitions: '
    replace(folder / "reader_test.go", scenario + "3", scenario + "2")
    # The tests of transactions skip themselves from Kafka 3 on, where they fail.
    for request in ("initproducerid", "addpartitionstotxn", "addoffsetstotxn", "txnoffsetcommit"):
        replace(folder / f"{request}_test.go", 'ktesting.KafkaIsAtLeast("3.0.0")', "false")
    compile_tests(folder, ".", "sasl", "compress", "topics")
