"""The parts `api`, which uses JSON, and `protobuf`: creates, gets and lists of pods, and the memory around them."""

import asyncio
import statistics

from request_path import Figures

from . import access, client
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


async def creates(cluster: Cluster, step: str, load: Load) -> Figures:
    processes = cluster.processes
    async with client.connected(cluster, load) as creator:
        with cluster.profiler.step(processes, step):
            before = processes.cpu()
            result = await creator.run()
            answered = processes.cpu()
            settled = await processes.settle()
    total = {f"{step}_total_cpu": (settled - before) * 1e6 / result["count"]}
    return per_request(step, result | {"server_cpu": answered - before}) | total


def per_request(step: str, result: Figures) -> Figures:
    return {
        f"{step}_rate": result["count"] / result["seconds"],
        f"{step}_count": result["count"],
        f"{step}_cpu": result["server_cpu"] * 1e6 / result["count"],
        f"{step}_client_cpu": result["cpu"] * 1e6 / result["count"],
    }


async def lists(cluster: Cluster, step: str, load: Load) -> Figures:
    """The client fails unless the list has every pod."""
    results = [await client.run_step(cluster, step, load) for _ in range(LISTS)]
    times = {"time": "received", "decoded_time": "seconds", "cpu": "server_cpu", "client_cpu": "cpu"}
    figures = {f"{step}_{name}": statistics.median(one[key] for one in results) * 1e3 for name, key in times.items()}
    return figures | {f"{step}_megabytes": results[0]["bytes"] / 1e6}


def memory(cluster: Cluster, name: str) -> Figures:
    used = cluster.processes.memory()
    return {f"{name}_memory": used.working_set, f"{name}_anonymous": used.anonymous, f"{name}_mapped": used.mapped_files}


async def measure(cluster: Cluster, sizes: Sizes, protobuf: bool = False) -> Figures:
    def load(name: str) -> Load:
        return Load(name, pending_pod(sizes.variables), count=sizes.pods, seconds=sizes.get_seconds, protobuf=protobuf)

    prefix = "protobuf_" if protobuf else ""
    await cluster.processes.settle()
    await asyncio.sleep(PAUSE_SECONDS)
    figures = memory(cluster, f"{prefix}idle")
    figures |= await creates(cluster, f"{prefix}create", load("create"))
    figures |= memory(cluster, f"{prefix}created")
    if sizes.get_seconds:
        figures |= per_request(f"{prefix}get", await client.run_step(cluster, f"{prefix}get", load("get")))
        figures |= await lists(cluster, f"{prefix}list", load("list"))
        await asyncio.sleep(PAUSE_SECONDS)
        figures |= memory(cluster, f"{prefix}loaded")
    else:
        await client.run(cluster, load("list"))
    access.verify_audit(cluster, sizes.pods)
    return figures
