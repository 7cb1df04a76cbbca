"""Starts a node with the hollow runtime on loopback, and sends it requests. The benchmarks share this module."""

import asyncio
import base64
import contextlib
import json
import os
import re
import socket
import ssl
import tempfile
import time
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path

CONNECTIONS = 32
# The longest start of a node, in seconds.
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
