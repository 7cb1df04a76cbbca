"""A whole node of each side, with default settings."""

import abc
import base64
import contextlib
import hashlib
import http.client
import json
import platform
import re
import shutil
import ssl
from collections.abc import Callable
from pathlib import Path

from extension import certificate
from import_lab import objects
from import_lab.commands import (
    KUBERNETES,
    PROGRAMS,
    Json,
    eventually,
    issue_certificate,
)
from kubernetes_bench import image, kubelet, peer
from kubernetes_bench.cluster import ADDRESS, Cluster

from .machine import Machine

NODE = "small"
POLL_SECONDS = 0.05
COREDNS_IMAGE = "bench.invalid/coredns:1"
COREFILE = """\
.:53 {
    errors
    health
    ready
    kubernetes cluster.local in-addr.arpa ip6.arpa
    prometheus :9153
    forward . /etc/resolv.conf
    cache 30
    reload
    loadbalance
}
"""


class Node(abc.ABC):
    def __init__(self, machine: Machine) -> None:
        self.machine = machine
        self.ca = machine.directory / "ca.crt"
        self.identity = machine.directory / "admin.pem"

    @abc.abstractmethod
    def start_api(self) -> None:
        """Returns when the API has served a list."""

    @abc.abstractmethod
    def start_workloads(self) -> None:
        """Starts the components that need the API."""

    @abc.abstractmethod
    def provision(self) -> None:
        """Loads the images and add-ons, after the first start."""

    def request(self, path: str, body: Json | None = None) -> Json:
        tls = ssl.create_default_context(cafile=self.ca)
        tls.load_cert_chain(self.identity)
        with contextlib.closing(http.client.HTTPSConnection("127.0.0.1", peer.PORT, context=tls, timeout=30)) as connection:
            connection.request("POST" if body else "GET", path, json.dumps(body) if body else None, {"Content-Type": "application/json"})
            response = connection.getresponse()
            if response.status >= 300:
                raise RuntimeError(f"{path} returned {response.status}: {response.read()!r}")
            return dict(json.load(response))

    def create(self, item: Json) -> Json:
        group = "/api/v1" if item["apiVersion"] == "v1" else f"/apis/{item['apiVersion']}"
        namespace = f"/namespaces/{item['metadata']['namespace']}" if "namespace" in item["metadata"] else ""
        return self.request(f"{group}{namespace}/{item['kind'].lower()}s", item)

    def wait(self, what: str, probe: Callable[[], object], interval: float = POLL_SECONDS) -> None:
        """Fails at once if a component exits."""
        processes = self.machine.processes
        eventually(what, lambda: any(server.poll() is not None for server in processes.servers.values()) or probe(), interval)
        processes.check()

    def pods(self) -> list[Json]:
        return list(self.request("/api/v1/pods")["items"])

    def wait_for_pods(self, namespace: str, count: int) -> None:
        def are_ready() -> bool:
            return sum(pod["metadata"]["namespace"] == namespace and has_condition(pod, "Ready") for pod in self.pods()) == count

        self.wait(f"{count} ready pods in {namespace}", are_ready, 1)


class ShoalNode(Node):
    def __init__(self, machine: Machine, binary: Path) -> None:
        super().__init__(machine)
        shutil.copy(binary, machine.programs / "shoal")

    def start_api(self) -> None:
        self.machine.start("shoal", "up", "--config", "/dev/null", "--name", NODE)
        kubeconfig = self.machine.disk / "lib/shoal/admin.kubeconfig"
        self.wait("the kubeconfig", kubeconfig.exists)
        pem = {name: base64.b64decode(value) for name, value in re.findall(r"([\w-]+)-data\W+([\w+/=]+)", kubeconfig.read_text())}
        self.ca.write_bytes(pem["certificate-authority"])
        self.identity.write_bytes(pem["client-certificate"] + pem["client-key"])
        self.wait("the API", lambda: self.request("/api/v1/namespaces")["items"])

    def start_workloads(self) -> None:
        """The node process is the only component."""

    def provision(self) -> None:
        self.wait("the built-in image", lambda: "toolbox" in self.machine.run("shoal", "image", "ls"), 1)
        self.machine.run("shoal", "image", "import", image.archive())


