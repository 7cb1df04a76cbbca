#!/usr/bin/env python3
"""Measures how soon `shoal sandbox --hollow` is ready, beside etcd with kube-apiserver. Needs root, micromamba and Go.

    benches/sandbox_start.py SHOAL [ROUNDS]

Shoal is timed until it prints its kubeconfig. The peer is timed until /readyz succeeds; its certificates are issued
beforehand, and etcd runs without fsync, as under envtest. The sides alternate, and the first round is not counted.
Fails unless Shoal's median is at most a tenth of the peer's.
"""

import asyncio
import os
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from extension import certificate
from kubernetes_bench import peer, sandbox
from kubernetes_bench.cluster import Cluster, workspace

TARGET = Path(os.environ.get("CARGO_TARGET_DIR", Path(__file__).resolve().parent.parent / "target")).resolve()
INSTALLATION = TARGET / f"bench/kubernetes-{peer.VERSION}"
MIN_RATIO = 10


async def time_peer() -> float:
    with workspace(TARGET / "bench/sandbox-start") as (processes, directory):
        ca, leaf, key = certificate(directory)
        cluster = Cluster(processes, peer.PORT, ca, directory / "admin.pem")
        cluster.identity.write_bytes(leaf.read_bytes() + key.read_bytes())
        start = time.monotonic()
        peer.Kubernetes(INSTALLATION).start_api(cluster, directory, leaf, key)
        await asyncio.wait_for(cluster.wait_for("/readyz"), 120)
        return time.monotonic() - start


def time_shoal(binary: str) -> float:
    environment = os.environ | {"TMPDIR": tempfile.gettempdir()}
    start = time.monotonic()
    with subprocess.Popen([binary, "sandbox", "--hollow"], env=environment, stdout=subprocess.PIPE) as process:
        line = process.stdout.readline() if process.stdout else b""
        seconds = time.monotonic() - start
        process.terminate()
    if b"KUBECONFIG" not in line or process.returncode:
        sys.exit("the sandbox failed")
    return seconds


def summarize(name: str, seconds: list[float]) -> float:
    median = statistics.median(seconds)
    print(f"{name}: median {median:.3f} s, from {min(seconds):.3f} to {max(seconds):.3f} s")
    return median


def main() -> None:
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    if not sandbox.is_inside():
        peer.install(INSTALLATION)
        sandbox.enter()
    os.environ["ETCD_UNSAFE_NO_FSYNC"] = "true"
    rounds = int(sys.argv[2]) if len(sys.argv) > 2 else 7
    peer_seconds, shoal_seconds = [], []
    with sandbox.prepared():
        for _ in range(rounds + 1):
            peer_seconds.append(asyncio.run(time_peer()))
            shoal_seconds.append(time_shoal(sys.argv[1]))
    ratio = summarize("etcd with kube-apiserver", peer_seconds[1:]) / summarize("shoal sandbox --hollow", shoal_seconds[1:])
    print(f"Shoal is ready {ratio:.1f} times sooner; the target is {MIN_RATIO}")
    sys.exit(ratio < MIN_RATIO)


if __name__ == "__main__":
    main()
