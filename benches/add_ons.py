#!/usr/bin/env python3
"""Measure Shoal's node process beside kube-apiserver with etcd, each under the same idle add-ons. Needs root and micromamba.

Each side is one machine, a network namespace without a route out, that runs the add-ons as pods. The sides are measured in the
same intervals. The images and manifests are those of `scripts/soak add-ons`; `scripts/bench add-ons` builds them first.
The exit status is 1 if a target is missed.
"""

import argparse
import os
import re
import statistics
import sys
import time
from dataclasses import dataclass, field
from pathlib import Path

sys.dont_write_bytecode = True

from import_lab import commands, distribution
from import_lab.commands import Client, eventually, issue_certificate
from import_lab.objects import resource
from import_lab.source import Source, running_source
from import_lab.target import new_target
from kubernetes_bench import peer, sandbox
from kubernetes_bench.runner import describe_machine

BUILT = commands.CACHE / "soak/add-ons"
# Kyverno is last, so that no installation waits for its webhooks.
ADD_ONS = ["flux", "cert_manager", "prometheus", "keda", "argocd", "kyverno"]
CPU = "CPU, % of a core"
RESIDENT = "Resident memory, MB"
ANONYMOUS = "Anonymous memory, MB"
MIN_RATIO = 10
# An idle Go program collects garbage every two minutes.
ROUND_SECONDS = 120


@dataclass
class Side:
    client: Client
    pids: list[int]
    rounds: list[dict[str, float]] = field(default_factory=list)

    def cpu_seconds(self) -> float:
        # Linux encodes the id of a process's CPU clock like this.
        return sum(time.clock_gettime((~pid << 3) | 2) for pid in self.pids)

    def megabytes(self, name: str) -> float:
        statuses = "".join(Path(f"/proc/{pid}/status").read_text() for pid in self.pids)
        return sum(map(int, re.findall(rf"{name}:\s+(\d+) kB", statuses))) * 1024 / 1e6


def enable_aggregation(source: Source) -> None:
    """KEDA serves an aggregated API."""
    leaf, key = issue_certificate(source.directory, "front-proxy", "/CN=front-proxy", "DNS:front-proxy")
    source.components["kube-apiserver"] |= {
        "proxy-client-cert-file": leaf,
        "proxy-client-key-file": key,
        "requestheader-client-ca-file": source.ca,
        "requestheader-allowed-names": "front-proxy",
        "requestheader-username-headers": "X-Remote-User",
        "requestheader-group-headers": "X-Remote-Group",
        "requestheader-extra-headers-prefix": "X-Remote-Extra-",
    }
    source.kill_component("kube-apiserver")
    source.start()


def manifest(add_on: str) -> Path:
    return BUILT / f"manifests/{add_on}.yaml"


def images(add_on: str) -> list[Path]:
    """Leaves out the images that only the soak step's checks use."""
    text = manifest(add_on).read_text()
    return [archive for archive in (BUILT / "images" / add_on).glob("*/image.tar") if f"{archive.parent.name}:soak" in text]


def install(client: Client, add_ons: list[str]) -> None:
    client.create(resource("v1", "Namespace", "argocd"))
    for add_on in add_ons:
        namespace = ["-n", "argocd"] if add_on == "argocd" else []
        client.kubectl("apply", "--server-side", "--validate=false", *namespace, "-f", manifest(add_on))


def running_containers(client: Client) -> set[str]:
    """Returns the IDs of the containers. Fails unless all workloads and APIs are available."""
    containers = set()
    for item in client.get("-A", "deployments,statefulsets,apiservices,pods")["items"]:
        status = item.get("status", {})
        if item["kind"] == "Pod":
            containers |= {one["containerID"] for one in status.get("containerStatuses", []) if one["ready"]}
            continue
        is_available = any(one["type"] == "Available" and one["status"] == "True" for one in status.get("conditions", []))
        if not (is_available if item["kind"] == "APIService" else status.get("readyReplicas")):
            raise RuntimeError(f"{item['kind']} {item['metadata']['name']} is not ready:\n{client.kubectl('get', 'pods', '-A')}")
    return containers


