#!/usr/bin/env python3
"""Compare `shoal image push` with `skopeo copy` to a local docker-registry.

    benches/push.py BINARY [ROUNDS]

Both get the same Docker archive of 500 MB, in four large layers and a small one, and then one with another small layer.
Half of each layer is compressible. Each measurement starts an empty server on loopback: a single node with TLS, or a
registry without. skopeo compresses layers by default, so it is also measured without compression. The table has medians.
"""

import contextlib
import hashlib
import io
import json
import os
import platform
import socket
import statistics
import subprocess
import sys
import tarfile
import tempfile
import time
from pathlib import Path

from request_path import free_port

LARGE_LAYERS = 4
LARGE_BYTES = 125_000_000
SMALL_BYTES = 100_000
TIMEOUT = 600


def tar(files: dict[str, bytes]) -> bytes:
    output = io.BytesIO()
    with tarfile.open(fileobj=output, mode="w") as archive:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            archive.addfile(entry, io.BytesIO(content))
    return output.getvalue()


def layer(size: int) -> bytes:
    return tar({"data": os.urandom(size // 2) + bytes(size // 2)})


def write_image(path: Path, layers: list[bytes]) -> Path:
    files = {hashlib.sha256(content).hexdigest(): content for content in layers}
    config = {
        "os": "linux",
        "architecture": "arm64" if platform.machine() == "aarch64" else "amd64",
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{name}" for name in files]},
    }
    manifest = [{"Config": "config.json", "RepoTags": ["app:1"], "Layers": list(files)}]
    path.write_bytes(tar(files | {"config.json": json.dumps(config).encode(), "manifest.json": json.dumps(manifest).encode()}))
    return path


def timed(command: list[str]) -> tuple[float, bytes]:
    os.sync()
    start = time.monotonic()
    output = subprocess.check_output(command, timeout=TIMEOUT)
    return time.monotonic() - start, output


def measure_shoal(binary: str, archives: list[Path]) -> list[float]:
    # The sandbox ends when its standard input is closed.
    command = [binary, "sandbox", "--hollow", "--", "sh", "-c", 'echo "$KUBECONFIG"; cat']
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as sandbox:
        assert sandbox.stdout
        kubeconfig = sandbox.stdout.readline().strip()
        results = [timed([binary, "image", "push", str(path), "--kubeconfig", kubeconfig, "-o", "json"]) for path in archives]
    sent = [json.loads(output)["sentLayers"] for _, output in results]
    if sent != [LARGE_LAYERS + 1, 1]:
        raise RuntimeError(f"the pushes sent {sent} layers")
    return [seconds for seconds, _ in results]


def measure_skopeo(flags: list[str], archives: list[Path]) -> list[float]:
    port = free_port()
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        config = Path(directory) / "config.yml"
        storage = {"filesystem": {"rootdirectory": directory}}
        config.write_text(json.dumps({"version": "0.1", "storage": storage, "http": {"addr": f"127.0.0.1:{port}"}}))
        registry = subprocess.Popen(["docker-registry", "serve", config], stdout=subprocess.DEVNULL, stderr=subprocess.STDOUT)
        stack.callback(stack.enter_context(registry).kill)
        for _ in range(TIMEOUT):
            with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port)):
                break
            time.sleep(0.1)
        copy = ["skopeo", "copy", "--quiet", "--dest-tls-verify=false", *flags]
        return [timed([*copy, f"docker-archive:{path}", f"docker://127.0.0.1:{port}/app:1"])[0] for path in archives]


def main(binary: str, rounds: str = "3") -> int:
    results: dict[str, list[list[float]]] = {"shoal": [], "skopeo": [], "skopeo, uncompressed": []}
    with tempfile.TemporaryDirectory() as directory:
        base = [layer(LARGE_BYTES) for _ in range(LARGE_LAYERS)]
        archives = [write_image(Path(directory) / name, [*base, layer(SMALL_BYTES)]) for name in ("first", "changed")]
        for _ in range(int(rounds)):
            results["shoal"].append(measure_shoal(binary, archives))
            results["skopeo"].append(measure_skopeo([], archives))
            results["skopeo, uncompressed"].append(measure_skopeo(["--preserve-digests"], archives))
    medians = {name: [statistics.median(column) for column in zip(*rows, strict=True)] for name, rows in results.items()}
    print("| | First push, s | One changed layer, s |\n| --- | --- | --- |")
    for name, (first, changed) in medians.items():
        print(f"| {name} | {first:.2f} | {changed:.2f} |")
    ratio = medians["shoal"][0] / medians["skopeo"][0]
    print(f"The first push takes {ratio:.2f} of skopeo's time; the target is at most 1.")
    return int(ratio > 1)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]) if 2 <= len(sys.argv) <= 3 else __doc__)
