"""The parts `schedule`, `deployment` and `start`, which time pods from their creation until a watch reports them."""

import asyncio
import json
import statistics
from dataclasses import dataclass

from devices import NODES, node
from request_path import CONNECTIONS, PODS, Figures
from sampling import DEPLOYMENTS

from . import client
from .client import NUMBER, Load
from .cluster import POLL_SECONDS, Cluster
from .image import IMAGE
from .sizes import Sizes

BOUND = "spec.nodeName!="
RUNNING = "status.phase=Running"
# The last argument of every container, by which its memory is left out.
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
    return Load(PODS, {"apiVersion": "v1", "kind": "Pod", **pod}, count, min(count, CONNECTIONS))


async def time_until(cluster: Cluster, creates: Load, batch: str, count: int, selector: str) -> Cost:
    """From the first create until `count` pods of the batch match the field selector."""
    version = int(json.loads(await cluster.get(f"{PODS}?resourceVersion=0"))["metadata"]["resourceVersion"])
    path = f"{PODS}?watch=1&resourceVersion={NUMBER}&labelSelector=batch={batch}&fieldSelector={selector}"
    watch = Load(path, count=count, connections=1, names=version, text='"type":"ADDED"')
    async with client.connected(cluster, watch) as watcher, client.connected(cluster, creates) as creator:
        with cluster.profiler.step(cluster.processes, batch):
            before = cluster.processes.cpu()
            watched, created = await asyncio.gather(watcher.run(), creator.run())
            cpu = cluster.processes.cpu() - before
    return Cost(watched.end - created.start, cpu, watched.cpu + created.cpu)


async def verify_bound(cluster: Cluster, count: int) -> None:
    """The client fails unless a list has that many bound pods, so a resumed watch cannot have counted a pod twice."""
    await client.run(cluster, Load(f"{PODS}?resourceVersion=0", count=count, connections=1, text='"nodeName":"node-'))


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


async def add_nodes(cluster: Cluster, count: int) -> None:
    """Adds Node objects without a process. Pods that are bound to them stay Pending."""
    body = node(f"node-{NUMBER}")
    body["metadata"]["labels"] |= SIMULATED
    await client.run(cluster, Load(NODES, body, count))
    await wait_for_nodes(cluster, count + 1)


async def schedule(cluster: Cluster, sizes: Sizes) -> Figures:
    await add_nodes(cluster, sizes.nodes)
    count = sizes.scheduled
    cost = await time_until(cluster, pods("schedule", count, SIMULATED), "schedule", count, BOUND)
    await verify_bound(cluster, count)
    return {
        "schedule_rate": count / cost.seconds,
        "schedule_cpu": cost.cpu * 1e6 / count,
        "schedule_client_cpu": cost.client_cpu * 1e6 / count,
    }


async def deployment(cluster: Cluster, sizes: Sizes) -> Figures:
    await add_nodes(cluster, sizes.nodes)
    selector = {"matchLabels": {"batch": "deployment"}}
    spec = {"replicas": sizes.replicas, "selector": selector, "template": template("deployment", SIMULATED)}
    create = Load(DEPLOYMENTS, {"metadata": {"name": "bench"}, "spec": spec}, connections=1)
    cost = await time_until(cluster, create, "deployment", sizes.replicas, BOUND)
    await verify_bound(cluster, sizes.replicas)
    return {"deployment_time": cost.seconds, "deployment_cpu": cost.cpu, "deployment_client_cpu": cost.client_cpu}


def node_memory(cluster: Cluster, running: int) -> float:
    """Megabytes of the node's processes and their page tables, without the containers' own processes."""
    containers = cluster.processes.with_argument(SLEEP_SECONDS)
    if len(containers) != running:
        raise RuntimeError(f"{running} pods are Running, but {len(containers)} containers exist")
    used = cluster.processes.memory(without=containers | cluster.control_plane)
    return used.resident + used.page_tables


async def start(cluster: Cluster, sizes: Sizes) -> Figures:
    async def run(batch: str, count: int) -> Cost:
        return await time_until(cluster, pods(batch, count, {}), batch, count, RUNNING)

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
        "pod_memory": (after - before) / sizes.burst,
    }
