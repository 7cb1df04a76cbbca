#!/usr/bin/env python3
"""Run the workload from which scripts/optimize takes its profile: benches/training.py BINARY

One voter and then three serve namespaces that are filled and deleted, and pods that are written and read in each common way.
A path that is missing here is compiled for size.
"""

import asyncio
import contextlib
import json
import os
import sys

from churn import PROTOBUF, cluster, connected, cycle
from request_path import PODS, Connection, Node, compact

CLIENTS = 16
PODS_PER_CLIENT = 100
GETS_PER_POD = 8
NAMESPACES = 6
MEDIA_TYPES = ("application/json", PROTOBUF, "application/json;as=Table;v=v1;g=meta.k8s.io")


def pod(name: str, number: int) -> dict[str, object]:
    container = {
        "name": "main",
        "image": f"example.com/app:{number % 3}",
        "ports": [{"name": "http", "containerPort": 80}],
        "env": [{"name": f"VARIABLE_{index}", "value": f"value {index}"} for index in range(number % 4 * 10)],
        "resources": {"requests": {"cpu": "10m", "memory": "16Mi"}, "limits": {"memory": "1Gi"}},
    }
    if number % 2:
        container["readinessProbe"] = {"httpGet": {"path": "/ready", "port": "http"}}
    metadata = {"name": name, "labels": {"app": f"app-{number % 5}"}}
    spec = {"schedulerName": "training", "containers": [container]}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}


async def change(connection: Connection, name: str, number: int) -> None:
    """Writes a pod in each way once."""
    path = f"{PODS}/{name}"
    patches = [
        (path, "merge-patch+json", {"metadata": {"labels": {"changed": "true"}}}),
        (f"{path}/status", "strategic-merge-patch+json", {"status": {"conditions": [{"type": "A", "status": "True"}]}}),
        (f"{path}?fieldManager=applier&force=true", "apply-patch+yaml", pod(name, number)),
    ]
    for target, media_type, body in patches:
        code, response = await connection.send("PATCH", target, compact(body), media_type)
        if code != 200:
            raise RuntimeError(f"PATCH {target} returned {code}: {response[:300]!r}")
    current = json.loads(await connection.expect(200, "GET", path))
    current["metadata"]["labels"]["changed"] = "twice"
    await connection.expect(200, "PUT", path, compact(current))
    await connection.expect(200, "DELETE", path)


async def use_pods(node: Node, client: int) -> None:
    async with connected(node) as connection:
        for number in range(PODS_PER_CLIENT):
            name = f"pod-{client}-{number}"
            await connection.expect(201, "POST", PODS, compact(pod(name, number)))
            for earlier in range(max(0, number - GETS_PER_POD), number):
                await connection.send("GET", f"{PODS}/pod-{client}-{earlier}")
            if number % 7 == 0:
                await change(connection, name, number)


async def stream(node: Node, path: str, media_type: str) -> None:
    """Reads a response to its end."""
    async with connected(node) as connection:
        connection.writer.write(f"GET {path} HTTP/1.1\r\nhost: shoal\r\nconnection: close\r\naccept: {media_type}\r\n\r\n".encode())
        status = await connection.reader.readline()
        if b" 200 " not in status:
            raise RuntimeError(f"GET {path} as {media_type} returned {status!r}")
        with contextlib.suppress(OSError):
            while await connection.reader.read(1 << 20):
                pass


async def train(binary: str, count: int) -> None:
    async with cluster(binary, count, {}) as voters, asyncio.timeout(900):
        nodes = [voter.node for voter in voters]
        async with asyncio.TaskGroup() as tasks:
            for media_type in MEDIA_TYPES[:2]:
                tasks.create_task(stream(nodes[-1], f"{PODS}?watch=true&timeoutSeconds=5", media_type))
            for client in range(CLIENTS):
                tasks.create_task(use_pods(nodes[client % count], client))
        for query in ("", "?resourceVersion=0", "?limit=500", "?labelSelector=app%3Dapp-1"):
            for media_type in (*MEDIA_TYPES, *MEDIA_TYPES[:1] * 4):
                await stream(nodes[0], PODS + query, media_type)
        await asyncio.gather(*(cycle(nodes[nth % count], f"training-{nth}", nth == 0) for nth in range(NAMESPACES)))


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    # Settings of the build host, such as a cluster to join, must not reach these nodes.
    for variable in [name for name in os.environ if name.startswith("SHOAL_")]:
        del os.environ[variable]
    for voters in (1, 3):
        asyncio.run(train(sys.argv[1], voters))
