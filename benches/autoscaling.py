#!/usr/bin/env python3
"""Measure how fast workloads follow their load, with default settings.

    sudo SHOAL=target/release/shoal benches/autoscaling.py [step|wake ...]

Runs one node with real containers in a network namespace of its own. Needs kubectl. `step` measures the time from a step in
CPU usage or request rate to a second Ready pod. `wake` measures the first request to a sleeping workload, beside the time from
an API call that scales the same workload to its first response.
"""

import asyncio
import contextlib
import ctypes
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

from request_path import Connection, Node, client_tls, compact

SHOAL = os.path.abspath(os.environ.get("SHOAL", "target/release/shoal"))
ROUNDS = int(os.environ.get("BENCH_ROUNDS", "7"))
ADDRESS = "192.0.2.1"
CLONE_NEWNET = 0x40000000
# The autoscaler ignores the CPU usage of a pod that has been Ready for less than 15 s.
WARM_UP = 25
NAMESPACE = "namespaces/default"
DEPLOYMENTS = f"/apis/apps/v1/{NAMESPACE}/deployments"

Times = dict[str, list[float]]


async def deploy(api: Connection, name: str, annotations: dict[str, str]) -> str:
    """Creates a web server with a Service, and an Ingress for the host `name`. Returns the Service's address."""
    labels, meta = {"app": name}, {"name": name}
    resources = {"requests": {"cpu": "20m"}}
    container = {"name": "web", "image": "shoal.local/toolbox", "command": ["http-echo"], "resources": resources}
    template = {"metadata": {"labels": labels}, "spec": {"containers": [container]}}
    spec = {"selector": {"matchLabels": labels}, "template": template}
    await api.expect(201, "POST", DEPLOYMENTS, compact({"metadata": meta | {"annotations": annotations}, "spec": spec}))
    service = {"metadata": meta, "spec": {"selector": labels, "ports": [{"port": 80, "targetPort": 8080}]}}
    created = await api.expect(201, "POST", f"/api/v1/{NAMESPACE}/services", compact(service))
    path = {"path": "/", "pathType": "Prefix", "backend": {"service": {"name": name, "port": {"number": 80}}}}
    ingress = {"metadata": meta, "spec": {"rules": [{"host": name, "http": {"paths": [path]}}]}}
    await api.expect(201, "POST", f"/apis/networking.k8s.io/v1/{NAMESPACE}/ingresses", compact(ingress))
    return str(json.loads(created)["spec"]["clusterIP"])


async def get(address: str, host: str) -> None:
    reader, writer = await asyncio.open_connection(address, 80)
    writer.write(f"GET / HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n".encode())
    response = await reader.read()
    writer.close()
    if not response.startswith(b"HTTP/1.1 200"):
        raise ConnectionError(f"{host} at {address} responded with {response[:200]!r}")


async def burn_cpu(name: str) -> None:
    process = await asyncio.create_subprocess_exec("kubectl", "exec", f"deployment/{name}", "--", "cpu", "10", stdout=subprocess.DEVNULL)
    await process.wait()


async def send_requests(name: str) -> None:
    for _ in range(500):
        await asyncio.gather(get(ADDRESS, name), asyncio.sleep(0.02))


