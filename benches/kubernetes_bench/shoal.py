"""The Shoal side: one node with its default controllers and audit log."""

import asyncio
import base64
import contextlib
import re
import subprocess
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path

from .cluster import DEFAULT_ACCOUNT, Cluster, workspace
from .profilers import Profiler

PORT = 6443
# Node objects without a process must stay Ready.
HOLLOW_SETTINGS = {"SHOAL_CONTROL_DECLARE_AFTER": "1h"}
# The bridge also names the node's cgroup, which must not be that of another node on this host.
CONTAINER_SETTINGS = {"SHOAL_NETWORK_BRIDGE": "peers"}


async def extract_credentials(kubeconfig: Path, cluster: Cluster) -> None:
    fields: dict[str, str] = {}
    while len(fields) < 3:
        cluster.processes.check()
        await asyncio.sleep(0.02)
        with contextlib.suppress(FileNotFoundError):
            fields = dict(re.findall(r"([\w-]+)-data\W+([\w+/=]+)", kubeconfig.read_text()))
    pem = {name: base64.b64decode(value) for name, value in fields.items()}
    cluster.ca.write_bytes(pem["certificate-authority"])
    cluster.identity.write_bytes(pem["client-certificate"] + pem["client-key"])


@dataclass
class Shoal:
    """A binary. It inherits the SHOAL_* settings of the environment."""

    binary: str
    wrapper: list[str]
    profiler: Profiler

    def version(self) -> str:
        return subprocess.check_output([self.binary, "version"], text=True).splitlines()[0]

    @contextlib.asynccontextmanager
    async def start(self, logs: Path, image: Path | None) -> AsyncIterator[Cluster]:
        with workspace(logs) as (processes, directory):
            data = ["--data", str(directory / "data")]
            runtime = "embedded" if image else "hollow"
            node = [self.binary, "up", "--config", "/dev/null", *data, "--runtime", runtime]
            node += ["--name", "bench", "--listen", f"0.0.0.0:{PORT}"]
            settings = CONTAINER_SETTINGS if image else HOLLOW_SETTINGS
            processes.start("shoal", [*self.wrapper, *self.profiler.wrapper(), *node], settings)
            cluster = Cluster(processes, PORT, directory / "ca.crt", directory / "admin.pem", self.profiler)
            try:
                await extract_credentials(directory / "data/admin.kubeconfig", cluster)
                await cluster.wait_for(DEFAULT_ACCOUNT)
                await cluster.wait_for("/api/v1/nodes/bench")
                if image:
                    processes.run("import", [self.binary, "image", "import", *data, str(image)], settings)
                yield cluster
            finally:
                if self.wrapper:
                    processes.terminate("shoal")
                if image:
                    processes.run("down", [self.binary, "down", *data], settings)
