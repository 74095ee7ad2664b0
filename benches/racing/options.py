"""Declares and checks the options of the races."""
import argparse
from collections.abc import Callable, Iterable


def add_option(parser: argparse.ArgumentParser, flag: str, parse: Callable[[str], object], default: object, about: str) -> None:
    parser.add_argument(flag, type=parse, default=default, help=f"{about} [default: %(default)s]")


def names_of(known: Iterable[str]) -> Callable[[str], list[str]]:
    def names(text: str) -> list[str]:
        if not set(text.split(",")) <= set(known):
            raise argparse.ArgumentTypeError(f"choose from {', '.join(known)}")
        return list(dict.fromkeys(text.split(",")))

    return names


def at_least(minimum: int) -> Callable[[str], int]:
    def number(text: str) -> int:
        if int(text) < minimum:
            raise argparse.ArgumentTypeError(f"must be at least {minimum}")
        return int(text)

    return number
