"""Runs the default race's row `librdkafka` or `transactions` on the machine's own loopback.

It also takes that race's options, such as --records, --rounds and --warm-up.
"""
import argparse

from harness.installs import TARGET

from . import default

DEFAULTS = ["--no-namespace", "--records=1000000", "--rounds=5", f"--out={TARGET / 'kafka/speed.json'}"]


def main(parser: argparse.ArgumentParser, arguments: list[str]) -> None:
    parser.add_argument("--quire-only", action="store_true", help="leave Kafka out, as for profiling")
    parser.add_argument("--transactions", action="store_true", help="run the row `transactions`")
    options, others = parser.parse_known_args(arguments)
    row = "transactions" if options.transactions else "librdkafka"
    sides = "quire" if options.quire_only else "quire,kafka"
    default.main(argparse.ArgumentParser(prog=parser.prog), ["--rows", row, "--sides", sides, *DEFAULTS, *others])
