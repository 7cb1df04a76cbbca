"""A machine inside the sandbox: its own disk, network, and a cgroup that its processes see as the root cgroup.

Pods therefore stay inside the cgroup, wherever a node puts them. The disk is an ext4 file system on a loop device, so its
counters include the journal and nothing of the host. It is the machine's /var/lib and /var/log, and also holds the programs.
"""

import contextlib
import os
import re
import shutil
import signal
import tempfile
import time
import uuid
from collections.abc import Iterator
from pathlib import Path

from import_lab.commands import eventually, run
from kubernetes_bench import cgroup
from kubernetes_bench.cgroup import IS_V2, MOUNT
from kubernetes_bench.sandbox import Processes, all_pids
from sampling import isolate_network

SECTOR_BYTES = 512
# Threads that live for less than this can be missing from the wake-ups.
SAMPLE_SECONDS = 1


class Machine:
    def __init__(self, directory: Path, device: str) -> None:
        self.directory = directory
        self.device = device
        self.disk = directory / "disk"
        self.programs = self.disk / "bin"
        self.logs = self.disk / "log"
        self.processes = Processes(self.logs)
        self.cgroup = ""
        # The prefix of a command that runs on the machine.
        self.prefix: list[str] = []

    def install(self, *programs: Path | str) -> None:
        for program in programs:
            shutil.copy(shutil.which(program) or program, self.programs)

    def start(self, name: str, *arguments: str) -> None:
        self.processes.start(name, [*self.prefix, name, *arguments])

    def run(self, *command: object) -> str:
        return run(*self.prefix, *command)

    def cover(self, target: str, text: str) -> Path:
        """Replaces a file of the host for this boot. Returns the file that the machine reads instead."""
        replacement = self.directory / Path(target).name
        replacement.write_text(text)
        self.run("mount", "--bind", replacement, target)
        return replacement

    @contextlib.contextmanager
    def booted(self) -> Iterator[None]:
        """Starts with an empty page cache for the disk, and ends by killing all processes."""
        run("umount", self.disk)
        run("mount", self.device, self.disk)
        isolate_network()
        self.processes = Processes(self.logs)
        self.cgroup = f"shoal-small-{uuid.uuid4().hex[:8]}"
        groups = [hierarchy / self.cgroup for hierarchy in cgroup.hierarchies()]
        with cgroup.removed_afterwards(self.cgroup), contextlib.ExitStack() as undo:
            undo.callback(self.power_off)
            for group in groups:
                create_cgroup(group)
                create_cgroup(group / "system")
            self.create_namespaces(groups)
            self.cover("/proc/sys/kernel/random/boot_id", f"{uuid.uuid4()}\n")
            self.cover("/etc/resolv.conf", "nameserver 192.0.2.254\n")
            yield

    def power_off(self) -> None:
        def kill_remaining() -> bool:
            pids = all_pids() - self.processes.ignored
            # All stop first, so that none records the death of another.
            for number in (signal.SIGSTOP, signal.SIGKILL):
                for pid in pids:
                    with contextlib.suppress(ProcessLookupError):
                        os.kill(pid, number)
            # A runtime may just have frozen a container. With cgroup v1, that outlasts SIGKILL.
            for state in (MOUNT / "freezer" / self.cgroup).rglob("freezer.state"):
                state.write_text("THAWED")
            for server in self.processes.servers.values():
                server.poll()
            return not pids

        eventually("the machine's processes to end", kill_remaining, 0.1)

    def create_namespaces(self, groups: list[Path]) -> None:
        pid = self.processes.start("init", [*joining(groups), "unshare", "--cgroup", "--mount", "sleep", "infinity"])
        eventually("the namespaces", lambda: Path(f"/proc/{pid}/comm").read_text() == "sleep\n", 0.05)
        enter = ["nsenter", f"--target={pid}", "--cgroup", "--mount"]
        staging = self.directory / "staging"
        staging.mkdir(exist_ok=True)
        for group in groups:
            # With cgroup v2, a group that has processes cannot have children with limits.
            (group / "system/cgroup.procs").write_text(str(pid))
            run(*enter, "sh", "-ec", 'mount --bind "$0" "$1"; umount -l "$2"; mount --move "$1" "$2"', group, staging, group.parent)
        run(*enter, "mount", "--bind", self.disk / "lib", "/var/lib")
        run(*enter, "mount", "--bind", self.logs, "/var/log")
        run(*enter, "mount", "-t", "tmpfs", "run", "/run")
        # It may be a link to a file in /run.
        run(*enter, "sh", "-c", '[ -e "$0" ] || install -D /dev/null "$0"', Path("/etc/resolv.conf").resolve())
        run(*enter, "mount", "--make-rshared", "/")
        environment = ["env", "-i", f"PATH={self.programs}:/usr/sbin:/usr/bin:/sbin:/bin"]
        self.prefix = [*joining([group / "system" for group in groups]), *enter, *environment]

    def file(self, v1: str, v2: str) -> Path:
        """A file of the machine's cgroup, by its names in both versions."""
        return MOUNT / self.cgroup / v2 if IS_V2 else MOUNT / v1.partition(".")[0] / self.cgroup / v1

    def memory(self) -> dict[str, int]:
        """In bytes. `unreclaimable` is all but the page cache."""
        usage = int(self.file("memory.usage_in_bytes", "memory.current").read_text())
        stat = counters(self.file("memory.stat", "memory.stat"))
        prefix = "" if IS_V2 else "total_"
        working_set = usage - stat[f"{prefix}inactive_file"]
        return {
            "working_set": working_set,
            "anonymous": stat["anon" if IS_V2 else "total_rss"],
            "mapped_files": stat["file_mapped" if IS_V2 else "total_mapped_file"],
            "unreclaimable": working_set - stat[f"{prefix}active_file"],
        }

    def cpu_seconds(self) -> float:
        file = self.file("cpuacct.usage", "cpu.stat")
        return counters(file)["usage_usec"] / 1e6 if IS_V2 else int(file.read_text()) / 1e9

    def written_bytes(self) -> int:
        return int(Path(f"/sys/block/{Path(self.device).name}/stat").read_text().split()[6]) * SECTOR_BYTES

    def threads(self) -> set[str]:
        root = self.file("memory.stat", "memory.stat").parent
        return {thread for file in root.rglob("cgroup.threads" if IS_V2 else "tasks") for thread in file.read_text().split()}

    def wakeups(self) -> dict[str, int]:
        """The voluntary context switches of each thread."""
        found = {}
        for thread in self.threads():
            with contextlib.suppress(OSError):
                if count := re.search(r"\nvoluntary_ctxt_switches:\s+(\d+)", Path(f"/proc/{thread}/status").read_text()):
                    found[thread] = int(count[1])
        return found

    def measure(self, window: int) -> dict[str, float]:
        """Rates per second over the window, and sizes at its end."""
        # Earlier writes must not fall into the window, and those of the window must not fall out of it.
        run("sync", "--file-system", self.disk)
        first = self.wakeups()
        last = dict(first)
        cpu, written, began = self.cpu_seconds(), self.written_bytes(), time.monotonic()
        while time.monotonic() - began < window:
            time.sleep(SAMPLE_SECONDS)
            self.processes.check()
            last |= self.wakeups()
        run("sync", "--file-system", self.disk)
        seconds = time.monotonic() - began
        disk = shutil.disk_usage(self.disk).used
        return {
            **self.memory(),
            "cpu": (self.cpu_seconds() - cpu) / seconds,
            "wakeups": (sum(last.values()) - sum(first.values())) / seconds,
            "written": (self.written_bytes() - written) / seconds,
            "disk": disk,
            "data": disk - sum(program.stat().st_blocks for program in self.programs.iterdir()) * SECTOR_BYTES,
        }


