#!/usr/bin/env python3
"""Compare the write rate with the undo history on and off in one run.

    benches/undo.py BINARY [WRITES [ROUNDS]]

Each measurement starts a fresh node with the hollow runtime on loopback, and creates, patches and
deletes ConfigMaps of 1 KB over 32 connections. The default number of writes exceeds the history's
default limit, so its expiry is part of the cost. The client shares the machine and may limit the
rate, so the node's CPU time is shown too. The ratio is taken within each round; the table shows
medians, and the lowest and highest ratio. The order of the two measurements alternates. Each
write rate is compared with the target, 95 % of the rate without the history.
"""

import asyncio
import statistics
import sys
import time

from request_path import CONNECTIONS, Connection, Figures, compact, running

PATH = "/api/v1/namespaces/default/configmaps"
OBJECT = compact({"metadata": {"name": "NAME"}, "data": {f"key{i}": "v" * 50 for i in range(16)}})
TARGET = 0.95
PATCH = compact({"data": {"key0": "changed"}})


async def write(connection: Connection, verb: str, numbers: range) -> None:
    for number in numbers:
        name = f"map-{number}"
        if verb == "create":
            code, answer = await connection.send("POST", PATH, OBJECT.replace("NAME", name))
        elif verb == "patch":
            code, answer = await connection.send("PATCH", f"{PATH}/{name}", PATCH, "merge-patch+json")
        else:
            code, answer = await connection.send("DELETE", f"{PATH}/{name}")
        if code not in (200, 201):
            raise RuntimeError(f"{verb} of {name} answered {code}: {answer[:300]!r}")


async def measure(binary: str, keep: str, writes: int) -> Figures:
    figures: Figures = {}
    async with running(binary, {"SHOAL_UNDO_KEEP": keep}) as node:
        connections = [await node.connect() for _ in range(CONNECTIONS)]
        for verb in ("create", "patch", "delete"):
            cpu = await node.settled_cpu()
            start = time.monotonic()
            await asyncio.gather(*(write(one, verb, range(at, writes, CONNECTIONS)) for at, one in enumerate(connections)))
            figures[f"{verb}, writes/s"] = writes / (time.monotonic() - start)
            figures[f"{verb}, CPU us"] = (await node.settled_cpu() - cpu) * 1e6 / writes
        deleted = await connections[0].expect(200, "GET", "/shoal/v1/undo/deletions?limit=1")
        if (b'"items":[]' in deleted) != (keep == "0s"):
            raise RuntimeError(f"undo.keep = {keep} has no effect: {deleted[:300]!r}")
    return figures


async def main(binary: str, writes: int = 64_000, rounds: int = 7) -> None:
    results = []
    for number in range(rounds):
        order = ("24h", "0s") if number % 2 else ("0s", "24h")
        figures = {keep: await measure(binary, keep, writes) for keep in order}
        results.append((figures["0s"], figures["24h"]))
    print(f"{'figure':<20} {'off':>10} {'on':>10} {'on/off':>8}  range")
    for name in results[0][0]:
        off, on = (statistics.median(result[side][name] for result in results) for side in (0, 1))
        ratios = [result[1][name] / result[0][name] for result in results]
        ratio = statistics.median(ratios)
        verdict = f"  target {'met' if ratio >= TARGET else 'missed'}" if name.endswith("writes/s") else ""
        print(f"{name:<20} {off:>10.1f} {on:>10.1f} {ratio:>8.3f}  {min(ratios):.2f} to {max(ratios):.2f}{verdict}")


if __name__ == "__main__":
    if not 2 <= len(sys.argv) <= 4 or not all(number.isdigit() for number in sys.argv[2:]):
        sys.exit(__doc__)
    asyncio.run(main(sys.argv[1], *map(int, sys.argv[2:])))
