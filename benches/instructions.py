#!/usr/bin/env python3
"""Count the instructions and allocations of API requests, and compare them with recorded budgets.

    benches/instructions.py BINARY [--record] [--keep DIRECTORY] [--only plain|typical]

One node with the hollow runtime runs on loopback under callgrind. The counts cover all threads of
the node process in user space: TLS, HTTP, the write pipeline, the store and the controllers that
react. Unlike CPU time, they hardly depend on the machine's load; periodic tasks add a few percent.

BINARY is a release build. Allocations are counted only if it has symbols. The exit status is 1 if a
count exceeds its budget in instructions.json. --record rewrites the budgets. --keep saves one
profile per request for callgrind_annotate.

The plain requests use the pod of the comparison with Kubernetes. The typical ones use a bound pod
with a sidecar, probes and volumes, as client-go encodes it, and a kubelet's status patch.

Valgrind must support openat2. Debian 12's 3.19 does not; conda-forge's 3.27 does.
"""

import argparse
import asyncio
import contextlib
import json
import re
import shutil
import sys
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path

from kubernetes_bench.api import pending_pod
from kubernetes_bench.client import NUMBER
from request_path import PODS, Connection, Node, client_tls, compact, free_port

BUDGETS = Path(__file__).with_suffix(".json")
# A budget is the recorded count plus this share. Batching in the store and timers cause the spread.
TOLERANCE = 0.1
CONNECTIONS = 16
WARM_UP = 32
REQUESTS = 192
# A get is so cheap that fewer would not outweigh the periodic tasks of the node.
GETS = 1920
LISTS = 16
VARIABLES = 10
START_SECONDS = 120
# A Node without an agent.
OTHER_NODE = "other"
# The entry points of jemalloc that Rust's global allocator calls.
ALLOCATORS = re.compile(r"_rjem_(mallocx?|calloc|realloc|rallocx)")

Send = Callable[[Connection, int], Awaitable[object]]


@dataclass
class Profiled:
    """A node under callgrind, with the connections that send the requests."""

    node: Node
    directory: Path
    connections: list[Connection]

    async def control(self, *command: str) -> None:
        process = await asyncio.create_subprocess_exec(
            "vgdb",
            f"--pid={self.node.pid}",
            *command,
            stdout=asyncio.subprocess.DEVNULL,
            stderr=asyncio.subprocess.DEVNULL,
        )
        if await process.wait() != 0:
            raise RuntimeError(f"failed to send {command} to callgrind")

    async def send_all(self, send: Send, indices: range) -> None:
        async def run(first: int, connection: Connection) -> None:
            for index in indices[first::CONNECTIONS]:
                await send(connection, index)

        await asyncio.gather(
            *(
                run(first, connection)
                for first, connection in enumerate(self.connections)
            )
        )
        await self.settle()

    async def settle(self) -> None:
        """Waits for the controllers. An idle node under callgrind uses a few percent of a core."""
        for _ in range(100):
            before = self.node.cpu()
            await asyncio.sleep(0.2)
            if self.node.cpu() - before < 0.02:
                return

    async def profile(self, send: Send, count: int) -> Path:
        """Sends requests to fill the caches, then `count` more. Returns the profile of those."""
        warm_up = min(WARM_UP, count)
        await self.send_all(send, range(warm_up))
        await self.control("zero")
        await self.send_all(send, range(warm_up, warm_up + count))
        await self.control("dump")
        return max(
            self.directory.glob("callgrind.out.*"),
            key=lambda path: int(path.suffix[1:]),
        )


