#!/usr/bin/env python3
"""Compare `shoal backup --volumes` with restic on the same volume, in one run.

    sudo benches/backup.py BINARY [MEBIBYTES]

One node in a network namespace of its own runs a pod with a local volume (1024 MiB by default, in files of 32 MiB that do
not compress). Both programs write to a directory beside it, and take turns in going first. "Transferred" is the growth of
the repository. Each change rewrites 1 % of the data at random offsets; its figures are the medians of three rounds. While
the volume is written to, Shoal takes a consistent copy first, and restic reads the live files. The run needs about eight
times the volume's size in TMPDIR. It fails if a backup after any kind of change transfers more than 3 %, or is slower
than restic.

The part "files" backs up an idle volume of small, distinct files twice, on a new node. It needs 4 KiB for each file. It
fails if the node copies the volume, without which it freezes nothing, or if the whole node process exceeds 300 MB.

    BACKUP_PARTS            any of "runs scattered written files" (default: all)
    BACKUP_MEBIBYTES        the same as MEBIBYTES
    BACKUP_ROUNDS           rounds for each change (3)
    BACKUP_FILES            the number of small files (1000000)
    BACKUP_DIRECTORY_FILES  how many of them share a directory (1000)
"""

import asyncio
import contextlib
import json
import os
import random
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import sampling

MIB = 1 << 20
FILE_BYTES = 32 * MIB
ALL_PARTS = ("runs", "scattered", "written", "files")
PARTS = set(os.environ.get("BACKUP_PARTS", "").split() or ALL_PARTS)
ROUNDS = int(os.environ.get("BACKUP_ROUNDS", "3"))
FILES = int(os.environ.get("BACKUP_FILES", "1000000"))
DIRECTORY_FILES = int(os.environ.get("BACKUP_DIRECTORY_FILES", "1000"))
MAX_MEGABYTES = 300
# A node takes a volume to be in use for some seconds after a write.
SETTLE_SECONDS = 4
TIMEOUT_SECONDS = 3600


@dataclass
class Tool:
    """A program that backs the volume up into `repository`."""

    command: list[str]
    repository: Path

    def back_up(self) -> tuple[float, int]:
        """The seconds taken, and the bytes added."""
        before = tree_bytes(self.repository)
        seconds = timed(self.command)
        return seconds, tree_bytes(self.repository) - before


def timed(command: list[str], stdin: str = "") -> float:
    began = time.monotonic()
    result = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False)
    if result.returncode:
        raise RuntimeError(f"{command}: {result.stdout}{result.stderr}")
    return time.monotonic() - began


def tree_bytes(root: Path) -> int:
    return sum(path.stat().st_size for path in root.rglob("*") if path.is_file())