async def step(api: Connection) -> Times:
    def cpu(_: str) -> object:
        return {"type": "Resource", "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 80}}}

    def rate(name: str) -> object:
        ingress = {"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "name": name}
        target = {"type": "AverageValue", "averageValue": "20"}
        source = {"describedObject": ingress, "metric": {"name": "shoal-requests-per-second"}, "target": target}
        return {"type": "Object", "object": source}

    kinds = {"cpu": (cpu, burn_cpu), "requests": (rate, send_requests)}
    rounds = [(kind, f"{kind}-{index}") for index in range(ROUNDS) for kind in kinds]
    for kind, name in rounds:
        await deploy(api, name, {})
        reference = {"apiVersion": "apps/v1", "kind": "Deployment", "name": name}
        spec = {"scaleTargetRef": reference, "maxReplicas": 2, "metrics": [kinds[kind][0](name)]}
        autoscaler = compact({"metadata": {"name": name}, "spec": spec})
        await api.expect(201, "POST", f"/apis/autoscaling/v2/{NAMESPACE}/horizontalpodautoscalers", autoscaler)
    await asyncio.sleep(WARM_UP)
    times: Times = {}
    for index, (kind, name) in enumerate(rounds):
        # Each round starts at another phase of the sampling interval.
        await asyncio.sleep(index / len(rounds))
        if json.loads(await api.expect(200, "GET", f"{DEPLOYMENTS}/{name}"))["spec"]["replicas"] != 1:
            raise RuntimeError(f"{name} was scaled without load")
        start = time.monotonic()
        load = asyncio.create_task(kinds[kind][1](name))
        await api.wait_for(f"{DEPLOYMENTS}/{name}", b'"readyReplicas":2')
        times.setdefault(f"step in {kind} to a Ready pod", []).append(time.monotonic() - start)
        await load
    return times


async def wake(api: Connection) -> Times:
    async def scale(replicas: int) -> None:
        await api.send("PATCH", f"{DEPLOYMENTS}/manual/scale", compact({"spec": {"replicas": replicas}}), "merge-patch+json")

    async def scale_and_poll() -> None:
        await scale(1)
        while True:
            with contextlib.suppress(OSError):
                return await get(manual, "manual")
            await asyncio.sleep(0.005)

    sleeper = await deploy(api, "sleeper", {"shoal.dev/sleep-after": "2s"})
    manual = await deploy(api, "manual", {})
    ways: dict[str, Callable[[], Awaitable[None]]] = {
        "first request through Ingress": lambda: get(ADDRESS, "sleeper"),
        "first request to the Service": lambda: get(sleeper, "sleeper"),
        "scaling by hand, to a response": scale_and_poll,
    }
    times: Times = {}
    for _ in range(ROUNDS):
        for name, way in ways.items():
            await scale(0)
            await api.wait_for(f"{DEPLOYMENTS}/sleeper", b'"shoal.dev/asleep":')
            await api.wait_for(f"/api/v1/{NAMESPACE}/pods?labelSelector=app+in+(sleeper,manual)", b'"items":[]')
            await asyncio.sleep(1)
            start = time.monotonic()
            await asyncio.wait_for(way(), 60)
            times.setdefault(name, []).append(time.monotonic() - start)
    return times


PARTS: dict[str, Callable[[Connection], Awaitable[Times]]] = {"wake": wake, "step": step}


async def measure(pid: int, kubeconfig: Path, parts: list[str]) -> None:
    async with asyncio.timeout(60):
        while True:
            await asyncio.sleep(0.2)
            with contextlib.suppress(OSError, KeyError):
                node = Node(pid, 6443, client_tls(kubeconfig))
                api = await node.connect()
                break
    await api.wait_for(f"/api/v1/{NAMESPACE}/serviceaccounts/default", b"")
    for part in parts:
        for name, times in (await PARTS[part](api)).items():
            print(f"{name:<36} median {statistics.median(times):.3f} s, {min(times):.3f} to {max(times):.3f}", flush=True)


def main(parts: list[str]) -> None:
    if ctypes.CDLL(None).unshare(CLONE_NEWNET):
        sys.exit("this benchmark needs root")
    links = f"link set lo up\nlink add lan up type bridge\naddress add {ADDRESS}/24 dev lan\nroute add default via 192.0.2.254\n"
    subprocess.run(["ip", "-batch", "-"], input=links, text=True, check=True)
    with tempfile.TemporaryDirectory() as directory:
        data = Path(directory) / "data"
        os.environ["KUBECONFIG"] = str(data / "admin.kubeconfig")
        os.environ["no_proxy"] = os.environ["NO_PROXY"] = "*"
        flags = ["--runtime", "embedded", "--name", "bench", "--data", str(data), "--listen", "0.0.0.0:6443"]
        node = subprocess.Popen([SHOAL, "up", *flags], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        try:
            asyncio.run(measure(node.pid, data / "admin.kubeconfig", parts))
        finally:
            node.terminate()
            node.wait()
            subprocess.run([SHOAL, "down", "--data", str(data)], stdout=subprocess.DEVNULL, check=True, timeout=120)


if __name__ == "__main__":
    if not set(sys.argv[1:]) <= set(PARTS):
        sys.exit(__doc__)
    main(sys.argv[1:] or list(PARTS))