@contextlib.asynccontextmanager
async def profiled(binary: str) -> AsyncIterator[Profiled]:
    port = free_port()
    with tempfile.TemporaryDirectory() as name, (Path(name) / "log").open("wb") as log:
        directory = Path(name)
        data = directory / "node"
        callgrind = [
            "valgrind",
            "--tool=callgrind",
            "--instr-atstart=no",
            "--fair-sched=yes",
        ]
        callgrind.append(f"--callgrind-out-file={directory}/callgrind.out")
        flags = [
            "--config",
            "/dev/null",
            "--set=control.declare_after=1h",
            "--runtime",
            "hollow",
            "--name",
            "bench",
            "--listen",
            f"127.0.0.1:{port}",
            "--data",
            str(data),
        ]
        process = await asyncio.create_subprocess_exec(
            *callgrind,
            binary,
            "up",
            *flags,
            stdout=asyncio.subprocess.DEVNULL,
            stderr=log,
        )
        try:
            async with asyncio.timeout(START_SECONDS):
                while True:
                    await asyncio.sleep(0.2)
                    if process.returncode is not None:
                        output = (directory / "log").read_text(errors="replace")
                        raise RuntimeError(f"the node exited:\n{output[-2000:]}")
                    with contextlib.suppress(OSError, KeyError):
                        node = Node(
                            process.pid, port, client_tls(data / "admin.kubeconfig")
                        )
                        connection = await node.connect()
                        break
            await connection.wait_for(
                "/api/v1/namespaces/default/serviceaccounts/default", b""
            )
            status = {"conditions": [{"type": "Ready", "status": "True"}]}
            other = compact({"metadata": {"name": OTHER_NODE}, "status": status})
            await connection.expect(201, "POST", "/api/v1/nodes", other)
            result = Profiled(
                node, directory, [await node.connect() for _ in range(CONNECTIONS)]
            )
            await result.settle()
            await result.control("instrumentation", "on")
            yield result
        finally:
            with contextlib.suppress(ProcessLookupError):
                process.kill()
            await process.wait()


def totals(profile: Path) -> tuple[int, int]:
    """The instructions and the allocations in a profile. The format defines a name once, then uses its number."""
    instructions = allocations = 0
    allocators = set()
    callee = ""
    for line in profile.read_text(errors="replace").splitlines():
        key, _, value = line.partition("=")
        if line.startswith("totals:"):
            instructions = int(line.split()[1])
        elif key in ("fn", "cfn"):
            callee, _, name = value.partition(" ")
            if ALLOCATORS.fullmatch(name):
                allocators.add(callee)
        elif key == "calls" and callee in allocators:
            allocations += int(value.split()[0])
    return instructions, allocations


def pod(index: int) -> str:
    """The pod of the comparison with Kubernetes, for another scheduler: the number of Shoal's own writes depends on time."""
    body = json.loads(compact(pending_pod(VARIABLES)).replace(NUMBER, str(index)))
    body["spec"]["schedulerName"] = "none"
    return compact(body)


def typical_pod(index: int) -> str:
    body = json.loads(pod(index))
    body["metadata"] |= {
        "name": f"typical-{index}",
        "creationTimestamp": None,
        "annotations": {"prometheus.io/scrape": "true"},
    }
    probe = {"httpGet": {"path": "/healthz", "port": "http"}}
    main = body["spec"]["containers"][0] | {
        "livenessProbe": probe,
        "readinessProbe": probe,
        "securityContext": {"capabilities": {"drop": ["ALL"]}, "runAsNonRoot": True},
        "volumeMounts": [{"name": "config", "mountPath": "/etc/web"}],
    }
    sidecar = {"name": "proxy", "image": "proxy:1", "args": ["-v"], "resources": {}}
    spec = {
        "nodeName": OTHER_NODE,
        "containers": [main, sidecar],
        "volumes": [{"name": "config", "configMap": {"name": "web"}}],
    }
    return compact(body | {"spec": spec, "status": {}})


