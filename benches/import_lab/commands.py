"""The programs and images of the lab, and bounded ways to run commands against a cluster."""

import json
import os
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

from kubernetes_bench import peer

ROOT = Path(__file__).resolve().parents[2]
CACHE = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
KUBERNETES = CACHE / f"bench/kubernetes-{peer.VERSION}"
PROGRAMS = CACHE / "bench/k3s-programs"
IMAGES = CACHE / "soak/compose-images"
COMMAND_SECONDS = 900
WAIT_SECONDS = 300

Json = dict[str, Any]
T = TypeVar("T")


def install() -> None:
    """Needs the network, so it runs before the sandbox is entered."""
    peer.install(KUBERNETES)
    if not all((PROGRAMS / "bin" / name).exists() for name in ("traefik", "helm", "coredns")):
        run("micromamba", "create", "-qy", "-p", PROGRAMS, "-c", "conda-forge", "traefik=3.7", "kubernetes-helm=4", "coredns")
    run(ROOT / "scripts/compose-images", IMAGES, "python", "postgresql")


def run(*command: object, stdin: str = "") -> str:
    words = [str(word) for word in command]
    result = subprocess.run(words, input=stdin, capture_output=True, text=True, timeout=COMMAND_SECONDS, check=False)
    if result.returncode:
        raise RuntimeError(f"`{' '.join(words)}` exited with {result.returncode}:\n{result.stdout[-4000:]}{result.stderr[-4000:]}")
    return result.stdout


def eventually(what: str, probe: Callable[[], T], interval: float = 1) -> T:
    """Returns the first true result of `probe`."""
    deadline = time.monotonic() + WAIT_SECONDS
    last = ""
    while time.monotonic() < deadline:
        try:
            if result := probe():
                return result
        except (RuntimeError, OSError) as error:
            last = f": {error}"
        time.sleep(interval)
    raise RuntimeError(f"timed out waiting for {what}{last}")


def issue_certificate(directory: Path, name: str, subject: str, alternative_names: str) -> tuple[Path, Path]:
    """A certificate and its key, signed by the CA in `directory`."""
    leaf, key = directory / f"{name}.crt", directory / f"{name}.key"
    request = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", subject]
    extensions = ["-addext", f"subjectAltName={alternative_names}", "-addext", "basicConstraints=CA:FALSE"]
    run(*request, *extensions, "-CA", directory / "ca.crt", "-CAkey", directory / "ca.key", "-keyout", key, "-out", leaf)
    return leaf, key


@dataclass
class Client:
    """kubectl and Helm for one cluster."""

    kubeconfig: Path
    address: str

    def kubectl(self, *arguments: object, stdin: str = "") -> str:
        cache = self.kubeconfig.with_name("kubectl-cache")
        return run("kubectl", "--kubeconfig", self.kubeconfig, "--cache-dir", cache, *arguments, stdin=stdin)

    def helm(self, *arguments: object) -> str:
        return run(PROGRAMS / "bin/helm", "--kubeconfig", self.kubeconfig, *arguments)

    def get(self, *arguments: str) -> Json:
        return dict(json.loads(self.kubectl("get", "-o", "json", "--show-managed-fields", *arguments)))

    def create(self, *objects: Json) -> None:
        self.kubectl("create", "--validate=false", "-f", "-", stdin="\n".join(map(json.dumps, objects)))

    def patch(self, namespace: str, name: str, patch: Json, *flags: str) -> None:
        self.kubectl("patch", "-n", namespace, name, "--type=merge", "-p", json.dumps(patch), *flags)

    def wait_for_stop(self, namespace: str, name: str, seconds: int = WAIT_SECONDS) -> None:
        self.kubectl("wait", "-n", namespace, name, "--for=jsonpath={.spec.replicas}=0", f"--timeout={seconds}s")

    def wait_for_rollout(self, namespace: str, *names: str) -> None:
        self.kubectl("rollout", "status", "-n", namespace, *names, f"--timeout={WAIT_SECONDS}s")
