"""The parts `mixed`, `schedule`, `deployment` and `start`, which time writes until a watch reports them."""

import asyncio
import json
import statistics
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from devices import NODES, node
from request_path import Figures
from sampling import DEPLOYMENTS

from . import api, client
from .cgroup import Memory
from .client import NUMBER, Load
from .cluster import POLL_SECONDS, Cluster
from .image import IMAGE
from .sizes import Sizes

BOUND = "spec.nodeName!="
RUNNING = "status.phase=Running"
# The last argument of every container, by which the containers are counted.
SLEEP_SECONDS = "86400"
SIMULATED = {"bench": "simulated"}


@dataclass
class Cost:
    """Seconds of wall time, and of the CPU time of the servers and of the clients."""

    seconds: float
    cpu: float
    client_cpu: float


def template(batch: str, node_selector: dict[str, str]) -> dict[str, dict[str, object]]:
    container = {"name": "main", "image": IMAGE, "command": ["/busybox", "sleep", SLEEP_SECONDS]}
    resources = {"requests": {"cpu": "1m", "memory": "1Mi"}}
    spec: dict[str, object] = {"nodeSelector": node_selector, "containers": [container | {"resources": resources}]}
    return {"metadata": {"labels": {"batch": batch}}, "spec": spec}


def pods(batch: str, count: int, node_selector: dict[str, str]) -> Load:
    pod = template(batch, node_selector)
    pod["metadata"]["name"] = f"{batch}-{NUMBER}"
    return Load("create", {"apiVersion": "v1", "kind": "Pod", **pod}, count=count, protobuf=True)


async def time_until(cluster: Cluster, create: Callable[[], Awaitable[Figures]], batch: str, count: int, selector: str) -> Cost:
    """From the first create until `count` different pods of the batch have matched the field selector."""
    watch = Load("watch", count=count, labels=f"batch={batch}", fields=selector, protobuf=True)
    async with client.connected(cluster, watch) as watcher:
        with cluster.profiler.step(cluster.processes, batch):
            before = cluster.processes.cpu()
            watched, created = await asyncio.gather(watcher.run(), create())
            cpu = cluster.processes.cpu() - before
    return Cost(watched["start"] + watched["seconds"] - created["start"], cpu, watched["cpu"] + created["cpu"])


async def time_pods(cluster: Cluster, batch: str, count: int, node_selector: dict[str, str], selector: str) -> Cost:
    async with client.connected(cluster, pods(batch, count, node_selector)) as creator:
        return await time_until(cluster, creator.run, batch, count, selector)


async def wait_for_nodes(cluster: Cluster, count: int) -> None:
    """Waits until that many Nodes are Ready and untainted, and the servers are idle."""
    while True:
        nodes = json.loads(await cluster.get(NODES))["items"]
        untainted = [one["status"].get("conditions", []) for one in nodes if not one["spec"].get("taints")]
        if sum(one["type"] == "Ready" and one["status"] == "True" for some in untainted for one in some) == count:
            break
        cluster.processes.check()
        await asyncio.sleep(5 * POLL_SECONDS)
    await cluster.processes.settle()


def simulated_node() -> object:
    body = node(f"node-{NUMBER}")
    body["metadata"]["labels"] |= SIMULATED
    return {"apiVersion": "v1", "kind": "Node", **body}


async def add_nodes(cluster: Cluster, count: int) -> None:
    """Adds Node objects without a process. Pods that are bound to them stay Pending."""
    await client.run(cluster, Load("create", simulated_node(), count=count, kubeconfig=cluster.admin_kubeconfig))
    await wait_for_nodes(cluster, count + 1)


async def mixed(cluster: Cluster, sizes: Sizes) -> Figures:
    """The client fails unless each watch gets the events of its pods, once and in order."""
    await add_nodes(cluster, sizes.watches)
    load = Load("mixed", api.pending_pod(sizes.variables), count=sizes.churned, watches=sizes.watches, protobuf=True)
    async with client.connected(cluster, load) as writer:
        figures = api.memory(cluster, "watched")
        with cluster.profiler.step(cluster.processes, "mixed"):
            before = cluster.processes.cpu()
            result = await writer.run()
            result["server_cpu"] = cluster.processes.cpu() - before
    figures |= {"mixed_delay": result["delay_p99"] * 1e3, "mixed_events": result["events"], "mixed_resumes": result["resumes"]}
    return figures | api.per_request("mixed", result)


async def schedule(cluster: Cluster, sizes: Sizes) -> Figures:
    await add_nodes(cluster, sizes.nodes)
    count = sizes.scheduled
    cost = await time_pods(cluster, "schedule", count, SIMULATED, BOUND)
    return {
        "schedule_rate": count / cost.seconds,
        "schedule_cpu": cost.cpu * 1e6 / count,
        "schedule_client_cpu": cost.client_cpu * 1e6 / count,
    }


async def deployment(cluster: Cluster, sizes: Sizes) -> Figures:
    await add_nodes(cluster, sizes.nodes)
    selector = {"matchLabels": {"batch": "deployment"}}
    spec = {"replicas": sizes.replicas, "selector": selector, "template": template("deployment", SIMULATED)}

    async def create() -> Figures:
        start = time.monotonic()
        await cluster.create(DEPLOYMENTS, {"metadata": {"name": "bench"}, "spec": spec})
        return {"start": start, "cpu": 0}

    cost = await time_until(cluster, create, "deployment", sizes.replicas, BOUND)
    return {"deployment_time": cost.seconds, "deployment_cpu": cost.cpu, "deployment_client_cpu": cost.client_cpu}


def node_memory(cluster: Cluster, running: int) -> Memory:
    """The memory of the node with its pods."""
    containers = cluster.processes.with_argument(SLEEP_SECONDS)
    if len(containers) != running:
        raise RuntimeError(f"{running} pods are Running, but {len(containers)} containers exist")
    return cluster.processes.memory(without=cluster.control_plane)


async def start(cluster: Cluster, sizes: Sizes) -> Figures:
    async def run(batch: str, count: int) -> Cost:
        return await time_pods(cluster, batch, count, {}, RUNNING)

    await wait_for_nodes(cluster, 1)
    # The first pod unpacks the image and creates the bridge.
    await run("first", 1)
    singles = []
    for nth in range(sizes.singles):
        # The kubelet polls its runtime every second. Pauses of different lengths sample that period evenly.
        await asyncio.sleep(0.1 + nth / sizes.singles)
        singles.append(await run(f"single{nth}", 1))
    await asyncio.sleep(1)
    before = node_memory(cluster, 1 + sizes.singles)
    burst = await run("burst", sizes.burst)
    # A kubelet with many pods is never idle, so this pause has a fixed length.
    await asyncio.sleep(3)
    after = node_memory(cluster, 1 + sizes.singles + sizes.burst)
    return {
        "single_time": statistics.median(one.seconds for one in singles) * 1e3,
        "burst_time": burst.seconds,
        "burst_cpu": burst.cpu * 1e3 / sizes.burst,
        "pod_memory": (after.working_set - before.working_set) / sizes.burst,
        "pod_anonymous": (after.anonymous - before.anonymous) / sizes.burst,
    }