def running_status() -> object:
    time = "2026-01-01T00:00:00Z"
    types = ["Initialized", "Ready", "ContainersReady", "PodScheduled"]
    condition = {"status": "True", "lastProbeTime": None, "lastTransitionTime": time}
    container = {
        "image": "web:1",
        "imageID": "sha256:" + "a" * 64,
        "ready": True,
        "restartCount": 0,
        "state": {"running": {"startedAt": time}},
    }
    status = {
        "$setElementOrder/conditions": [{"type": name} for name in types],
        "conditions": [condition | {"type": name} for name in types],
        "containerStatuses": [container | {"name": name} for name in ("proxy", "web")],
        "phase": "Running",
        "startTime": time,
    }
    return {"status": status}


async def patch(
    connection: Connection, path: str, body: object, kind: str = "merge"
) -> None:
    code, response = await connection.send(
        "PATCH", path, compact(body), f"{kind}-patch+json"
    )
    if code != 200:
        raise RuntimeError(f"PATCH {path} returned {code}: {response[:300]!r}")


# Each step works on the pods of the last create.
STEPS: dict[str, tuple[Send, int]] = {
    "create": (lambda to, i: to.expect(201, "POST", PODS, pod(i)), REQUESTS),
    "get": (lambda to, i: to.expect(200, "GET", f"{PODS}/pod-{i % REQUESTS}"), GETS),
    "list": (lambda to, _: to.expect(200, "GET", PODS), LISTS),
    "patch": (
        lambda to, i: patch(
            to, f"{PODS}/pod-{i}", {"metadata": {"labels": {"tier": "web"}}}
        ),
        REQUESTS,
    ),
    "status": (
        lambda to, i: patch(
            to, f"{PODS}/pod-{i}/status", {"status": {"message": "waiting"}}
        ),
        REQUESTS,
    ),
    "delete": (lambda to, i: to.expect(200, "DELETE", f"{PODS}/pod-{i}"), REQUESTS),
    "typical-create": (
        lambda to, i: to.expect(201, "POST", PODS, typical_pod(i)),
        REQUESTS,
    ),
    "typical-status": (
        lambda to, i: patch(
            to, f"{PODS}/typical-{i}/status", running_status(), "strategic-merge"
        ),
        REQUESTS,
    ),
    "typical-delete": (
        lambda to, i: to.expect(200, "DELETE", f"{PODS}/typical-{i}"),
        REQUESTS,
    ),
}


async def measure(
    binary: str, keep: Path | None, only: str | None
) -> dict[str, dict[str, int]]:
    counts = {}
    async with profiled(binary) as node:
        for name, (send, count) in STEPS.items():
            if only and name.startswith("typical") != (only == "typical"):
                continue
            profile = await node.profile(send, count)
            instructions, allocations = totals(profile)
            counts[name] = {
                "instructions": instructions // count,
                "allocations": allocations // count,
            }
            if keep:
                keep.mkdir(parents=True, exist_ok=True)
                shutil.copy(profile, keep / name)
    return counts


def report(
    counts: dict[str, dict[str, int]], recorded: dict[str, dict[str, int]]
) -> bool:
    """Prints the table. Returns whether every count is within its budget."""
    is_within = True
    print(f"{'per request':<30} {'count':>12} {'recorded':>12}")
    for request, figures in counts.items():
        for unit, count in figures.items():
            known = recorded.get(request, {}).get(unit, 0)
            is_over = 0 < known * (1 + TOLERANCE) < count
            is_within = is_within and not is_over
            print(
                f"{f'{request}, {unit}':<30} {count or '-':>12} {known or '-':>12}{'  over budget' if is_over else ''}"
            )
    return is_within


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("binary")
    parser.add_argument("--record", action="store_true")
    parser.add_argument("--keep", type=Path)
    parser.add_argument("--only", choices=["plain", "typical"])
    arguments = parser.parse_args()
    counts = asyncio.run(measure(arguments.binary, arguments.keep, arguments.only))
    recorded = json.loads(BUDGETS.read_text()) if BUDGETS.exists() else {}
    if arguments.record:
        recorded |= counts
        BUDGETS.write_text(json.dumps(recorded, indent=2) + "\n")
    return 0 if report(counts, recorded) else 1


if __name__ == "__main__":
    sys.exit(main())
