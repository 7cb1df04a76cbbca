#!/usr/bin/env python3
"""Measures a whole Shoal node beside a whole Kubernetes node, idle and with pods. Needs root, micromamba and Go.

Each side has a cgroup, a network and a disk of its own, and boots three times with its programs out of the page cache:

1. It creates the cluster and loads the images.
2. It is measured idle, and then with a Deployment of busybox web servers that have a readiness probe and a Service.
3. The time runs until the API, and then that Service, has served a request.

The figures include the pods, the logs and the programs' code. Both sides have default settings, so Kubernetes runs leader
election and only Shoal has an audit log. The sides share the idle windows, but take turns in starting nodes and pods.
The exit code is 1 if a target is missed.
"""

import argparse
import contextlib
import fcntl
import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

from import_lab import objects
from import_lab.commands import CACHE, KUBERNETES, PROGRAMS, Json, run
from kubernetes_bench import image, peer, sandbox, shoal
from small_lab import limit
from small_lab.machine import new_machine
from small_lab.nodes import KubernetesNode, Node, ShoalNode, fetch, has_condition

SIDES = ["kubernetes", "shoal"]
# The key, the title, the unit, the factor to that unit, and the target ratio.
USAGE = [
    ("working_set", "Memory, working set", "MB", 1e-6, 10),
    ("anonymous", "Memory, anonymous", "MB", 1e-6, 10),
    ("mapped_files", "Mapped files, partly outside the working set", "MB", 1e-6, 0),
    ("cpu", "CPU, share of one core", "%", 100, 10),
    ("wakeups", "Wake-ups per second", "", 1, 0),
    ("written", "Written per hour", "MB", 3600e-6, 10),
    ("disk", "Disk space", "MB", 1e-6, 0),
    ("data", "Disk space without programs", "MB", 1e-6, 0),
]
TIMES = {
    "first_api": "First start until the API serves",
    "reboot_api": "Start after a reboot until the API serves",
    "reboot_service": "Start after a reboot until the Service serves",
}


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--window", type=int, default=300, metavar="SECONDS", help="length of each measurement (300)")
    parser.add_argument("--settle", type=int, default=90, metavar="SECONDS", help="pause before each measurement (90)")
    parser.add_argument("--pods", type=int, default=30, help="size of the Deployment (30)")
    parser.add_argument("--output", type=Path, default=CACHE / "bench/small-machine", help="directory for figures and logs")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--side", choices=SIDES, help="measure one side, and only write its JSON file")
    mode.add_argument("--limit", type=int, metavar="MIB", help="instead, check that Shoal and its example run in this much memory")
    options = parser.parse_args()
    if not (options.binary.is_file() and os.access(options.binary, os.X_OK)):
        parser.error(f"{options.binary} is not an executable file")
    if options.window < 1 or options.settle < 0 or not 1 <= options.pods <= 100 or (options.limit is not None and options.limit < 1):
        parser.error("--window and --limit must be positive, --settle must not be negative, and --pods must be from 1 to 100")
    return options


