#!/usr/bin/env python3
"""Measure one control plane that holds many Nodes and pods, against Kubernetes' API latency objectives.

One node with the hollow runtime runs the API server, the store, the scheduler and the controllers. The Nodes are objects
without agents. The benchmark fills the cluster, and then sends a mix of requests at fixed rates. A request's latency
counts from the time at which it was due. The exit code is 1 if a target is missed.
"""

import argparse
import asyncio
import hashlib
import http.client
import itertools
import multiprocessing
import random
import re
import shutil
import sys
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path

from request_path import CONNECTIONS, Connection, Node, compact, running

# The shape of Kubernetes' load test.
REPLICAS = 30
PODS_PER_NAMESPACE = 3000
MAX_MEMORY_MB = 3000
MERGE = "merge-patch+json"
NOW = "2026-01-01T00:00:00Z"


@dataclass
class Call:
    """One kind of request, with its rate per second and the objective for its 99th percentile in seconds."""

    name: str
    rate: float
    objective: float
    send: Callable[[Connection, int], Awaitable[object]]


def digest(*parts: object) -> str:
    return hashlib.sha256(repr(parts).encode()).hexdigest()


def namespace_of(pod: int) -> str:
    return f"team-{pod // PODS_PER_NAMESPACE}"


def pods_path(pod: int) -> str:
    return f"/api/v1/namespaces/{namespace_of(pod)}/pods"


def pod_name(pod: int) -> str:
    return f"app-{pod // REPLICAS}-{digest(pod)[:8]}"


def node_object(index: int) -> str:
    name = f"node-{index}"
    labels = {"kubernetes.io/hostname": name, "kubernetes.io/os": "linux", "topology.kubernetes.io/zone": f"zone-{index % 3}"}
    resources = {"cpu": "32", "memory": "128Gi", "pods": "110"}
    status = {
        "capacity": resources,
        "allocatable": resources,
        "conditions": [{"type": "Ready", "status": "True", "reason": "KubeletReady", "lastTransitionTime": NOW}],
        "images": [{"names": [f"registry.example/base@sha256:{digest(index, i)}"], "sizeBytes": 10**8} for i in range(10)],
    }
    return compact({"metadata": {"name": name, "labels": labels}, "status": status})


def pod_spec(app: int) -> dict[str, object]:
    """Each application has its own image and environment."""
    container = {
        "name": "main",
        "image": f"registry.example/app-{app}@sha256:{digest(app)}",
        "env": [{"name": f"SETTING_{digest(app, i)[:8].upper()}", "value": digest(i, app)[:32]} for i in range(8)],
        "ports": [{"name": "http", "containerPort": 8080}],
        "resources": {"requests": {"cpu": "100m", "memory": "128Mi"}},
    }
    return {"containers": [container]}


def pod_status(pod: int, restarts: int) -> str:
    kinds = ("PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady", "PodScheduled")
    container = {
        "name": "main",
        "image": f"registry.example/app-{pod // REPLICAS}",
        "imageID": f"sha256:{digest(pod // REPLICAS)}",
        "containerID": f"containerd://{digest(pod, restarts)}",
        "ready": True,
        "restartCount": restarts,
        "state": {"running": {"startedAt": NOW}},
    }
    status = {
        "phase": "Running",
        "podIP": f"10.{64 + (pod >> 16)}.{pod >> 8 & 255}.{pod & 255}",
        "startTime": NOW,
        "conditions": [{"type": kind, "status": "True", "lastTransitionTime": NOW} for kind in kinds],
        "containerStatuses": [container],
    }
    return compact({"status": status})


async def patch(connection: Connection, path: str, body: str) -> None:
    code, answer = await connection.send("PATCH", path, body, MERGE)
    if code != 200:
        raise RuntimeError(f"PATCH {path} answered {code}: {answer[:300]!r}")


async def read_stream(connection: Connection, path: str) -> int:
    """Reads a response of any size without keeping it, and returns the size."""
    connection.writer.write(f"GET {path} HTTP/1.1\r\nhost: shoal\r\n\r\n".encode())
    head = await connection.reader.readuntil(b"\r\n\r\n")
    if not head.startswith(b"HTTP/1.1 200"):
        raise RuntimeError(f"GET {path} answered {head[:40]!r}")

    async def skip(count: int) -> None:
        for start in range(0, count, 1 << 20):
            await connection.reader.readexactly(min(1 << 20, count - start))

    if length := re.search(rb"content-length: (\d+)", head, re.IGNORECASE):
        await skip(int(length[1]))
        return int(length[1])
    total = 0
    while size := int(await connection.reader.readline(), 16):
        await skip(size + 2)
        total += size
    await connection.reader.readline()
    return total


