"""Draws the rate of each store against the requests in flight, with one panel per operation and value size.

Reads the table of `kv-bench compare` on standard input, and writes the image that its argument names. chart.sh runs both.
"""

import re
import sys
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

from matplotlib import pyplot  # type: ignore[import-not-found]

# The color and marker of each store. The markers keep the lines apart without color.
STYLES = {"Meridian": ("#0072b2", "o"), "etcd": ("#009e73", "s"), "Redis": ("#d55e00", "^")}


@dataclass(frozen=True)
class Point:
    panel: str
    store: str
    in_flight: int
    median: int
    lowest: int
    highest: int


def read_points(lines: Iterable[str]) -> list[Point]:
    rows = [[cell.strip() for cell in line.split("|")[1:-1]] for line in lines if line.startswith("| ")]
    if len(rows) < 2:
        sys.exit("chart.py: found no measurements; pass the table of `kv-bench compare` on standard input")

    points = []
    for cells in rows[1:]:
        row = dict(zip(rows[0], cells))
        median, lowest, highest = map(int, re.findall(r"\d+", row["per second (range)"]))
        panel = f"{row['operation'].capitalize()}, {int(row['value bytes']):,} bytes"
        points.append(Point(panel, row["store"], int(row["in flight"]), median, lowest, highest))
    return points


def draw_panel(axes: Any, points: list[Point]) -> None:
    for store in dict.fromkeys(point.store for point in points):
        color, marker = STYLES[store]
        line = [point for point in points if point.store == store]
        in_flight = [point.in_flight for point in line]
        axes.plot(in_flight, [point.median for point in line], color=color, marker=marker, label=store)
        lowest, highest = [point.lowest for point in line], [point.highest for point in line]
        axes.fill_between(in_flight, lowest, highest, color=color, alpha=0.15, linewidth=0)

    ticks = sorted({point.in_flight for point in points})
    axes.set_xscale("log", base=2)
    axes.set_xticks(ticks, [f"{tick:,}" for tick in ticks])
    axes.minorticks_off()
    axes.set(title=points[0].panel, xlabel="Requests in flight", ylim=(0, None))
    axes.yaxis.set_major_formatter("{x:,.0f}")
    axes.grid(alpha=0.3)
    axes.spines[["top", "right"]].set_visible(False)


def main() -> None:
    points = read_points(sys.stdin)
    panels = list(dict.fromkeys(point.panel for point in points))

    # Text stays text, and ids are repeatable, so that a new measurement makes a small diff.
    pyplot.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "meridian"})
    figure, (row,) = pyplot.subplots(1, len(panels), figsize=(4.5 * len(panels), 3.6), layout="constrained", squeeze=False)
    for axes, panel in zip(row, panels):
        draw_panel(axes, [point for point in points if point.panel == panel])
    row[0].set_ylabel("Operations per second")
    row[0].legend(frameon=False)
    figure.savefig(sys.argv[1], metadata={"Date": None})


if __name__ == "__main__":
    main()
