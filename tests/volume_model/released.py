#!/usr/bin/env -S python3 -B
"""Tests that a repository and a trash that a release wrote are restored whole. Needs root."""

import argparse
import json
import os
import random
import subprocess
import time
from pathlib import Path

import trees
from checks import require, wait_for
from cluster import isolate, start_cluster

# Never write it again with a later binary: a later release needs a fixture of its own.
RELEASE = "d49f52d6"
FIXTURE = Path(__file__).resolve().with_name(f"{RELEASE}.tar.gz")
TRASH = "n1/volumes/.trash"
# Whether the claim `data` of each namespace is an image.
NAMESPACES = {"directory": False, "image": True}


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("shoal", type=os.path.abspath, help="the binary")
    parser.add_argument("--write", action="store_true", help=f"write the fixture; the binary must be of {RELEASE}")
    options = parser.parse_args()
    isolate()
    with start_cluster(options.shoal, ["n1"]) as cluster:
        action = write_fixture if options.write else restore_fixture
        action(cluster, cluster.nodes["n1"], [cluster.work / "repository", "--passphrase-file", cluster.passphrase])


def write_fixture(cluster, node, repository):
    version = cluster.succeed("version").splitlines()[0]
    require(RELEASE[:7] in version, "message", f"the binary is {version}, not {RELEASE}")
    rng, volumes = random.Random(1), {}
    for namespace, is_image in NAMESPACES.items():
        cluster.api.create_namespace(namespace)
        name = cluster.api.create_claim(namespace, "data", node.name, is_image)
        path = node.path(name, is_image)
        wait_for(f"the data of {name}", path.exists)
        trees.write(path, rng, count=0)
        if not is_image:
            trees.create_samples(path)
        volumes[namespace] = {"name": name, "saved": trees.read(path)}
    cluster.succeed("backup", "--volumes", *repository)
    for namespace, volume in volumes.items():
        path = node.path(volume["name"], NAMESPACES[namespace])
        trees.write(path, rng, count=0)
        volume["deleted"] = trees.read(path)
        cluster.api.delete_claim(namespace, volume["name"])
    node.kill()
    (cluster.work / "expected.json").write_text(json.dumps({"writer": version, "volumes": volumes}))
    tar(cluster, "--create", "--format=posix", "expected.json", "repository", TRASH)


def restore_fixture(cluster, node, repository):
    tar(cluster, "--extract", "expected.json", "repository")
    volumes = json.loads((cluster.work / "expected.json").read_text())["volumes"]

    def check(namespace, version):
        path = node.path(cluster.api.wait_until_bound(namespace), NAMESPACES[namespace])
        trees.require_equal(trees.read(path), volumes[namespace][version], "exact", f"the {version} {namespace}")

    cluster.succeed("backup", "verify", *repository)
    for namespace in NAMESPACES:
        cluster.succeed("restore", *repository, "-n", namespace, "--yes")
        check(namespace, "saved")
        cluster.api.delete_claim(namespace, volumes[namespace]["name"])

    # A history in the fixture would expire. So the deletions are this cluster's, and the release's trash gets their time.
    node.kill()
    node.wipe_disk()
    tar(cluster, "--extract", TRASH)
    for note in (cluster.work / TRASH).glob("*.note"):
        note.write_text(json.dumps({**json.loads(note.read_text()), "deletedAt": time.time_ns() // 1000}))
    cluster.restart(node.name)
    for namespace in NAMESPACES:
        cluster.succeed("undo", "pvc/data", "-n", namespace)
        check(namespace, "deleted")
    print(f"the repository and the trash of {RELEASE} were restored")


def tar(cluster, *arguments):
    flags = ["--gzip", "--numeric-owner", "--xattrs", "--xattrs-include=*", "--warning=no-timestamp"]
    subprocess.run(["tar", "--file", FIXTURE, "--directory", cluster.work, *flags, *arguments], check=True)


if __name__ == "__main__":
    main()
