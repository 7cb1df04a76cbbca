"""Runs every case on a Shoal node and on containerd's CRI plugin, and prints the differences.

Usage: compare.py SHOAL RUNTIME [CASE-PATTERN]. Run it through scripts/soak.d/images, which provides the namespaces.
"""

import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path

from corpus import Case, cases
from cri import Cri, Rejected, run, write_configuration
from observe import BROKEN_ENTRY, Facts, container_facts, variables

# Intended differences, as patterns of "CASE: FACT". docs/reference/kubernetes-differences.md lists them.
INTENDED = [
    # For an image's `user:group`, containerd 1.6 takes root's supplementary groups. containerd 2 takes the user's.
    r"user-\w+-\w+: status Groups",
    # containerd passes on the daemon's own limit.
    r".*: limit Max open files",
    # The layout of the cgroup v1 mounts is the host's; Shoal also makes the tmpfs above them read-only.
    r".*: mount /sys/fs/cgroup",
    r"privileged.*: mount /sys/fs/cgroup/.*",
    # In a shared PID namespace, the embedded runtime mounts only the hierarchies in which the container has a cgroup.
    r"shared-processes: mount /sys/fs/cgroup/systemd",
]


def wait_for(what: str, probe: Callable[[], object]) -> None:
    error = ""
    for _ in range(1200):
        try:
            if probe():
                return
        except Rejected as rejected:
            error = str(rejected)
        time.sleep(0.1)
    raise TimeoutError(f"timed out waiting for {what}: {error}")


class Node:
    def __init__(self, binary: str, data: Path) -> None:
        self.binary, self.data = binary, data
        self.pod = ""

    def kubectl(self, *arguments: str, stdin: bytes = b"") -> bytes:
        config = self.data / "admin.kubeconfig"
        return run(
            "kubectl", "--kubeconfig", config, "--cache-dir", self.data.parent / "cache", *arguments, stdin=stdin
        )

    def start(self, case: Case, archive: Path) -> str:
        """Returns the end of the container's cgroup path."""
        run(self.binary, "image", "import", "--data", self.data, archive)
        container = {"name": "c", "image": case.image, "imagePullPolicy": "Never", **case.container}
        spec = {"containers": [container], "restartPolicy": "Never", "terminationGracePeriodSeconds": 0, **case.pod}
        spec |= {"automountServiceAccountToken": False, "enableServiceLinks": False}
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": case.name}, "spec": spec}
        created = self.kubectl(
            "create", "--raw", "/api/v1/namespaces/default/pods", "-f-", stdin=json.dumps(pod).encode()
        )
        self.pod = f"/api/v1/namespaces/default/pods/{case.name}"
        wait_for(f"pod {case.name}", self.state)
        if "running" not in (state := self.state()):
            raise Rejected(json.dumps(state))
        return f"{json.loads(created)['metadata']['uid']}/c.0"

    def state(self) -> dict[str, object]:
        """The container's state; empty while it is being created."""
        statuses = json.loads(self.kubectl("get", "--raw", self.pod))["status"].get("containerStatuses", [{}])
        state = statuses[0].get("state", {})
        return {} if state.get("waiting", {}).get("reason") == "ContainerCreating" else state

    def exec(self, command: list[str]) -> bytes:
        return self.kubectl("exec", self.pod.rsplit("/", 1)[1], "--", *command)

    def stop(self) -> None:
        if self.pod:
            self.kubectl("delete", "--raw", self.pod)
        self.pod = ""


def observe(side: Node | Cri, case: Case, archive: Path) -> Facts | Rejected:
    try:
        facts = container_facts(side.start(case, archive))
        facts["exec env"] = variables(side.exec(["/bin/env"]).splitlines())
        status = side.exec(
            ["/bin/busybox", "grep", "-E", "^(Uid|Gid|Cap|NoNewPrivs|Seccomp:|Umask)", "/proc/self/status"]
        )
        return facts | {"exec status": " ".join(status.decode().split())}
    except Rejected as rejected:
        return rejected
    finally:
        side.stop()


