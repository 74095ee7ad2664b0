"""Runs the examples that docs/kafka-clients.md has for your own machine, against `quire dev`."""
import os
import re
import shlex
import sys

from harness import installs
from harness.processes import kill, start, wait_for
from harness.processes import run as run_command
from harness.quire import Dev


def block(language, address):
    page = (installs.ROOT / "docs/kafka-clients.md").read_text("utf-8")
    section = page.split("\n## Connect on your own machine\n")[1].split("\n## ")[0]
    (body,) = re.findall(rf"^```{language}\n(.*?)^```", section, re.DOTALL | re.MULTILINE)
    assert "localhost:9092" in body, f"the {language} block names another broker"
    return body.replace("localhost:9092", address)


def prints(expected, command, log, **options):
    """Runs a consumer that does not end, until it has printed this."""
    consumer = start(command, log, **options)
    try:
        wait_for(f"{expected} in {log}", lambda: expected in log.read_text())
        consumer.terminate()
        consumer.wait(10)
    finally:
        kill(consumer)


def run(_setup, folder, _report):
    installs.need("kcat", "stdbuf")
    with Dev(folder / "readme") as quire:
        *commands, consume = block("bash", quire.address).splitlines()
        run_command("bash", "-euo", "pipefail", "-c", "\n".join(commands))
        prints("paid", ["stdbuf", "-oL", *shlex.split(consume)], quire.folder / "kcat.log")
        # A reader's kcat commits the record too, so a Python example in the same group would never print it.
        assert quire.committed("billing") == [1], "kcat has not committed its record"

        # confluent-kafka's record is false if its value is empty.
        quire("produce", "orders", "", "--key", "customer-7")
        python = [sys.executable, "-uc", block("python", quire.address)]
        env = os.environ | {"PYTHONPATH": str(installs.python())}
        prints("b'customer-7' b'paid'\nb'customer-7' b''", python, quire.folder / "python.log", env=env)
