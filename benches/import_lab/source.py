"""The source: one machine with upstream Kubernetes, and the address ranges, ports and directories of k3s."""

import asyncio
import base64
import contextlib
import json
import os
import shutil
import signal
from collections.abc import Iterator
from pathlib import Path

from extension import certificate
from kubernetes_bench import image, kubelet, peer
from kubernetes_bench.cgroup import hierarchies
from kubernetes_bench.cluster import ADDRESS, DEFAULT_ACCOUNT, Cluster, workspace
from kubernetes_bench.sandbox import Processes

from .commands import (
    IMAGES,
    KUBERNETES,
    ROOT,
    Client,
    Json,
    eventually,
    issue_certificate,
    run,
)
from .objects import BUSYBOX, resource

NODE = "k3s-server"
STORAGE = Path("/var/lib/rancher/k3s/storage")
CONFIGURATION = Path("/etc/rancher/k3s")
PRIVATE_DIRECTORIES = ["/var/lib/rancher", "/etc/rancher", "/etc/shoal"]
# Shoal does not serve this version.
REMOVED_API = "certificates.k8s.io/v1alpha1"
CTR = ["ctr", "--address", "/run/containerd/containerd.sock", "--namespace", "k8s.io"]


class Source(Client):
    def __init__(self, processes: Processes, directory: Path, cgroup: str) -> None:
        super().__init__(directory / "k3s.yaml", ADDRESS)
        self.processes = processes
        self.directory = directory
        self.cgroup = cgroup
        self.ca = certificate(directory)[0]
        names = f"IP:127.0.0.1,IP:{ADDRESS},IP:10.43.0.1,DNS:kubernetes.default.svc"
        self.leaf, self.key = issue_certificate(directory, "server", "/O=system:masters/CN=system:admin", names)
        self.cluster = Cluster(processes, peer.PORT, self.ca, directory / "admin.pem")
        self.cluster.identity.write_bytes(self.leaf.read_bytes() + self.key.read_bytes())
        self.write_kubeconfig(self.kubeconfig, self.leaf, self.key)
        self.busybox = build_busybox(directory)
        self.components = self.control_plane_flags() | self.node_flags()

    def write_kubeconfig(self, path: Path, leaf: Path, key: Path) -> None:
        server = {"server": f"https://{ADDRESS}:{peer.PORT}", "certificate-authority-data": encoded(self.ca)}
        access = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "default", "cluster": server}],
            "users": [{"name": "default", "user": {"client-certificate-data": encoded(leaf), "client-key-data": encoded(key)}}],
            "contexts": [{"name": "default", "context": {"cluster": "default", "user": "default"}}],
            "current-context": "default",
        }
        path.touch(0o600)
        path.write_text(json.dumps(access))

    def control_plane_flags(self) -> dict[str, Json]:
        common = {"kubeconfig": self.kubeconfig, "leader-elect": "false", "secure-port": 0, "kube-api-qps": 500}
        return {
            "etcd": {"data-dir": self.directory / "etcd", "listen-client-urls": peer.ETCD, "advertise-client-urls": peer.ETCD},
            "kube-apiserver": {
                "etcd-servers": peer.ETCD,
                "advertise-address": ADDRESS,
                "allow-privileged": "true",
                "client-ca-file": self.ca,
                "tls-cert-file": self.leaf,
                "tls-private-key-file": self.key,
                "kubelet-client-certificate": self.leaf,
                "kubelet-client-key": self.key,
                "kubelet-preferred-address-types": "InternalIP",
                "authorization-mode": "Node,RBAC",
                "enable-aggregator-routing": "true",
                "service-cluster-ip-range": "10.43.0.0/16",
                "service-account-key-file": self.leaf,
                "service-account-signing-key-file": self.key,
                "service-account-issuer": "https://kubernetes.default.svc.cluster.local",
                "feature-gates": "ClusterTrustBundle=true",
                "runtime-config": f"{REMOVED_API}/clustertrustbundles=true",
            },
            "kube-scheduler": common,
            "kube-controller-manager": {
                **common,
                "root-ca-file": self.ca,
                "service-account-private-key-file": self.key,
                "use-service-account-credentials": "true",
                "flex-volume-plugin-dir": self.directory / "flex",
                "allocate-node-cidrs": "true",
                "cluster-cidr": "10.42.0.0/16",
                "node-monitor-grace-period": "1h",
            },
        }

    def node_flags(self) -> dict[str, Json]:
        addresses = {"type": "host-local", "subnet": "10.42.0.0/24"}
        bridge = {"type": "bridge", "bridge": "cni0", "isDefaultGateway": True, "hairpinMode": True, "ipam": addresses}
        plugins = [bridge, {"type": "portmap", "capabilities": {"portMappings": True}}]
        (self.directory / "cni").mkdir()
        (self.directory / "cni/k3s.conflist").write_text(json.dumps({"cniVersion": "1.0.0", "name": "cbr0", "plugins": plugins}))
        containerd = self.directory / "containerd.toml"
        containerd.write_text(kubelet.CONTAINERD.format(directory=self.directory, image=image.IMAGE, plugins=KUBERNETES / "lib/cni"))
        common = {"kubeconfig": self.kubeconfig, "hostname-override": NODE}
        return {
            "containerd": {"config": containerd},
            "kubelet": {
                **common,
                "config": kubelet.write_configuration(self.directory, self.cgroup, peer.QPS),
                "node-ip": ADDRESS,
                "cluster-dns": "10.43.0.10",
                "client-ca-file": self.ca,
                "provider-id": f"k3s://{NODE}",
                "node-labels": "node.kubernetes.io/instance-type=k3s",
            },
            # Any other conntrack limit would change a sysctl of the host.
            "kube-proxy": common | {"cluster-cidr": "10.42.0.0/16", "conntrack-max-per-core": 0},
        }

    def start_component(self, name: str) -> None:
        program = name if name == "containerd" else str(KUBERNETES / "bin" / name)
        self.processes.start(name, [program, *peer.flags(self.components[name])])
        if name == "kube-apiserver":
            self.wait_for("/readyz")
        if name == "containerd":
            # The kubelet exits if it connects before the CRI plugin has recovered its state.
            eventually(name, lambda: "Start streaming server" in (self.processes.logs / "containerd.log").read_text(), 0.1)

    def kill_component(self, name: str) -> None:
        server = self.processes.servers.pop(name)
        server.kill()
        server.wait()

    def wait_for(self, path: str) -> None:
        asyncio.run(asyncio.wait_for(self.cluster.wait_for(path), 300))

    def start(self) -> None:
        """Starts each component that does not run."""
        for name in self.components:
            if name not in self.processes.servers:
                self.start_component(name)
        self.wait_for(DEFAULT_ACCOUNT)
        self.wait_for(f"/api/v1/nodes/{NODE}")

    def kill_all(self) -> None:
        """Has the effect of k3s-killall.sh: no servers, containers, bridge or packet filter rules remain."""
        for name in self.components:
            self.kill_component(name)
        files = [file for root in hierarchies() for file in (root / self.cgroup[1:]).rglob("cgroup.procs")]
        for pid in {int(pid) for file in files for pid in file.read_text().split()} - {0}:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        run("ip", "link", "delete", "cni0")
        rules = run("iptables-save").splitlines(keepends=True)
        run("iptables-restore", stdin="".join(rule for rule in rules if "KUBE-" not in rule and "CNI-" not in rule))

    def load_image(self, archive: Path) -> None:
        run(*CTR, "images", "import", archive)

    def provision(self, namespace: str, claim_name: str, volume_type: str = "local") -> Path:
        """Creates the directory and the PersistentVolume of a claim, as the local-path provisioner does."""
        claim = eventually(f"the claim {claim_name}", lambda: self.get("-n", namespace, "pvc", claim_name))
        uid = claim["metadata"]["uid"]
        path = STORAGE / f"pvc-{uid}_{namespace}_{claim_name}"
        path.mkdir()
        path.chmod(0o777)
        node = {"key": "kubernetes.io/hostname", "operator": "In", "values": [NODE]}
        spec = {
            "accessModes": claim["spec"]["accessModes"],
            "capacity": claim["spec"]["resources"]["requests"],
            "claimRef": {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "namespace": namespace, "name": claim_name, "uid": uid},
            volume_type: {"path": str(path)} | ({"type": "DirectoryOrCreate"} if volume_type == "hostPath" else {}),
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [node]}]}},
            "persistentVolumeReclaimPolicy": "Delete",
            "storageClassName": "local-path",
        }
        annotations = {"local.path.provisioner/selected-node": NODE, "pv.kubernetes.io/provisioned-by": "rancher.io/local-path"}
        self.create(resource("v1", "PersistentVolume", f"pvc-{uid}", {"annotations": annotations}, spec=spec))
        return path


