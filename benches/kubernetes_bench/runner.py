"""Runs the parts on each side in turn, each on a fresh cluster."""

import asyncio
import functools
import os
import platform
import re
import sys
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from pathlib import Path
from subprocess import SubprocessError

from request_path import Figures

from . import api, cgroup, image, workloads
from .cluster import Cluster, Side
from .results import Results, number
from .sizes import Sizes

# If time is short, the first parts get the most rounds.
PARTS: dict[str, Callable[[Cluster, Sizes], Awaitable[Figures]]] = {
    "api": api.measure,
    "protobuf": functools.partial(api.measure, protobuf=True),
    "start": workloads.start,
    "mixed": workloads.mixed,
    "schedule": workloads.schedule,
    "deployment": workloads.deployment,
}
TIME_MARGIN = 1.2


def describe_machine() -> str:
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    gigabytes = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    cores = f"{len(os.sched_getaffinity(0))} cores of {model[1] if model else platform.machine()}"
    return f"{cores}, {gigabytes:.0f} GiB, Linux {platform.release().split('-')[0]}, cgroup v{2 if cgroup.IS_V2 else 1}"


@dataclass
class Runner:
    """Saves the results after every measurement, so an interrupted run retains those that are complete."""

    sides: list[Side]
    sizes: Sizes
    results: Results
    output: Path
    timeout: float
    # On the monotonic clock. A part is repeated only if it is expected to end before this.
    deadline: float
    # The seconds that each part last took for all sides.
    durations: dict[str, float] = field(default_factory=dict)

    def has_time_for(self, part: str) -> bool:
        return part not in self.durations or time.monotonic() + self.durations[part] * TIME_MARGIN < self.deadline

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
        if not any(map(self.has_time_for, parts)):
            return
        figures: list[Figures] = [{} for _ in self.sides]
        self.results.rounds.append(figures)
        nth = len(self.results.rounds)
        # The sides take turns in going first.
        order = sorted(range(len(self.sides)), reverse=nth % 2 == 0)
        for part in filter(self.has_time_for, parts):
            self.durations[part] = 0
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
                self.durations[part] += time.monotonic() - start
                print(f"{name} ({time.monotonic() - start:.0f} s): {outcome}", file=sys.stderr, flush=True)
                self.results.save(self.output / "results.json")
