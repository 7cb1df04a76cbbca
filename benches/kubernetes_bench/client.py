"""Builds and runs client.c, which sends every timed request to both sides."""

import asyncio
import contextlib
import functools
import json
import os
import subprocess
import tempfile
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path

from request_path import CONNECTIONS, compact

from .cluster import Cluster

# The client replaces this text by the number of the request.
NUMBER = "########"


@dataclass
class Load:
    """The requests of one run of the client. client.c describes the fields."""

    path: str
    body: object = None
    count: int = 1
    connections: int = CONNECTIONS
    names: int = 10**8
    seconds: float = 1e9
    text: str | None = None

    def request(self) -> str:
        headers = "Host: 127.0.0.1\r\nUser-Agent: bench/1\r\nAccept: application/json\r\n"
        if self.body is None:
            return f"GET {self.path} HTTP/1.1\r\n{headers}\r\n"
        body = compact(self.body)
        headers += f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\n"
        return f"POST {self.path} HTTP/1.1\r\n{headers}\r\n{body}"


@dataclass
class Result:
    """Times are in seconds; `start` and `end` are on the monotonic clock, and `cpu` is the client's own."""

    start: float
    end: float
    cpu: float
    count: int
    body_bytes: int

    @property
    def seconds(self) -> float:
        return self.end - self.start


@dataclass
class Client:
    """A client that has completed its handshakes."""

    process: asyncio.subprocess.Process

    async def run(self) -> Result:
        output, _ = await self.process.communicate(b"\n")
        if self.process.returncode:
            raise RuntimeError("the load client failed")
        return Result(**json.loads(output))


@functools.cache
def program() -> Path:
    path = Path(tempfile.mkdtemp()) / "client"
    source = Path(__file__).with_name("client.c")
    subprocess.run([os.environ.get("CC", "gcc"), "-O2", "-o", path, source, "-lssl", "-lcrypto"], check=True)
    return path


@contextlib.asynccontextmanager
async def connected(cluster: Cluster, load: Load) -> AsyncIterator[Client]:
    with tempfile.NamedTemporaryFile(buffering=0) as request:
        request.write(load.request().encode())
        status = 200 if load.body is None else 201
        arguments = [cluster.port, cluster.ca, cluster.identity, request.name, status]
        arguments += [load.connections, load.count, load.names, load.seconds, *([load.text] if load.text else [])]
        pipe = subprocess.PIPE
        process = await asyncio.create_subprocess_exec(program(), *map(str, arguments), stdin=pipe, stdout=pipe)
        cluster.processes.ignore(process.pid)
        try:
            if not process.stdout or not await process.stdout.readline():
                raise RuntimeError("the load client failed to connect")
            yield Client(process)
        finally:
            if process.returncode is None:
                with contextlib.suppress(ProcessLookupError):
                    process.kill()
                await process.wait()


async def run(cluster: Cluster, load: Load) -> Result:
    async with connected(cluster, load) as client:
        return await client.run()
