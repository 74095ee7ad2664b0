"""Compares `quire bench --kafka` with franz-go against the same Apache Kafka. A slower load generator would flatter Quire."""
import argparse
import contextlib
import functools
import json
import os
import sys

from harness.processes import run
from harness.quire import binary
from harness.scratch import scratch
from racing import same_client
from racing.kafka_side import KafkaSide
from racing.options import add_option, at_least
from racing.rounds import Rounds, log
from racing.rows import RECORD_BYTES, Figures, Row

SIDES = ["quire bench", "franz-go"]
RATIO_MIN = 0.8
# The batches of franz-go's load.
BATCHES = ("--batch-bytes", 1_000_000, "--linger", "5ms")


def main(parser: argparse.ArgumentParser, arguments: list[str]) -> None:
    add_option(parser, "--rounds", at_least(1), 5, "rounds that count")
    add_option(parser, "--records", at_least(1000), 500_000, "records of a round")
    add_option(parser, "--brokers", at_least(1), 3, "Kafka's brokers, and the replicas of each partition")
    options = parser.parse_args(arguments)
    row = Row("generator", "franz-go", options.brokers, partitions=6, records=options.records)
    log(f"measuring {binary()}")

    rounds = Rounds()
    with scratch() as folder, contextlib.ExitStack() as stack:
        kafka = KafkaSide(folder / "kafka", row.setup(), stack)
        # These rounds let the JVMs compile their code.
        for side in SIDES * 2:
            measure(kafka, row, side)
        for _ in range(options.rounds):
            rounds.take(row.name, SIDES, functools.partial(measure, kafka, row))
    rounds.print_tables()

    ratios = {name: sides[SIDES[0]]["median"] / sides[SIDES[1]]["median"] for name, sides in rounds.table[row.name].items()}
    print("; ".join(f"{name}: {ratio:.2f} of franz-go" for name, ratio in ratios.items()))
    if min(ratios.values()) < RATIO_MIN:
        sys.exit(f"the load generator must reach {RATIO_MIN} of franz-go's rate")


def measure(kafka: KafkaSide, row: Row, side: str) -> Figures:
    if side == "franz-go":
        # Neither side gets warmed memory.
        figures = same_client.bulk(kafka.brokers._replace(is_warm_up=True), row)
        return {name: figures[name] for name in ("produce_per_second", "consume_per_second")}

    def rate(scenario: str, flow: str) -> float:
        load = ("--count", row.records, "--record-size", RECORD_BYTES, "--partitions", row.partitions, *BATCHES)
        method = ("--replicas", row.replicas, "--repeat", 1, "--warm-up", 0, "--json")
        env = {name: value for name, value in os.environ.items() if not name.startswith("QUIRE_")}
        report = json.loads(run(binary(), "bench", scenario, "--kafka", ",".join(kafka.brokers.addresses), *load, *method, env=env))
        return float(report["runs"][0][flow]["records_per_second"])

    return {"produce_per_second": rate("produce", "produced"), "consume_per_second": rate("consume", "consumed")}
