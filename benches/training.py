#!/usr/bin/env python3
"""Run the workload from which scripts/optimize takes its profile: benches/training.py BINARY

One voter and then three serve namespaces that are filled and deleted, and pods that are written and read in each common way.
Python sends HTTP/1.1 as an administrator. client-go sends HTTP/2 with JSON and protobuf, as a user whom RBAC authorizes.
A path that is missing here is compiled for size.
"""

import asyncio
import contextlib
import json
import os
import subprocess
import sys
from pathlib import Path

from churn import PROTOBUF, Voter, cluster, connected, cycle
from kubernetes_bench import access, go
from kubernetes_bench import client as client_go
from kubernetes_bench.client import NUMBER, Load
from kubernetes_bench.shoal import HOLLOW_SETTINGS
from kubernetes_bench.workloads import simulated_node
from request_path import PODS, Connection, Node, compact

CLIENTS = 16
PODS_PER_CLIENT = 50
GETS_PER_POD = 8
NAMESPACES = 6
PODS_PER_LOAD = 400
WATCHES = 50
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


def issue_user(binary: str, data: Path) -> Path:
    kubeconfig = data.with_name("user.kubeconfig")
    subprocess.run([binary, "user", "create", access.USER, "--data", data, "--output", kubeconfig], check=True)
    return kubeconfig


async def use_client_go(binary: str, voters: list[Voter]) -> None:
    """Must run first, because the client verifies that it sees no other pods."""

    async def run(voter: Voter, name: str, body: object = None, **flags: object) -> None:
        load = Load(name, body, server=f"https://127.0.0.1:{voter.node.port}", **flags)
        async with client_go.started(kubeconfig, load) as started:
            await started.run()

    async with connected(voters[0].node) as connection:
        await connection.wait_for("/api/v1/namespaces/default/serviceaccounts/default", b"")
        for path, body in access.grants():
            await connection.expect(201, "POST", path, compact(body))
    kubeconfig = issue_user(binary, voters[0].data)
    await run(voters[0], "create", simulated_node(), count=WATCHES, kubeconfig=voters[0].data / "admin.kubeconfig")
    for nth, protobuf in enumerate((False, True)):
        body = pod(f"mixed-{nth}-{NUMBER}", nth + 1)
        await run(voters[-1], "mixed", body, count=PODS_PER_LOAD, watches=WATCHES, protobuf=protobuf)
    for nth, protobuf in enumerate((False, True, True, False)):
        voter = voters[nth % len(voters)]
        body = pod(f"typed-{nth}-{NUMBER}", nth)
        await run(voter, "create", body, count=PODS_PER_LOAD, protobuf=protobuf)
        await run(voter, "get", body, count=PODS_PER_LOAD, seconds=1, protobuf=protobuf)
        for compress in (False, False, True):
            await run(voter, "list", count=PODS_PER_LOAD * (nth + 1), protobuf=protobuf, compress=compress)
    # The Deployments that follow need Nodes that run their pods.
    async with connected(voters[0].node) as connection:
        for number in range(WATCHES):
            await connection.expect(200, "DELETE", f"/api/v1/nodes/node-{number:08}")


def build_client_go() -> bool:
    try:
        client_go.build()
    except go.BuildError as error:
        print(f"warning: the profile will lack HTTP/2, RBAC and protobuf writes: {error}", file=sys.stderr)
        return False
    return True


async def train(binary: str, count: int, has_client_go: bool) -> None:
    async with cluster(binary, count, HOLLOW_SETTINGS) as voters, asyncio.timeout(900):
        if has_client_go:
            await use_client_go(binary, voters)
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
    is_built = build_client_go()
    for voters in (1, 3):
        asyncio.run(train(sys.argv[1], voters, is_built))