def download(node: Node, path: str) -> None:
    connection = http.client.HTTPSConnection("127.0.0.1", node.port, context=node.tls, timeout=120)
    connection.request("GET", path)
    response = connection.getresponse()
    if response.status != 200:
        raise RuntimeError(f"GET {path} answered {response.status}")
    while response.read(1 << 20):
        pass


async def read_in_process(node: Node, path: str) -> None:
    """Reads a large response in a process of its own. In this one it would delay all other requests."""
    process = multiprocessing.get_context("fork").Process(target=download, args=(node, path))
    process.start()
    await asyncio.to_thread(process.join)
    if process.exitcode:
        raise RuntimeError(f"GET {path} failed")


def memory_mb(node: Node, field: str) -> float:
    found = re.search(rf"{field}:\s+(\d+)", Path(f"/proc/{node.pid}/status").read_text())
    return int(found[1]) * 1024 / 1e6 if found else 0


async def fill(node: Node, what: str, count: int, create: Callable[[Connection, int], Awaitable[object]]) -> None:
    indexes = iter(range(count))

    async def work() -> None:
        connection = await node.connect()
        for index in indexes:
            await create(connection, index)
        connection.writer.close()

    start, cpu = time.monotonic(), node.cpu()
    await asyncio.gather(*(work() for _ in range(CONNECTIONS)))
    seconds, each = time.monotonic() - start, (node.cpu() - cpu) * 1e6 / count
    print(f"{count} {what}: {seconds:.1f} s, {each:.0f} us of CPU each, {memory_mb(node, 'VmRSS'):.0f} MB", flush=True)


