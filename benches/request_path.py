#!/usr/bin/env python3
"""Compare the request path of two Shoal binaries in one run.

    benches/request_path.py OLD_BINARY NEW_BINARY [cpu|livez|crds ...]

Each measurement starts a fresh node with the hollow runtime on loopback. CPU time is that of the
node process. Each round runs both binaries. The speed of a machine drifts, so the ratio is taken
within each round; the table shows medians, and the lowest and highest ratio.
"""

import asyncio
import base64
import contextlib
import json
import os
import re
import socket
import ssl
import statistics
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path

CONNECTIONS = 32
CREATES = 6_400
GETS = 64_000
ROUNDS = 11
BODY_LIMIT = 3 << 20
# A request that takes longer is abandoned, and its node is killed.
PATIENCE = 30.0
PODS = "/api/v1/namespaces/default/pods"
CRDS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"

Figures = dict[str, float]


@dataclass
class Connection:
    """One HTTP/1.1 connection."""

    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter

    async def send(self, method: str, path: str, body: str = "", kind: str = "json") -> tuple[int, bytes]:
        head = f"{method} {path} HTTP/1.1\r\nhost: shoal\r\nuser-agent: bench\r\n"
        if body:
            head += f"content-type: application/{kind}\r\ncontent-length: {len(body)}\r\n"
        self.writer.write(f"{head}\r\n{body}".encode())
        response = await self.reader.readuntil(b"\r\n\r\n")
        code = int(response.split(b" ", 2)[1])
        if length := re.search(rb"content-length: (\d+)", response, re.IGNORECASE):
            return code, await self.reader.readexactly(int(length[1]))
        chunks = []
        while size := int(await self.reader.readline(), 16):
            chunks.append((await self.reader.readexactly(size + 2))[:-2])
        await self.reader.readline()
        return code, b"".join(chunks)

    async def expect(self, wanted: int, method: str, path: str, body: str = "") -> bytes:
        code, answer = await self.send(method, path, body)
        if code != wanted:
            raise RuntimeError(f"{method} {path} answered {code}: {answer[:300]!r}")
        return answer

    async def wait_for(self, path: str, text: bytes) -> None:
        async with asyncio.timeout(120):
            while True:
                code, answer = await self.send("GET", path)
                if code == 200 and text in answer:
                    return
                await asyncio.sleep(0.05)


@dataclass
class Node:
    """A running node."""

    pid: int
    port: int
    tls: ssl.SSLContext
    # For a kube-apiserver: the files of its CA, and of an administrator's certificate and key.
    credentials: tuple[Path, ...] = ()

    async def connect(self) -> Connection:
        return Connection(*await asyncio.open_connection("127.0.0.1", self.port, ssl=self.tls))

    def cpu(self) -> float:
        """The CPU seconds of the process so far. Linux encodes the id of its clock like this."""
        return time.clock_gettime((~self.pid << 3) | 2)

    async def settled_cpu(self) -> float:
        """Like `cpu`, after the controllers have caught up."""
        for _ in range(400):
            before = self.cpu()
            await asyncio.sleep(0.3)
            if self.cpu() - before < 0.005:
                break
        return self.cpu()


def client_tls(kubeconfig: Path) -> ssl.SSLContext:
    fields = dict(re.findall(r"([\w-]+)-data\W+([\w+/=]+)", kubeconfig.read_text()))
    pem = {name: base64.b64decode(value).decode() for name, value in fields.items()}
    identity = kubeconfig.with_name("bench.pem")
    identity.write_text(pem["client-certificate"] + pem["client-key"])
    context = ssl.create_default_context(cadata=pem["certificate-authority"])
    context.load_cert_chain(identity)
    return context


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as free:
        return int(free.getsockname()[1])


