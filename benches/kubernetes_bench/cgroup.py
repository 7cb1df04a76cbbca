"""Memory cgroups of version 1 or 2, and programs whose page cache is charged to them.

Linux charges a file's page to the cgroup that first reads it. An installed binary is usually cached already, and would
cost a side nothing. Each side therefore runs private copies that are not in the page cache.
"""

import contextlib
import os
import shutil
import tempfile
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

MOUNT = Path("/sys/fs/cgroup")
IS_V2 = (MOUNT / "cgroup.controllers").exists()
ROOT = MOUNT if IS_V2 else MOUNT / "memory"
# The file with the usage, and the keys of memory.stat for inactive file pages, anonymous pages and mapped file pages.
V1_NAMES = ("memory.usage_in_bytes", "total_inactive_file", "total_rss", "total_mapped_file")
V2_NAMES = ("memory.current", "inactive_file", "anon", "file_mapped")


@dataclass
class Memory:
    """Megabytes. The working set is the kubelet's: all charged memory, also the kernel's, less inactive file pages."""

    working_set: float = 0
    anonymous: float = 0
    mapped_files: float = 0


def memory(groups: Iterable[Path]) -> Memory:
    """The sum over the cgroups that exist, with their descendants."""
    usage, inactive, anonymous, mapped = V2_NAMES if IS_V2 else V1_NAMES
    total = Memory()
    for group in filter(Path.exists, groups):
        stat = {key: int(value) for key, value in map(str.split, (group / "memory.stat").read_text().splitlines())}
        total.working_set += (int((group / usage).read_text()) - stat[inactive]) / 1e6
        total.anonymous += stat[anonymous] / 1e6
        total.mapped_files += stat[mapped] / 1e6
    return total


def of_process(pid: int) -> Path:
    lines = [line.split(":", 2) for line in Path(f"/proc/{pid}/cgroup").read_text().splitlines()]
    return next(ROOT / path[1:] for _, names, path in lines if ("" if IS_V2 else "memory") in names.split(","))


def create(group: Path) -> None:
    if IS_V2:
        (group.parent / "cgroup.subtree_control").write_text("+memory")
    group.mkdir(exist_ok=True)


def entering(group: Path, command: list[str]) -> list[str]:
    """A command that joins the cgroup before it loads the program, because charges do not move with a process."""
    return ["sh", "-c", 'echo 0 >"$0" && exec "$@"', str(group / "cgroup.procs"), *command]


def hierarchies() -> list[Path]:
    mounts = [line.split() for line in Path("/proc/self/mounts").read_text().splitlines()]
    return [Path(mount[1]) for mount in mounts if mount[2] in ("cgroup", "cgroup2") and mount[1].startswith(str(MOUNT))]


@contextlib.contextmanager
def removed_afterwards(name: str) -> Iterator[Path]:
    """Yields the path of a top-level memory cgroup. Its tree is then removed from every hierarchy."""
    try:
        yield ROOT / name
    finally:
        for hierarchy in hierarchies():
            for directory, _, _ in os.walk(hierarchy / name, topdown=False):
                with contextlib.suppress(OSError):
                    os.rmdir(directory)


def copies_directory() -> Path:
    """It is below the directory of `sandbox.prepared`, and removed with that."""
    return Path(tempfile.gettempdir()).resolve() / "programs"


def uncached_copy(program: str) -> str:
    """Copies a program once, and evicts the copy from the page cache each time."""
    source = Path(shutil.which(program) or program)
    copy = copies_directory() / source.parent.resolve().relative_to("/") / source.name
    if not copy.exists():
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(source, copy)
    with copy.open("rb") as file:
        # Dirty pages cannot be evicted.
        os.fsync(file.fileno())
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    return str(copy)


def mapped_from_copies(pid: int) -> float:
    """The process's share of the copies' page cache, in megabytes."""
    directory = str(copies_directory())
    kilobytes = 0
    is_copy = False
    for line in Path(f"/proc/{pid}/smaps").read_text().splitlines():
        key, value, *_ = [*line.split(), ""]
        if not key.endswith(":"):
            # Only the code: relocated data is anonymous.
            is_copy = directory in line and "x" in value
        elif is_copy and key == "Pss:":
            kilobytes += int(value)
    return kilobytes * 1024 / 1e6
