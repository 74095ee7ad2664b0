"""Prints the figures of a benchmark's rounds as a table, with a column for each side."""
import statistics

Figures = dict[str, float]


def shown(number: float) -> str:
    return f"{number:,.0f}" if number >= 10 else f"{number:.2f}"


def print_table(rounds: dict[str, list[Figures]]) -> None:
    is_pair, first = len(rounds) == 2, next(iter(rounds.values()))
    title = "median (range)" if len(first) > 1 else "one round"
    print(f"| {title} | {' | '.join([*rounds, *['ratio'] * is_pair])} |\n{'|---' * (1 + len(rounds) + is_pair)}|")
    for figure in first[0]:
        sides = [[one[figure] for one in side] for side in rounds.values()]
        medians = [statistics.median(side) for side in sides]
        ranges = [f" ({shown(min(side))} to {shown(max(side))})" if len(side) > 1 else "" for side in sides]
        cells = [shown(median) + spread for median, spread in zip(medians, ranges)]
        if is_pair:
            cells.append(f"{medians[0] / medians[1]:.2f}" if medians[1] else "")
        print(f"| {figure} | {' | '.join(cells)} |")
