"""Runs the parts on each side in turn, each on a fresh cluster."""

import asyncio
import os
import platform
import re
import sys
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from subprocess import SubprocessError

from request_path import Figures

from . import api, image, workloads
from .cluster import Cluster, Side
from .results import Results, number
from .sizes import Sizes

PARTS: dict[str, Callable[[Cluster, Sizes], Awaitable[Figures]]] = {
    "api": api.measure,
    "schedule": workloads.schedule,
    "deployment": workloads.deployment,
    "start": workloads.start,
}


def describe_machine() -> str:
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    gigabytes = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    cgroup = 2 if Path("/sys/fs/cgroup/cgroup.controllers").exists() else 1
    cores = f"{len(os.sched_getaffinity(0))} cores of {model[1] if model else platform.machine()}"
    return f"{cores}, {gigabytes:.0f} GiB, Linux {platform.release().split('-')[0]}, cgroup v{cgroup}"


@dataclass
class Runner:
    """Saves the results after every measurement, so an interrupted run retains those that are complete."""

    sides: list[Side]
    sizes: Sizes
    results: Results
    output: Path
    timeout: float

    async def measure(self, part: str, index: int) -> Figures:
        logs = self.output / "logs" / f"{part}-{index + 1}"
        archive = image.archive() if part == "start" else None
        # Earlier writes must not delay this side's fsyncs.
        os.sync()
        async with asyncio.timeout(self.timeout), self.sides[index].start(logs, archive) as cluster:
            figures = await PARTS[part](cluster, self.sizes)
            cluster.processes.check()
            return figures

    async def run_round(self, parts: list[str]) -> None:
        figures: list[Figures] = [{} for _ in self.sides]
        self.results.rounds.append(figures)
        nth = len(self.results.rounds)
        # The sides take turns in going first.
        order = sorted(range(len(self.sides)), reverse=nth % 2 == 0)
        for part in parts:
            for index in order:
                name = f"round {nth}, {part}, {self.results.sides[index]}"
                start = time.monotonic()
                try:
                    measured = await self.measure(part, index)
                    figures[index] |= measured
                    outcome = " ".join(f"{figure}={number(value)}" for figure, value in measured.items())
                except (RuntimeError, OSError, EOFError, SubprocessError) as error:
                    outcome = str(error) or repr(error)
                    self.results.failures.append(f"{name}: {outcome}")
                print(f"{name} ({time.monotonic() - start:.0f} s): {outcome}", file=sys.stderr, flush=True)
                self.results.save(self.output / "results.json")