def start_pod(data: Path, size: int) -> Path:
    """Starts a pod with a claim, and returns the volume's directory."""
    request = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": str(size + FILE_BYTES)}}}
    claim = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"}, "spec": request}
    mounts = [{"name": "data", "mountPath": "/data"}]
    container = {"name": "main", "image": "shoal.local/toolbox", "command": ["sleep"], "volumeMounts": mounts}
    spec = {"containers": [container], "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "holder"}, "spec": spec}
    timed(["kubectl", "create", "-f", "-"], json.dumps({"apiVersion": "v1", "kind": "List", "items": [claim, pod]}))
    timed(["kubectl", "wait", "pod/holder", "--for=condition=Ready", "--timeout=120s"])
    return next(path for path in (data / "volumes").glob("pvc-*") if path.is_dir())


def age(files: list[Path]) -> None:
    """Lets an hour pass for the files, as between two scheduled backups. Their ctime still shows a change."""
    earlier = time.time() - 3600
    for file in files:
        os.utime(file, (earlier, earlier))
    os.sync()
    time.sleep(SETTLE_SECONDS)


def change(files: list[Path], run_bytes: int, rng: random.Random) -> None:
    chosen = rng.choices(files, k=max(1, round(len(files) * FILE_BYTES / 100 / run_bytes)))
    for file in chosen:
        with file.open("r+b") as stream:
            stream.seek(rng.randrange((FILE_BYTES - run_bytes) // 8192) * 8192)
            stream.write(os.urandom(run_bytes))
    age(list(set(chosen)))


@contextlib.contextmanager
def writing(log: Path) -> Iterator[None]:
    stop = threading.Event()

    def append() -> None:
        with log.open("ab", buffering=0) as stream:
            while stream.write(b"row\n") and not stop.wait(0.05):
                pass

    thread = threading.Thread(target=append)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def show(name: str, size: int, rounds: list[dict[int, tuple[float, int]]]) -> tuple[float, float]:
    """Prints one row. Returns Shoal's share of the volume in percent, and its time divided by restic's."""
    seconds = [statistics.median(one[tool][0] for one in rounds) for tool in (0, 1)]
    shares = [statistics.median(one[tool][1] for one in rounds) * 100 / size for tool in (0, 1)]
    print(f"{name:<34} {seconds[0]:>8.2f} {seconds[1]:>9.2f} {shares[0]:>8.2f} {shares[1]:>9.2f}", flush=True)
    return shares[0], seconds[0] / seconds[1]


def prepare(binary: str, data: Path, size: int) -> tuple[Path, list[Tool]]:
    """Returns an empty volume, and Shoal and restic."""
    work = data.parent
    (work / "passphrase").write_text("bench\n")
    os.environ["KUBECONFIG"] = str(data / "admin.kubeconfig")
    volume = start_pod(data, size)
    repository = [str(work / "shoal"), "--passphrase-file", str(work / "passphrase")]
    restic = ["restic", f"--repo={work}/restic", f"--password-file={work}/passphrase", f"--cache-dir={work}/cache"]
    timed([*restic, "init"])
    return volume, [
        Tool([binary, "backup", "--volumes", *repository], work / "shoal"),
        Tool([*restic, "backup", str(volume)], work / "restic"),
    ]


def compare(binary: str, data: Path, size: int) -> bool:
    volume, tools = prepare(binary, data, size)
    files = [volume / f"table-{nth}" for nth in range(size // FILE_BYTES)]
    for file in files:
        file.write_bytes(os.urandom(FILE_BYTES))
    age(files)
    print(f"{size // MIB} MiB{'':<26} {'Shoal, s':>8} {'restic, s':>9} {'Shoal, %':>8} {'restic, %':>9}")
    show("first backup", size, [{tool: tools[tool].back_up() for tool in (0, 1)}])
    rng = random.Random(1)

    def measure(name: str, run_bytes: int) -> tuple[float, float]:
        rounds = []
        for nth in range(ROUNDS):
            change(files, run_bytes, rng)
            rounds.append({tool: tools[tool].back_up() for tool in (nth % 2, 1 - nth % 2)})
        return show(name, size, rounds)

    results = []
    if "runs" in PARTS:
        results.append(measure("1 % in runs of 1 MiB", MIB))
    if "scattered" in PARTS:
        results.append(measure("1 % in pages of 8 KiB", 8192))
    if "written" in PARTS:
        with writing(volume / "log"):
            results.append(measure("runs, while it is written to", MIB))
    return all(share <= 3 and ratio <= 1 for share, ratio in results)


def many_files(binary: str, data: Path, pid: int) -> bool:
    volume, (shoal, restic) = prepare(binary, data, FILES * 4200)
    for nth in range(FILES):
        file = volume / str(nth // DIRECTORY_FILES) / str(nth)
        if nth % DIRECTORY_FILES == 0:
            file.parent.mkdir()
        file.write_text(str(nth))
        os.utime(file, (1e9, 1e9))
    age([])
    print(f"{f'{FILES} files':<34} {'Shoal, s':>8} {'restic, s':>9} {'peak, MB':>8} {'copied':>9}")
    is_met = True
    for name in ("first backup", "without a change"):
        Path(f"/proc/{pid}/clear_refs").write_text("5")  # resets VmHWM
        is_copied = False
        with ThreadPoolExecutor() as pool:
            backup = pool.submit(shoal.back_up)
            while not backup.done():
                is_copied |= (data / "volumes/.backup").exists()
                time.sleep(0.01)
        peak = int(Path(f"/proc/{pid}/status").read_text().split("VmHWM:")[1].split()[0]) * 1024 / 1e6
        copied = "yes" if is_copied else "no"
        print(f"{name:<34} {backup.result()[0]:>8.2f} {restic.back_up()[0]:>9.2f} {peak:>8.0f} {copied:>9}", flush=True)
        is_met &= peak <= MAX_MEGABYTES and not is_copied
    return is_met


async def run(binary: str, size: int) -> list[str]:
    """Returns the targets that were missed."""
    missed = []
    if PARTS - {"files"}:
        with sampling.data_directory(binary) as data:
            async with sampling.running(binary, data, has_history=False):
                if not await asyncio.to_thread(compare, binary, data, size):
                    missed.append("at most 3 %, and no slower than restic")
    if "files" in PARTS:
        with sampling.data_directory(binary) as data:
            async with sampling.running(binary, data, has_history=False) as (node, _):
                if not await asyncio.to_thread(many_files, binary, data, node.pid):
                    missed.append(f"no freeze, and at most {MAX_MEGABYTES} MB")
    return missed


def main(binary: str, mebibytes: str = os.environ.get("BACKUP_MEBIBYTES", "1024")) -> None:
    if not PARTS.issubset(ALL_PARTS):
        sys.exit(__doc__)
    sampling.isolate_network()
    missed = asyncio.run(run(binary, max(1, int(mebibytes) * MIB // FILE_BYTES) * FILE_BYTES))
    sys.exit(f"the target was missed: {'; '.join(missed)}" if missed else 0)


if __name__ == "__main__":
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    main(*sys.argv[1:])