@contextlib.contextmanager
def new_machine(kept_logs: Path) -> Iterator[Machine]:
    """The logs of the last boot are copied to `kept_logs`."""
    kept_logs.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as name, contextlib.ExitStack() as undo:
        image = Path(name) / "disk.img"
        run("truncate", "--size=8G", image)
        # Lazy initialization would write during the measurement.
        run("mkfs.ext4", "-q", "-E", "lazy_itable_init=0,lazy_journal_init=0", image)
        machine = Machine(Path(name), run("losetup", "--find", "--show", "--direct-io=on", image).strip())
        undo.callback(run, "losetup", "--detach", machine.device)
        machine.disk.mkdir()
        run("mount", machine.device, machine.disk)
        undo.callback(run, "umount", "--lazy", machine.disk)
        for directory in (machine.programs, machine.logs, machine.disk / "lib"):
            directory.mkdir()
        try:
            yield machine
        finally:
            for log in machine.logs.glob("*.log"):
                shutil.copy(log, kept_logs)


def create_cgroup(group: Path) -> None:
    if group.parent == MOUNT:
        (MOUNT / "cgroup.subtree_control").write_text("+cpu +cpuset +memory +pids")
    group.mkdir()
    for name in ("cpuset.cpus", "cpuset.mems"):
        if not IS_V2 and (group / name).exists():
            (group / name).write_text((group.parent / name).read_text())


def joining(groups: list[Path]) -> list[str]:
    """The prefix of a command that runs in these cgroups."""
    return ["sh", "-ec", 'for group in $0; do echo $$ >"$group/cgroup.procs"; done; exec "$@"', " ".join(map(os.fspath, groups))]


def counters(file: Path) -> dict[str, int]:
    return {name: int(value) for name, value in map(str.split, file.read_text().splitlines())}