@contextlib.contextmanager
def running_source(logs: Path, has_reflinks: bool) -> Iterator[Source]:
    """The directory `disk` of the source is the file system of its volumes."""
    # The host is restored last, when the workspace has ended all processes.
    with contextlib.ExitStack() as host, workspace(logs) as (processes, directory):
        os.environ["HOME"] = str(directory)
        # Without its own MAC address, a bridge changes it when a port is added or removed.
        run("ip", "link", "set", "lan", "address", "02:00:00:00:01:00")
        cgroup = host.enter_context(kubelet.protected_host())
        for private in PRIVATE_DIRECTORIES:
            if not Path(private).exists():
                Path(private).mkdir()
                host.callback(kubelet.remove_if_empty, private)
            run("mount", "-t", "tmpfs", "lab", private)
            host.callback(run, "umount", "--lazy", private)
        disk = directory / "disk"
        disk.mkdir()
        if has_reflinks:
            run("truncate", "--size=20G", directory / "disk.img")
            run("mkfs.xfs", "-m", "reflink=1", directory / "disk.img")
            run("mount", "-o", "loop", directory / "disk.img", disk)
        for path in (disk / "storage", STORAGE, CONFIGURATION):
            path.mkdir(0o700, parents=True)
        run("mount", "--bind", disk / "storage", STORAGE)
        source = Source(processes, directory, cgroup)
        source.start()
        for archive in (image.archive(), source.busybox, IMAGES / "python.tar"):
            source.load_image(archive)
        yield source


def build_busybox(directory: Path) -> Path:
    programs = directory / "busybox/fs/bin"
    programs.mkdir(parents=True)
    programs.with_name("tmp").mkdir()
    shutil.copy(shutil.which("busybox") or "/bin/busybox", programs)
    for name in set(run("busybox", "--list").split()) - {"busybox"}:
        (programs / name).symlink_to("busybox")
    run("bash", "-ec", '. "$0"; work=$1 pack_image busybox', ROOT / "scripts/debian-image", directory)
    files = {file.name: file.read_bytes() for file in (directory / "busybox/image").iterdir()}
    files["manifest.json"] = files["manifest.json"].replace(b"busybox:soak", BUSYBOX.encode())
    archive = directory / "busybox.tar"
    archive.write_bytes(image.tar(files))
    return archive


def encoded(file: Path) -> str:
    return base64.b64encode(file.read_bytes()).decode()