def differences(case: Case, ours: Facts | Rejected, theirs: Facts | Rejected, runtime: str) -> list[str]:
    # On containerd, Shoal has the daemon unpack the layers.
    expected = ("cri", "shoal") if runtime == "containerd" and case.rejected_by else case.rejected_by
    found = [
        f"{case.name}: {side} {f'rejected it: {result}' if isinstance(result, Rejected) else 'accepted it'}"
        for side, result in [("shoal", ours), ("cri", theirs)]
        if isinstance(result, Rejected) != (side in expected)
    ]
    if isinstance(ours, Rejected) or isinstance(theirs, Rejected):
        return found
    for fact in sorted(ours.keys() | theirs.keys()):
        name = f"{case.name}: {fact}"
        # overlayfs lists a whiteout as a broken entry in a directory of only one layer. The embedded runtime hides it.
        if fact not in ours and theirs[fact] == BROKEN_ENTRY:
            continue
        if ours.get(fact) != theirs.get(fact) and not any(re.fullmatch(pattern, name) for pattern in INTENDED):
            found.append(f"{name!a}: shoal {ours.get(fact)!a}, cri {theirs.get(fact)!a}")
    return found


def start_daemon(stack: ExitStack, log: Path, command: list[str], env: dict[str, str]) -> None:
    output = stack.enter_context(log.open("w"))
    process = subprocess.Popen(command, stdout=output, stderr=output, env=os.environ | env)
    stack.callback(process.wait)
    stack.callback(process.terminate)


def remove_cgroup(name: str) -> None:
    for path in [Path(f"/sys/fs/cgroup/{name}"), *Path("/sys/fs/cgroup").glob(f"*/{name}")]:
        with suppress(OSError):
            path.rmdir()


def start_both(stack: ExitStack, work: Path, binary: str, runtime: str) -> tuple[Node, Cri]:
    stack.callback(remove_cgroup, work.name)
    cri, node, pause = Cri(work, f"/{work.name}"), Node(binary, work / "node"), Case("pause")
    configuration = write_configuration(work, pause.image)
    start_daemon(stack, work / "containerd.log", ["containerd", "--config", str(configuration)], {})
    wait_for("containerd", lambda: cri.call("Version", {}))
    pause.write(work / "pause.tar")
    cri.load(work / "pause.tar")
    up = [binary, "up", "--data", str(node.data), "--name", "n1", "--runtime", runtime, "--listen", "198.51.100.1:6443"]
    start_daemon(
        stack,
        work / "node.log",
        up,
        {"SHOAL_CONTAINERD_SOCKET": str(cri.socket), "SHOAL_AGENT_SECCOMP_DEFAULT": "false"},
    )
    stack.callback(subprocess.run, [binary, "down", "--data", node.data], capture_output=True, check=False)
    wait_for("the node", lambda: node.kubectl("get", "serviceaccount", "default"))
    return node, cri


def main(binary: str, runtime: str, pattern: str = "") -> int:
    selected = [case for case in cases(int(os.environ.get("RANDOM_IMAGES", "40"))) if re.search(pattern, case.name)]
    failed = 0
    with ExitStack() as stack:
        work = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="shoal-images-")))
        node, cri = start_both(stack, work, binary, runtime)
        for case in selected:
            archive = work / "image.tar"
            case.write(archive)
            found = differences(case, observe(node, case, archive), observe(cri, case, archive), runtime)
            failed += bool(found)
            print("\n".join(found) or f"{case.name}: same", flush=True)
    print(f"{len(selected)} cases on the {runtime} runtime, {failed} with differences")
    return 1 if failed or not selected else 0


if __name__ == "__main__":
    # Exiting through an exception stops the daemons and removes their containers.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    sys.exit(main(*sys.argv[1:]))
