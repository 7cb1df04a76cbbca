"""The image that both sides run: the host's static busybox. Without a command, it serves as the kubelet's pause image."""

import functools
import hashlib
import io
import platform
import shutil
import tarfile
import tempfile
from pathlib import Path

from request_path import compact

IMAGE = "bench.invalid/busybox:1"


def tar(files: dict[str, bytes]) -> bytes:
    content = io.BytesIO()
    with tarfile.open(fileobj=content, mode="w") as writer:
        for name, data in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(data)
            entry.mode = 0o755
            writer.addfile(entry, io.BytesIO(data))
    return content.getvalue()


@functools.cache
def archive() -> Path:
    """Builds the image in the format of `docker save`."""
    busybox = shutil.which("busybox")
    if not busybox:
        raise RuntimeError("busybox is missing: run `scripts/tools bench`")
    layer = tar({"busybox": Path(busybox).read_bytes()})
    configuration = {
        "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()],
        "os": "linux",
        "config": {"Entrypoint": ["/busybox", "sleep", "2147483647"]},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]},
    }
    manifest = [{"Config": "config.json", "RepoTags": [IMAGE], "Layers": ["layer.tar"]}]
    files = {"layer.tar": layer, "config.json": compact(configuration).encode(), "manifest.json": compact(manifest).encode()}
    path = Path(tempfile.mkdtemp()) / "image.tar"
    path.write_bytes(tar(files))
    return path
