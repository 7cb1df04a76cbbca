#!/usr/bin/env python3
"""Compare the CPU time of a probe with that of a bare connection, in one run.

    sudo benches/probes.py BINARY

A node runs in a network namespace of its own. Each pod has a readiness and a liveness probe with a period of one second.
The cost of a probe is the CPU time of the node process, less that with the same pods without probes, divided by the
node's count of probes. The servers' CPU time is counted on neither side.

A bare connection is a blocking connect and close from this process to the same pods; for HTTP, with the probe's request
and a read to the end. Only those calls are timed. It is measured at the rate of the probes, and back to back, which
keeps the CPU's caches warm. BENCH_PODS (250) and BENCH_SECONDS (20 for each measurement) change the size.
"""

import asyncio
import itertools
import json
import os
import re
import socket
import sys
import time

import devices
import sampling
from request_path import PODS, Connection, Node

SECONDS = int(os.environ.get("BENCH_SECONDS", "20"))
PORT = 8080
HANDLERS: dict[str, devices.Object] = {"TCP": {"tcpSocket": {"port": PORT}}, "HTTP": {"httpGet": {"port": PORT}}}
REQUEST = b"GET / HTTP/1.1\r\nhost: pod\r\nuser-agent: kube-probe/1.37\r\naccept: */*\r\nconnection: close\r\n\r\n"
BACK_TO_BACK = 2_000
# The first probes, and the writes of the pods' statuses, are over after this time.
SETTLE_SECONDS = 2


def pod(name: str, handler: devices.Object | None) -> devices.Object:
    container: devices.Object = {"name": "main", "image": "shoal.local/toolbox", "args": ["http-echo"]}
    if handler:
        probe = handler | {"periodSeconds": 1, "timeoutSeconds": 30}
        container |= {"readinessProbe": probe, "livenessProbe": probe}
    return {"metadata": {"name": name}, "spec": {"containers": [container], "terminationGracePeriodSeconds": 1}}


async def start_pods(node: Node, api: Connection, handler: devices.Object | None) -> list[str]:
    """Replaces all pods, and returns the addresses of the new ones."""
    await api.expect(200, "DELETE", PODS)
    await api.wait_for(PODS, b'"items":[]')
    watch = await devices.watch_pods(node, "status.phase=Running")
    await devices.create_over([api], PODS, [pod(f"pod-{nth}", handler) for nth in range(sampling.PODS)])
    async with asyncio.timeout(devices.TIMEOUT_SECONDS):
        await devices.until_added(watch, sampling.PODS)
    watch.writer.close()
    addresses = [item["status"]["podIP"] for item in json.loads(await api.expect(200, "GET", PODS))["items"]]
    await asyncio.sleep(SETTLE_SECONDS)
    return addresses


async def passed_probes(api: Connection) -> float:
    page = (await api.expect(200, "GET", "/api/v1/nodes/bench/proxy/metrics/probes")).decode()
    return sum(map(float, re.findall(r'^prober_probe_total\{.*result="successful"\} (\S+)$', page, re.MULTILINE)))


async def cores(node: Node) -> float:
    cpu, start = node.cpu(), time.monotonic()
    await asyncio.sleep(SECONDS)
    return (node.cpu() - cpu) / (time.monotonic() - start)


def bare_connection(addresses: list[str], request: bytes, count: int, pause: float) -> float:
    """The mean CPU seconds of one."""
    total = 0.0
    for address in itertools.islice(itertools.cycle(addresses), count):
        if pause:
            time.sleep(pause)
        start = time.thread_time()
        # SocketType is the class without the Python wrapper, whose cost is no part of a connection.
        connection = socket.SocketType()
        connection.connect((address, PORT))
        if request:
            connection.send(request)
            while connection.recv(4096):
                pass
        connection.close()
        total += time.thread_time() - start
    return total / count


async def compare(node: Node, api: Connection) -> None:
    await start_pods(node, api, None)
    idle = await cores(node)
    print(f"{sampling.PODS} pods, {SECONDS} s; without probes the node takes {idle * 100:.2f} % of a core")
    print(f"{'':<6} {'probes/s':>9} {'probe, us':>10} {'bare, us':>9} {'ratio':>6} {'back to back, us':>17} {'ratio':>6}")
    for name, handler in HANDLERS.items():
        addresses = await start_pods(node, api, handler)
        before, start = await passed_probes(api), time.monotonic()
        busy = await cores(node)
        rate = (await passed_probes(api) - before) / (time.monotonic() - start)
        if rate < 1.8 * sampling.PODS:
            raise RuntimeError(f"only {rate:.0f} {name} probes passed per second")
        probe = (busy - idle) / rate
        request = REQUEST if name == "HTTP" else b""
        paced = bare_connection(addresses, request, int(rate * SECONDS / 4), 1 / rate)
        warm = bare_connection(addresses, request, BACK_TO_BACK, 0)
        figures = f"{paced * 1e6:>9.0f} {probe / paced:>6.1f} {warm * 1e6:>17.0f} {probe / warm:>6.1f}"
        print(f"{name:<6} {rate:>9.0f} {probe * 1e6:>10.0f} {figures}", flush=True)


async def main(binary: str) -> None:
    with sampling.data_directory(binary) as data:
        async with sampling.running(binary, data, has_history=False) as (node, api):
            await compare(node, api)


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    sampling.isolate_network()
    asyncio.run(main(sys.argv[1]))
