"""The Kubernetes side: kube-apiserver, kube-scheduler and kube-controller-manager from conda-forge, and etcd.

It has Shoal's audit policy.
Every other choice that differs from kubeadm's favours Kubernetes: no client rate limits, no leader election, no TLS to etcd,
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

from . import access, cgroup, go, kubelet
from .cluster import ADDRESS, DEFAULT_ACCOUNT, Cluster, measured_workspace

# The newest that conda-forge has.
VERSION = "1.34.3"
ETCD_MODULE = "go.etcd.io/etcd/server/v3"
PORT = 6443
ETCD = "http://127.0.0.1:2379"
# Requests per second that a component may send; the defaults are 20 to 50.
QPS = 100_000


def install(prefix: Path) -> None:
    """Needs the network, so it runs before the sandbox is entered."""
    install_packages(prefix)
    # conda-forge's etcd is 3.4, with which kube-apiserver cannot serve consistent lists from its watch cache.
    etcd = prefix / "bin/etcd"
    if not etcd.exists() or version_word(str(etcd), 2) != go.required_version("etcd", ETCD_MODULE):
        etcd.unlink(missing_ok=True)
        go.build("etcd", ETCD_MODULE, etcd)


def install_packages(prefix: Path) -> None:
    programs = ["bin/kube-apiserver", "bin/kubelet", "lib/cni/bridge"]
    if all((prefix / program).exists() for program in programs):
        return
    if not shutil.which("micromamba"):
        sys.exit(f"failed to install Kubernetes in {prefix}: micromamba is not on the PATH")
    packages = [f"kubernetes-server={VERSION}", f"kubernetes-node={VERSION}", "cni-plugins"]
    subprocess.run(["micromamba", "create", "-qy", "-p", prefix, "-c", "conda-forge", *packages], check=True)


def version_word(program: str, index: int) -> str:
    return subprocess.check_output([program, "--version"], text=True).split()[index].removeprefix("v")


def issue_user(cluster: Cluster) -> None:
    identity = cluster.identity.with_name("user.pem")
    request = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", "-"]
    request += ["-subj", f"/CN={access.USER}", "-addext", "basicConstraints=CA:FALSE"]
    request += ["-CA", str(cluster.ca), "-CAkey", str(cluster.ca.with_suffix(".key"))]
    identity.write_bytes(subprocess.run(request, check=True, capture_output=True).stdout)
    cluster.write_kubeconfig(cluster.user_kubeconfig, identity)


def flags(values: dict[str, object]) -> list[str]:
    return [f"--{name}={value}" for name, value in values.items()]


@dataclass
class Kubernetes:
    """An installation. ETCD in the environment names another etcd."""

    prefix: Path

    def program(self, name: str) -> str:
        return (os.environ.get("ETCD") if name == "etcd" else None) or str(self.prefix / "bin" / name)

    def version(self) -> str:
        origin = "given in ETCD" if os.environ.get("ETCD") else "built from its Go module"
        versions = [f"Kubernetes {version_word(self.program('kube-apiserver'), 1)} from conda-forge"]
        versions += [f"etcd {version_word(self.program('etcd'), 2)} {origin}"]
        versions += [f"{name} {version_word(name, 2)}" for name in ("containerd", "runc") if shutil.which(name)]
        return ", ".join(versions)

    def run(self, cluster: Cluster, name: str, values: dict[str, object]) -> None:
        program = cgroup.uncached_copy(self.program(name)) if cluster.processes.group else self.program(name)
        cluster.control_plane.add(cluster.processes.start(name, [program, *flags(values)]))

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
            "audit-policy-file": access.write_audit_policy(directory),
            "audit-log-path": cluster.audit_log,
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
        with contextlib.ExitStack() as host, measured_workspace(logs) as (processes, directory):
            ca, leaf, key = certificate(directory)
            cluster = Cluster(processes, PORT, ca, directory / "admin.pem")
            cluster.identity.write_bytes(leaf.read_bytes() + key.read_bytes())
            kubeconfig = cluster.admin_kubeconfig
            cluster.write_kubeconfig(kubeconfig, cluster.identity)
            issue_user(cluster)
            self.start_api(cluster, directory, leaf, key)
            await cluster.wait_for("/readyz")
            await access.grant(cluster)
            self.start_controllers(cluster, kubeconfig, key)
            if image:
                pods = host.enter_context(kubelet.protected_host())
                processes.other_groups.append(cgroup.ROOT / pods[1:])
                await kubelet.start_containerd(cluster, directory, self.prefix / "lib/cni", image)
                configuration = kubelet.write_configuration(directory, pods, QPS)
                values = {"config": configuration, "kubeconfig": kubeconfig, "hostname-override": "bench", "node-ip": ADDRESS}
                values |= {"root-dir": directory / "kubelet", "cert-dir": directory / "kubelet/pki"}
                processes.start("kubelet", [cgroup.uncached_copy(self.program("kubelet")), *flags(values)])
            else:
                await cluster.create(NODES, node("bench"))
            await cluster.wait_for(DEFAULT_ACCOUNT)
            await cluster.wait_for("/api/v1/namespaces/default/configmaps/kube-root-ca.crt")
            yield cluster
