#!/usr/bin/env python3
"""Compare the allocation of ResourceClaims with that of kube-scheduler in one run.

    benches/devices.py SHOAL KUBE_APISERVER KUBE_SCHEDULER ETCD [NODES CLAIMS ROUNDS]

Both clusters get the same objects over HTTPS: 500 Node objects without processes, a ResourceSlice
with 8 devices for each, and 1,000 pods with one claim each. The DeviceClass is created last, when
all pods are unschedulable and the servers are idle. The time runs from that request until a watch
has seen every pod bound. The allocations are then verified.

kube-scheduler has its default profile, which samples the nodes. Its client may send 5,000 requests
a second instead of 50, as in Kubernetes' own benchmark. Kubernetes runs no controller manager,
while Shoal runs all its controllers. Ratios are taken within each round; the table shows medians.
The exit code is 1 if Shoal misses its target, ten times the rate of kube-scheduler.
"""

import asyncio
import contextlib
import json
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

from extension import kube_apiserver, show
from request_path import CONNECTIONS, PODS, Connection, Node, compact, running

DRIVER = "gpu.example.com"
DEVICES = 8
NODES = "/api/v1/nodes"
API = "/apis/resource.k8s.io/v1"
CLAIMS = f"{API}/namespaces/default/resourceclaims"
TIMEOUT_SECONDS = 900
TARGET = 10

Object = dict[str, Any]