async def fill_cluster(node: Node, nodes: int, pods: int) -> None:
    async def namespace(connection: Connection, index: int) -> None:
        name = namespace_of(index * PODS_PER_NAMESPACE)
        await connection.expect(201, "POST", "/api/v1/namespaces", compact({"metadata": {"name": name}}))
        await connection.wait_for(f"/api/v1/namespaces/{name}/serviceaccounts/default", b"")

    async def pod(connection: Connection, index: int) -> None:
        app = index // REPLICAS
        metadata = {"name": pod_name(index), "labels": {"app": f"app-{app}"}}
        spec = pod_spec(app) | {"nodeName": f"node-{index % nodes}"}
        await connection.expect(201, "POST", pods_path(index), compact({"metadata": metadata, "spec": spec}))
        await patch(connection, f"{pods_path(index)}/{pod_name(index)}/status", pod_status(index, 0))

    async def service(connection: Connection, index: int) -> None:
        app = 2 * index
        spec = {"clusterIP": "None", "selector": {"app": f"app-{app}"}, "ports": [{"port": 80, "targetPort": "http"}]}
        path = f"/api/v1/namespaces/{namespace_of(app * REPLICAS)}/services"
        await connection.expect(201, "POST", path, compact({"metadata": {"name": f"app-{app}"}, "spec": spec}))

    await fill(node, "namespaces", -(-pods // PODS_PER_NAMESPACE), namespace)
    await fill(node, "Nodes", nodes, lambda connection, index: connection.expect(201, "POST", "/api/v1/nodes", node_object(index)))
    await fill(node, "pods, created and running", pods, pod)
    await fill(node, "Services", max(1, pods // REPLICAS // 2), service)


def calls(node: Node, nodes: int, pods: int) -> list[Call]:
    """The objectives are those of kubernetes/community, sig-scalability/slos/api_call_latency.md."""
    fresh = "/api/v1/namespaces/default/pods"
    created: asyncio.Queue[int] = asyncio.Queue()

    async def create(connection: Connection, index: int) -> None:
        await connection.expect(201, "POST", fresh, compact({"metadata": {"name": f"new-{index}"}, "spec": pod_spec(0)}))
        created.put_nowait(index)

    async def delete(connection: Connection, _: int) -> None:
        await connection.expect(200, "DELETE", f"{fresh}/new-{await created.get()}?gracePeriodSeconds=0")

    async def get(connection: Connection, _: int) -> None:
        pod = random.randrange(pods)
        await connection.expect(200, "GET", f"{pods_path(pod)}/{pod_name(pod)}")

    async def restart(connection: Connection, index: int) -> None:
        pod = random.randrange(pods)
        await patch(connection, f"{pods_path(pod)}/{pod_name(pod)}/status", pod_status(pod, index + 1))

    async def report(connection: Connection, index: int) -> None:
        status = compact({"status": {"nodeInfo": {"kernelVersion": str(index)}}})
        await patch(connection, f"/api/v1/nodes/node-{random.randrange(nodes)}/status", status)

    def listing(path: Callable[[], str]) -> Callable[[Connection, int], Awaitable[None]]:
        return lambda _connection, _index: read_in_process(node, path())

    return [
        Call("create a pod", 100, 1, create),
        Call("delete a pod", 50, 1, delete),
        Call("patch a pod's status", 100, 1, restart),
        Call("patch a Node's status", 20, 1, report),
        Call("get a pod", 200, 1, get),
        Call("list the pods of a namespace", 1, 5, listing(lambda: pods_path(random.randrange(pods)))),
        Call("list the pods of a Node", 5, 30, lambda connection, _: read_stream(connection, node_pods(random.randrange(nodes)))),
        Call("list all Nodes", 0.2, 30, listing(lambda: "/api/v1/nodes")),
        Call("list all pods", 0.1, 30, listing(lambda: "/api/v1/pods")),
    ]


def node_pods(index: int) -> str:
    return f"/api/v1/pods?fieldSelector=spec.nodeName%3Dnode-{index}"


async def latencies(node: Node, call: Call, seconds: float) -> list[float]:
    """Sends the requests of one kind over enough connections that each has a second for a request."""
    count = max(1, round(call.rate * seconds))
    connections = [await node.connect() for _ in range(min(CONNECTIONS, max(1, round(call.rate))))]
    indexes, start, results = itertools.count(), time.monotonic(), []

    async def work(connection: Connection) -> None:
        while (index := next(indexes)) < count:
            due = start + index / call.rate
            await asyncio.sleep(due - time.monotonic())
            await call.send(connection, index)
            results.append(time.monotonic() - due)

    await asyncio.gather(*map(work, connections))
    return sorted(results)


async def open_watches(node: Node, nodes: int, count: int) -> list[asyncio.Task[int]]:
    """One watch of all pods from now on, and the watches of `count` kubelets, which begin with their existing pods."""
    paths = ["/api/v1/pods?watch=true&sendInitialEvents=false&resourceVersionMatch=NotOlderThan"]
    paths += [f"{node_pods(index % nodes)}&watch=true" for index in range(count)]
    return [asyncio.create_task(read_stream(await node.connect(), path)) for path in paths]


async def main(options: argparse.Namespace) -> bool:
    # No agent answers for the Nodes, so the leader would declare them dead.
    async with running(options.binary, {"SHOAL_CONTROL_DECLARE_AFTER": "1h"}) as node:
        await fill_cluster(node, options.nodes, options.pods)
        watches = await open_watches(node, options.nodes, options.watches)
        cpu = await node.settled_cpu()
        mix = calls(node, options.nodes, options.pods)
        results = await asyncio.gather(*(latencies(node, call, options.seconds) for call in mix))
        cores = (node.cpu() - cpu) / options.seconds
        ended = sum(watch.done() for watch in watches)
        await node.settled_cpu()
        unbound = await (await node.connect()).expect(200, "GET", "/api/v1/pods?fieldSelector=spec.nodeName%3D")
        peak, resident = memory_mb(node, "VmHWM"), memory_mb(node, "VmRSS")
        for watch in watches:
            watch.cancel()
    print(f"\n{'request':<30} {'count':>6} {'p50, ms':>9} {'p99, ms':>9} {'objective':>10}")
    failures = []
    for call, times in zip(mix, results, strict=True):
        p50, p99 = times[len(times) // 2], times[len(times) * 99 // 100]
        print(f"{call.name:<30} {len(times):>6} {p50 * 1e3:>9.1f} {p99 * 1e3:>9.1f} {call.objective * 1e3:>10.0f}")
        failures += [call.name] if p99 > call.objective else []
    print(f"\nresident memory: {resident:.0f} MB, at most {peak:.0f} MB (target {MAX_MEMORY_MB}); CPU: {cores:.2f} cores")
    failures += ["memory"] if peak > MAX_MEMORY_MB else []
    failures += [f"{ended} watches ended"] if ended else []
    failures += ["pods were not scheduled"] if b'"uid"' in unbound else []
    if failures:
        print("missed:", ", ".join(failures))
    return not failures


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--nodes", type=int, default=5000)
    parser.add_argument("--pods", type=int, default=150_000)
    parser.add_argument("--watches", type=int, default=100, help="watches of one Node's pods")
    parser.add_argument("--seconds", type=float, default=300, help="duration of the mix of requests")
    arguments = parser.parse_args()
    if not shutil.which(arguments.binary):
        parser.error(f"not an executable: {arguments.binary}")
    if min(arguments.nodes, arguments.pods, arguments.seconds) <= 0:
        parser.error("--nodes, --pods and --seconds must be positive")
    sys.exit(not asyncio.run(main(arguments)))