async def start_node(binary: str, data: Path, flags: list[str], settings: dict[str, str]) -> asyncio.subprocess.Process:
    """Starts a hollow node that ignores the host's configuration file. Its log is beside its data directory."""
    command = [binary, "up", "--config", os.devnull, "--runtime", "hollow", "--data", str(data), *flags]
    with data.with_suffix(".log").open("wb") as log:
        return await asyncio.create_subprocess_exec(*command, env=os.environ | settings, stdout=log, stderr=log)


def check_running(process: asyncio.subprocess.Process, data: Path) -> None:
    if process.returncode is not None:
        raise RuntimeError(f"the node exited with code {process.returncode}:\n{data.with_suffix('.log').read_text()[-2000:]}")


@contextlib.asynccontextmanager
async def running(binary: str, settings: dict[str, str] | None = None) -> AsyncIterator[Node]:
    """A node with `settings` as environment variables."""
    port = free_port()
    with tempfile.TemporaryDirectory() as directory:
        data = Path(directory) / "node"
        process = await start_node(binary, data, ["--name", "bench", "--listen", f"127.0.0.1:{port}"], settings or {})
        try:
            async with asyncio.timeout(PATIENCE):
                while True:
                    await asyncio.sleep(0.2)
                    check_running(process, data)
                    with contextlib.suppress(OSError, KeyError):
                        node = Node(process.pid, port, client_tls(data / "admin.kubeconfig"))
                        connection = await node.connect()
                        break
            await connection.wait_for("/api/v1/namespaces/default/serviceaccounts/default", b"")
            yield node
        finally:
            with contextlib.suppress(ProcessLookupError):
                process.kill()
            await process.wait()


def compact(value: object) -> str:
    return json.dumps(value, separators=(",", ":"))


