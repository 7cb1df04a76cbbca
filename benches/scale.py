#!/usr/bin/env python3
"""Runs `shoal bench scale` for several sizes, with shared CPUs and with CPUs reserved for the replicas. Needs root.

Prints the figures and the targets as Markdown tables, and fails if a run fails or a target is missed:
reads take under 1 s at p99 while pods start, twice the workers take at most 2.3 times as long to join, and no live
node is declared dead. For sizes that are not a doubling, the join ratio is converted to that of a doubling.
"""

import argparse
import itertools
import json
import math
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

MAX_READ_MS = 1000
MAX_JOIN_RATIO = 2.3


class Run(NamedTuple):
    workers: int
    failed: bool
    values: dict[str, list[float]]

    def value(self, figure: str, index: int = 0) -> float:
        """Returns NaN, which meets no target, if the run did not reach the figure."""
        return self.values[figure][index] if figure in self.values else math.nan


class Verdict(NamedTuple):
    name: str
    target: str
    value: float
    template: str
    is_met: bool

    def cell(self) -> str:
        text = "not reached" if math.isnan(self.value) else self.template.format(self.value)
        return text if self.is_met else f"**{text}**"


def measure(options: argparse.Namespace, record: Path, workers: int, cpus: int) -> Run:
    offset = record.stat().st_size if record.exists() else 0
    flags = [f"--nodes={workers}", f"--pods={workers * options.pods_per_worker}", "--settle=2", f"--record={record}"]
    if cpus:
        flags.append(f"--replica-cpus={cpus}")
    status = subprocess.run([options.binary, "bench", "scale", *flags], stdout=sys.stderr, check=False).returncode
    line = record.read_bytes()[offset:] if record.exists() else b""
    return Run(workers, status != 0, json.loads(line)["values"] if line else {})


def evaluate(runs: list[Run]) -> Iterator[Verdict]:
    for run in runs:
        p99 = run.value("Reads", 1)
        name = f"Reads while {run.workers:,} workers start pods, p99"
        yield Verdict(name, f"Under {MAX_READ_MS:,} ms", p99, "{:,.0f} ms", p99 < MAX_READ_MS)
    for small, large in itertools.pairwise(runs):
        doublings = math.log2(large.workers / small.workers)
        ratio = math.pow(large.value("WorkersReady") / small.value("WorkersReady"), 1 / doublings)
        name = f"Time to join twice the workers, from {small.workers:,} to {large.workers:,}"
        yield Verdict(name, f"{MAX_JOIN_RATIO} x", ratio, "{:.2f} x", ratio <= MAX_JOIN_RATIO)
    declared = sum(run.value("Declared") for run in runs)
    yield Verdict("Live nodes declared dead", "0", declared, "{:.0f}", declared == 0)
    failures = sum(run.failed for run in runs)
    yield Verdict("Failed runs", "0", failures, "{:.0f}", failures == 0)


def print_targets(columns: dict[int, list[Verdict]]) -> None:
    titles = [f"Reserved CPUs: {cpus}" if cpus else "Shared CPUs" for cpus in columns]
    rows = [["Measurement", "Target", *titles], ["---"] * (len(titles) + 2)]
    for verdicts in zip(*columns.values(), strict=True):
        rows.append([verdicts[0].name, verdicts[0].target, *(verdict.cell() for verdict in verdicts)])
    print("", *(f"| {' | '.join(row)} |" for row in rows), sep="\n")


def numbers(text: str) -> list[int]:
    return sorted({int(number) for number in text.split(",")})


def parse_options() -> argparse.Namespace:
    cpus = len(os.sched_getaffinity(0))
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=os.path.abspath, help="the shoal binary")
    parser.add_argument("--workers", type=numbers, default="500,1000", help="the sizes (default: %(default)s)")
    parser.add_argument("--pods-per-worker", type=int, default=10, help="1 to 29 (default: %(default)s)")
    parser.add_argument(
        "--replica-cpus",
        type=numbers,
        default=f"0,{cpus // 2}",
        help="the numbers of CPUs to reserve for the replicas; 0 shares all (default: %(default)s)",
    )
    parser.add_argument("--record", type=Path, help="append the runs to this file, for `shoal bench report`")
    options = parser.parse_args()
    if not (os.path.isfile(options.binary) and os.access(options.binary, os.X_OK)):
        parser.error(f"{options.binary!r} is not an executable file")
    if not all(1 <= workers <= 2000 for workers in options.workers):
        parser.error("--workers must be between 1 and 2000")
    if not 1 <= options.pods_per_worker <= 29:
        parser.error("--pods-per-worker must be between 1 and 29")
    if not all(0 <= count < cpus for count in options.replica_cpus):
        parser.error(f"--replica-cpus must be between 0 and {cpus - 1}")
    return options


def main() -> None:
    options = parse_options()
    columns = {}
    with tempfile.TemporaryDirectory() as directory:
        record = options.record or Path(directory) / "runs.jsonl"
        for cpus in options.replica_cpus:
            columns[cpus] = list(evaluate([measure(options, record, workers, cpus) for workers in options.workers]))
        subprocess.run([options.binary, "bench", "report", "--", record], check=False)
    print_targets(columns)
    sys.exit(not all(verdict.is_met for column in columns.values() for verdict in column))


if __name__ == "__main__":
    main()
