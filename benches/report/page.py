"""Turns the benchmarks' output into the generated blocks of the page.

A block lies between the lines `<!-- NAME -->` and `<!-- end -->`.
"""

import re
import textwrap
from pathlib import Path
from typing import NamedTuple

import chart

CHART = "performance.svg"
FIRST_PROTOCOL_ROW = "1 client writes: p50, ms"
KILLED_ROW = "leader killed, to the next write: ms"
PEERS = ["ZooKeeper", "etcd"]

# Cells by the row's label, and then by the column's name.
Table = dict[str, dict[str, str]]


def parse_tables(text: str) -> list[Table]:
    tables = []
    for lines in re.findall(r"(?:^\|.*\n)+", text, re.M):
        cells = [[cell.strip() for cell in line.split("|")[1:-1]] for line in lines.splitlines()]
        names = ["keepfs", *cells[0][2:]]
        # Builds are named by their paths.
        names = ["release" if name.startswith("/") else name for name in names]
        tables.append({label: dict(zip(names, rest)) for label, *rest in cells[2:]})
    return tables


def median(cell: str) -> float:
    return float(cell.split()[0])


def figure(cell: str) -> str:
    """Formats a cell's median, with at most three significant digits from 100 on."""
    if not cell:
        return ""
    value = median(cell)
    return f"{float(f'{value:.3g}'):,.0f}" if value >= 100 else cell.split()[0]


def title(label: str) -> str:
    return re.sub(r"\d{5,}", lambda number: f"{int(number[0]):,}", label[0].upper() + label[1:])


def markdown(header: list[str], rows: list[list[str]]) -> str:
    lines = [f"| {' | '.join(row)} |" for row in [header, *rows]]
    return "\n".join([lines[0], "|---" * len(header) + "|", *lines[1:]])


def plain_table(heading: str, table: Table) -> str:
    rows = [[title(label), *map(figure, cells.values())] for label, cells in table.items()]
    return markdown([heading, *next(iter(table.values()))], rows)


def paragraph(text: str) -> str:
    return textwrap.fill(text, 100)


class Ratio(NamedTuple):
    """How many times as fast as ZooKeeper keepfs is, and the range of that within single rounds."""

    value: float
    lowest: float
    highest: float

    def is_level(self) -> bool:
        return self.lowest <= 1 <= self.highest

    def __str__(self) -> str:
        return f"{self.value:.2f} ({self.lowest:.2f} to {self.highest:.2f})"


class Peers:
    """The output of the benchmark `peers`, on loopback and over the delayed link."""

    def __init__(self, text: str, link: str):
        self.figures, self.ratios, self.cpu, self.generator = parse_tables(text)
        text += link
        cold = {name if name in PEERS else "keepfs" for name in re.findall(r"WARM: (\S+)", text)}
        self.warnings = "".join(f" The warm-up of {name} was cut short." for name in sorted(cold))

        labels = [label for label, cells in self.ratios.items() if cells["keepfs"]]
        labels.remove(KILLED_ROW)
        split = labels.index(FIRST_PROTOCOL_ROW)
        self.mount = labels[:split]
        self.protocol = labels[split:]

        figures, ratios, *_ = parse_tables(link)
        for label in figures:
            name = label.replace(":", ", 1 ms round trip:")
            self.figures[name] = dict.fromkeys(PEERS, "") | figures[label]
            self.ratios[name] = ratios[label]
            self.mount.append(name)

    def ratio(self, label: str, build: str = "keepfs") -> Ratio:
        figures = self.figures[label]
        value = median(figures[build]) / median(figures["ZooKeeper"])
        _, lowest, highest = map(float, re.findall(r"[\d.]+", self.ratios[label][build]))

        if label.endswith("ms"):
            return Ratio(1 / value, 1 / highest, 1 / lowest)
        return Ratio(value, lowest, highest)

    def table(self, labels: list[str]) -> str:
        first = self.figures[labels[0]]
        systems = [name for name in ["keepfs", *PEERS] if first[name]]
        builds = ["release"] if "release" in first else []

        def row(label: str) -> list[str]:
            figures = [figure(self.figures[label][name]) for name in systems]
            ratios = [str(self.ratio(label, name)) for name in ["keepfs", *builds]]
            return [title(label), *figures, *ratios]

        header = ["Workload", *systems, "Ratio"]
        if builds:
            header = ["Workload", "keepfs, `dist`", *systems[1:], "Ratio, `dist`", "Ratio, `release`"]
        return markdown(header, [row(label) for label in labels])

    def bars(self, labels: list[str]) -> list[chart.Bar]:
        def bar(label: str) -> chart.Bar:
            ratio = self.ratio(label)
            name = title(label).removesuffix(": per second").removesuffix(", ms")
            return chart.Bar(name, ratio.value, ratio.is_level())

        return [bar(label) for label in labels]

    def load(self) -> str:
        shares = [median(row["ZooKeeper"]) for row in self.generator.values() if row["ZooKeeper"]]
        return f"Against ZooKeeper, generating the load took at most {max(shares):.0f}% of a core."

    def shell(self) -> str:
        cost = figure(self.cpu["echo in bash without readers: us"]["keepfs"])
        ratio = figure(self.cpu["bash divided by plain"]["keepfs"])
        return paragraph(
            f"Without readers, `echo x > f` in bash costs the three daemons {cost} µs of CPU time, "
            f"{ratio} times as much as the plain system calls."
        )


