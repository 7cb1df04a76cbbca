#!/usr/bin/env python3
"""Measure Shoal beside Kubernetes, or two Shoal binaries, in one run. Needs root.

    benches/kubernetes.py kubernetes SHOAL [--write-docs]
    benches/kubernetes.py OLD_SHOAL NEW_SHOAL --parts api,schedule
    benches/kubernetes.py SHOAL --parts api --rounds 1 --perf DIRECTORY

Parts:
  api         creates, gets and lists of pods with JSON, and memory
  protobuf    the same with protobuf
  mixed       creates, status patches and deletes of pods beside watches
  schedule    pods created and bound on Node objects
  deployment  the same for the pods of one Deployment
  start       pods with real containers, and memory per pod

The output directory receives table.md, ratios.svg, values.svg, results.json and the servers' logs. A ratio is the factor
by which the second side is better than the first. docs/performance.md describes the method. The exit status is 1 if a
measurement failed; a missed target is only marked. BENCH_BUILD names the build of SHOAL if its directory does not.
"""

import argparse
import asyncio
import dataclasses
import os
import shlex
import shutil
import sys
import time
from pathlib import Path

sys.dont_write_bytecode = True

from kubernetes_bench import client, go, peer, report, sandbox
from kubernetes_bench.cluster import Side
from kubernetes_bench.profilers import Callgrind, Perf, Profiler
from kubernetes_bench.results import KUBERNETES, ROWS, Results
from kubernetes_bench.runner import PARTS, Runner, describe_machine
from kubernetes_bench.shoal import Shoal
from kubernetes_bench.sizes import Sizes

ROOT = Path(__file__).resolve().parent.parent
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
INSTALLATION = TARGET / f"bench/kubernetes-{peer.VERSION}"


def parts(text: str) -> dict[str, int]:
    """The selected parts, each with the most rounds that it takes part in."""
    items = [item.partition(":") for item in text.split(",")]
    return {name: int(limit) if limit else sys.maxsize for name, _, limit in items}


def build_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("sides", nargs="*", metavar="SIDE", help="`kubernetes` or the path of a Shoal binary; one or two")
    add("--parts", type=parts, default=",".join(PARTS), help="comma-separated; PART:N limits its rounds (default: all)")
    add("--rounds", type=int, default=3, help="default: 3")
    add("--minutes", type=float, default=20, help="repeat no part that would end later than this (default: 20)")
    add("--timeout", type=float, default=600, metavar="SECONDS", help="for one part on one side (default: 600)")
    add("--output", type=Path, default=TARGET / "bench/results", metavar="DIRECTORY", help="default: target/bench/results")
    add("--load", type=Path, metavar="RESULTS_JSON", help="report an earlier run instead of measuring")
    add("--write-docs", action="store_true", help="update docs/performance.md and README.md from a complete run")
    add = parser.add_argument_group("sizes").add_argument
    for size in dataclasses.fields(Sizes):
        description = f"{size.metadata['help']} (default: {size.default})"
        add("--" + size.name.replace("_", "-"), type=int, default=size.default, metavar="N", help=description)
    add = parser.add_argument_group("profiling Shoal").add_argument
    add("--wrapper", default="", metavar="COMMAND", help="run the node under this command, which then counts as Shoal")
    add("--perf", type=Path, metavar="DIRECTORY", help="record each timed step with perf")
    add("--perf-flags", default="-F 999", metavar="FLAGS", help="for `perf record` (default: -F 999)")
    add("--callgrind", type=Path, metavar="DIRECTORY", help="record each timed step with callgrind")
    return parser


def parse_options() -> argparse.Namespace:
    parser = build_parser()
    options = parser.parse_args()
    options.sizes = Sizes(**{size.name: getattr(options, size.name) for size in dataclasses.fields(Sizes)})
    if len(options.sides) not in ((0,) if options.load else (1, 2)):
        parser.error("name one or two sides, or --load")
    if options.load and not options.load.is_file():
        parser.error(f"no such file: {options.load}")
    if unknown := set(options.parts) - set(PARTS):
        parser.error(f"unknown parts: {', '.join(unknown)}")
    if missing := [side for side in options.sides if side != "kubernetes" and not shutil.which(side)]:
        parser.error(f"not an executable: {missing[0]}")
    counts = dataclasses.asdict(options.sizes) | {"rounds": options.rounds}
    if small := [name for name, count in counts.items() if count < (0 if name in ("get_seconds", "variables") else 1)]:
        parser.error(f"--{small[0].replace('_', '-')} is too small")
    return options


def choose_profiler(options: argparse.Namespace) -> Profiler:
    directory = options.perf or options.callgrind
    if not directory:
        return Profiler()
    directory.mkdir(parents=True, exist_ok=True)
    return Perf(directory, shlex.split(options.perf_flags)) if options.perf else Callgrind(directory)


async def measure(options: argparse.Namespace) -> Results:
    sides: list[Side] = [
        peer.Kubernetes(INSTALLATION) if side == "kubernetes" else Shoal(side, shlex.split(options.wrapper), choose_profiler(options))
        for side in options.sides
    ]
    has_peer = "kubernetes" in options.sides
    names = [KUBERNETES if side == "kubernetes" else "Shoal" if has_peer else side for side in options.sides]
    versions = [side.version() for side in sides]
    sizes = dataclasses.asdict(options.sizes)
    results = Results(names, versions, client.version(), describe_machine(), sizes, options.sizes == Sizes())
    runner = Runner(sides, options.sizes, results, options.output, options.timeout, time.monotonic() + options.minutes * 60)
    for nth in range(options.rounds):
        await runner.run_round([name for name, limit in options.parts.items() if nth < limit])
    return results


def main() -> None:
    options = parse_options()
    options.output.mkdir(parents=True, exist_ok=True)
    if options.load:
        results = Results.load(options.load)
    else:
        if not sandbox.is_inside():
            if "kubernetes" in options.sides:
                peer.install(INSTALLATION)
            client.build()
            # /tmp may be a tmpfs, where files count as memory and fsync does nothing.
            os.environ.setdefault("TMPDIR", "/var/tmp")
            sandbox.enter()
        with sandbox.prepared():
            results = asyncio.run(measure(options))
    report.write(results, options.output)
    print(report.summary(results), end="")
    if options.write_docs:
        if not results.has_targets or len(results.series()) < len(ROWS):
            sys.exit("the docs are unchanged: they need `kubernetes SHOAL` with all parts and the default sizes")
        report.write_docs(results, ROOT)
    sys.exit(1 if results.failures else 0)


if __name__ == "__main__":
    try:
        main()
    except go.BuildError as error:
        sys.exit(str(error))
    except KeyboardInterrupt:
        sys.exit("interrupted; `--load` reports the measurements that results.json has so far")
