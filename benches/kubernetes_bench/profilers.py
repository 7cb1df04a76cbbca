"""Profilers of a Shoal node that record each timed step in a file of its own."""

import contextlib
import signal
import subprocess
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from .sandbox import Processes


class Profiler:
    """Records nothing."""

    def wrapper(self) -> list[str]:
        """The command under which the node runs."""
        return []

    @contextlib.contextmanager
    def step(self, processes: Processes, name: str) -> Iterator[None]:
        yield


@dataclass
class Perf(Profiler):
    """Writes STEP.perf."""

    directory: Path
    flags: list[str]

    @contextlib.contextmanager
    def step(self, processes: Processes, name: str) -> Iterator[None]:
        target = ["-p", str(processes.servers["shoal"].pid), "-o", str(self.directory / f"{name}.perf")]
        perf = subprocess.Popen(["perf", "record", "-q", "-e", "cpu-clock", "--no-buildid", *self.flags, *target])
        processes.ignore(perf.pid)
        # perf does not report when it has attached.
        time.sleep(0.5)
        try:
            yield
        finally:
            perf.send_signal(signal.SIGINT)
            perf.wait()


@dataclass
class Callgrind(Profiler):
    """Writes STEP.callgrind. The node is instrumented only during the steps, so that it starts quickly."""

    directory: Path

    def wrapper(self) -> list[str]:
        flags = ["--instr-atstart=no", "--fair-sched=yes", f"--callgrind-out-file={self.directory}/dump"]
        return ["valgrind", "--tool=callgrind", *flags, f"--vgdb-prefix={self.directory}/vgdb"]

    @contextlib.contextmanager
    def step(self, processes: Processes, name: str) -> Iterator[None]:
        def control(*command: str) -> None:
            target = [f"--vgdb-prefix={self.directory}/vgdb", f"--pid={processes.servers['shoal'].pid}"]
            subprocess.run(["vgdb", *target, *command], check=True, capture_output=True)

        control("instrumentation", "on")
        control("zero")
        yield
        control("dump", name)
        control("instrumentation", "off")
        for dump in self.directory.glob("dump.*"):
            dump.replace(self.directory / f"{name}.callgrind")
