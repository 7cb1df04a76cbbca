"""Checks that a node with the example of `make up` starts, serves and restarts within a memory limit."""

import contextlib
import os
import threading
import time
from collections.abc import Iterator

from kubernetes_bench.cluster import ADDRESS
from kubernetes_bench.sandbox import STOP_SECONDS, all_pids

from .machine import Machine, counters
from .nodes import NODE, ShoalNode, fetch, has_condition

EXAMPLE_PODS = 3
# Longer than two of the node's checks for memory pressure.
SERVE_SECONDS = 25


def check(node: ShoalNode, mebibytes: int) -> None:
    machine = node.machine
    with limited(machine, mebibytes << 20):
        node.start_api()
        machine.run("shoal", "demo")
        first = serve(node, "first start")
        server = machine.processes.servers.pop("shoal")
        server.terminate()
        server.wait(STOP_SECONDS)
        node.start_api()
        require(serve(node, "restart") == first, "the restart replaced a pod or a container")
    with limited(machine, mebibytes << 20):
        node.start_api()
        require(serve(node, "reboot").keys() == first.keys(), "the reboot replaced a pod")
        allocatable = node.request(f"/api/v1/nodes/{NODE}")["status"]["allocatable"]["memory"]
        size = int(allocatable.rstrip("KMGi")) << {"Ki": 10, "Mi": 20, "Gi": 30}.get(allocatable[-2:], 0)
        require(0.85 < size / (mebibytes << 20) < 1, f"the allocatable memory is {allocatable}")


def serve(node: ShoalNode, step: str) -> dict[str, int]:
    """Sends requests to the host port and the Service. Returns the restart count of each pod."""
    machine = node.machine
    targets = [(ADDRESS, 8080), (node.request("/api/v1/namespaces/default/services/hello")["spec"]["clusterIP"], 80)]

    def responds() -> bool:
        return all(b"hello from Shoal" in fetch(address, port, "/", 5) for address, port in targets)

    # After a reboot, the stored statuses are outdated until each pod responds.
    node.wait("the pods", lambda: all(fetch(pod["status"].get("podIP", ADDRESS), 8080, "/", 1) for pod in node.pods()), 0.5)
    node.wait_for_pods("default", EXAMPLE_PODS)
    node.wait("the example", responds, 0.5)
    for _ in range(SERVE_SECONDS):
        time.sleep(1)
        require(responds(), f"a request failed after the {step}")
    pods = node.pods()
    require([has_condition(pod, "Ready") for pod in pods] == [True] * EXAMPLE_PODS, "a pod was evicted or is not ready")
    require(not has_condition(node.request(f"/api/v1/nodes/{NODE}"), "MemoryPressure"), "the node reports MemoryPressure")
    events = machine.file("memory.oom_control", "memory.events")
    kills = sum(counters(file)["oom_kill"] for file in events.parent.rglob(events.name))
    # With cgroup v1, the count of a container is removed with its cgroup.
    require(not kills and "OOMKilled" not in str(pods), "the kernel killed a process for lack of memory")
    node.wait("all processes to be in the cgroup", lambda: all_pids() - machine.processes.ignored <= set(map(int, machine.threads())))
    print(f"{step}: " + ", ".join(f"{name.replace('_', ' ')} {size >> 20} MiB" for name, size in machine.memory().items()), flush=True)
    return {pod["metadata"]["uid"]: pod["status"]["containerStatuses"][0]["restartCount"] for pod in pods}


@contextlib.contextmanager
def limited(machine: Machine, limit: int) -> Iterator[None]:
    """Boots without swap. /proc/meminfo follows the cgroup, so that the node sizes itself and evicts as on such a host."""

    def meminfo() -> str:
        available = limit - machine.memory()["unreclaimable"]
        return f"MemTotal: {limit >> 10:12} kB\nMemAvailable: {available >> 10:12} kB\n"

    def refresh(descriptor: int) -> None:
        while not stop.wait(0.5):
            os.pwrite(descriptor, meminfo().encode(), 0)

    stop = threading.Event()
    with machine.booted(), machine.cover("/proc/meminfo", meminfo()).open("r+b") as file:
        machine.file("memory.limit_in_bytes", "memory.max").write_text(str(limit))
        swap = machine.file("memory.swappiness", "memory.swap.max")
        for group in swap.parent.rglob(swap.name):
            group.write_text("0")
        thread = threading.Thread(target=refresh, args=[file.fileno()])
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join()


def require(condition: bool, failure: str) -> None:
    if not condition:
        raise RuntimeError(failure)
