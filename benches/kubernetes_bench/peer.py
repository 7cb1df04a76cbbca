"""The Kubernetes side: etcd, kube-apiserver, kube-scheduler and kube-controller-manager from conda-forge.

Every choice that differs from kubeadm's favours Kubernetes: no client rate limits, no leader election, no TLS to etcd,
and one identity in system:masters for all components, which skips RBAC and API Priority and Fairness.
"""

import contextlib
import os
import shutil
import subprocess
import sys
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path

from devices import NODES, node
from extension import certificate
from request_path import compact

from . import kubelet
from .cluster import ADDRESS, DEFAULT_ACCOUNT, Cluster, workspace

VERSION = "1.34.3"
PORT = 6443
ETCD = "http://127.0.0.1:2379"
# Requests per second that a component may send; the defaults are 20 to 50.
QPS = 100_000


def install(prefix: Path) -> None:
    """Needs the network, so it runs before the sandbox is entered."""
    programs = ["bin/etcd", "bin/kube-apiserver", "bin/kubelet", "lib/cni/bridge"]
    if all((prefix / program).exists() for program in programs):
        return
    if not shutil.which("micromamba"):
        sys.exit(f"failed to install Kubernetes in {prefix}: micromamba is not on the PATH")
    packages = [f"kubernetes-server={VERSION}", f"kubernetes-node={VERSION}", "etcd", "cni-plugins"]
    subprocess.run(["micromamba", "create", "-qy", "-p", prefix, "-c", "conda-forge", *packages], check=True)


def write_kubeconfig(path: Path, cluster: Cluster) -> None:
    server = {"server": f"https://127.0.0.1:{PORT}", "certificate-authority": str(cluster.ca)}
    user = {"client-certificate": str(cluster.identity), "client-key": str(cluster.identity)}
    access = {
        "clusters": [{"name": "bench", "cluster": server}],
        "users": [{"name": "bench", "user": user}],
        "contexts": [{"name": "bench", "context": {"cluster": "bench", "user": "bench"}}],
        "current-context": "bench",
    }
    path.write_text(compact(access))


def flags(values: dict[str, object]) -> list[str]:
    return [f"--{name}={value}" for name, value in values.items()]


@dataclass
class Kubernetes:
    """An installation. ETCD in the environment names another etcd."""

    prefix: Path

    def program(self, name: str) -> str:
        return (os.environ.get("ETCD") if name == "etcd" else None) or str(self.prefix / "bin" / name)

    def version(self) -> str:
        def word(program: str, index: int) -> str:
            return subprocess.check_output([program, "--version"], text=True).split()[index].removeprefix("v")

        versions = [f"Kubernetes {word(self.program('kube-apiserver'), 1)}", f"etcd {word(self.program('etcd'), 2)}"]
        versions += [f"{name} {word(name, 2)}" for name in ("containerd", "runc") if shutil.which(name)]
        return ", ".join(versions)

    def run(self, cluster: Cluster, name: str, values: dict[str, object]) -> None:
        cluster.control_plane.add(cluster.processes.start(name, [self.program(name), *flags(values)]))

    def start_api(self, cluster: Cluster, directory: Path, leaf: Path, key: Path) -> None:
        self.run(cluster, "etcd", {"data-dir": directory / "etcd", "listen-client-urls": ETCD, "advertise-client-urls": ETCD})
        apiserver: dict[str, object] = {
            "etcd-servers": ETCD,
            "secure-port": PORT,
            "advertise-address": ADDRESS,
            "client-ca-file": cluster.ca,
            "tls-cert-file": leaf,
            "tls-private-key-file": key,
            "authorization-mode": "RBAC",
            "service-cluster-ip-range": "10.96.0.0/16",
            "service-account-key-file": leaf,
            "service-account-signing-key-file": key,
            "service-account-issuer": "https://peer.invalid",
        }
        self.run(cluster, "kube-apiserver", apiserver)

    def start_controllers(self, cluster: Cluster, kubeconfig: Path, key: Path) -> None:
        common: dict[str, object] = {
            "kubeconfig": kubeconfig,
            "kube-api-qps": QPS,
            "kube-api-burst": QPS,
            "leader-elect": "false",
            "secure-port": 0,
        }
        manager: dict[str, object] = {
            "root-ca-file": cluster.ca,
            "service-account-private-key-file": key,
            "flex-volume-plugin-dir": kubeconfig.with_name("flex"),
            # Node objects without a process must stay Ready.
            "node-monitor-grace-period": "1h",
        }
        self.run(cluster, "kube-scheduler", common)
        self.run(cluster, "kube-controller-manager", common | manager)

    @contextlib.asynccontextmanager
    async def start(self, logs: Path, image: Path | None) -> AsyncIterator[Cluster]:
        # The host is restored last, when the workspace has ended all processes.
        with contextlib.ExitStack() as host, workspace(logs) as (processes, directory):
            ca, leaf, key = certificate(directory)
            cluster = Cluster(processes, PORT, ca, directory / "admin.pem")
            cluster.identity.write_bytes(leaf.read_bytes() + key.read_bytes())
            kubeconfig = directory / "kubeconfig"
            write_kubeconfig(kubeconfig, cluster)
            self.start_api(cluster, directory, leaf, key)
            await cluster.wait_for("/readyz")
            self.start_controllers(cluster, kubeconfig, key)
            if image:
                cgroup = host.enter_context(kubelet.protected_host())
                await kubelet.start_containerd(cluster, directory, self.prefix / "lib/cni", image)
                configuration = kubelet.write_configuration(directory, cgroup, QPS)
                values = {"config": configuration, "kubeconfig": kubeconfig, "hostname-override": "bench", "node-ip": ADDRESS}
                values |= {"root-dir": directory / "kubelet", "cert-dir": directory / "kubelet/pki"}
                processes.start("kubelet", [self.program("kubelet"), *flags(values)])
            else:
                await cluster.create(NODES, node("bench"))
            await cluster.wait_for(DEFAULT_ACCOUNT)
            await cluster.wait_for("/api/v1/namespaces/default/configmaps/kube-root-ca.crt")
            yield cluster
