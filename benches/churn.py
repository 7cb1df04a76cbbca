#!/usr/bin/env python3
"""Check that a cluster returns its memory, disk space, file descriptors, tasks and queues after churn.

Nodes with the hollow runtime run on loopback. The reference is the new cluster with a fixed set of objects. Clients then
fill and delete namespaces, so the same objects remain. Events and the undo history are retained for one period of
history too, Events for at least a minute. Their expiry is a write, and the last period begins with it.
The resident memory of a node process may be 1.5 times the reference. Most of it is code, so the growth of its anonymous
part has a limit too.
The exit code is 1 if a figure does not come back.
"""

import argparse
import asyncio
import base64
import contextlib
import itertools
import json
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path

from request_path import (
    CRDS,
    Connection,
    Figures,
    Node,
    check_running,
    client_tls,
    compact,
    free_port,
    start_node,
)

CLIENTS = 4
MIB = 1 << 20
MIN_EVENTS_KEEP = 60
# For the precision of expiry, the undo history's scan, and two sweeps of the caches.
GRACE_SECONDS = 120
QUIET_SECONDS = 5
# audit.log_max_size, times one more than audit.log_max_backups.
AUDIT_LIMIT_MIB = 160
# About half of what an idle node of a release build needs, with the code that it uses. The resident size itself is no fixed
# reference: the kernel maps more or less unused code, depending on how the binary came into the page cache.
ANONYMOUS_GROWTH_MIB = 24
PROTOBUF = "application/vnd.kubernetes.protobuf"


@dataclass
class Voter:
    name: str
    node: Node
    data: Path


async def output(*command: str) -> str:
    process = await asyncio.create_subprocess_exec(*command, stdout=subprocess.PIPE)
    return (await process.communicate())[0].decode()


async def stop(process: asyncio.subprocess.Process) -> None:
    """Lets a node exit by itself if it can, because only then does an instrumented binary write its profile."""
    with contextlib.suppress(ProcessLookupError):
        process.terminate()
        try:
            await asyncio.wait_for(process.wait(), 30)
        except TimeoutError:
            process.kill()
    await process.wait()


@contextlib.asynccontextmanager
async def cluster(binary: str, count: int, settings: dict[str, str]) -> AsyncIterator[list[Voter]]:
    voters: list[Voter] = []
    async with contextlib.AsyncExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        join: list[str] = []
        for name in (f"n{index + 1}" for index in range(count)):
            port, data = free_port(), directory / name
            process = await start_node(binary, data, ["--name", name, "--listen", f"127.0.0.1:{port}", *join], settings)
            stack.push_async_callback(stop, process)
            async with asyncio.timeout(60):
                while not voters or voters[-1].name != name:
                    await asyncio.sleep(0.2)
                    check_running(process, data)
                    with contextlib.suppress(OSError, KeyError, asyncio.IncompleteReadError):
                        node = Node(process.pid, port, client_tls(directory / "n1/admin.kubeconfig"))
                        async with connected(node) as connection:
                            await connection.wait_for(f"/api/v1/nodes/{name}", b"KubeletReady")
                        voters.append(Voter(name, node, data))
            if not join:
                token = (await output(binary, "token", "create", "--data", str(data))).split()[-1]
                join = ["--join", f"127.0.0.1:{port}", "--token", token]
        async with connected(voters[0].node) as connection:
            await connection.wait_for("/metrics", f"\nshoal_quorum_voters {count}".encode())
        yield voters


@contextlib.asynccontextmanager
async def connected(node: Node) -> AsyncIterator[Connection]:
    connection = await node.connect()
    try:
        yield connection
    finally:
        connection.writer.close()