class KubernetesNode(Node):
    """Lighter than kubeadm's: no static pods, no TLS to etcd, one CoreDNS pod, and one administrator for all components."""

    def __init__(self, machine: Machine) -> None:
        super().__init__(machine)
        directory = machine.directory
        servers = ["etcd", "kube-apiserver", "kube-scheduler", "kube-controller-manager", "kubelet", "kube-proxy"]
        for name in servers:
            shutil.copy(peer.Kubernetes(KUBERNETES).program(name), machine.programs / name)
        machine.install("containerd", "containerd-shim-runc-v2", "runc")
        machine.install(*(KUBERNETES / "lib/cni" / name for name in ("bridge", "host-local", "loopback")))
        certificate(directory)
        self.leaf, self.key = issue_certificate(directory, "server", "/O=system:masters/CN=admin", "IP:127.0.0.1,IP:10.96.0.1")
        self.identity.write_bytes(self.leaf.read_bytes() + self.key.read_bytes())
        self.kubeconfig = directory / "kubeconfig"
        Cluster(machine.processes, peer.PORT, self.ca, self.identity).write_kubeconfig(self.kubeconfig, self.identity)
        bridge = {"type": "bridge", "isDefaultGateway": True, "ipam": {"type": "host-local", "subnet": "10.244.0.0/24"}}
        (machine.disk / "lib/cni").mkdir()
        (machine.disk / "lib/cni/small.conflist").write_text(json.dumps({"cniVersion": "1.0.0", "name": NODE, "plugins": [bridge]}))
        containerd = kubelet.CONTAINERD.format(directory="/var/lib", image=image.IMAGE, plugins=machine.programs)
        (directory / "containerd.toml").write_text(containerd)

    def start(self, name: str, values: Json) -> None:
        self.machine.start(name, *peer.flags(values))

    def start_api(self) -> None:
        self.start("etcd", {"data-dir": "/var/lib/etcd", "listen-client-urls": peer.ETCD, "advertise-client-urls": peer.ETCD})
        self.start("containerd", {"config": self.machine.directory / "containerd.toml"})
        apiserver = {
            "etcd-servers": peer.ETCD,
            "advertise-address": ADDRESS,
            "client-ca-file": self.ca,
            "tls-cert-file": self.leaf,
            "tls-private-key-file": self.key,
            "authorization-mode": "Node,RBAC",
            "service-cluster-ip-range": "10.96.0.0/16",
            "service-account-key-file": self.leaf,
            "service-account-signing-key-file": self.key,
            "service-account-issuer": "https://peer.invalid",
        }
        self.start("kube-apiserver", apiserver)
        self.wait("the API", lambda: self.request("/api/v1/namespaces")["items"])

    def start_workloads(self) -> None:
        for name, value in kubelet.SYSCTLS.items():
            if Path(f"/proc/sys/{name}").exists():
                self.machine.cover(f"/proc/sys/{name}", f"{value}\n")
        access: Json = {"kubeconfig": self.kubeconfig}
        self.start("kube-scheduler", access)
        manager = {"root-ca-file": self.ca, "service-account-private-key-file": self.key, "flex-volume-plugin-dir": "/var/lib/flex"}
        self.start("kube-controller-manager", access | manager)
        access["hostname-override"] = NODE
        # Any other conntrack limit would change a sysctl of the host.
        self.start("kube-proxy", access | {"conntrack-max-per-core": 0})
        # The kubelet exits if it connects before the CRI plugin has recovered its state.
        self.wait("containerd", lambda: "Start streaming server" in (self.machine.logs / "containerd.log").read_text())
        network = {"node-ip": ADDRESS, "cluster-dns": "10.96.0.10", "cluster-domain": "cluster.local"}
        self.start("kubelet", access | network | {"volume-plugin-dir": "/var/lib/flex", "fail-swap-on": "false"})

    def provision(self) -> None:
        for archive in (image.archive(), coredns_archive(self.machine.directory)):
            self.machine.run("ctr", "--namespace", "k8s.io", "images", "import", archive)
        self.wait("kube-system", lambda: self.request("/api/v1/namespaces/kube-system/serviceaccounts/default"), 1)
        for item in coredns():
            self.create(item)
        self.wait_for_pods("kube-system", 1)


def coredns() -> list[Json]:
    labels = {"k8s-app": "kube-dns"}
    container = {
        "image": COREDNS_IMAGE,
        "command": ["/coredns", "-conf", "/etc/coredns/Corefile"],
        "volumeMounts": [{"name": "config", "mountPath": "/etc/coredns"}],
        "livenessProbe": {"httpGet": {"path": "/health", "port": 8080}, "initialDelaySeconds": 60, "timeoutSeconds": 5},
        "readinessProbe": {"httpGet": {"path": "/ready", "port": 8181}},
    }
    pod = objects.pod_spec(container, dnsPolicy="Default", volumes=[{"name": "config", "configMap": {"name": "coredns"}}])
    return [
        objects.reader_role("coredns"),
        objects.binding("coredns", "coredns", {"kind": "ServiceAccount", "namespace": "kube-system", "name": "default"}),
        objects.resource("v1", "ConfigMap", "kube-system/coredns", data={"Corefile": COREFILE}),
        objects.workload("Deployment", "kube-system/coredns", labels, pod),
        objects.service("kube-system/kube-dns", labels, [{"port": 53, "protocol": "UDP"}], clusterIP="10.96.0.10"),
    ]


def coredns_archive(directory: Path) -> Path:
    layer = image.tar({"coredns": (PROGRAMS / "bin/coredns").read_bytes()})
    configuration = {
        "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()],
        "os": "linux",
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]},
    }
    manifest = [{"Config": "config.json", "RepoTags": [COREDNS_IMAGE], "Layers": ["layer.tar"]}]
    files = {"layer.tar": layer, "config.json": json.dumps(configuration).encode(), "manifest.json": json.dumps(manifest).encode()}
    path = directory / "coredns.tar"
    path.write_bytes(image.tar(files))
    return path


def has_condition(item: Json, kind: str) -> bool:
    return any(condition["type"] == kind and condition["status"] == "True" for condition in item["status"].get("conditions", []))


def fetch(address: str, port: int, path: str, timeout: float) -> bytes:
    """The body of a pod's response, which is empty unless the status is 200."""
    with contextlib.closing(http.client.HTTPConnection(address, port, timeout=timeout)) as connection:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.read() if response.status == 200 else b""
