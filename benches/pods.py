#!/usr/bin/env python3
"""Compare how fast two Shoal binaries start and schedule plain pods, in one run.

    sudo benches/pods.py OLD_BINARY NEW_BINARY [ROUNDS]

Each measurement has a fresh node in a network namespace without a route out. Pods start on the embedded runtime, from an
image that is present; the time runs from the first create until a watch has seen all of them Running. For scheduling,
5,000 pods are created beside 500 Node objects without processes, and the time runs until all are bound. The binaries take
turns in going first. Ratios are taken within each round; the table shows medians.
"""

import asyncio
import statistics
import sys
import time

import devices
import request_path
import sampling
from extension import show
from request_path import PODS, Figures, Node

SINGLE_STARTS = 20
BURST = 50
NODES = 500
SCHEDULED = 5000


def pod(name: str) -> devices.Object:
    resources = {"requests": {"cpu": "1m", "memory": "1Mi"}}
    container = {"name": "main", "image": "shoal.local/toolbox", "command": ["sleep", "86400"], "resources": resources}
    return {"metadata": {"name": name}, "spec": {"containers": [container], "tolerations": [{"operator": "Exists"}]}}


async def milliseconds(server: Node, selector: str, batches: list[int]) -> list[float]:
    """For each batch of that many new pods, the time until all match the field selector."""
    watch = await devices.watch_pods(server, selector)
    connections = [await server.connect() for _ in range(request_path.CONNECTIONS)]
    times = []
    for batch, count in enumerate(batches):
        pods = [pod(f"pod-{batch}-{nth}") for nth in range(count)]
        start = time.monotonic()
        async with asyncio.timeout(devices.TIMEOUT_SECONDS):
            await asyncio.gather(devices.create_over(connections, PODS, pods), devices.until_added(watch, count))
        times.append((time.monotonic() - start) * 1e3)
        await asyncio.sleep(0.05)
    return times


async def measure(binary: str) -> Figures:
    with sampling.data_directory(binary) as data:
        async with sampling.running(binary, data, has_history=True) as (server, _):
            # The first pod unpacks the image.
            _first, *singles, burst = await milliseconds(server, "status.phase=Running", [1] * (1 + SINGLE_STARTS) + [BURST])
    async with request_path.running(binary) as server:
        await devices.create_all(server, devices.NODES, [devices.node(f"bench-{nth}") for nth in range(NODES)])
        await server.settled_cpu()
        [bound] = await milliseconds(server, "spec.nodeName!=", [SCHEDULED])
    return {
        "one pod Running, ms": statistics.median(singles),
        f"{BURST} pods Running, ms": burst,
        f"{SCHEDULED} pods created and bound, ms": bound,
    }


async def compare(binaries: list[str], rounds: int = 8) -> None:
    results = [{side: await measure(binaries[side]) for side in (nth % 2, 1 - nth % 2)} for nth in range(rounds)]
    print(f"{'figure':<44} {'old':>10} {'new':>10} {'new/old':>8}  range")
    for name in results[0][0]:
        show(name, [(result[0][name], result[1][name]) for result in results])


if __name__ == "__main__":
    if len(sys.argv) not in (3, 4):
        sys.exit(__doc__)
    sampling.isolate_network()
    asyncio.run(compare(sys.argv[1:3], *map(int, sys.argv[3:])))