def text(size: int) -> str:
    return os.urandom(size // 2).hex()


def workload(name: str) -> dict[str, object]:
    env = [{"name": f"SETTING_{index}", "value": text(32)} for index in range(20)]
    spec = {"terminationGracePeriodSeconds": 0, "containers": [{"name": "main", "image": "app", "env": env}]}
    return {"metadata": {"labels": {"app": name}}, "spec": spec}


async def populate(connection: Connection, namespace: str) -> None:
    """A Deployment with its Service, pods that fit on no node, ConfigMaps, Secrets and Events."""

    async def create(path: str, name: str, **fields: object) -> None:
        await connection.expect(201, "POST", path, compact({"metadata": {"name": name}} | fields))

    core = f"/api/v1/namespaces/{namespace}"
    await create("/api/v1/namespaces", namespace)
    await connection.wait_for(f"{core}/serviceaccounts/default", b"")
    spec = {"replicas": 10, "selector": {"matchLabels": {"app": "web"}}, "template": workload("web")}
    await create(f"/apis/apps/v1/namespaces/{namespace}/deployments", "web", spec=spec)
    await create(f"{core}/services", "web", spec={"selector": {"app": "web"}, "ports": [{"port": 80}]})
    await create(f"{core}/configmaps", "large", data={"text": text(200_000)})
    pending = {"nodeSelector": {"churn": "nowhere"}, "containers": [{"name": "main", "image": "app"}]}
    subject = {"kind": "Deployment", "namespace": namespace, "name": "web"}
    for index in range(20):
        await create(f"{core}/configmaps", f"map-{index}", data={"text": text(8000)})
        await create(f"{core}/secrets", f"secret-{index}", data={"key": base64.b64encode(os.urandom(2000)).decode()})
        await create(f"{core}/pods", f"pending-{index}", spec=pending)
        await create(f"{core}/events", f"event-{index}", involvedObject=subject, message=text(4000))


async def define_and_use(connection: Connection, namespace: str) -> None:
    """Creates a CustomResourceDefinition with objects, and deletes it."""
    group = f"{namespace}.example.com"
    schema = {"type": "object", "properties": {"text": {"type": "string", "description": text(2000)}}}
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}}
    spec = {"group": group, "scope": "Namespaced", "names": {"plural": "notes", "kind": "Note"}, "versions": [version]}
    await connection.expect(201, "POST", CRDS, compact({"metadata": {"name": f"notes.{group}"}, "spec": spec}))
    notes = f"/apis/{group}/v1/namespaces/{namespace}/notes"
    await connection.wait_for(notes, b"items")
    for index in range(10):
        note = {"apiVersion": f"{group}/v1", "kind": "Note", "metadata": {"name": f"note-{index}"}, "text": text(4000)}
        await connection.expect(201, "POST", notes, compact(note))
    await connection.expect(200, "DELETE", f"{CRDS}/notes.{group}")


async def cycle(node: Node, namespace: str, has_definition: bool) -> None:
    """The life of one namespace, on new connections, with a watch that is abandoned at the end."""
    core = f"/api/v1/namespaces/{namespace}"
    async with connected(node) as connection, connected(node) as watch:
        watch.writer.write(f"GET {core}/pods?watch=true HTTP/1.1\r\nhost: shoal\r\naccept: {PROTOBUF}\r\n\r\n".encode())
        await populate(connection, namespace)
        for index in range(40):
            body = compact({"metadata": {"name": f"map-{index % 20}"}, "data": {"text": text(8000)}})
            await connection.expect(200, "PUT", f"{core}/configmaps/map-{index % 20}", body)
        if has_definition:
            await define_and_use(connection, namespace)
        await connection.expect(200, "GET", "/api/v1/pods?labelSelector=app%3Dweb")
        await connection.wait_for(f"/apis/apps/v1/namespaces/{namespace}/deployments/web", b'"readyReplicas":10')
        await connection.expect(200, "DELETE", core)
        async with asyncio.timeout(120):
            while (await connection.send("GET", core))[0] != 404:
                await asyncio.sleep(0.05)


async def churn(voters: list[Voter], seconds: float) -> int:
    """Returns the number of namespaces."""
    numbers, end = itertools.count(), time.monotonic() + seconds

    async def client() -> None:
        while time.monotonic() < end:
            number = next(numbers)
            await cycle(voters[number % len(voters)].node, f"churn-{number}", number % 10 == 0)

    await asyncio.gather(*(client() for _ in range(CLIENTS)))
    return next(numbers)


def files_in(directory: Path) -> list[os.stat_result]:
    found = []
    for parent, _, names in os.walk(directory):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                found.append(os.lstat(Path(parent, name)))
    return found


def disk_mib(directory: Path) -> float:
    return sum(file.st_blocks for file in files_in(directory)) * 512 / MIB


async def measure(binary: str, voter: Voter) -> Figures:
    # Before the requests, whose buffers stay resident for some seconds.
    process = Path(f"/proc/{voter.node.pid}/status").read_text()
    async with connected(voter.node) as connection:
        metrics = (await connection.expect(200, "GET", "/metrics")).decode()
    status = json.loads(await output(binary, "status", "--data", str(voter.data), "-o", "json"))
    store, audit = voter.data / "store", disk_mib(voter.data / "audit")

    def metric(name: str) -> float:
        return sum(map(float, re.findall(rf"^{name}(?:{{.*}})? (\S+)$", metrics, re.MULTILINE)))

    def field(name: str) -> float:
        return float(re.findall(rf"^{name}:\s+(\d+)", process, re.MULTILINE)[0])

    return {
        "memory, MiB": field("VmRSS") / 1024,
        "anonymous memory, MiB": field("RssAnon") / 1024,
        "disk without the audit log, MiB": disk_mib(voter.data) - audit,
        "tables, MiB": disk_mib(store / "state") + disk_mib(store / "events"),
        "log in use, MiB": metric("shoal_store_log_bytes") / MIB,
        "audit log, MiB": audit,
        "file descriptors": metric("process_open_fds"),
        "threads": field("Threads"),
        "tasks": metric("shoal_async_tasks"),
        "failing tasks": metric("shoal_tasks_failing"),
        "queued keys": sum(actor["queue"] or 0 for actor in status["actors"]),
        "queued requests": metric("apiserver_flowcontrol_current_inqueue_requests"),
        "objects": metric("shoal_store_objects"),
        "Events": metric("shoal_side_store_objects"),
        "changes in the history": metric("shoal_store_history_changes"),
        "recently written files": sum(time.time() - file.st_mtime < QUIET_SECONDS for file in files_in(store)),
    }


