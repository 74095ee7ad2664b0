"""Reads and writes CARD.md."""
from harness.installs import HERE

from .clients import CLIENTS
from .grading import ROWS

CARD = HERE / "CARD.md"
HEAD = """# Kafka's clients

`tests/kafka/run` writes this page. ✓ works, ✗ fails, – is left out for a reason on the client's side, given below.
Each row runs against `quire dev` and a cluster of three; those from TLS on run against the cluster only.
Java, confluent-kafka and rdkafka have five batches in flight when their leader is killed, the others one.
Quire does not serve transactions or `group.protocol=consumer` to these clients.
"""


def read():
    """The marks by client name and row title."""
    lines = [line for line in CARD.read_text("utf-8").splitlines() if line.startswith("|")]
    (_, *names), _, *rows = ([cell.strip() for cell in line[1:-1].split("|")] for line in lines)
    return {(name, title): mark for title, *marks in rows for name, mark in zip(names, marks)}


def marks(clients, rows, failed):
    def mark(client, row):
        return "–" if client.reason_to_omit(row) else "✗" if (client.name, row) in failed else "✓"

    return {(client.name, row.__doc__): mark(client, row) for client in clients for row in rows}


def write(cells):
    names = [client.name for client in CLIENTS]
    lines = [HEAD, f"| | {' | '.join(names)} |", "|---" * (len(names) + 1) + "|"]
    lines += [f"| {row.__doc__} | {' | '.join(cells.get((name, row.__doc__), '') for name in names)} |" for row in ROWS]
    lines.append("")
    for client in CLIENTS:
        lines.append(f"- **{client.name}**: {client.about}." + "".join(f" It {why}." for why in client.lacks.values()))
    CARD.write_text("\n".join(lines) + "\n", "utf-8")
