"""Runs benches/client, the client-go program that sends the timed requests to both sides."""

import asyncio
import contextlib
import json
import os
import subprocess
import tempfile
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path

from request_path import Figures, compact

from . import go
from .cluster import Cluster

# The client replaces this text by the number of the object.
NUMBER = "########"
PROGRAM = Path(os.environ.get("CARGO_TARGET_DIR", go.BENCHES.parent / "target")).resolve() / "bench/client"


class Load:
    """One run of the client. `client -h` describes the loads and the flags."""

    def __init__(self, name: str, body: object = None, **flags: object) -> None:
        self.name = name
        self.body = body
        self.flags = flags


@dataclass
class Client:
    """A client that has connected and opened its watches."""

    process: asyncio.subprocess.Process

    async def run(self) -> Figures:
        """Every result has `start` on the monotonic clock, `seconds`, and the client's own `cpu` seconds."""
        output, errors = await self.process.communicate(b"\n")
        if self.process.returncode:
            raise RuntimeError(f"the client exited with status {self.process.returncode}: {errors.decode().strip()[-500:]}")
        return dict(json.loads(output))


def build() -> None:
    go.build("client", ".", PROGRAM)


def version() -> str:
    return f"client-go {go.required_version('client', 'k8s.io/client-go')}"


@contextlib.asynccontextmanager
async def started(kubeconfig: Path, load: Load) -> AsyncIterator[Client]:
    with tempfile.NamedTemporaryFile(buffering=0) as body:
        body.write(compact(load.body).encode())
        flags = {"kubeconfig": kubeconfig, "object": body.name, "wait": True} | load.flags
        arguments = [f"-{name}={value}" for name, value in flags.items()]
        pipe = subprocess.PIPE
        process = await asyncio.create_subprocess_exec(PROGRAM, *arguments, load.name, stdin=pipe, stdout=pipe, stderr=pipe)
        try:
            client = Client(process)
            if not process.stdout or not await process.stdout.readline():
                # It has exited, so this raises its error.
                await client.run()
            yield client
        finally:
            if process.returncode is None:
                with contextlib.suppress(ProcessLookupError):
                    process.kill()
                await process.wait()


@contextlib.asynccontextmanager
async def connected(cluster: Cluster, load: Load) -> AsyncIterator[Client]:
    async with started(cluster.user_kubeconfig, load) as client:
        cluster.processes.ignore(client.process.pid)
        yield client


async def run(cluster: Cluster, load: Load) -> Figures:
    async with connected(cluster, load) as client:
        return await client.run()


async def run_step(cluster: Cluster, step: str, load: Load) -> Figures:
    """Runs a load under the profiler, and adds `server_cpu` to its result."""
    async with connected(cluster, load) as client:
        with cluster.profiler.step(cluster.processes, step):
            before = cluster.processes.cpu()
            result = await client.run()
            return result | {"server_cpu": cluster.processes.cpu() - before}
