"""Builds and runs those of librdkafka's share tests that use a broker. Confluent's npm package has the library's whole source."""
import re
import shutil
import subprocess
from pathlib import Path

from harness.installs import KAFKA, build, download, installed, need

SUPPORT = "tests/test.c tests/rusage.c tests/sockem.c tests/sockem_ctrl.c".split()
TEST_SECONDS_MAX = 1500


@installed("programs/confluent_js/package*.json")
def librdkafka_tests(folder: Path) -> None:
    need("npm", "cc", "c++", "make")
    for file in KAFKA.glob("programs/confluent_js/package*.json"):
        shutil.copy(file, folder)
    download("npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund", cwd=folder)
    source = (folder / "node_modules/@confluentinc/kafka-javascript/deps/librdkafka").rename(folder / "source")
    without = [f"--disable-{name}" for name in ("optimization", "debug-symbols", "ssl", "gssapi", "curl", "lz4-ext")]
    build("bash", "configure", "--no-download", "--enable-zlib", "--enable-zstd", *without, cwd=source)
    build("make", "-C", "src", "librdkafka.a", cwd=source)
    # The runner's table names every test. Those that are not compiled stay unresolved, and are never called.
    options = ["-w", "-Isrc", "-no-pie", "-Wl,--unresolved-symbols=ignore-all", "-o", folder / "test-runner"]
    build("cc", *options, *SUPPORT, *source.glob("tests/01[78]*share*.c"), "src/librdkafka.a", "-lm", "-lz", "-lzstd", cwd=source)


def tests() -> dict[str, str]:
    """The flags 0 mark a test that needs a broker and nothing else."""
    table = (librdkafka_tests() / "source/tests/test.c").read_text("utf-8")
    return dict.fromkeys(re.findall(r"_TEST\((\d+_share\w+), 0,", table), str(librdkafka_tests() / "test-runner"))


def run_test(program: Path, test: str, address: str, folder: Path) -> dict[str, str]:
    """Returns PASS or FAIL for the test. It consists of many cases, and ends at the first that fails."""
    config, output = folder / f"{test}.conf", folder / f"{test}.log"
    # Several tests exceed their own time limits on a loaded machine, also with Apache Kafka.
    config.write_text(f"bootstrap.servers={address}\ntest.timeout.multiplier=3\n")
    env = {"RDKAFKA_TEST_CONF": str(config), "TESTS": test.partition("_")[0], "TEST_KAFKA_VERSION": "4.4.0"}
    with open(output, "wb") as file:
        done = subprocess.run([program, "-L", "-p1"], cwd=folder, env=env, stdout=file, stderr=file, timeout=TEST_SECONDS_MAX)
    has_passed = not done.returncode and re.search(rf"{test} +\| +PASSED", output.read_text(errors="replace"))
    return {test: "PASS" if has_passed else "FAIL"}