def node(name: str) -> Object:
    amounts = {"cpu": "32", "memory": "128Gi", "pods": "110"}
    status = {"capacity": amounts, "allocatable": amounts, "conditions": [{"type": "Ready", "status": "True"}]}
    return {"metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}}, "status": status}


def resource_slice(name: str) -> Object:
    """Every other device matches the claims."""
    devices = [
        {"name": f"gpu-{nth}", "capacity": {"memory": {"value": "80Gi" if nth % 2 else "16Gi"}}}
        for nth in range(DEVICES)
    ]
    pool = {"name": name, "generation": 1, "resourceSliceCount": 1}
    return {"metadata": {"name": name}, "spec": {"driver": DRIVER, "nodeName": name, "pool": pool, "devices": devices}}


def claim(name: str) -> Object:
    expression = f'device.capacity["{DRIVER}"].memory.compareTo(quantity("40Gi")) >= 0'
    exactly = {"deviceClassName": "gpu", "selectors": [{"cel": {"expression": expression}}]}
    return {"metadata": {"name": name}, "spec": {"devices": {"requests": [{"name": "gpu", "exactly": exactly}]}}}


def pod(name: str) -> Object:
    resources = {"requests": {"cpu": "100m", "memory": "500Mi"}, "claims": [{"name": "gpu"}]}
    spec = {
        "containers": [{"name": "main", "image": "i", "resources": resources}],
        "resourceClaims": [{"name": "gpu", "resourceClaimName": name}],
        # Admission taints a new Node as not ready, and no controller removes that taint in Kubernetes.
        "tolerations": [{"operator": "Exists"}],
    }
    return {"metadata": {"name": name}, "spec": spec}


@contextlib.asynccontextmanager
async def kube_scheduler(binary: str, server: Node) -> AsyncIterator[Node]:
    """The process, with the address of its API server."""
    with tempfile.TemporaryDirectory() as directory:
        kubeconfig, configuration = Path(directory) / "kubeconfig", Path(directory) / "configuration"
        ca, leaf, key = map(str, server.credentials)
        cluster = {"server": f"https://127.0.0.1:{server.port}", "certificate-authority": ca}
        access = {
            "clusters": [{"name": "bench", "cluster": cluster}],
            "users": [{"name": "bench", "user": {"client-certificate": leaf, "client-key": key}}],
            "contexts": [{"name": "bench", "context": {"cluster": "bench", "user": "bench"}}],
            "current-context": "bench",
        }
        kubeconfig.write_text(compact(access))
        settings = {
            "apiVersion": "kubescheduler.config.k8s.io/v1",
            "kind": "KubeSchedulerConfiguration",
            "clientConnection": {"kubeconfig": str(kubeconfig), "qps": 5000, "burst": 5000},
            "leaderElection": {"leaderElect": False},
        }
        configuration.write_text(compact(settings))
        flags = ["--config", str(configuration), "--secure-port", "0"]
        quiet = subprocess.DEVNULL
        process = await asyncio.create_subprocess_exec(binary, *flags, stdout=quiet, stderr=quiet)
        try:
            yield Node(process.pid, server.port, server.tls)
        finally:
            process.kill()
            await process.wait()


async def create_over(connections: list[Connection], path: str, bodies: list[Object]) -> None:
    async def create(connection: Connection, part: list[Object]) -> None:
        for body in part:
            await connection.expect(201, "POST", path, compact(body))

    await asyncio.gather(*(create(one, bodies[first :: len(connections)]) for first, one in enumerate(connections)))


async def create_all(server: Node, path: str, bodies: list[Object]) -> None:
    connections = [await server.connect() for _ in range(CONNECTIONS)]
    await create_over(connections, path, bodies)
    for connection in connections:
        connection.writer.close()


async def watch_pods(server: Node, selector: str) -> Connection:
    watch = await server.connect()
    query = f"watch=1&resourceVersion=0&fieldSelector={selector}"
    watch.writer.write(f"GET {PODS}?{query} HTTP/1.1\r\nhost: shoal\r\n\r\n".encode())
    head = await watch.reader.readuntil(b"\r\n\r\n")
    if not head.startswith(b"HTTP/1.1 200"):
        raise RuntimeError(f"the watch failed: {head!r}")
    return watch


async def until_added(watch: Connection, count: int) -> None:
    rest = b""
    events: list[bytes] = []
    while count > 0:
        size = int(await watch.reader.readline(), 16)
        if size == 0:
            raise RuntimeError(f"the watch ended with {count} pods missing, after {events[-1:]}")
        *events, rest = (rest + (await watch.reader.readexactly(size + 2))[:-2]).split(b"\n")
        count -= sum(b'"type":"ADDED"' in event for event in events)


async def verify(connection: Connection, count: int) -> None:
    """Each claim has its own matching device on the node of its pod, and is reserved for that pod."""
    pods, claims = [json.loads(await connection.expect(200, "GET", path))["items"] for path in (PODS, CLAIMS)]
    nodes = {one["metadata"]["uid"]: one["spec"]["nodeName"] for one in pods}
    devices = set()
    for one in claims:
        [result], [consumer] = one["status"]["allocation"]["devices"]["results"], one["status"]["reservedFor"]
        if nodes[consumer["uid"]] == result["pool"] and int(result["device"].removeprefix("gpu-")) % 2:
            devices.add((result["pool"], result["device"]))
    if len(devices) != count:
        raise RuntimeError(f"{count} claims have {len(devices)} distinct valid devices")


async def claims_per_second(server: Node, scheduler: Node, nodes: int, claims: int) -> float:
    async with asyncio.timeout(TIMEOUT_SECONDS):
        for path, body, count in [
            (NODES, node, nodes),
            (f"{API}/resourceslices", resource_slice, nodes),
            (CLAIMS, claim, claims),
            (PODS, pod, claims),
        ]:
            await create_all(server, path, [body(f"bench-{nth}") for nth in range(count)])
        connection = await server.connect()
        while (await connection.expect(200, "GET", PODS)).count(b'"reason":"Unschedulable"') < claims:
            await asyncio.sleep(1)
        # kube-scheduler backs off for up to 10 s after a failed attempt.
        await asyncio.sleep(10)
        await scheduler.settled_cpu()
        watch = await watch_pods(server, "spec.nodeName!=")
        connection = await server.connect()
        spec = {"selectors": [{"cel": {"expression": f'device.driver == "{DRIVER}"'}}]}
        start = time.monotonic()
        await connection.expect(201, "POST", f"{API}/deviceclasses", compact({"metadata": {"name": "gpu"}, "spec": spec}))
        await until_added(watch, claims)
        rate = claims / (time.monotonic() - start)
        await verify(connection, claims)
        return rate


async def compare(binaries: list[str], nodes: int = 500, claims: int = 1000, rounds: int = 5) -> bool:
    shoal, apiserver, scheduler, etcd = binaries
    pairs = []
    for _ in range(rounds):
        async with kube_apiserver(apiserver, etcd) as server, kube_scheduler(scheduler, server) as process:
            theirs = await claims_per_second(server, process, nodes, claims)
        async with running(shoal) as server:
            pairs.append((theirs, await claims_per_second(server, server, nodes, claims)))
    print(f"{'Claims allocated and bound per second':<44} {'peer':>10} {'Shoal':>10} {'ratio':>8}  range")
    return show(f"{claims} claims, {nodes} nodes", pairs) >= TARGET


if __name__ == "__main__":
    if len(sys.argv) not in (5, 8):
        sys.exit(__doc__)
    subprocess.run([sys.argv[3], "--version"], check=True)
    sys.exit(not asyncio.run(compare(sys.argv[1:5], *map(int, sys.argv[5:]))))
