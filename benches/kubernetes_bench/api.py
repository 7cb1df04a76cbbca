"""The part `api`: creates, gets and lists of pods, and the memory around them."""

import asyncio
import statistics

from request_path import PODS, Figures

from . import client
from .client import NUMBER, Load
from .cluster import Cluster
from .sizes import Sizes

LISTS = 3
# Memory is read after this pause, in which both sides may return what they no longer need.
PAUSE_SECONDS = 4


def pending_pod(variables: int) -> object:
    """A pod that both schedulers ignore, so that each create is one write on both sides.

    Unschedulable pods would favour Shoal. It reports on 50 of them a second, and an unlimited kube-scheduler on all at once.
    """
    container = {
        "name": "web",
        "image": "registry.example.com/shop/web:1.2.3",
        "ports": [{"name": "http", "containerPort": 8080}],
        "env": [{"name": f"SETTING_NUMBER_{i}", "value": f"a value of the usual length, number {i}"} for i in range(variables)],
        "resources": {"requests": {"cpu": "100m", "memory": "128Mi"}, "limits": {"memory": "256Mi"}},
    }
    spec = {"schedulerName": "none", "containers": [container]}
    metadata = {"name": f"pod-{NUMBER}", "labels": {"app": "bench"}}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}


async def creates(cluster: Cluster, sizes: Sizes) -> Figures:
    processes = cluster.processes
    count = sizes.pods
    async with client.connected(cluster, Load(PODS, pending_pod(sizes.variables), count)) as load:
        with cluster.profiler.step(processes, "create"):
            before = processes.cpu()
            result = await load.run()
            answered = processes.cpu()
            settled = await processes.settle()
    return {
        "create_rate": count / result.seconds,
        "create_cpu": (answered - before) * 1e6 / count,
        "create_total_cpu": (settled - before) * 1e6 / count,
        "create_client_cpu": result.cpu * 1e6 / count,
    }


async def gets(cluster: Cluster, sizes: Sizes) -> Figures:
    requests = Load(f"{PODS}/pod-{NUMBER}", count=10**8, names=sizes.pods, seconds=sizes.get_seconds)
    async with client.connected(cluster, requests) as load:
        with cluster.profiler.step(cluster.processes, "get"):
            before = cluster.processes.cpu()
            result = await load.run()
            cpu = cluster.processes.cpu() - before
    return {
        "get_rate": result.count / result.seconds,
        "get_count": result.count,
        "get_cpu": cpu * 1e6 / result.count,
        "get_client_cpu": result.cpu * 1e6 / result.count,
    }


async def lists(cluster: Cluster, name: str, path: str) -> Figures:
    with cluster.profiler.step(cluster.processes, name):
        results = [await client.run(cluster, Load(path, connections=1)) for _ in range(LISTS)]
    return {
        f"{name}_time": statistics.median(result.seconds for result in results) * 1e3,
        f"{name}_client_cpu": statistics.median(result.cpu for result in results) * 1e3,
        f"{name}_megabytes": results[0].body_bytes / 1e6,
    }


def memory(cluster: Cluster, name: str) -> Figures:
    used = cluster.processes.memory()
    return {f"{name}_memory": used.resident, f"{name}_anonymous": used.anonymous}


async def measure(cluster: Cluster, sizes: Sizes) -> Figures:
    await cluster.processes.settle()
    await asyncio.sleep(PAUSE_SECONDS)
    figures = memory(cluster, "idle")
    figures |= await creates(cluster, sizes)
    figures |= memory(cluster, "created")
    if sizes.get_seconds:
        figures |= await gets(cluster, sizes)
        figures |= await lists(cluster, "list", PODS)
        figures |= await lists(cluster, "cached_list", f"{PODS}?resourceVersion=0")
        await asyncio.sleep(PAUSE_SECONDS)
        figures |= memory(cluster, "loaded")
    # The client fails unless the list has every pod.
    await client.run(cluster, Load(PODS, count=sizes.pods, connections=1, text='"schedulerName":"none"'))
    return figures
