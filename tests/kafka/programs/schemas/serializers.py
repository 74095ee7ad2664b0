"""Confluent's serializers write and Quire reads, and the reverse. serde.py has the same samples as Python's own values."""

import json
import subprocess
from pathlib import Path

from harness.installs import build, download_packages, installed, python_command
from harness.processes import SECONDS_MAX, assert_equal, run
from harness.quire import Quire, binary

from . import registry

HERE = Path(__file__).parent
BASE = {"id": 9007199254740993, "address": {"city": "Zürich"}}
AVRO_ORDER = BASE | {
    "total": "-12345678901234567890.10",
    "at": "1969-07-20T20:17:40.123456Z",
    "due": "9999-12-31",
    "opens": "08:30:00.000",
    "token": "00000000-0000-0000-0000-0000000000ff",
    "size": "L",
    "extras": {"all": [None, -9223372036854775808, 0.1, {"double": "Infinity"}, "7", {"bytes": "/w=="}]},
    "replaces": None,
}
PROTOBUF_ORDER = BASE | {
    "total": {"currency_code": "CHF", "units": 12, "nanos": 0},
    "at": "1969-07-20T20:17:40.123456Z",
    "delay": "-1.500s",
    "extras": {"all": [None, 0.1, "7", {"gift": True}]},
    "floor": 0,
    "counts": {"tea": -9223372036854775808},
    "weights": [0.1, "Infinity"],
    "gift_code": "/w==",
}
SAMPLES = {
    "avro": AVRO_ORDER | {"replaces": AVRO_ORDER},
    "avro-bytes": "////////",
    "avro-decimal": "5000000000000.50",
    "protobuf": PROTOBUF_ORDER,
    "protobuf-nested": {"amount": -1},
    "json": BASE,
}


@installed("programs/schemas/requirements.txt", "programs/schemas/*.proto")
def serializer_packages(folder: Path) -> None:
    download_packages("programs/schemas/requirements.txt", folder)
    options = [f"-I{HERE}", f"-I{folder}", f"--python_out={folder}", f"--descriptor_set_out={folder}/order.pb", "--include_imports"]
    build(*python_command(folder, "-m", "grpc_tools.protoc", *options, "address.proto", "order.proto"))


def install() -> list[object]:
    registry.apicurio()
    return python_command(serializer_packages(), HERE / "serde.py")


def exchange(quire: Quire, serde: list[object]) -> None:
    def decoded(topic: str, *flags: object) -> list[object]:
        return [record.get("value_decoded", record) for record in quire.json("consume", topic, "--no-follow", *flags)]

    config = json.dumps({"bootstrap.servers": quire.address})
    for topic in [*SAMPLES, "guid"]:
        quire.create(topic)
    with registry.serve(quire.folder) as url:
        run(*serde, "write", config, url)
        encoding = ["--schema-registry", url, "--value-schema", "registry"]
        for topic, sample in SAMPLES.items():
            printed = quire("consume", topic, "--no-follow", "--schema-registry", url)
            assert_equal(json.loads(printed), sample)
            message = ["--value-message", "Refund.Line"] if topic == "protobuf-nested" else []
            quire("produce", topic, *encoding, *message, input=printed)
            quire("produce", topic, *encoding, *message, "--schema-id-in-header", input=printed)
            if isinstance(sample, dict) and "address" in sample:
                expect_refusal(quire, [topic, *encoding], json.dumps(sample | {"address": {"city": 7}}))
            assert_equal(decoded(topic, "--schema-registry", url), [sample] * 3)
            theirs, ours, _ = quire.consume(topic)
            assert topic == "json" or ours.value == theirs.value, (ours, theirs)
        run(*serde, "read", config, url)
    files = [("avro", HERE / "order.avsc"), ("json", HERE / "order.json"), ("protobuf", HERE / "order.proto")]
    for topic, file in [*files, ("protobuf", serializer_packages() / "order.pb")]:
        assert_equal(decoded(topic, "--value-schema", file), [SAMPLES[topic]] * 3)
    assert_equal(decoded("guid", "--value-schema", HERE / "order.proto"), [SAMPLES["protobuf-nested"]])


def expect_refusal(quire: Quire, words: list[str], line: str) -> None:
    done = subprocess.run(
        [binary(), "produce", *words], input=line, env=quire.env, capture_output=True, text=True, timeout=SECONDS_MAX
    )
    assert done.returncode and "standard input:1:" in done.stderr and "field address.city" in done.stderr, done.stderr
