"""Real nodes, each with a network namespace that has no route out, and a small disk for its volumes."""

import os
import select
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import contextmanager
from pathlib import Path

import trees
from checks import TIMEOUT_SECONDS, require, wait_for

from api import Api

PASSPHRASE = "not-a-real-passphrase"
# The only voter, and the other node.
LEADER, WORKER = "n1", "n2"
FILE_SYSTEMS = {"n1": "mkfs.ext4 -q -m0 -b4096 -I256", "n2": "mkfs.xfs -q -s size=512"}
ISOLATED = "VOLUME_MODEL_IS_ISOLATED"


def isolate():
    """Starts this program again in new namespaces. No process, mount or loop device outlives it."""
    if os.environ.pop(ISOLATED, None):
        return
    # The shell is process 1, and reaps the orphans of killed nodes.
    command = ["unshare", "--net", "--mount-proc", "--pid", "--kill-child", "bash", "-c", '"$@"; exit $?', "init"]
    os.execvpe("unshare", [*command, sys.executable, "-B", *sys.argv], {**os.environ, ISOLATED: "1"})


@contextmanager
def start_cluster(binary, names, fault=None):
    """Can be called once, after `isolate`."""
    with tempfile.TemporaryDirectory(prefix="volume-model-") as work:
        shell(f"""mount -t tmpfs -o mode=700 tmpfs {work}
            mkdir -p /run/netns; mount -t tmpfs tmpfs /run/netns; mount --make-rshared /
            ip link set lo up
            ip link add lan address 02:00:00:00:00:01 up type bridge; ip address add 192.0.2.254/24 dev lan""")
        cluster = Cluster(binary, Path(work), fault)
        try:
            for name in names:
                cluster.add_node(name)
            yield cluster
        except Exception:
            print(cluster.describe(), file=sys.stderr)
            raise
        finally:
            for node in cluster.nodes.values():
                node.kill()
                cluster.run("down", "--data", node.data, prefix=node.prefix)
            shell(f"umount -l {work}")


class Cluster:
    def __init__(self, binary, work, fault):
        self.binary, self.work = binary, work
        self.nodes, self.transcript, self.api = {}, [], None
        self.kubeconfig = work / "n1/admin.kubeconfig"
        self.passphrase = work / "passphrase"
        self.passphrase.touch(0o600)
        self.passphrase.write_text(PASSPHRASE)
        self.environment = {
            "PATH": os.environ["PATH"],
            "HOME": str(work),
            "TMPDIR": str(work),
            "KUBECONFIG": str(self.kubeconfig),
            "AWS_ACCESS_KEY_ID": "backup",
            "AWS_SECRET_ACCESS_KEY": "not-a-real-key",
            # Several clusters share the CPUs, and a slow node must not count as dead.
            "SHOAL_MESH_PATIENCE": "4",
            **({"SHOAL_MUTANT": fault} if fault else {}),
        }

    def add_node(self, name):
        join = []
        if first := self.nodes.get("n1"):
            token = self.succeed("token", "create", "--data", first.data, prefix=first.prefix).splitlines()[-1]
            join = ["--join", f"{first.address}:6443", "--token", token]
        node = self.nodes[name] = Node(self, name)
        node.start(*join)
        wait_for("the kubeconfig", self.kubeconfig.exists)
        self.api = self.api or Api(node.address, self.kubeconfig)
        wait_for(f"node {name}", node.is_ready)

    def restart(self, name):
        self.nodes[name].kill()
        self.nodes[name].start()
        self.wait_until_ready()

    def wait_until_ready(self):
        wait_for("all nodes", lambda: all(node.is_off or node.is_ready() for node in self.nodes.values()))

    def run(self, *arguments, prefix=(), kill=None):
        """Runs `shoal`. `kill` is a node, which is killed and started again, and a wait that gets the process."""
        command, began = [*prefix, self.binary, *map(str, arguments)], time.monotonic()
        self.transcript.append(f"$ {' '.join(command)}")
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        process = subprocess.Popen(command, env=self.environment, errors="replace", **pipes)
        if kill:
            kill[1](process)
            self.restart(kill[0])
        try:
            output, errors = process.communicate(timeout=TIMEOUT_SECONDS)
        except subprocess.TimeoutExpired:
            process.kill()
            output, errors = process.communicate()
        self.transcript.append(" ".join(output.split()))
        self.transcript.append(f"{errors}exit code {process.returncode} after {time.monotonic() - began:.2f} s")
        require(process.returncode != -signal.SIGKILL, "progress", f"shoal {arguments[0]} did not end")
        require(process.returncode in (0, 1), "message", f"exit code {process.returncode}: {errors}")
        return subprocess.CompletedProcess(command, process.returncode, output, errors)

    @staticmethod
    def has_output(process):
        return select.select([process.stdout, process.stderr], [], [], 0)[0]

    def succeed(self, *arguments, prefix=()):
        result = self.run(*arguments, prefix=prefix)
        require(result.returncode == 0, "progress", f"shoal {arguments[0]} failed: {result.stdout}{result.stderr}")
        return result.stdout

    def describe(self):
        lines = []
        for node in self.nodes.values():
            lines += [f"== the log of {node.name}", *node.log.read_text(errors="replace").splitlines()[-40:]]
            lines += map(str, sorted([*node.volumes.glob("*"), *node.volumes.glob(".*/*")]))
        return "\n".join(lines + self.transcript)


