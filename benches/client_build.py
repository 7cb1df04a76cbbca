#!/usr/bin/env python3
"""Compare the CPU time of building the client alone with that of building the full binary.

    benches/client_build.py [PROFILE [DIRECTORY]]

Both builds use the same profile, by default `release`, and start without compiled dependencies. DIRECTORY must not exist,
and keeps the builds.
"""

import os
import resource
import subprocess
import sys
import tempfile
from pathlib import Path

TARGET = 0.2


def children_cpu() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def build(profile: str, directory: Path, flags: list[str]) -> float:
    directory.mkdir(parents=True)
    # A wrapper could be a compiler cache.
    environment = {name: value for name, value in os.environ.items() if name != "RUSTC_WRAPPER"}
    command = ["cargo", "build", "--quiet", "--locked", "--timings", "--profile", profile, "--target-dir", str(directory)]
    before = children_cpu()
    subprocess.run([*command, *flags], check=True, env=environment)
    return children_cpu() - before


def main(profile: str = "release", kept: str = "") -> int:
    with tempfile.TemporaryDirectory() as temporary:
        directory = Path(kept or temporary)
        full = build(profile, directory / "full", ["--package", "shoal"])
        client = build(profile, directory / "client", ["--package", "shoal-client", "--features", "standalone"])
    print(f"CPU seconds: client {client:.0f}, full binary {full:.0f}, ratio {client / full:.2f}; the target is {TARGET}.")
    return int(client / full > TARGET)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]) if len(sys.argv) <= 3 else __doc__)