@contextlib.contextmanager
def turn(output: Path) -> Iterator[None]:
    """Keeps the other side from competing for the CPU and the disk."""
    with (output / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def start(node: Node) -> float:
    """Returns the seconds until the API served."""
    began = time.monotonic()
    node.start_api()
    seconds = time.monotonic() - began
    node.start_workloads()
    return seconds


def deploy(node: Node, pods: int) -> str:
    """Returns the address of the Service."""
    labels = {"app": "web"}
    container = {
        "image": image.IMAGE,
        "command": ["/busybox", "httpd", "-f", "-p", "8080", "-h", "/etc"],
        "readinessProbe": {"httpGet": {"path": "/hosts", "port": 8080}},
    }
    deployment = objects.workload("Deployment", "default/web", labels, objects.pod_spec(container))
    deployment["spec"]["replicas"] = pods
    node.create(deployment)
    service = node.create(objects.service("default/web", labels, [{"port": 8080}]))
    node.wait_for_pods("default", pods)
    return str(service["spec"]["clusterIP"])


def measure_usage(node: Node, state: str, options: argparse.Namespace) -> dict[str, float]:
    time.sleep(options.settle)
    usage = node.machine.measure(options.window)
    if not all(has_condition(item, "Ready") for item in node.pods() + node.request("/api/v1/nodes")["items"]):
        raise RuntimeError("the node or a pod is not ready after the measurement")
    return {f"{state}_{key}": value for key, value in usage.items()}


def measure_side(options: argparse.Namespace) -> dict[str, float]:
    with new_machine(options.output / options.side) as machine:
        with turn(options.output):
            node = ShoalNode(machine, options.binary) if options.side == "shoal" else KubernetesNode(machine)
            with machine.booted():
                figures = {"first_api": start(node)}
                node.provision()
        with machine.booted():
            with turn(options.output):
                start(node)
                node.wait("the add-ons", lambda: all(map(is_ready_again, node.pods())), 1)
            figures |= measure_usage(node, "idle", options)
            with turn(options.output):
                address = deploy(node, options.pods)
            figures |= measure_usage(node, "pods", options)
        with turn(options.output), machine.booted():
            began = time.monotonic()
            figures["reboot_api"] = start(node)
            # A SYN that precedes the Service rules is lost, so the timeout is the resolution.
            node.wait("the Service", lambda: fetch(address, 8080, "/hosts", 0.1))
            figures["reboot_service"] = time.monotonic() - began
    return figures


def is_ready_again(pod: Json) -> bool:
    return any(status["restartCount"] and status["ready"] for status in pod["status"].get("containerStatuses", []))


def number(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def report(options: argparse.Namespace) -> bool:
    """Prints the table. Returns whether all targets are met."""
    theirs, ours = (json.loads((options.output / f"{side}.json").read_text()) for side in SIDES)
    states = {"idle": "Idle", "pods": f"{options.pods} pods"}
    rows = [
        (f"{state}_{key}", f"{name}: {title}", unit, factor, target)
        for state, name in states.items()
        for key, title, unit, factor, target in USAGE
    ]
    rows += [(key, title, "s", 1, 0) for key, title in TIMES.items()]
    lines = ["| Measurement | Kubernetes | Shoal | Ratio | Target |", "| --- | --- | --- | --- | --- |"]
    are_met = True
    for key, title, unit, factor, target in rows:
        ratio = number(theirs[key] / ours[key]) if ours[key] else ""
        if theirs[key] < ours[key] * target:
            are_met = False
            ratio = f"**{ratio}**"
        cells = " | ".join(f"{number(side[key] * factor)} {unit}".strip() for side in (theirs, ours))
        lines.append(f"| {title} | {cells} | {ratio} | {target or ''} |")
    lines += [
        "",
        f"- **Window:** {options.window} s, after {options.settle} s of settling. Writes are scaled from it to an hour",
        f"- **Kubernetes:** {peer.Kubernetes(KUBERNETES).version()}, {run(PROGRAMS / 'bin/coredns', '-version').split()[0]}",
        f"- **Shoal:** {shoal.describe_build(str(options.binary.resolve()))}",
    ]
    table = "\n".join(lines) + "\n"
    (options.output / "table.md").write_text(table)
    print(table, end="")
    return are_met


def main() -> None:
    options = parse_arguments()
    if not sandbox.is_inside():
        if options.side != "shoal" and not options.limit:
            peer.install(KUBERNETES)
            if not (PROGRAMS / "bin/coredns").exists():
                run("micromamba", "create", "-qy", "-p", PROGRAMS, "-c", "conda-forge", "coredns")
        if options.side or options.limit:
            sandbox.enter()
        sides = [subprocess.Popen([sys.executable, "-B", *sys.argv, "--side", side]) for side in SIDES]
        codes = [side.wait() for side in sides]
        if any(codes):
            sys.exit(f"failed to measure a side; the logs are in {options.output}")
        sys.exit(0 if report(options) else 1)
    with sandbox.prepared():
        if options.limit:
            with new_machine(options.output / "limit") as machine:
                limit.check(ShoalNode(machine, options.binary), options.limit)
        else:
            figures = measure_side(options)
            (options.output / f"{options.side}.json").write_text(json.dumps(figures, indent=1) + "\n")


if __name__ == "__main__":
    main()
