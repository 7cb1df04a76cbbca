"""The namespaces in which the bench runs, and the accounting of the processes in them.

The bench has its own network, mount and PID namespaces. Every process that appears there belongs to the side that is
being measured, so daemons and shims are counted without knowing their names, and none outlives the bench.
"""

import asyncio
import contextlib
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Collection, Iterator
from pathlib import Path

from . import cgroup

# Servers are idle below this share of one core. An idle Kubernetes control plane uses about half of it.
IDLE_SHARE = 0.1
IDLE_SECONDS = 1.0
# On slow cores, a Kubernetes with many Nodes may never fall below that share.
MAX_SETTLE_SECONDS = 30
STOP_SECONDS = 60
# The kernel updates a cgroup's statistics in batches.
CHARGE_TOLERANCE = 0.9


def is_inside() -> bool:
    return os.getppid() == 1 and "BENCH_SANDBOX" in os.environ


def enter() -> None:
    """Replaces this process by the same command in new namespaces."""
    if os.geteuid():
        sys.exit("this benchmark needs root")
    unshare = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
    # The shell is PID 1 and reaps orphans.
    init = ["bash", "-c", '"$@"; exit', "init"]
    environment = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
    os.execvpe("unshare", [*unshare, *init, sys.executable, "-B", *sys.argv], environment | {"BENCH_SANDBOX": "1"})


@contextlib.contextmanager
def prepared() -> Iterator[None]:
    """Keeps all temporary files in one directory, and lets SIGTERM clean up like Ctrl-C."""
    # The mounts are already private to this namespace. Container runtimes need them shared within it.
    subprocess.run(["mount", "--make-rshared", "/"], check=True)
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))
    with tempfile.TemporaryDirectory(prefix="bench-") as directory:
        tempfile.tempdir = directory
        yield


def unmount_below(directory: Path) -> None:
    points = [line.split()[1] for line in Path("/proc/self/mounts").read_text().splitlines()]
    if below := [point for point in reversed(points) if Path(point).is_relative_to(directory)]:
        subprocess.run(["umount", "--lazy", "--no-canonicalize", "--quiet", *below], check=False)


def all_pids() -> set[int]:
    return {int(name) for name in os.listdir("/proc") if name.isdigit()}


class Processes:
    """The processes that have started in the sandbox since this object was created.

    With `group`, each server runs in a cgroup of its name below that one.
    """

    def __init__(self, logs: Path, group: Path | None = None) -> None:
        if not is_inside():
            raise RuntimeError("processes can be attributed only inside the sandbox")
        self.logs = logs
        self.group = group
        # The cgroups to which the servers move processes, such as those of pods.
        self.other_groups: list[Path] = []
        self.ignored = all_pids()
        self.servers: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, name: str, command: list[str], settings: dict[str, str] | None = None) -> int:
        if self.group:
            cgroup.create(self.group / name)
            command = cgroup.entering(self.group / name, command)
        with (self.logs / f"{name}.log").open("wb") as log:
            environment = os.environ | (settings or {})
            # In a session of its own, a server survives Ctrl-C until the bench has removed its containers.
            self.servers[name] = subprocess.Popen(command, env=environment, stdout=log, stderr=log, start_new_session=True)
        return self.servers[name].pid

    def run(self, name: str, command: list[str], settings: dict[str, str] | None = None) -> None:
        """Runs a command to its end."""
        with (self.logs / f"{name}.log").open("wb") as log:
            subprocess.run(command, env=os.environ | (settings or {}), stdout=log, stderr=log, timeout=STOP_SECONDS, check=True)

    def ignore(self, pid: int) -> None:
        """Leaves a client or a profiler out of the accounts."""
        self.ignored.add(pid)

    def check(self) -> None:
        for name, server in self.servers.items():
            if server.poll() is not None:
                raise RuntimeError(f"{name} exited with status {server.returncode}; see {self.logs / name}.log")

    def cpu(self) -> float:
        """CPU seconds so far, including those of children that have exited."""
        total = 0.0
        for pid in all_pids() - self.ignored:
            with contextlib.suppress(OSError):
                fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
                children = (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")
                # Linux encodes the id of a process's CPU clock like this.
                total += time.clock_gettime((~pid << 3) | 2) + children
        return total

    async def settle(self) -> float:
        """Waits until the servers are idle, and returns their CPU seconds at the start of the idle period."""
        deadline = time.monotonic() + MAX_SETTLE_SECONDS
        while True:
            self.check()
            before = self.cpu()
            await asyncio.sleep(IDLE_SECONDS)
            if self.cpu() - before < IDLE_SHARE * IDLE_SECONDS or time.monotonic() > deadline:
                return before

    def memory(self, without: Collection[int] = ()) -> cgroup.Memory:
        """The memory of the side's cgroups, without those of the servers with these process IDs."""
        if not self.group:
            raise RuntimeError("memory can be measured only in a cgroup")
        self.verify_charges([self.group, *self.other_groups])
        servers = [self.group / name for name, server in self.servers.items() if server.pid not in without]
        return cgroup.memory(servers + self.other_groups)

    def verify_charges(self, groups: list[Path]) -> None:
        """Fails if a process, or the code that it maps, is charged to another cgroup."""
        code = 0.0
        for pid in all_pids() - self.ignored:
            with contextlib.suppress(OSError):
                group = cgroup.of_process(pid)
                mapped = cgroup.mapped_from_copies(pid)
                # On cgroup v1, an exiting process appears in the root.
                if mapped and not any(map(group.is_relative_to, groups)):
                    raise RuntimeError(f"process {pid} is in {group}, which is not measured")
                code += mapped
        charged = cgroup.memory(groups).mapped_files
        if charged < code * CHARGE_TOLERANCE:
            raise RuntimeError(f"only {charged:.0f} of {code:.0f} MB of code are charged to the cgroups; TMPDIR must be on a disk")

    def with_argument(self, argument: str) -> set[int]:
        """The processes whose last argument is `argument`."""
        found = set()
        for pid in all_pids() - self.ignored:
            with contextlib.suppress(OSError):
                if Path(f"/proc/{pid}/cmdline").read_bytes().endswith(f"\0{argument}\0".encode()):
                    found.add(pid)
        return found

    def terminate(self, name: str) -> None:
        """Gives a server the time to write its profile."""
        self.servers[name].terminate()
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.servers[name].wait(STOP_SECONDS)

    def kill(self) -> None:
        deadline = time.monotonic() + STOP_SECONDS
        while (pids := all_pids() - self.ignored) and time.monotonic() < deadline:
            for pid in pids:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            time.sleep(0.05)
            for server in self.servers.values():
                server.poll()
