"""Builds the Go modules in benches/. A build needs the network, so it runs before the sandbox is entered."""

import os
import re
import subprocess
from pathlib import Path

BENCHES = Path(__file__).resolve().parent.parent


class BuildError(RuntimeError):
    """Go is missing or too old, or the build failed."""


def build(module: str, package: str, output: Path) -> None:
    """The code is optimized. Only the debug information is omitted, which shortens the build."""
    command = ["go", "build", "-buildvcs=false", "-gcflags=all=-dwarf=false", "-ldflags=-s -w", "-o", str(output), package]
    try:
        subprocess.run(command, cwd=BENCHES / module, env=os.environ | {"CGO_ENABLED": "0"}, check=True)
    except (OSError, subprocess.CalledProcessError) as error:
        raise BuildError(f"failed to build benches/{module}, which needs Go 1.27 or newer and its module proxy: {error}") from error


def required_version(module: str, dependency: str) -> str:
    return str(re.findall(rf"{re.escape(dependency)} v(\S+)", (BENCHES / module / "go.mod").read_text())[0])
