"""A kubelet with containerd, runc and the CNI bridge plugin, confined so that it leaves nothing on the host."""

import asyncio
import contextlib
import os
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from request_path import compact

from .cgroup import hierarchies, removed_afterwards, uncached_copy
from .cluster import POLL_SECONDS, Cluster
from .image import IMAGE

# The kubelet sets these for the whole machine unless they already have these values.
SYSCTLS = {
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1_000_000,
    "kernel/keys/root_maxbytes": 25_000_000,
}
# No setting moves these directories.
FIXED_DIRECTORIES = ["/run/containerd", "/run/netns", "/var/lib/cni", "/var/lib/kubelet", "/var/log/containers"]

CONTAINERD = """\
version = 2
root = "{directory}/containerd"
state = "/run/containerd"
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{image}"
restrict_oom_score_adj = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "{plugins}"
conf_dir = "{directory}/cni"
"""


def remove_if_empty(directory: Path | str) -> None:
    with contextlib.suppress(OSError):
        os.rmdir(directory)


@contextlib.contextmanager
def protected_host() -> Iterator[str]:
    """Covers the host's sysctls and directories in the bench's mount namespace. Yields a new cgroup for the pods."""
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as undo:

        def cover(target: str, *source: str) -> None:
            subprocess.run(["mount", *source, target], check=True)
            undo.callback(subprocess.run, ["umount", "--lazy", target], check=False)

        for name, value in SYSCTLS.items():
            stand_in = Path(directory) / Path(name).name
            stand_in.write_text(f"{value}\n")
            if Path(f"/proc/sys/{name}").exists():
                cover(f"/proc/sys/{name}", "--bind", str(stand_in))
        for fixed in FIXED_DIRECTORIES:
            if not Path(fixed).exists():
                Path(fixed).mkdir()
                undo.callback(remove_if_empty, fixed)
            cover(fixed, "-t", "tmpfs", "bench")
        cgroup = f"shoal-bench-{Path(directory).name}"
        undo.enter_context(removed_afterwards(cgroup))
        for hierarchy in hierarchies():
            (hierarchy / cgroup).mkdir(exist_ok=True)
        yield f"/{cgroup}"


async def start_containerd(cluster: Cluster, directory: Path, plugins: Path, image: Path) -> None:
    addresses = {"type": "host-local", "subnet": "10.244.0.0/22", "routes": [{"dst": "0.0.0.0/0"}]}
    bridge = {"type": "bridge", "bridge": "cni0", "isGateway": True, "ipam": addresses}
    (directory / "cni").mkdir()
    (directory / "cni/bench.conflist").write_text(compact({"cniVersion": "1.0.0", "name": "bench", "plugins": [bridge]}))
    configuration = directory / "containerd.toml"
    configuration.write_text(CONTAINERD.format(directory=directory, image=IMAGE, plugins=plugins))
    copies = [uncached_copy(name) for name in ("containerd", "containerd-shim-runc-v2", "runc")]
    search_path = os.pathsep.join([*map(os.path.dirname, copies), os.environ["PATH"]])
    cluster.processes.start("containerd", [copies[0], "--config", str(configuration)], {"PATH": search_path})
    while not Path("/run/containerd/containerd.sock").exists():
        cluster.processes.check()
        await asyncio.sleep(POLL_SECONDS)
    ctr = ["ctr", "--address", "/run/containerd/containerd.sock", "--namespace", "k8s.io"]
    cluster.processes.run("import", [*ctr, "images", "import", str(image)])


def write_configuration(directory: Path, cgroup: str, qps: int) -> Path:
    settings = {
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "containerRuntimeEndpoint": "unix:///run/containerd/containerd.sock",
        "cgroupDriver": "cgroupfs",
        "cgroupRoot": cgroup,
        "podLogsDir": str(directory / "logs"),
        "volumePluginDir": str(directory / "flex"),
        "kubeAPIQPS": qps,
        "kubeAPIBurst": qps,
        "maxPods": 250,
        "clusterDNS": ["10.96.0.10"],
        "clusterDomain": "cluster.local",
        "resolvConf": "",
        "makeIPTablesUtilChains": False,
        # Swap or a nearly full disk must not keep pods from starting.
        "failSwapOn": False,
        "evictionHard": {"memory.available": "100Mi"},
        "imageGCHighThresholdPercent": 100,
    }
    path = directory / "kubelet.json"
    path.write_text(compact(settings))
    return path