async def cpu_per_request(binary: str) -> Figures:
    """Pods of about 5.6 KB that no node takes, as in `cargo bench --bench node`."""
    env = [{"name": f"SETTING_NUMBER_{i}", "value": f"a value of the usual length, number {i}"} for i in range(50)]
    spec = {"nodeSelector": {"bench": "nowhere"}, "containers": [{"name": "c", "image": "i", "env": env}]}
    pod = compact({"metadata": {"name": "POD", "labels": {"app": "bench"}}, "spec": spec})

    async def create(connection: Connection, first: int) -> None:
        for index in range(first, CREATES, CONNECTIONS):
            await connection.expect(201, "POST", PODS, pod.replace("POD", f"pod-{index}"))

    async def get(connection: Connection) -> None:
        for _ in range(GETS // CONNECTIONS):
            await connection.expect(200, "GET", f"{PODS}/pod-0")

    # The gets come first, while no controller has work.
    async with running(binary) as node:
        connections = [await node.connect() for _ in range(CONNECTIONS)]
        await connections[0].expect(201, "POST", PODS, pod.replace("POD", "pod-0"))
        start = await node.settled_cpu()
        await asyncio.gather(*(get(connection) for connection in connections))
        middle = node.cpu()
        await asyncio.gather(*(create(connection, at + 1) for at, connection in enumerate(connections)))
        end = node.cpu()
    return {"CPU per get, us": (middle - start) * 1e6 / GETS, "CPU per create, us": (end - middle) * 1e6 / CREATES}


def worst_cases() -> dict[str, tuple[str, str, str, str]]:
    """Requests that fill the body limit with the smallest items: method, path, body and media type."""
    count = BODY_LIMIT // 64
    owners = [{"apiVersion": "v1", "kind": "K", "name": "n", "uid": f"{i:06}"} for i in range(count)]
    owned = compact({"metadata": {"name": "owned", "ownerReferences": owners}})
    keys = {f"{i:06x}": "" for i in range(BODY_LIMIT // 13)}
    applied = compact({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "wide"}, "data": keys})
    repeated = '{"' + "k" * (BODY_LIMIT // 2) + '":{' + ",".join(['"a":1'] * (BODY_LIMIT // 13)) + "}}"
    maps = "/api/v1/namespaces/default/configmaps"
    return {
        "owners": ("POST", f"{maps}?dryRun=All", owned, "json"),
        "wide apply": ("PATCH", f"{maps}/wide?dryRun=All&fieldManager=bench", applied, "apply-patch+yaml"),
        "repeated keys": ("POST", "/apis/authentication.k8s.io/v1/selfsubjectreviews", repeated, "json"),
    }


async def livez_under_load(binary: str) -> Figures:
    figures = {}
    for name, request in worst_cases().items():
        async with running(binary) as node:
            probe, first, second = [await node.connect() for _ in range(3)]
            heavy = asyncio.gather(first.send(*request), second.send(*request))
            slowest = 0.0
            start = asked = time.monotonic()
            try:
                async with asyncio.timeout(PATIENCE):
                    while not heavy.done():
                        asked = time.monotonic()
                        await probe.expect(200, "GET", "/livez")
                        slowest = max(slowest, time.monotonic() - asked)
                        await asyncio.sleep(0.005)
                if any(code in (413, 429) or code >= 500 for code, _ in heavy.result()):
                    raise RuntimeError(f"{name}: the requests were not processed: {heavy.result()[0][1][:200]!r}")
            except TimeoutError:
                slowest = max(slowest, time.monotonic() - asked)
                heavy.cancel()
                with contextlib.suppress(asyncio.CancelledError):
                    await heavy
            figures[f"slowest /livez beside {name}, ms"] = slowest * 1e3
            figures[f"two requests of {name}, ms"] = (time.monotonic() - start) * 1e3
    return figures


def definition(index: int) -> str:
    """A CustomResourceDefinition of about 47 KB."""
    fields = {f"field{i}": {"type": "string", "description": f"Field {i} of {index}. " * 11} for i in range(200)}
    schema = {"type": "object", "properties": {"spec": {"type": "object", "properties": fields}}}
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}}
    names = {"plural": f"kind{index}s", "kind": f"Kind{index}"}
    spec = {"group": "bench.example.com", "scope": "Namespaced", "names": names, "versions": [version]}
    return compact({"metadata": {"name": f"kind{index}s.bench.example.com"}, "spec": spec})


async def crd_installation(binary: str) -> Figures:
    cost = {}
    for count in (10, 100):
        async with running(binary) as node:
            connection = await node.connect()
            start = await node.settled_cpu()
            for index in range(count):
                await connection.expect(201, "POST", CRDS, definition(index))
            for index in range(count):
                await connection.wait_for(f"/apis/bench.example.com/v1/kind{index}s", b"items")
            cost[count] = (await node.settled_cpu() - start) * 1e3
    return {"CPU for 10 CRDs, ms": cost[10], "CPU for 100 CRDs, ms": cost[100], "100 over 10": cost[100] / cost[10]}


PARTS: dict[str, tuple[Callable[[str], Awaitable[Figures]], int]] = {
    "cpu": (cpu_per_request, ROUNDS),
    "livez": (livez_under_load, 1),
    "crds": (crd_installation, 5),
}


async def main(old: str, new: str, parts: list[str]) -> None:
    print(f"{'figure':<44} {'old':>10} {'new':>10} {'new/old':>8}  range")
    for part in parts or PARTS:
        measure, rounds = PARTS[part]
        results = [(await measure(old), await measure(new)) for _ in range(rounds)]
        for name in results[0][0]:
            before, after = (statistics.median(result[side][name] for result in results) for side in (0, 1))
            ratios = [result[1][name] / result[0][name] for result in results]
            ratio = f"{statistics.median(ratios):>8.2f}  {min(ratios):.2f} to {max(ratios):.2f}"
            print(f"{name:<44} {before:>10.1f} {after:>10.1f} {ratio}", flush=True)


if __name__ == "__main__":
    if len(sys.argv) < 3 or not set(sys.argv[3:]) <= set(PARTS):
        sys.exit(__doc__)
    asyncio.run(main(sys.argv[1], sys.argv[2], sys.argv[3:]))
