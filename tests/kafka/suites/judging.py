"""Runs the tests of franz-go, kafka-go, librdkafka and Apache Kafka, and compares their failures with DIFFERENCES.md."""
import json
import re
import subprocess
import sys
from collections import Counter
from collections.abc import Callable
from fnmatch import fnmatchcase
from pathlib import Path
from typing import NamedTuple

from harness import processes
from harness.installs import KAFKA, ROOT, Skipped, need
from harness.quire import binary
from harness.report import Report

from . import apache, builds, librdkafka

HEADING = "## The clients' own tests"
# The namespace of process ids ends the tests and the brokers with the run.
ISOLATE = ["unshare", "--map-root-user", "--net", "--pid", "--kill-child"]
# Many tests have deadlines of a few seconds. A test with an unlisted failure therefore runs again, alone.
AT_ONCE = (6, 1, 1)
ROUND_SECONDS_MAX = 3600

Outcomes = dict[str, str]


class Suite(NamedTuple):
    client: str
    about: str
    tests: Callable[[], dict[str, str]]  # installs them, and returns the program that holds each
    on_cluster: bool = False  # Apache's tests choose their brokers themselves

    def run(self, folder: Path, report: Report) -> dict[str, int]:
        """Returns the counts for the card."""
        need("unshare", "ip")
        if subprocess.run([*ISOLATE, "true"]).returncode:
            raise Skipped("this user may not create a network namespace")
        listed, tests = self.listed(), self.tests()
        outcomes: Outcomes = {}
        for number, at_once in enumerate(AT_ONCE, 1):
            outcomes = {name: outcome for name, outcome in outcomes.items() if top(name) not in tests}
            outcomes |= self.run_round(tests, at_once, folder / f"{self.client}-tests-{number}")
            unlisted = [name for name in named("FAIL", outcomes) if not any(fnmatchcase(name, one) for one in listed)]
            tests = {top(name): tests[top(name)] for name in unlisted}
            if not tests:
                break
            print(f"{self.client}: unlisted failures in round {number}: {', '.join(unlisted)}", flush=True)
        for name in unlisted:
            report.fail(f"{self.client} {name}", f"not in DIFFERENCES.md; see {top(name)}.log")
        for pattern in listed:
            if passed := [name for name in named("PASS", outcomes) if fnmatchcase(name, pattern)]:
                report.fail("DIFFERENCES.md", f"{self.client} passes {', '.join(passed)}")
            elif not any(fnmatchcase(name, pattern) for name in named("FAIL", outcomes)):
                report.fail("DIFFERENCES.md", f"{self.client} has no failing test {pattern}")
        counts = Counter(leaves(outcomes).values())
        assert counts["PASS"], "no test has passed"
        print(f"{self.client}: {counts['PASS']} passed, {counts['FAIL']} failed, {counts['SKIP']} skipped", flush=True)
        return {"passed": counts["PASS"], "failed": counts["FAIL"], "skipped": counts["SKIP"]}

    def listed(self) -> list[str]:
        table = (KAFKA / "DIFFERENCES.md").read_text("utf-8").split(HEADING)[1]
        rows = [line.split("|") for line in table.splitlines() if line.startswith(f"| {self.client} |")]
        return [pattern for row in rows for pattern in re.findall("`(.+?)`", row[2])]

    def run_round(self, tests: dict[str, str], at_once: int, folder: Path) -> Outcomes:
        job = {"client": self.client, "tests": tests, "at_once": at_once, "folder": str(folder), "on_cluster": self.on_cluster}
        variables = [f"QUIRE={binary()}", f"PYTHONPATH={ROOT / 'tests/libraries'}"]
        command = [*ISOLATE, "env", *variables, sys.executable, "-B", "-m", "suites.isolated"]
        return dict(json.loads(processes.run(*command, input=json.dumps(job), cwd=KAFKA, timeout=ROUND_SECONDS_MAX)))


def go_tests(folder: Path, is_wanted: Callable[[str], bool] = bool) -> dict[str, str]:
    programs = sorted(path for path in folder.rglob("tests") if path.is_file())
    lists = {program: processes.run(*ISOLATE, "env", "-i", program, "-test.list=^Test") for program in programs}
    found = [(test, str(program)) for program in programs for test in lists[program].split() if is_wanted(test)]
    assert found and len(dict(found)) == len(found), "the packages have no tests, or two with the same name"
    return dict(found)


def top(name: str) -> str:
    return name.partition("/")[0]


def leaves(outcomes: Outcomes) -> Outcomes:
    """Omits a test with subtests, unless it has failed and none of them has."""

    def is_covered(name: str) -> bool:
        inner = [outcome for other, outcome in outcomes.items() if other.startswith(f"{name}/")]
        return "FAIL" in inner if outcomes[name] == "FAIL" else bool(inner)

    return {name: outcome for name, outcome in outcomes.items() if not is_covered(name)}


def named(outcome: str, outcomes: Outcomes) -> list[str]:
    return [name for name, one in leaves(outcomes).items() if one == outcome]


def franz_go(*, shares: bool) -> Callable[[], dict[str, str]]:
    return lambda: go_tests(builds.franz_go_tests(), lambda test: ("Share" in test) == shares)


ALL = [
    Suite("franz-go", "1.22.6, without the share tests", franz_go(shares=False), on_cluster=True),
    Suite("franz-go-share", "1.22.6, the tests with `Share` in their names", franz_go(shares=True), on_cluster=True),
    Suite("kafka-go", "0.4.51", lambda: go_tests(builds.kafka_go_tests()), on_cluster=False),
    Suite("librdkafka-share", "2.16, the files of share tests that use a broker", librdkafka.tests, on_cluster=True),
    Suite("apache-tools", "Kafka 4.4.0, the command-line tools", lambda: apache.tests("apache-tools")),
    Suite("apache-transactions", "Kafka 4.4.0, `TransactionsTest`", lambda: apache.tests("apache-transactions")),
    Suite("apache-groups", "Kafka 4.4.0, the requests of groups", lambda: apache.tests("apache-groups")),
]
SUITES = {f"{suite.client}-tests": suite for suite in ALL}
