#!/usr/bin/env python3
"""Measure what sampling the usage of real pods costs a node.

    sudo benches/sampling.py BASELINE_BINARY NEW_BINARY

Runs one node with idle containers in a network namespace of its own. The baseline is a binary without the sampler. Each
binary in turn adopts the same running pods, and is measured while idle, while a client reads the node's usage report every
second, and with an autoscaler of all pods. CPU time and anonymous memory are those of the node process. BENCH_PODS (250)
and BENCH_SECONDS (60 for each measurement) change the size.
"""

import asyncio
import contextlib
import ctypes
import json
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path

from request_path import Connection, Node, client_tls, compact

PODS = int(os.environ.get("BENCH_PODS", "250"))
SECONDS = int(os.environ.get("BENCH_SECONDS", "60"))
CLONE_NEWNET = 0x40000000
# The autoscaler ignores the CPU usage of a pod that has been Ready for less than 15 s.
WARM_UP = 20
DEPLOYMENTS = "/apis/apps/v1/namespaces/default/deployments"
AUTOSCALERS = "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers"
REPORT = "/api/v1/nodes/bench/proxy/shoal/usage"


@dataclass
class Cost:
    """One measurement. The memory is that at its end."""

    cpu_percent: float
    memory_mb: float
    log_entries: int
    log_bytes: int


@contextlib.asynccontextmanager
async def running(binary: str, data: Path) -> AsyncIterator[tuple[Node, Connection]]:
    """A node process. Its containers outlive it."""
    flags = ["--runtime", "embedded", "--name", "bench", "--data", str(data), "--listen", "0.0.0.0:6443"]
    settings = os.environ | {"SHOAL_AGENT_MAX_PODS": str(PODS)}
    quiet = subprocess.DEVNULL
    process = await asyncio.create_subprocess_exec(binary, "up", *flags, env=settings, stdout=quiet, stderr=quiet)
    try:
        async with asyncio.timeout(60):
            while True:
                await asyncio.sleep(0.2)
                with contextlib.suppress(OSError, KeyError):
                    node = Node(process.pid, 6443, client_tls(data / "admin.kubeconfig"))
                    api = await node.connect()
                    break
        await api.wait_for("/api/v1/namespaces/default/serviceaccounts/default", b"")
        yield node, api
    finally:
        with contextlib.suppress(ProcessLookupError):
            process.terminate()
        await process.wait()


async def deploy(api: Connection) -> None:
    labels = {"app": "idle"}
    resources = {"requests": {"cpu": "1m"}}
    container = {"name": "idle", "image": "shoal.local/toolbox", "command": ["sleep", "86400"], "resources": resources}
    template = {"metadata": {"labels": labels}, "spec": {"containers": [container]}}
    spec = {"replicas": PODS, "selector": {"matchLabels": labels}, "template": template}
    await api.expect(201, "POST", DEPLOYMENTS, compact({"metadata": {"name": "idle"}, "spec": spec}))
    await api.wait_for(f"{DEPLOYMENTS}/idle", f'"readyReplicas":{PODS}'.encode())


async def raft_log(node: Node) -> tuple[int, int]:
    """The last index and the size in bytes."""
    api = await node.connect()
    page = (await api.expect(200, "GET", "/metrics")).decode()
    api.writer.close()
    values = dict(re.findall(r"^shoal_store_(revision|log_bytes) (\S+)$", page, re.MULTILINE))
    return int(float(values["revision"])), int(float(values["log_bytes"]))


async def measure(node: Node, polled: Connection | None = None) -> Cost:
    entries, size = await raft_log(node)
    cpu, start = node.cpu(), time.monotonic()
    for second in range(1, SECONDS + 1):
        if polled:
            await polled.send("GET", REPORT)
        await asyncio.sleep(start + second - time.monotonic())
    percent = (node.cpu() - cpu) * 100 / (time.monotonic() - start)
    kilobytes = re.findall(r"RssAnon:\s+(\d+)", Path(f"/proc/{node.pid}/status").read_text())[0]
    entries_after, size_after = await raft_log(node)
    return Cost(percent, int(kilobytes) * 1024 / 1e6, entries_after - entries, size_after - size)


async def measure_all(binary: str, data: Path, has_sampler: bool) -> dict[str, Cost]:
    async with running(binary, data) as (node, _):
        await asyncio.sleep(WARM_UP)
        costs = {"idle": await measure(node)}
        api = await node.connect()
        costs["report read every second"] = await measure(node, api)
        target = {"type": "Utilization", "averageUtilization": 80}
        spec = {
            "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "idle"},
            "minReplicas": PODS,
            "maxReplicas": PODS,
            "metrics": [{"type": "Resource", "resource": {"name": "cpu", "target": target}}],
        }
        await api.expect(201, "POST", AUTOSCALERS, compact({"metadata": {"name": "idle"}, "spec": spec}))
        if has_sampler:
            await api.wait_for(f"{AUTOSCALERS}/idle", b"ValidMetricFound")
            sampled = json.loads(await api.expect(200, "GET", REPORT))["pods"]
            if len(sampled) != PODS:
                raise RuntimeError(f"the report has {len(sampled)} of {PODS} pods")
        await asyncio.sleep(3)
        costs["autoscaler of all pods"] = await measure(node)
        await (await node.connect()).expect(200, "DELETE", f"{AUTOSCALERS}/idle")
    return costs


async def compare(baseline: str, new: str, data: Path) -> None:
    async with running(baseline, data) as (_, api):
        await deploy(api)
    before = await measure_all(baseline, data, has_sampler=False)
    after = await measure_all(new, data, has_sampler=True)
    print(f"{f'{PODS} pods, {SECONDS} s':<26} {'CPU, % of a core':>24} {'anonymous memory, MB':>24} {'Raft log entries':>16}")
    print(f"{'':<26}" + f" {'baseline':>8} {'new':>7} {'added':>7}" * 2 + f" {'baseline':>8} {'new':>7} {'bytes':>7}")
    for name, cost in after.items():
        pairs = [(before[name].cpu_percent, cost.cpu_percent), (before[name].memory_mb, cost.memory_mb)]
        cells = "".join(f" {old:>8.2f} {now:>7.2f} {now - old:>7.2f}" for old, now in pairs)
        print(f"{name:<26}{cells} {before[name].log_entries:>8} {cost.log_entries:>7} {cost.log_bytes:>7}")


def main(baseline: str, new: str) -> None:
    if ctypes.CDLL(None).unshare(CLONE_NEWNET):
        sys.exit("this benchmark needs root")
    links = "link set lo up\nlink add lan up type bridge\naddress add 192.0.2.1/24 dev lan\nroute add default via 192.0.2.254\n"
    subprocess.run(["ip", "-batch", "-"], input=links, text=True, check=True)
    with tempfile.TemporaryDirectory() as directory:
        data = Path(directory) / "data"
        try:
            asyncio.run(compare(baseline, new, data))
        finally:
            subprocess.run([new, "down", "--data", str(data)], stdout=subprocess.DEVNULL, check=True, timeout=300)


if __name__ == "__main__":
    match sys.argv[1:]:
        case [baseline_binary, new_binary]:
            main(baseline_binary, new_binary)
        case _:
            sys.exit(__doc__)