class Node:
    def __init__(self, cluster, name):
        self.cluster, self.name, self.process = cluster, name, None
        self.is_off = True
        self.address = f"192.0.2.{name[1:]}"
        self.prefix = ["nsenter", f"--net=/run/netns/{name}"]
        self.data = cluster.work / name
        self.volumes = self.data / "volumes"
        self.log, self.disk = self.data.with_suffix(".log"), self.data.with_suffix(".disk")
        shell(f"""ip netns add {name}
            ip link add {name} master lan up type veth peer name eth0 netns {name}
            ip -n {name} link set lo up; ip -n {name} link set eth0 up
            ip -n {name} address add {self.address}/24 dev eth0; ip -n {name} route add default via 192.0.2.254
            truncate -s 320M {self.disk}.img; {FILE_SYSTEMS[name]} {self.disk}.img
            mkdir -m 700 {self.data} {self.volumes} {self.disk}; mount -o loop {self.disk}.img {self.disk}
            mkdir -m 700 {self.disk}/volumes; mount --bind {self.disk}/volumes {self.volumes}""")

    def start(self, *flags):
        command = [*self.prefix, self.cluster.binary, "up", "--runtime", "embedded", "--name", self.name]
        command += ["--data", self.data, "--listen", f"{self.address}:6443", *flags]
        with self.log.open("a") as log:
            streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            self.process = subprocess.Popen(command, env=self.cluster.environment, **streams)
        self.is_off = False

    def kill(self):
        self.process.kill()
        self.process.wait()

    def power_off(self):
        self.kill()
        self.is_off = True

    def is_ready(self):
        require(self.process.poll() is None, "progress", f"node {self.name} has exited")
        api, path = self.cluster.api, f"/api/v1/nodes/{self.name}"
        # The Node's status may still be that of the killed process.
        if not api.request("GET", "/readyz") or not api.request("GET", f"{path}/proxy/metrics"):
            return False
        node = api.get(path)
        conditions = {one["type"]: one["status"] for one in node.get("status", {}).get("conditions", [])}
        return conditions.get("Ready") == "True" and not node.get("spec", {}).get("taints")

    def path(self, volume, is_image):
        return self.volumes / (f"{volume}.img" if is_image else volume)

    def copies(self):
        """The trees on the disk, by path. The scan is repeated if the node removes a file under it."""

        def scan():
            return [{path: trees.read(path) for path in trees.find_copies(self.volumes)}]

        return wait_for(f"a scan of {self.name}", scan)[0]

    def wipe_disk(self):
        wait_for(f"an empty disk on {self.name}", lambda: trees.empty(self.volumes) or True)

    @contextmanager
    def full_disk(self, free_bytes):
        ballast = self.disk / "ballast"
        with ballast.open("wb") as file:
            size, step = 0, 64 << 20
            while step >= 4096:
                try:
                    os.posix_fallocate(file.fileno(), size, step)
                    size += step
                except OSError:
                    step //= 2
            file.truncate(size - free_bytes)
        yield
        # XFS frees the blocks of a removed file only later.
        os.truncate(ballast, 0)


def shell(script):
    subprocess.run(["sh", "-ec", script], check=True)
