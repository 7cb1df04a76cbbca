#!/usr/bin/env python3
"""Measure Shoal beside Kubernetes. (First version: Shoal only.)"""

import argparse
import asyncio
import dataclasses
import shlex
import tempfile
from pathlib import Path

from kubernetes_bench import api, client, sandbox
from kubernetes_bench.profilers import Callgrind, Perf, Profiler
from kubernetes_bench.shoal import Shoal
from kubernetes_bench.sizes import Sizes


async def main(options: argparse.Namespace) -> None:
    profiler = Profiler()
    if directory := options.perf or options.callgrind:
        directory.mkdir(parents=True, exist_ok=True)
        profiler = Perf(directory, shlex.split(options.perf_flags)) if options.perf else Callgrind(directory)
    sizes = Sizes(**{one.name: getattr(options, one.name) for one in dataclasses.fields(Sizes)})
    client.program()
    for _ in range(options.rounds):
        for binary in options.sides:
            async with Shoal(binary, shlex.split(options.wrapper), profiler).start(Path(tempfile.mkdtemp()), False) as cluster:
                print(binary, {name: round(value, 1) for name, value in (await api.measure(cluster, sizes)).items()}, flush=True)


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("sides", nargs="+")
parser.add_argument("--parts", choices=["api"])
parser.add_argument("--rounds", type=int, default=3)
parser.add_argument("--wrapper", default="")
parser.add_argument("--perf", type=Path)
parser.add_argument("--perf-flags", default="-F 999")
parser.add_argument("--callgrind", type=Path)
for one in dataclasses.fields(Sizes):
    parser.add_argument("--" + one.name.replace("_", "-"), type=int, default=one.default, help=one.metadata["help"])
arguments = parser.parse_args()
if not sandbox.is_inside():
    sandbox.enter()
with sandbox.prepared():
    asyncio.run(main(arguments))
