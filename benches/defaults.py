#!/usr/bin/env python3
"""Measure what the closed defaults cost, beside a release without them. Build both binaries with the same profile.

    sudo benches/defaults.py BINARY EARLIER_BINARY

The two binaries take turns, and each figure is a median.

- A join lasts from the start of the second node's process until a datagram has crossed between the two pod ranges.
- A pod start lasts from the request until the pod is Running, on a single node.
- Idle memory is the anonymous memory of all processes of a single node with one pod.
- The filter rules are compared between two pods of two nodes, with encryption off in both clusters.
"""

import contextlib
import re
import statistics
import sys
import time
from pathlib import Path

from encryption import (
    Machine,
    Node,
    is_connected,
    isolate,
    measure_cost,
    report,
    shell,
    start_pair,
    throughput_mbit,
    wait,
)

ROUNDS = 7
IDLE_S = 10


def anonymous_mib(machine: Machine) -> float:
    statuses = [Path(f"/proc/{pid}/status").read_text() for pid in shell(f"ip netns pids {machine.name}").split()]
    return sum(int(kib) for status in statuses for kib in re.findall(r"RssAnon:\s+(\d+)", status)) / 1024


def sample(binary: str, number: int) -> tuple[float, float, float]:
    """Returns the pod start in ms, the idle memory in MiB, and the join in ms."""
    with contextlib.ExitStack() as stack:
        seed = Node(stack, binary, Machine(stack, number), None)
        seed.start_pod()
        time.sleep(IDLE_S)
        memory = anonymous_mib(seed.machine)
        starts = []
        for nth in range(5):
            start = time.monotonic()
            seed.start_pod(f"pod-{nth}", poll_s=0.002)
            starts.append(time.monotonic() - start)
        machine = Machine(stack, number + 1)
        start = time.monotonic()
        second = Node(stack, binary, machine, seed)
        wait("the pod network", lambda: is_connected(second.bridge, seed.bridge))
        return statistics.median(starts) * 1000, memory, (time.monotonic() - start) * 1000


def main(binary: str, earlier: str) -> int:
    isolate()
    rounds = [(sample(binary, 20 + 4 * nth), sample(earlier, 22 + 4 * nth)) for nth in range(ROUNDS)]
    start, memory, join = ([statistics.median(one[side][figure] for one in rounds) for side in (0, 1)] for figure in range(3))
    print("| | Result | Target |\n| --- | --- | --- |")
    met = [report("Longer join", (join[0] - join[1]) / 1000, 1, "s", f": {join[0]:.0f} and {join[1]:.0f} ms")]
    for title, (ours, theirs), unit in (("Longer pod start", start, "ms"), ("More idle memory", memory, "MiB")):
        met.append(report(title, 100 * (ours / theirs - 1), 5, "%", f": {ours:.0f} and {theirs:.0f} {unit}"))
    with contextlib.ExitStack() as stack:
        pods, reference = start_pair(stack, binary, 1)[1], start_pair(stack, earlier, 11)[1]
        cost, detail = measure_cost(pods, reference, throughput_mbit, -1, "Mbit/s")
        met.append(report("Filter rules: cost in throughput", cost, 1, "%", detail))
    return int(not all(met))


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]) if len(sys.argv) == 3 else __doc__)
