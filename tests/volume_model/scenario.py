"""The state of one seed: its volumes, the faults that it injects, and the comparison of the disks with the model."""

import json
import os
import time
from contextlib import contextmanager, nullcontext

import trees
from checks import require, wait_for
from oracle import Oracle, Volume

from api import SNAPSHOT_GROUP, VOLUMES

# The setting undo.max_volume_bytes. Only the fault `oversize` exceeds it.
TRASH_BYTES = 32 << 20


class Scenario:
    def __init__(self, cluster, bucket, seed, rng, first_node=None):
        self.cluster, self.api, self.bucket, self.rng = cluster, cluster.api, bucket, rng
        self.repository = [bucket.location, "--passphrase-file", cluster.passphrase]
        # The fault of the current step, and the node that it affects.
        self.fault, self.victim = None, None
        first = self.create_volume(f"s{seed}-a", False, first_node)
        self.oracle = Oracle([first, self.create_volume(f"s{seed}-b", seed % 2 == 0)])

    def create_volume(self, namespace, is_image, node=None):
        node = node or self.rng.choice(list(self.cluster.nodes))
        self.api.create_namespace(namespace)
        volume = Volume(namespace, self.api.create_claim(namespace, "data", node, is_image), node, is_image)
        wait_for(f"the data of {volume.name}", self.path(volume).exists)
        trees.write(self.path(volume), self.rng, count=10)
        volume.tree = trees.read(self.path(volume))
        return volume

    def path(self, volume):
        return self.cluster.nodes[volume.node].path(volume.name, volume.is_image)

    @contextmanager
    def disturbed(self):
        """Injects the step's fault, unless that is a kill."""
        disk = nullcontext()
        if self.fault == "fill":
            self.oracle.fill_disk(self.victim)
            disk = self.cluster.nodes[self.victim].full_disk(self.rng.choice([0, 4 << 20]))
        elif self.fault == "throttle":
            failures = self.rng.choices(["throttle", "fail after acting"], k=2)
            self.bucket.failures = [None] * self.rng.randrange(1, 40) + failures
        elif self.fault == "deny":
            self.bucket.denied_prefix = f"volumes/{self.oracle.volumes[-1].name}/"
        with disk:
            yield
        self.bucket.failures, self.bucket.denied_prefix = [], None

    @property
    def may_fail(self):
        """Whether the step's fault excuses a failure. A command must outlast a bucket's temporary errors."""
        return self.fault not in (None, "throttle", "oversize")

    def kill_if_due(self):
        if self.fault == "kill":
            time.sleep(self.rng.uniform(0, 0.05))
            self.cluster.restart(self.victim)

    def attempt(self, *arguments):
        kill = None
        if self.fault == "kill":
            delay = self.rng.uniform(0, 0.6)
            kill = self.victim, lambda _process: time.sleep(delay)
        with self.disturbed():
            return self.cluster.run(*arguments, kill=kill)

    def run(self, *arguments, first_flags=()):
        """Runs a command under the step's fault. If that makes it fail, runs it again, as the manual advises."""
        result = self.attempt(*arguments, *first_flags)
        return self.cluster.run(*arguments) if result.returncode and self.may_fail else result

    def consent_flags(self, volume, command):
        """The flags for a command that replaces the volume's data. They must lose it only if the trash is too small."""
        if self.fault != "oversize" or not volume.tree or volume.is_image:
            return ["--accept-data-loss"] if not self.fault and self.rng.random() < 0.3 else []
        with (self.path(volume) / "ballast").open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, TRASH_BYTES)
        volume.tree = trees.read(self.path(volume))
        result = self.cluster.run(*command)
        require(result.returncode, "kept", "data was replaced although the trash cannot keep it")
        require("--accept-data-loss" in result.stdout + result.stderr, "message", "the refusal does not name the flag")
        self.check_disks()
        volume.fits_trash = False
        return ["--accept-data-loss"]

    def query(self, *arguments):
        return json.loads(self.cluster.succeed(*arguments, "-o", "json"))

    def listing(self):
        return self.query("backup", "list", *self.repository)["items"]

    def check_locks(self):
        locks = [key for key in list(self.bucket.objects) if key.startswith("locks/")]
        require(not locks, "progress", f"a command has left {locks}, which prevents pruning")

    def check_disks(self):
        """Each volume is on its node only, with exactly its data, and no promised copy is missing or changed."""
        for name, node in self.cluster.nodes.items():
            found = node.copies()
            for volume in self.oracle.volumes:
                path = node.path(volume.name, volume.is_image)
                expected = volume.tree if volume.node == name else volume.left_behind.get(name)
                trees.require_equal(found.pop(path, None) or trees.read(path), expected, "exact", str(path))
            others = list(found.values())
            for volume in self.oracle.volumes:
                for copy in (copy for copy in volume.promised() if copy.node == name):
                    problem = f"the {copy.kind} copy {copy.key} of {volume.name} on {name} is missing or changed"
                    require(copy.tree in others, "kept", problem)
                    others.remove(copy.tree)

    def clean_up(self):
        """Leaves nothing that the next seed could depend on."""
        namespaces = [f"/api/v1/namespaces/{volume.namespace}" for volume in self.oracle.volumes]
        for path in namespaces:
            self.api.request("DELETE", path)
        for path in namespaces:
            self.api.wait_until_gone(path)
        for path in (VOLUMES, f"/apis/{SNAPSHOT_GROUP}/v1/volumesnapshotcontents"):
            wait_for(f"{path} to be empty", lambda path=path: not self.api.get(path)["items"])
        for node in self.cluster.nodes.values():
            node.wipe_disk()
