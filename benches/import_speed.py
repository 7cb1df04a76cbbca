#!/usr/bin/env python3
"""Measure `shoal import` beside kubectl, from a real Kubernetes to a node on another machine. Needs root and micromamba.

  objects  the whole command for ConfigMaps, Secrets and ServiceAccounts, beside `kubectl get -o json` and raw lists
  volume   from the start of the command to the stop, beside `kubectl exec` with tar; from the stop to the ready pod in Shoal

The machines are network namespaces, and share the CPUs and the disk. The exit status is 1 if a median misses its target.
"""

import argparse
import asyncio
import os
import shutil
import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.dont_write_bytecode = True

from import_lab import commands, distribution
from import_lab.commands import Json, eventually, run
from import_lab.objects import resource, volume_workload
from import_lab.source import Source, running_source
from import_lab.target import Target, new_target
from kubernetes_bench import sandbox
from kubernetes_bench.runner import describe_machine
from request_path import compact

KINDS: list[tuple[str, Json]] = [
    ("ConfigMap", {"data": {f"key-{index}": "v" * 100 for index in range(10)}}),
    ("Secret", {"stringData": {"password": "p" * 100}}),
    ("ServiceAccount", {}),
]
RESOURCES = [f"{kind.lower()}s" for kind, _ in KINDS]
TARGETS = {"import / kubectl get": 2, "first copy / tar": 1, "pause (s)": 10}
CONNECTIONS = 16
FILE_MEGABYTES = 10


async def create_objects(source: Source, count: int) -> None:
    async def create_share(first: int) -> None:
        async with source.cluster.connection() as connection:
            for index in range(first, count, CONNECTIONS):
                kind, fields = KINDS[index % len(KINDS)]
                body = compact(resource("v1", kind, f"item-{index}") | fields)
                await connection.expect(201, "POST", f"/api/v1/namespaces/objects/{kind.lower()}s", body)

    source.create(resource("v1", "Namespace", "objects"))
    await asyncio.gather(*map(create_share, range(CONNECTIONS)))


def create_volume(source: Source, megabytes: int) -> None:
    source.create(*volume_workload("volume"))
    path = source.provision("volume", "files")
    for offset in range(0, megabytes, FILE_MEGABYTES):
        (path / f"file-{offset}").write_bytes(os.urandom(min(FILE_MEGABYTES, megabytes - offset) * 10**6))


def seconds(*command: object) -> float:
    start = time.monotonic()
    run(*command)
    return time.monotonic() - start


def measure_objects(source: Source, target: Target) -> dict[str, float]:
    get = [*target.machine, "kubectl", "--kubeconfig", str(source.kubeconfig), "get"]
    raw = sum(seconds(*get, "--raw", f"/api/v1/namespaces/objects/{name}") for name in RESOURCES)
    selection = ["-n", "objects", ",".join(RESOURCES)]
    listed = seconds(*get, *selection, "-o", "json")
    imported = seconds(*target.import_command("--yes", "--namespace", "objects"))
    theirs, ours = (set(cluster.kubectl("get", *selection, "-o", "name").split()) for cluster in (source, target))
    if theirs - ours:
        raise RuntimeError(f"{len(theirs - ours)} objects were not imported")
    times = {"import (s)": imported, "kubectl get (s)": listed, "raw lists (s)": raw}
    return times | {"import / kubectl get": imported / listed, "import / raw lists": imported / raw}


def measure_volume(source: Source, target: Target) -> dict[str, float]:
    source.wait_for_rollout("volume", "deployment/files")
    unpacked = target.directory / "tar"
    unpacked.mkdir()
    # An import also makes its copy durable.
    script = 'kubectl --kubeconfig "$0" exec -n volume deployment/files -- tar -C /data -c . | tar -C "$1" -x && sync -f "$1"'
    os.sync()
    tar = seconds(*target.machine, "bash", "-o", "pipefail", "-c", script, source.kubeconfig, unpacked)
    shutil.rmtree(unpacked)
    os.sync()
    with ThreadPoolExecutor() as pool:
        start = time.monotonic()
        command = pool.submit(run, *target.import_command("--yes", "--namespace", "volume"))
        try:
            source.wait_for_stop("volume", "deployment/files", commands.COMMAND_SECONDS)
            stopped = time.monotonic()
            eventually("the pod in Shoal", lambda: "1/1" in target.kubectl("get", "pods", "-n", "volume"), 0.2)
            pause = time.monotonic() - stopped
        finally:
            command.result()
    run(*target.import_command("--reverse", "--namespace", "volume"))
    return {"first copy (s)": stopped - start, "tar (s)": tar, "first copy / tar": (stopped - start) / tar, "pause (s)": pause}


def report(rounds: list[dict[str, float]]) -> bool:
    """Returns whether all targets are met."""
    is_met = True
    for name in rounds[0]:
        values = [figures[name] for figures in rounds]
        median, verdict = statistics.median(values), ""
        if name in TARGETS:
            is_met &= median <= TARGETS[name]
            verdict = f"  target {TARGETS[name]}: {'met' if median <= TARGETS[name] else 'MISSED'}"
        print(f"{name:22}{median:8.2f}  ({min(values):.2f} to {max(values):.2f}){verdict}", flush=True)
    return is_met


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--objects", type=int, default=10_000, help="0 skips this part (default: 10000)")
    parser.add_argument("--megabytes", type=int, default=5000, help="of the volume; 0 skips this part (default: 5000)")
    parser.add_argument("--rounds", type=int, default=3, help="default: 3")
    options = parser.parse_args()
    if not options.binary.is_file() or options.rounds < 1 or min(options.objects, options.megabytes) < 0:
        parser.error("name a binary, at least one round, and no negative size")
    if not sandbox.is_inside():
        commands.install()
        sandbox.enter()
    print(f"{describe_machine()}; {options.objects} objects, {options.megabytes} MB")
    is_met = True
    with sandbox.prepared(), running_source(commands.CACHE / "bench/import", has_reflinks=False) as source:
        distribution.install_storage(source)
        create_volume(source, options.megabytes)
        asyncio.run(create_objects(source, options.objects))
        for measure in [part for part, size in ((measure_objects, options.objects), (measure_volume, options.megabytes)) if size]:
            rounds = []
            for _ in range(options.rounds):
                with new_target(source, str(options.binary.resolve())) as target:
                    target.start()
                    rounds.append(measure(source, target))
            is_met &= report(rounds)
    sys.exit(0 if is_met else 1)


if __name__ == "__main__":
    main()
