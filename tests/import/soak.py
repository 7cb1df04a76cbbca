"""Runs the parts of `scripts/soak import` against one source. Each part leaves the source as it found it.

Usage: soak.py BINARY LOG_DIRECTORY [PART...]
"""

import contextlib
import os
import shlex
import signal
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import applications
import faults
import moves
from import_lab import commands
from import_lab.source import Source, running_source
from import_lab.target import new_target
from kubernetes_bench import sandbox

PARTS = {
    "refusals": faults.refusals,
    "interruptions": faults.interruptions,
    "overlap": faults.overlap,
    "another-machine": moves.another_machine,
    "keep-traefik": moves.keep_traefik,
    "same-machine": moves.same_machine,
}


def lab(source: Source, binary: str) -> None:
    with new_target(source, binary) as target, contextlib.suppress(KeyboardInterrupt):
        target.start(*applications.APPLICATION_IMAGES)
        outside = f"/proc/{os.environ['LAB_PID']}/ns"
        network = source.directory / "network"
        network.touch()
        commands.run("mount", "--bind", "/proc/self/ns/net", network)
        print(f"Enter:  nsenter --mount={outside}/mnt --pid={outside}/pid_for_children nsenter --net={network}")
        print(f"Source: KUBECONFIG={source.kubeconfig}\nShoal:  KUBECONFIG={target.kubeconfig}")
        print(f"Import: {shlex.join(target.import_command('--dry-run'))}", flush=True)
        signal.pause()


@contextlib.contextmanager
def reported(name: str, logs: Path) -> Iterator[None]:
    """Writes a result row for scripts/soak."""
    print(name, flush=True)
    start, failure = time.monotonic(), f"see {logs}"
    try:
        yield
        failure = ""
    finally:
        os.write(3, f"{name}\t1\t{time.monotonic() - start:.0f}\t{failure}\n".encode())


def main() -> None:
    binary, logs, names = sys.argv[1], Path(sys.argv[2]), sys.argv[3:] or list(PARTS)
    parts = PARTS | {"lab": lab}
    if unknown := set(names) - set(parts):
        sys.exit(f"unknown parts: {' '.join(sorted(unknown))}; choose among: {' '.join(parts)}")
    if not sandbox.is_inside():
        commands.install()
        os.environ["LAB_PID"] = str(os.getpid())
        sandbox.enter()
    # A shell starts background jobs with SIGINT ignored, which would also disable the sandbox's handler of SIGTERM.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    (logs / "commands.log").unlink(missing_ok=True)
    with sandbox.prepared(), contextlib.ExitStack() as stack:
        with reported("source", logs):
            source = stack.enter_context(running_source(logs, has_reflinks=True))
            applications.install(source)
        for name in names:
            with reported(name, logs):
                parts[name](source, binary)


if __name__ == "__main__":
    main()
