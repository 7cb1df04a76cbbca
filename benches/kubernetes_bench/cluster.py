"""What the measurements need of a side, be it Shoal or Kubernetes."""

import asyncio
import contextlib
import os
import ssl
import tempfile
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Protocol

from request_path import Connection, compact
from sampling import isolate_network

from . import cgroup
from .profilers import Profiler
from .sandbox import Processes, unmount_below

# The address that `isolate_network` assigns. Its default route leads to a bridge without ports.
ADDRESS = "192.0.2.1"
DEFAULT_ACCOUNT = "/api/v1/namespaces/default/serviceaccounts/default"
POLL_SECONDS = 0.1


@dataclass
class Cluster:
    """A running control plane. Its methods are for the requests that are not timed."""

    processes: Processes
    port: int
    ca: Path
    # An administrator's certificate and key.
    identity: Path
    profiler: Profiler = field(default_factory=Profiler)
    # Processes that serve only the control plane, and so do not count for the memory of a pod.
    control_plane: set[int] = field(default_factory=set)

    @property
    def admin_kubeconfig(self) -> Path:
        return self.identity.with_name("kubeconfig")

    @property
    def user_kubeconfig(self) -> Path:
        """That of the load client, which only RBAC authorizes."""
        return self.identity.with_name("user.kubeconfig")

    @property
    def audit_log(self) -> Path:
        return self.identity.with_name("audit") / "audit.log"

    def write_kubeconfig(self, path: Path, identity: Path) -> None:
        server = {"server": f"https://127.0.0.1:{self.port}", "certificate-authority": str(self.ca)}
        user = {"client-certificate": str(identity), "client-key": str(identity)}
        access = {
            "clusters": [{"name": "bench", "cluster": server}],
            "users": [{"name": "bench", "user": user}],
            "contexts": [{"name": "bench", "context": {"cluster": "bench", "user": "bench"}}],
            "current-context": "bench",
        }
        path.write_text(compact(access))

    @contextlib.asynccontextmanager
    async def connection(self) -> AsyncIterator[Connection]:
        tls = ssl.create_default_context(cafile=self.ca)
        tls.load_cert_chain(self.identity)
        connection = Connection(*await asyncio.open_connection("127.0.0.1", self.port, ssl=tls))
        try:
            yield connection
        finally:
            connection.writer.transport.abort()

    async def get(self, path: str) -> bytes:
        async with self.connection() as connection:
            return await connection.expect(200, "GET", path)

    async def create(self, path: str, body: object) -> None:
        async with self.connection() as connection:
            await connection.expect(201, "POST", path, compact(body))

    async def wait_for(self, path: str, text: str = "") -> None:
        """Polls until the server is up and its response contains `text`."""
        while True:
            with contextlib.suppress(OSError, asyncio.IncompleteReadError):
                async with self.connection() as connection:
                    while True:
                        code, body = await connection.send("GET", path)
                        if code == 200 and text.encode() in body:
                            return
                        self.processes.check()
                        await asyncio.sleep(POLL_SECONDS)
            self.processes.check()
            await asyncio.sleep(POLL_SECONDS)


class Side(Protocol):
    """A system under test."""

    def version(self) -> str: ...

    def start(self, logs: Path, image: Path | None) -> contextlib.AbstractAsyncContextManager[Cluster]:
        """Starts a fresh cluster with one Node, which runs real containers only if it is given an image archive."""


@contextlib.contextmanager
def workspace(logs: Path, group: Path | None = None) -> Iterator[tuple[Processes, Path]]:
    """The processes and the data directory of one cluster, which are removed afterwards."""
    # In a new network namespace, no cluster pays for the packet filter rules of an earlier one.
    isolate_network()
    logs.mkdir(parents=True, exist_ok=True)
    processes = Processes(logs, group)
    with tempfile.TemporaryDirectory() as directory:
        try:
            yield processes, Path(directory)
        finally:
            processes.kill()
            unmount_below(Path(directory))


@contextlib.contextmanager
def measured_workspace(logs: Path) -> Iterator[tuple[Processes, Path]]:
    """A workspace whose servers run in a new memory cgroup."""
    with cgroup.removed_afterwards(f"shoal-bench-{os.urandom(4).hex()}") as group:
        cgroup.create(group)
        with workspace(logs, group) as parts:
            yield parts