def limits(fresh: Figures) -> Figures:
    return {
        "memory, MiB": 1.5 * fresh["memory, MiB"],
        "anonymous memory, MiB": fresh["anonymous memory, MiB"] + ANONYMOUS_GROWTH_MIB,
        "disk without the audit log, MiB": 2 * fresh["disk without the audit log, MiB"],
        # Preallocated log segments are most of a new node's disk, and could hide a growing table. A new node has its
        # objects in the log, and a table keeps up to a few MiB of garbage and tickets.
        "tables, MiB": 2 * (fresh["tables, MiB"] + fresh["log in use, MiB"]) + 8,
        "audit log, MiB": AUDIT_LIMIT_MIB + 1,
        # The two tables are opened by their first checkpoints.
        "file descriptors": fresh["file descriptors"] + 48,
        "threads": fresh["threads"] + 8,
        "tasks": 1.2 * fresh["tasks"],
        "failing tasks": 0,
        "queued keys": fresh["queued keys"] + 16,
        "queued requests": 0,
        "objects": fresh["objects"],
        "Events": fresh["Events"],
        "changes in the history": 0,
        "recently written files": 0,
    }


def exceeded(fresh: list[Figures], now: list[Figures]) -> list[str]:
    pairs = zip(map(limits, fresh), now, strict=True)
    return sorted({name for limit, figures in pairs for name in limit if figures[name] > limit[name]})


def print_table(voter: Voter, fresh: Figures, loaded: Figures, end: Figures) -> None:
    print(f"\n{voter.name:<34} {'fresh':>9} {'churned':>9} {'end':>9} {'limit':>9} {'end/fresh':>9}")
    for name in fresh:
        limit = f"{limits(fresh)[name]:.1f}" if name in limits(fresh) else ""
        ratio = f"{end[name] / fresh[name]:.2f}" if fresh[name] else ""
        print(f"{name:<34} {fresh[name]:>9.1f} {loaded[name]:>9.1f} {end[name]:>9.1f} {limit:>9} {ratio:>9}")


async def main(options: argparse.Namespace) -> bool:
    period = options.history_seconds
    keep = max(period, MIN_EVENTS_KEEP)
    settings = {"SHOAL_STORE_HISTORY": f"{period}s", "SHOAL_UNDO_KEEP": f"{period}s", "SHOAL_EVENTS_KEEP": f"{keep}s"}
    async with cluster(options.binary, options.voters, settings) as voters:

        async def measure_all() -> list[Figures]:
            return [await measure(options.binary, voter) for voter in voters]

        async with connected(voters[0].node) as connection:
            await populate(connection, "fixed")
            await connection.wait_for("/apis/apps/v1/namespaces/fixed/deployments/web", b'"readyReplicas":10')
        await asyncio.sleep(QUIET_SECONDS)
        fresh = await measure_all()
        print(f"{await churn(voters, options.seconds)} namespaces in {options.seconds} s", flush=True)
        end = loaded = await measure_all()
        stopped = time.monotonic()
        while exceeded(fresh, end) and time.monotonic() < stopped + keep + 1.05 * period + options.grace_seconds:
            await asyncio.sleep(max(3, period / 60))
            end = await measure_all()
        print(f"the last figures are from {time.monotonic() - stopped:.0f} s after the churn")
    for row in zip(voters, fresh, loaded, end, strict=True):
        print_table(*row)
    if failures := exceeded(fresh, end):
        print("\nabove the limit:", "; ".join(failures))
    return not failures


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--seconds", type=int, default=3600, help="duration of the churn")
    parser.add_argument("--history-seconds", type=int, default=600, help="the setting store.history")
    parser.add_argument("--grace-seconds", type=int, default=GRACE_SECONDS, help="further time for the figures to come back")
    parser.add_argument("--voters", type=int, choices=(1, 3), default=3)
    sys.exit(not asyncio.run(main(parser.parse_args())))
