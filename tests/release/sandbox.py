"""A temporary directory in which a test runs shell commands."""

import os
import subprocess
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


class SandboxTest(unittest.TestCase):
    def setUp(self) -> None:
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.environment = {
            "PATH": f"{self.directory}/bin:{os.environ['PATH']}",
            "HOME": f"{self.directory}/home",
            "ROOT": str(ROOT),
        }

    def write_script(self, name: str, body: str) -> None:
        path = self.directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(f"#!/bin/bash\nset -eu\n{body}\n")
        path.chmod(0o755)

    def shell(self, command: str) -> subprocess.CompletedProcess[str]:
        """Runs it in a process group of its own, which the command may kill."""
        return subprocess.run(
            ["bash", "-ec", command],
            cwd=self.directory,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=300,
            start_new_session=True,
            check=False,
        )

    def succeed(self, command: str) -> str:
        result = self.shell(command)
        self.assertEqual(result.returncode, 0, f"{command}: {result.stdout}{result.stderr}")
        return result.stdout.strip()

    def assert_fails(self, command: str, message: str) -> None:
        result = self.shell(command)
        self.assertNotEqual(result.returncode, 0, command)
        self.assertIn(message, result.stderr, command)
