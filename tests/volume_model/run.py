#!/usr/bin/env -S python3 -B
"""The model-based test of volume data: runs seeds on one cluster of two real nodes, until one fails. Needs root."""

import argparse
import os
import sys
import time

import keys
from bucket import Bucket
from checks import Violation, wait_for
from cluster import PASSPHRASE, isolate, start_cluster
from scenario import TRASH_BYTES
from sequences import run_seed

from api import SNAPSHOT_GROUP


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("shoal", type=os.path.abspath, help="the binary")
    parser.add_argument("seeds", type=int, nargs="+")
    parser.add_argument("--rescue", action="store_true", help="start each seed with automatic copies and a rescue")
    parser.add_argument("--fault", help="a planted fault, which must break the check that --check names")
    parser.add_argument("--check")
    parser.add_argument("--verbose", action="store_true", help="print the commands of the seeds that pass too")
    options = parser.parse_args()
    isolate()
    with start_cluster(options.shoal, ["n1", "n2"], options.fault) as cluster:
        try:
            run_seeds(cluster, options)
        except Violation as violation:
            if not options.fault or violation.check != options.check:
                raise
            print(f"caught {options.fault}: {violation}")
            return
    if options.fault:
        sys.exit(f"no seed caught {options.fault}")


def run_seeds(cluster, options):
    bucket = Bucket()
    cluster.succeed("config", "set", f"undo.max_volume_bytes={TRASH_BYTES}")
    cluster.succeed("volume", "enable-snapshots")
    cluster.succeed("backup", "--volumes", bucket.location, "--passphrase-file", cluster.passphrase)
    repository = keys.empty_repository(bucket.objects, PASSPHRASE)
    wait_for("the snapshot class", lambda: cluster.api.get(f"/apis/{SNAPSHOT_GROUP}/v1/volumesnapshotclasses/local"))
    for seed in options.seeds:
        bucket.objects, cluster.transcript, began = dict(repository), [], time.monotonic()
        try:
            steps = run_seed(cluster, bucket, seed, options.rescue)
        except Exception:
            fault = f" --fault {options.fault}" if options.fault else ""
            rescue = " --rescue" if options.rescue else ""
            cluster.transcript.append(f"to repeat it: {sys.argv[0]} {options.shoal} {seed}{rescue}{fault}")
            raise
        if options.verbose:
            print(*cluster.transcript, sep="\n")
        print(f"seed {seed} passed in {time.monotonic() - began:.0f} s:", *steps, flush=True)


if __name__ == "__main__":
    main()
