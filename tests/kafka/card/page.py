"""Reads and writes CARD.md."""
import re
from collections.abc import Callable, Collection

from harness.installs import KAFKA
from suites.judging import SUITES

from .clients import CLIENTS, Client
from .grading import ROWS
from .programs import PROGRAMS

# The mark of each cell, by the titles of its column and its row.
Cells = dict[tuple[str, str], str]
Row = Callable[..., object]

CARD = KAFKA / "CARD.md"
SETUPS = ["dev", "cluster"]
HEAD = """# Kafka's clients and programs

`tests/kafka/run` writes this page. ✓ works, ✗ fails, – is left out for a reason on the client's side, given below.

## Programs

Each program runs against `quire dev` and a cluster of three. Most that log in or kill brokers run against the cluster only.
"""
SUITES_HEAD = """
## The clients' own tests

[DIFFERENCES.md](DIFFERENCES.md#the-clients-own-tests) gives the reason for each failure. Some of the Go tests use no broker.
librdkafka's share tests for its mock broker and for telemetry are not run, nor are those of the Python and Java clients.
Apache Kafka's tests count as skipped if they are [left out](DIFFERENCES.md#tests-that-are-left-out), or pass without a broker.
A row without counts has no complete run on record.
"""
CLIENTS_HEAD = """
## Clients

Each row runs against `quire dev` and a cluster of three; those from TLS on run against the cluster only.
Java, confluent-kafka and rdkafka have five batches in flight when their leader is killed, the others one.
The rows of `group.protocol=consumer` run with the newest Java, confluent-kafka and franz-go only.
The drivers of kcat, aiokafka and rdkafka commit only automatically in a running group, and sarama's not in transactions.
"""


def read() -> Cells:
    cells: Cells = {}
    for table in re.findall(r"(?:^\|.*\n)+", CARD.read_text("utf-8"), re.MULTILINE):
        (_, *names), _, *rows = ([cell.strip() for cell in line[1:-1].split("|")] for line in table.splitlines())
        cells |= {(name, title): mark for title, *marks in rows for name, mark in zip(names, marks)}
    return cells


def marks(clients: list[Client], rows: list[Row], failed: Collection[tuple[str, Row]]) -> Cells:
    def mark(client: Client, row: Row) -> str:
        return "–" if client.reason_to_omit(row) else "✗" if (client.name, row) in failed else "✓"

    return {(client.name, str(row.__doc__)): mark(client, row) for client in clients for row in rows}


def write(cells: Cells) -> None:
    for program in PROGRAMS:
        cells = cells | {("version", program.name): program.about, ("job", program.name): program.job}
    lines = [HEAD, *table(cells, ["version", "job", *SETUPS], [program.name for program in PROGRAMS])]
    cells = cells | {("version", name): suite.about for name, suite in SUITES.items()}
    lines += [SUITES_HEAD, *table(cells, ["version", "passed", "failed", "skipped"], list(SUITES))]
    lines += [CLIENTS_HEAD, *table(cells, [client.name for client in CLIENTS], [str(row.__doc__) for row in ROWS]), ""]
    for client in CLIENTS:
        lines.append(f"- **{client.name}**: {client.about}." + "".join(f" It {why}." for why in client.lacks.values()))
    CARD.write_text("\n".join(lines) + "\n", "utf-8")


def table(cells: Cells, columns: list[str], rows: list[str]) -> list[str]:
    head = [f"| | {' | '.join(columns)} |", "|---" * (len(columns) + 1) + "|"]
    return head + [f"| {row} | {' | '.join(cells.get((column, row), '') for column in columns)} |" for row in rows]
