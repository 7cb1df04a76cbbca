#!/usr/bin/env python3
"""Measure what sampling the usage of real pods costs a node.

    sudo benches/sampling.py BINARY

Runs one node with idle containers in a network namespace of its own. A node samples on demand, so the baseline is a node
without a history that nobody queries. The same process is then measured while a client reads its usage report every
second, and with an autoscaler of all pods. A second process records the history. CPU time and anonymous memory are those
of the node process. BENCH_PODS (250) and BENCH_SECONDS (60 for each measurement) change the size.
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
from collections.abc import AsyncIterator, Iterator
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
async def running(binary: str, data: Path, has_history: bool) -> AsyncIterator[tuple[Node, Connection]]:
    """A node process. Its containers outlive it."""
    flags = ["--runtime", "embedded", "--name", "bench", "--data", str(data), "--listen", "0.0.0.0:6443"]
    settings = os.environ | {"SHOAL_AGENT_MAX_PODS": str(PODS)} | ({} if has_history else {"SHOAL_HISTORY_MAX_BYTES": "0"})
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


async def autoscale(api: Connection) -> None:
    target = {"type": "Utilization", "averageUtilization": 80}
    spec = {
        "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "idle"},
        "minReplicas": PODS,
        "maxReplicas": PODS,
        "metrics": [{"type": "Resource", "resource": {"name": "cpu", "target": target}}],
    }
    await api.expect(201, "POST", AUTOSCALERS, compact({"metadata": {"name": "idle"}, "spec": spec}))
    await api.wait_for(f"{AUTOSCALERS}/idle", b"ValidMetricFound")
    sampled = json.loads(await api.expect(200, "GET", REPORT))["pods"]
    if len(sampled) != PODS:
        raise RuntimeError(f"the report has {len(sampled)} of {PODS} pods")
    await asyncio.sleep(3)


async def compare(binary: str, data: Path) -> None:
    async with running(binary, data, has_history=False) as (_, api):
        await deploy(api)
    async with running(binary, data, has_history=True) as (node, _):
        await asyncio.sleep(WARM_UP)
        history = await measure(node)
    async with running(binary, data, has_history=False) as (node, _):
        await asyncio.sleep(WARM_UP)
        baseline = await measure(node)
        costs = {"no sampling": baseline, "history": history}
        costs["report read every second"] = await measure(node, await node.connect())
        await autoscale(await node.connect())
        costs["autoscaler of all pods"] = await measure(node)
    print(f"{f'{PODS} pods, {SECONDS} s':<26} {'CPU, % of a core':>17} {'memory, MB':>17} {'Raft log':>17}")
    print(f"{'':<26}" + f" {'total':>8} {'added':>8}" * 2 + f" {'entries':>8} {'bytes':>8}")
    for name, cost in costs.items():
        pairs = [(baseline.cpu_percent, cost.cpu_percent), (baseline.memory_mb, cost.memory_mb)]
        cells = "".join(f" {now:>8.2f} {now - before:>8.2f}" for before, now in pairs)
        print(f"{name:<26}{cells} {cost.log_entries:>8} {cost.log_bytes:>8}")


def isolate_network() -> None:
    """Moves this process into a network namespace with one address and no route out."""
    if ctypes.CDLL(None).unshare(CLONE_NEWNET):
        sys.exit("this benchmark needs root")
    links = "link set lo up\nlink add lan up type bridge\naddress add 192.0.2.1/24 dev lan\nroute add default via 192.0.2.254\n"
    subprocess.run(["ip", "-batch", "-"], input=links, text=True, check=True)


@contextlib.contextmanager
def data_directory(binary: str) -> Iterator[Path]:
    """A temporary data directory. Its containers are removed with it."""
    with tempfile.TemporaryDirectory() as directory:
        data = Path(directory) / "data"
        try:
            yield data
        finally:
            subprocess.run([binary, "down", "--data", str(data)], stdout=subprocess.DEVNULL, check=True, timeout=300)


def main(binary: str) -> None:
    isolate_network()
    with data_directory(binary) as data:
        asyncio.run(compare(binary, data))


if __name__ == "__main__":
    match sys.argv[1:]:
        case [path]:
            main(path)
        case _:
            sys.exit(__doc__)
