"""The target: a Shoal node on the source's machine, or on another machine of its LAN."""

import contextlib
import itertools
import re
import shutil
import uuid
from collections.abc import Iterator
from pathlib import Path

from kubernetes_bench import kubelet
from kubernetes_bench.cluster import DEFAULT_ACCOUNT
from kubernetes_bench.sandbox import unmount_below

from .commands import Client, eventually, run
from .source import NODE, PRIVATE_DIRECTORIES, Source

NUMBERS = itertools.count(2)


class Target(Client):
    def __init__(self, source: Source, binary: str, is_same_machine: bool) -> None:
        number = next(NUMBERS)
        self.source = source
        self.binary = binary
        self.name = NODE if is_same_machine else f"shoal-{number}"
        self.directory = source.directory / ("disk" if is_same_machine else "") / f"target-{number}"
        self.data = self.directory / "data"
        self.data.mkdir(parents=True)
        super().__init__(self.directory / "kubeconfig", source.address if is_same_machine else f"192.0.2.{number}")
        # The source has the ports 6443 and 10250.
        self.port = 7443 if is_same_machine else 6443
        self.flags = ["--set", "agent.kubelet_port=0"] if is_same_machine else []
        # The prefix of a command that runs on the node's machine.
        self.machine = [*([] if is_same_machine else self.create_machine()), "env", f"KUBECONFIG={self.kubeconfig}"]

    def create_machine(self) -> list[str]:
        """Creates namespaces in which the directories of k3s are empty."""
        pid = self.source.processes.start(f"{self.name}-machine", ["unshare", "--net", "--mount", "--uts", "sleep", "infinity"])
        eventually("the namespaces", lambda: Path(f"/proc/{pid}/comm").read_text() == "sleep\n", 0.05)
        enter = ["nsenter", f"--target={pid}", "--net", "--mount", "--uts"]
        run("ip", "link", "add", self.name, "up", "master", "lan", "type", "veth", "peer", "name", "eth0", "netns", pid)
        links = f"link set lo up\nlink set eth0 up\naddress add {self.address}/24 dev eth0\nroute add default via 192.0.2.254\n"
        run(*enter, "ip", "-batch", "-", stdin=links)
        run(*enter, "hostname", self.name)
        for private in PRIVATE_DIRECTORIES + kubelet.FIXED_DIRECTORIES:
            run(*enter, "mount", "-t", "tmpfs", "lab", private)
        (self.directory / "boot_id").write_text(f"{uuid.uuid4()}\n")
        run(*enter, "mount", "--bind", self.directory / "boot_id", "/proc/sys/kernel/random/boot_id")
        run(*enter, "mount", "--make-rshared", "/")
        return enter

    def shoal(self, *arguments: object) -> str:
        return run(*self.machine, self.binary, *arguments)

    def start(self, *images: Path) -> None:
        node = ["up", "--config", "/dev/null", "--runtime", "embedded", "--name", self.name, "--data", str(self.data)]
        self.source.processes.start(self.name, [*self.machine, self.binary, *node, "--listen", f"0.0.0.0:{self.port}", *self.flags])
        access = eventually("Shoal's kubeconfig", (self.data / "admin.kubeconfig").read_text, 0.2)
        self.kubeconfig.touch(0o600)
        self.kubeconfig.write_text(re.sub(r"https://[\d.]+:", f"https://{self.address}:", access))
        eventually("Shoal's API", lambda: self.kubectl("get", "--raw", DEFAULT_ACCOUNT))
        eventually("Shoal's node", lambda: " Ready" in self.kubectl("get", "nodes"))
        for archive in (self.source.busybox, *images):
            self.shoal("image", "import", "--data", self.data, archive)

    def import_command(self, *flags: str, kubeconfig: Path | None = None) -> list[str]:
        return [*self.machine, self.binary, "import", "--from", str(kubeconfig or self.source.kubeconfig), *flags]

    def stop(self) -> None:
        if self.name in self.source.processes.servers:
            self.source.kill_component(self.name)
            self.shoal("down", "--data", self.data)


@contextlib.contextmanager
def new_target(source: Source, binary: str, is_same_machine: bool = False) -> Iterator[Target]:
    """The caller starts the node."""
    target = Target(source, binary, is_same_machine)
    try:
        yield target
    finally:
        target.stop()
        if not is_same_machine:
            source.kill_component(f"{target.name}-machine")
        unmount_below(target.directory)
        shutil.rmtree(target.directory, ignore_errors=True)
