"""The Shoal side: one node with its default controllers."""

import asyncio
import base64
import contextlib
import os
import re
import shutil
import subprocess
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path

from . import access, cgroup
from .cluster import DEFAULT_ACCOUNT, Cluster, measured_workspace
from .profilers import Profiler

PORT = 6443
# Node objects without a process must stay Ready.
HOLLOW_SETTINGS = {"SHOAL_CONTROL_DECLARE_AFTER": "1h"}
# The builds, by the end of their directory's path.
BUILDS = {
    "optimized/release": "the profile-guided release build",
    "release": "the release build without a profile",
    "debug": "the build of `make test`",
    "quick": "the build of `make up`",
}


def describe_build(binary: str) -> str:
    """BENCH_BUILD in the environment names the build of a binary that has been moved or unpacked."""
    directory = Path(shutil.which(binary) or binary).resolve().parent
    build = next((name for pattern, name in BUILDS.items() if directory.match(pattern)), "an unknown build")
    version = subprocess.check_output([binary, "version"], text=True).splitlines()[0]
    return f"{version}, {os.environ.get('BENCH_BUILD') or build}"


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
    cluster.write_kubeconfig(cluster.admin_kubeconfig, cluster.identity)


@dataclass
class Shoal:
    """A binary. It inherits the SHOAL_* settings of the environment."""

    binary: str
    wrapper: list[str]
    profiler: Profiler

    def version(self) -> str:
        return describe_build(self.binary)

    @contextlib.asynccontextmanager
    async def start(self, logs: Path, image: Path | None) -> AsyncIterator[Cluster]:
        # The bridge also names the cgroup of the pods, the shims and the edge process, which no other node may share.
        bridge = f"b{os.urandom(3).hex()}"
        with cgroup.removed_afterwards(f"shoal-{bridge}") as pods, measured_workspace(logs) as (processes, directory):
            processes.other_groups.append(pods)
            cluster = Cluster(processes, PORT, directory / "ca.crt", directory / "admin.pem", self.profiler)
            data = ["--data", str(directory / "data")]
            # A profile refers to the binary by its path, which must outlast the run.
            is_profiled = self.wrapper or type(self.profiler) is not Profiler
            node = [self.binary if is_profiled else cgroup.uncached_copy(self.binary), "up", "--config", "/dev/null", *data]
            node += ["--runtime", "embedded" if image else "hollow", "--name", "bench", "--listen", f"0.0.0.0:{PORT}"]
            settings = {
                "SHOAL_NETWORK_BRIDGE": bridge,
                "SHOAL_AUDIT_POLICY_FILE": str(access.write_audit_policy(directory)),
                "SHOAL_AUDIT_LOG_PATH": str(cluster.audit_log),
            } | ({} if image else HOLLOW_SETTINGS)
            processes.start("shoal", [*self.wrapper, *self.profiler.wrapper(), *node], settings)
            try:
                await extract_credentials(directory / "data/admin.kubeconfig", cluster)
                await cluster.wait_for(DEFAULT_ACCOUNT)
                await cluster.wait_for("/api/v1/nodes/bench")
                await access.grant(cluster)
                processes.run("user", [self.binary, "user", "create", access.USER, *data, "--output", str(cluster.user_kubeconfig)])
                if image:
                    processes.run("import", [self.binary, "image", "import", *data, str(image)], settings)
                yield cluster
            finally:
                if self.wrapper:
                    processes.terminate("shoal")
                if image:
                    processes.run("down", [self.binary, "down", *data], settings)