def measure_round(sides: list[Side]) -> None:
    """Memory is the mean of one sample per second."""
    start = time.monotonic()
    before = [side.cpu_seconds() for side in sides]
    for side in sides:
        side.rounds.append({CPU: 0, RESIDENT: 0, ANONYMOUS: 0})
    for _ in range(ROUND_SECONDS):
        time.sleep(1)
        for side in sides:
            side.rounds[-1][RESIDENT] += side.megabytes("VmRSS") / ROUND_SECONDS
            side.rounds[-1][ANONYMOUS] += side.megabytes("RssAnon") / ROUND_SECONDS
    for side, seconds in zip(sides, before):
        side.rounds[-1][CPU] = 100 * (side.cpu_seconds() - seconds) / (time.monotonic() - start)


def report(kubernetes: Side, shoal: Side) -> bool:
    """Returns whether all targets are met."""
    is_met = True
    print(f"{'':22}{'Kubernetes':>11}{'Shoal':>9}{'Ratio':>7}")
    for name in (CPU, RESIDENT, ANONYMOUS):
        theirs, ours = ([figures[name] for figures in side.rounds] for side in (kubernetes, shoal))
        ratios = [one / other for one, other in zip(theirs, ours)]
        ratio = statistics.median(ratios)
        is_met &= ratio >= MIN_RATIO
        verdict = f"({min(ratios):.1f} to {max(ratios):.1f})  target {MIN_RATIO}: {'met' if ratio >= MIN_RATIO else 'MISSED'}"
        print(f"{name:22}{statistics.median(theirs):11.1f}{statistics.median(ours):9.1f}{ratio:7.1f}  {verdict}", flush=True)
    return is_met


def compare(sides: list[Side], settle_seconds: int, rounds: int) -> bool:
    def containers() -> list[set[str]]:
        return [running_containers(side.client) for side in sides]

    eventually("the add-ons", containers, 15)
    print(f"The add-ons are ready; measuring in {settle_seconds} s", flush=True)
    time.sleep(settle_seconds)
    before = eventually("the add-ons", containers, 15)
    for _ in range(rounds):
        measure_round(sides)
    is_met = report(*sides)
    if containers() != before:
        sys.exit("the figures are invalid: a container started or stopped during the measurement")
    return is_met


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--settle", type=int, default=120, metavar="SECONDS", help="before the first round (default: 120)")
    parser.add_argument("--rounds", type=int, default=2, help=f"of {ROUND_SECONDS} s (default: 2)")
    options = parser.parse_args()
    if not options.binary.is_file() or options.rounds < 1 or options.settle < 0:
        parser.error("name a binary, at least one round, and no negative time")
    add_ons = os.environ.get("ADD_ONS", "").split() or ADD_ONS
    if missing := [name for name in add_ons if not manifest(name).exists() or not images(name)]:
        parser.error(f"{', '.join(missing)}: not built; run `scripts/bench add-ons`")
    if not sandbox.is_inside():
        commands.install()
        sandbox.enter()
    print(f"{describe_machine()}; {peer.Kubernetes(commands.KUBERNETES).version()}; {', '.join(add_ons)}", flush=True)
    archives = [archive for name in add_ons for archive in images(name)]
    with (
        sandbox.prepared(),
        running_source(commands.CACHE / "bench/add-ons", has_reflinks=False) as source,
        new_target(source, str(options.binary.resolve())) as target,
    ):
        enable_aggregation(source)
        source.create(*(item for item in distribution.coredns(source.address) if item["kind"] != "Addon"))
        for archive in archives:
            source.load_image(archive)
        target.start(*archives)
        for client in (source, target):
            install(client, add_ons)
        pids = {name: server.pid for name, server in source.processes.servers.items()}
        sides = [Side(source, [pids["kube-apiserver"], pids["etcd"]]), Side(target, [pids[target.name]])]
        is_met = compare(sides, options.settle, options.rounds)
    sys.exit(0 if is_met else 1)


if __name__ == "__main__":
    main()
