"""Draws the plots in docs/pictures from the tables of docs/reference/benchmarks.md, so that each figure has one source.

Every bar is Sixfold's speed divided by the stock server's. The axis starts at zero, and a line marks equal speed.
`make plots` writes the files. With --check, nothing is written, and a plot that differs from its tables is an error.
"""

import argparse
import math
import re
import sys
from dataclasses import dataclass
from html import escape
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
BENCHMARKS = ROOT / "docs/reference/benchmarks.md"
PICTURES = ROOT / "docs/pictures"

WIDTH = 880
# Where the bars begin, and where the axis ends. Labels stand on both sides.
AXIS_LEFT, AXIS_RIGHT = 410, 810
ROW_HEIGHT, BAR_HEIGHT = 24, 16
FASTER, SLOWER = "#2b6cb0", "#d9822b"
STYLE = """\
    text { font: 13px sans-serif; fill: #1f2933; }
    .title { font-size: 15px; font-weight: bold; }
    .group { font-weight: bold; }
    .note { fill: #46525e; }
    .middle { text-anchor: middle; }
    .right { text-anchor: end; }"""

# A table's row, by the headings of its columns.
Row = dict[str, str]


class TableError(Exception):
    """The page lacks a table, a column or a number that a plot needs."""


@dataclass(frozen=True)
class Bar:
    """One measurement: Sixfold's speed relative to stock's."""

    label: str
    speed: float

    @property
    def figure(self) -> str:
        return f"{self.speed:.2f}"


@dataclass(frozen=True)
class Plot:
    """Bars in groups, by each group's heading."""

    title: str
    note: str
    groups: dict[str, list[Bar]]


def table(page: str, heading: str) -> list[Row]:
    """The rows of the first table in the section with this heading."""
    section = re.search(rf"^#+ {re.escape(heading)}\n(.*?)(?=^#|\Z)", page, re.MULTILINE | re.DOTALL)
    block = re.search(r"(^\|.*\n)+", section[1], re.MULTILINE) if section else None
    if not block:
        raise TableError(f"no table under the heading '{heading}'")
    lines = [re.sub(r"[*`]", "", line).split("|")[1:-1] for line in block[0].splitlines()]
    columns, _, *rows = [[text.strip() for text in line] for line in lines]
    for above, row in zip(rows, rows[1:], strict=False):
        # An empty first cell continues the row above.
        row[0] = row[0] or above[0]
    return [dict(zip(columns, row, strict=True)) for row in rows]


def cell(row: Row, column: str) -> str:
    if column not in row:
        raise TableError(f"no column '{column}' among {list(row)}")
    return row[column]


def numbers(text: str) -> list[float]:
    """The numbers that a cell lists, such as `611, 1040`, without their ranges in parentheses."""
    try:
        return [float(number) for number in re.sub(r"\(.*?\)", "", text).split(", ")]
    except ValueError:
        raise TableError(f"'{text}' is not a list of numbers") from None


def speed_bars(rows: list[Row], column: str) -> list[Bar]:
    """Bars for a column of relative speeds."""
    return [speed_bar(cell(row, "Work"), numbers(cell(row, column))[0]) for row in rows]


def speed_bar(label: str, speed: float) -> Bar:
    return Bar(without_unit(label), speed)


def time_bar(label: str, ratio: float) -> Bar:
    """A bar for a ratio of durations. Twice the time is half the speed."""
    return speed_bar(label, 1 / ratio)


def without_unit(label: str) -> str:
    return re.sub(r", (tps|s)$", "", label)


def mixed_bars(rows: list[Row], label_column: str) -> list[Bar]:
    """Bars for the rows that have a ratio. The unit at the end of a label tells a throughput from a duration."""
    bars = []
    for row in rows:
        label, ratio = cell(row, label_column), cell(row, "Ratio")
        if not ratio:
            continue
        if label == without_unit(label):
            raise TableError(f"'{label}' ends in neither ', tps' nor ', s'")
        bar = speed_bar if label.endswith(", tps") else time_bar
        bars.append(bar(label, numbers(ratio)[0]))
    return bars


def equal_hosts(page: str) -> Plot:
    return Plot(
        "Throughput on equal hosts, relative to stock PostgreSQL",
        "Stock has three hosts, and Sixfold four unless stated. All are simulated on one machine with two cores.",
        {"Data four times a host's memory": speed_bars(table(page, "Equal hosts"), "Ratio")},
    )


def one_machine(page: str) -> Plot:
    bulk = table(page, "CPU time of bulk work")
    return Plot(
        "Speed on one machine, relative to stock PostgreSQL",
        "All processes of each system share two cores and one disk. For timed work, 0.5 means twice the time.",
        {
            "Data that fits into the cache": mixed_bars(table(page, "Against a primary with two standbys"), "Work"),
            "Data larger than the cache": speed_bars(table(page, "Data larger than the cache"), "Relative speed"),
            "A large load, with backup and a replica": mixed_bars(table(page, "Large loads"), "Measurement"),
            "Bulk work, with backup": [time_bar(cell(row, "Work"), numbers(cell(row, "Ratio"))[0]) for row in bulk],
        },
    )


def mariadb_bars(rows: list[Row], stock_column: str) -> list[Bar]:
    """Bars for rows such as `oltp_write_only, 8 and 32 threads, tps`, which have a figure for each thread count."""
    bars = []
    for row in rows:
        measurement = re.fullmatch(r"(\w+), (\d+) and (\d+) threads, tps", cell(row, "Measurement"))
        if not measurement:
            continue
        workload, *thread_counts = measurement.groups()
        figures = numbers(cell(row, "Sixfold")), numbers(cell(row, stock_column))
        for threads, sixfold, stock in zip(thread_counts, *figures, strict=True):
            bars.append(speed_bar(f"{workload}, {threads} threads", sixfold / stock))
    if not bars:
        raise TableError("MariaDB's table has no row like 'oltp_write_only, 8 and 32 threads, tps'")
    return bars