def failover_table(peers: Peers, frozen: str) -> str:
    found = re.search(r"frozen: (\d+) times, median ([\d.]+m?)s.* longest ([\d.]+m?)s", frozen)
    times, *spans = found.groups()
    middle, longest = (float(span[:-1]) if "m" in span else float(span) * 1000 for span in spans)

    killed = [figure(peers.figures[KILLED_ROW][name]) for name in ["keepfs", *PEERS]]
    rows = [
        ["Leader killed (SIGKILL): median", *killed],
        [f"Leader frozen (SIGSTOP): median of {times}", f"{middle:,.0f}", "", ""],
        ["Leader frozen: longest", f"{longest:,.0f}", "", ""],
    ]
    return markdown(["Time to the next write, ms", "keepfs", *PEERS], rows)


def history_table(text: str) -> str:
    found = re.findall(r"^(\S.*): (\d+) without, (\d+) with the history \((.*)\)", text, re.M)
    rows = [[title(label), figure(off), figure(on), change] for label, off, on, change in found]

    changes, seconds = re.search(r"a file of (\d+) changes ago: (\S+) s", text).groups()
    rows.append([f"Reading a file of {figure(changes)} changes ago, s", "", seconds, ""])
    timed = re.findall(r"^(one file's \w+ after) (\d+) (.*): (\S+) s", text, re.M)
    for label, changes, what, seconds in timed:
        rows.append([f"{title(label)} {figure(changes)} {what}, s", "", seconds, ""])
    return markdown(["Measure", "Without", "With", "Change"], rows)


def backup_bar(label: str, cells: dict[str, str]) -> chart.Bar:
    best = min(median(cells["restic"]), median(cells["borg"]))
    return chart.Bar(title(label), best / median(cells["keepfs"]))


def update(page: Path, machine: str, outputs: dict[str, str]) -> None:
    """Rewrites the page's blocks, and the chart beside it, from each stage's output."""
    peers = Peers(outputs["peers"], outputs["link"])
    backup = parse_tables(outputs["backup"])[0]
    copies = re.search(r"on three replicas: (\S+) s", outputs["backup"])[1]
    blocks = {
        "chart": f"![How many times as fast keepfs is, for each workload below]({CHART})",
        "machine": paragraph(machine + peers.warnings),
        "mount": f"{peers.table(peers.mount)}\n\n{peers.shell()}",
        "protocol": f"{peers.table(peers.protocol)}\n\n{peers.load()}",
        "failover": failover_table(peers, outputs["frozen"]),
        "history": history_table(outputs["history"]),
        "memory": plain_table("Contents", parse_tables(outputs["memory"])[0]),
        "backup": plain_table("CPU seconds", backup)
        + f"\n\nOn three replicas, a full stream takes {copies} s of CPU time in all.",
    }
    groups = {
        "The mount, against ZooKeeper": peers.bars(peers.mount),
        "ZooKeeper clients, against ZooKeeper": peers.bars(peers.protocol),
        "Backup CPU time, against the better of restic and borg": [
            backup_bar(label, cells) for label, cells in backup.items()
        ],
    }

    text = page.read_text()
    for name, block in blocks.items():
        marker = f"<!-- {name} -->\n"
        start = text.index(marker) + len(marker)
        text = f"{text[:start]}{block}\n\n{text[text.index('<!-- end -->', start):]}"
    page.with_name(CHART).write_text(chart.svg(groups))
    page.write_text(text)