def mysql_edition(page: str) -> Plot:
    mariadb = table(page, "MySQL edition")
    mysql = [
        speed_bar(f"{cell(row, 'Series')}, {cell(row, 'Work')}", numbers(cell(row, "Ratio"))[0])
        for row in table(page, "MySQL 8.4 and 9.7")
    ]
    return Plot(
        "sysbench throughput, relative to stock MariaDB and MySQL",
        "Stock has two semi-synchronous replicas. Everything runs on one machine with two cores.",
        {
            "MariaDB, against replicas that sync their log": mariadb_bars(mariadb, "MariaDB, durable"),
            "MariaDB, against replicas that do not": mariadb_bars(mariadb, "MariaDB, not durable"),
            "MySQL on equal hosts, against replicas that do not": mysql,
        },
    )


def draw(plot: Plot) -> str:
    """The plot as an SVG file."""
    bars = [bar for group in plot.groups.values() for bar in group]
    fastest = max(bar.speed for bar in bars)
    step = 0.25 if fastest <= 1.5 else 0.5 if fastest <= 3 else 1
    tick_count = math.ceil(max(fastest, 1) / step)

    def position(speed: float) -> float:
        return round(AXIS_LEFT + (AXIS_RIGHT - AXIS_LEFT) * speed / (tick_count * step), 1)

    top = 84
    bottom = top + ROW_HEIGHT * (len(bars) + len(plot.groups)) + 4
    shapes = [
        f'<rect x="0.5" y="0.5" width="{WIDTH - 1}" height="{bottom + 55}" rx="10" fill="#ffffff" stroke="#d0d7de"/>',
        label_at(20, 32, plot.title, "title"),
        label_at(20, 53, plot.note, "note"),
    ]
    for tick in (index * step for index in range(tick_count + 1)):
        shapes.append(f'<path d="M{position(tick)} {top}V{bottom}" stroke="#e4e8ec"/>')
        shapes.append(label_at(position(tick), bottom + 17, f"{tick:g}", "note middle"))
    row_top = top
    for heading, group in plot.groups.items():
        shapes.append(label_at(20, row_top + 17, heading, "group"))
        row_top += ROW_HEIGHT
        for bar in group:
            shapes += draw_bar(bar, row_top, position(bar.speed), position(1))
            row_top += ROW_HEIGHT
    shapes += [
        f'<path d="M{position(1)} {top}V{bottom}" stroke="#1f2933" stroke-width="1.5"/>',
        label_at(position(1), top - 7, "stock = 1", "group middle"),
        label_at(
            (AXIS_LEFT + AXIS_RIGHT) / 2, bottom + 40, "Sixfold's relative speed: longer is better", "note middle"
        ),
    ]
    summary = " ".join(
        f"{heading}: {'; '.join(f'{bar.label}: {bar.figure}' for bar in group)}."
        for heading, group in plot.groups.items()
    )
    return svg_file(plot.title, f"{plot.note} {summary}", bottom + 56, shapes)


def draw_bar(bar: Bar, top: float, end: float, stock_line: float) -> list[str]:
    """A bar with its label and figure. A figure that would cross stock's line is put behind that line."""
    colour = FASTER if bar.speed >= 1 else SLOWER
    crosses_line = end < stock_line < end + 10 + 8 * len(bar.figure)
    return [
        label_at(AXIS_LEFT - 10, top + 15, bar.label, "right"),
        f'<rect x="{AXIS_LEFT}" y="{top + 2}" width="{end - AXIS_LEFT:.1f}" height="{BAR_HEIGHT}" fill="{colour}"/>',
        label_at((stock_line if crosses_line else end) + 6, top + 15, bar.figure, "note"),
    ]


def label_at(x: float, y: float, text: str, classes: str) -> str:
    return f'<text class="{classes}" x="{x:g}" y="{y:g}">{escape(text, quote=False)}</text>'


def svg_file(title: str, description: str, height: int, shapes: list[str]) -> str:
    size = f'width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}"'
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} role="img" aria-labelledby="title desc">',
        "<!-- Generated by `make plots` from docs/reference/benchmarks.md. -->",
        f'<title id="title">{escape(title, quote=False)}</title>',
        f'<desc id="desc">{escape(description, quote=False)}</desc>',
        f"<style>\n{STYLE}\n  </style>",
        *shapes,
    ]
    return "\n  ".join(lines) + "\n</svg>\n"


PLOTS = {
    "speed-on-equal-hosts.svg": equal_hosts,
    "speed-on-one-machine.svg": one_machine,
    "speed-of-mysql.svg": mysql_edition,
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="write nothing, and fail if a plot is stale")
    check = parser.parse_args().check
    page = BENCHMARKS.read_text(encoding="utf-8")
    stale = []
    for name, read_plot in PLOTS.items():
        try:
            svg = draw(read_plot(page))
        except TableError as error:
            sys.exit(f"{BENCHMARKS.relative_to(ROOT)}: cannot draw {name}: {error}")
        file = PICTURES / name
        if not check:
            file.write_text(svg, encoding="utf-8")
        elif not file.exists() or file.read_text(encoding="utf-8") != svg:
            stale.append(name)
    if stale:
        sys.exit(f"stale plots in docs/pictures: {', '.join(stale)}; run `make plots`")


if __name__ == "__main__":
    main()
