"""The operations on the nodes' data. Each changes the model as the command's message says; the disks must then match."""

import time

import trees
from checks import require, wait_for
from oracle import Copy

from api import SNAPSHOT_GROUP, VOLUMES, claims, snapshots


def write(scenario, volume):
    trees.write(scenario.path(volume), scenario.rng)
    volume.tree = trees.read(scenario.path(volume))


def rename(scenario, volume):
    trees.exchange_releases(scenario.path(volume))
    volume.tree = trees.read(scenario.path(volume))


def idle(_scenario, _volume):
    """A backup reads a volume in place, and trusts the times of its files, only if they are more than 2 whole seconds old."""
    time.sleep(3)


def snapshot(scenario, volume):
    api, name = scenario.api, f"snapshot-{scenario.rng.getrandbits(32):x}"
    path = f"{snapshots(volume.namespace)}/{name}"
    body = {"apiVersion": f"{SNAPSHOT_GROUP}/v1", "kind": "VolumeSnapshot", "metadata": {"name": name}}
    body["spec"] = {"source": {"persistentVolumeClaimName": "data"}}

    def final_status():
        status = api.get(path).get("status", {})
        return status if status.get("readyToUse") or status.get("error") else None

    with scenario.disturbed():
        api.create(snapshots(volume.namespace), body)
        scenario.kill_if_due()
        status = wait_for(path, final_status)
    if status.get("readyToUse"):
        volume.copies.append(Copy("snapshot", volume.node, volume.tree, name))
    else:
        require(scenario.may_fail, "progress", f"the snapshot failed: {status}")
        api.request("DELETE", path)
        api.wait_until_gone(path)


def clone(scenario, volume):
    check_new_claim(scenario, volume, volume, {"kind": "PersistentVolumeClaim", "name": "data"})


def restore_snapshot(scenario, volume):
    copy = scenario.rng.choice(volume.promised("snapshot"))
    check_new_claim(scenario, volume, copy, {"apiGroup": SNAPSHOT_GROUP, "kind": "VolumeSnapshot", "name": copy.key})


def check_new_claim(scenario, volume, origin, source):
    name = scenario.api.create_claim(volume.namespace, "copy", origin.node, volume.is_image, source)
    path = scenario.cluster.nodes[origin.node].path(name, volume.is_image)
    trees.require_equal(trees.read(path), origin.tree, "exact", f"the copy of {source}")
    # This must not change the source.
    trees.write(path, scenario.rng)
    scenario.api.delete_claim(volume.namespace, name, "copy")


def move(scenario, volume):
    (target,) = set(scenario.cluster.nodes) - {volume.node}
    source = scenario.path(volume)
    result = scenario.run("volume", "move", "data", target, "-n", volume.namespace)
    require(result.returncode == 0, "progress", "the move failed")
    require(f"node {target}" in result.stdout, "message", "the move does not name its target")
    require(scenario.api.node_of(volume.name) == target, "message", "the PersistentVolume has not moved")
    volume.node = target
    if scenario.may_fail:
        wait_for("the deletion of the source", lambda: not source.exists())


def delete(scenario, volume):
    with scenario.disturbed():
        scenario.api.request("DELETE", f"{claims(volume.namespace)}/data")
        scenario.kill_if_due()
        scenario.api.wait_for_release(volume.namespace, volume.name)
    has_space = (scenario.fault, scenario.victim) != ("fill", volume.node)
    volume.delete(scenario.api.last_deletion(volume.namespace), has_space)


def deletions(volume):
    return [copy for copy in volume.copies if copy.kind == "trash" and copy.key]


def undo(scenario, volume):
    copy = scenario.rng.choice(deletions(volume))
    command = ["undo", "pvc/data", "-n", volume.namespace, "--revision", copy.key]
    if copy.is_promised and copy.node == volume.node:
        command += scenario.consent_flags(volume, command)
    waits_for_space = scenario.fault == "fill" and not volume.exists
    result = scenario.run(*command, first_flags=["--timeout", "2s"] if waits_for_space else [])
    if result.returncode == 0:
        require(copy.tree, "message", "the undo succeeded although the deleted volume had no data")
        require(scenario.may_fail or "/data restored" in result.stdout, "message", "the undo reports no change")
        volume.copies.remove(copy)
        volume.install(copy.tree, copy.node)
        require(scenario.api.node_of(volume.name) == copy.node, "message", "the volume is not on the node of its data")
    elif volume.exists:
        require(not copy.is_promised or copy.node != volume.node, "progress", "the undo did not replace the data")
    else:
        require(not copy.is_promised, "progress", "the undo failed although the trash has the data")
        volume.copies.remove(copy)
        # A claim may have been created before the node reported that the data is gone.
        scenario.api.delete_claim(volume.namespace, volume.name)
    if volume.exists:
        require(scenario.api.wait_until_bound(volume.namespace) == volume.name, "message", "it has another volume")


def purge(scenario, volume):
    scenario.cluster.succeed("undo", "--purge", "pvc/data", "-n", volume.namespace)
    scenario.kill_if_due()
    require(not scenario.api.history(volume.namespace), "message", "the claim still has a history")
    # Temporary PersistentVolumes carry the request to the nodes.
    claimed = sum(other.exists for other in scenario.oracle.volumes)
    wait_for("the end of the purge", lambda: len(scenario.api.get(VOLUMES)["items"]) == claimed)
    for node in volume.purge():
        left = list(scenario.cluster.nodes[node].volumes.glob(f".trash/{volume.name}*"))
        require(not left, "message", f"the purge has left {left}")


def recoverable(volume):
    return [copy for copy in volume.trashed() if copy.is_promised and volume.exists and copy.node == volume.node]


def recover(scenario, volume):
    copy = scenario.rng.choice(recoverable(volume))
    # Copies with equal data cannot be told apart, so an undo may miss any of them afterwards.
    for twin in deletions(volume):
        if (twin.kind, twin.node, twin.tree) == (copy.kind, copy.node, copy.tree):
            twin.key = None
    item = list_copies(scenario, volume)[copy]
    command = ["volume", "recover", "data", "-n", volume.namespace, "--copy", item["name"]]
    result = scenario.run(*command, *scenario.consent_flags(volume, command))
    require(result.returncode == 0, "progress", "the copy was not recovered")
    fate = "no data was replaced" if not volume.tree else "is in the trash" if volume.fits_trash else "is lost"
    require(scenario.may_fail or fate in result.stdout, "message", f"the output lacks {fate!r}")
    volume.copies.remove(copy)
    volume.install(copy.tree, copy.node)


def list_copies(scenario, volume):
    """Checks `shoal volume copies`, and returns its item for each promised copy."""
    report = scenario.query("volume", "copies", "data", "-n", volume.namespace, "--repository", *scenario.repository)
    items = report["items"]
    live = [item["node"] for item in items if item["kind"] == "live"]
    require(live == ([volume.node] if volume.tree else []), "message", f"live data is listed on {live}")
    missing = [volume.name] if volume.exists and not volume.tree else []
    require(report["missing"] == missing, "message", f"the volumes without data are {missing}")
    backups = {item["name"] for item in items if item["kind"] == "backup"}
    expected = {backup.id for backup in scenario.oracle.holders(volume.name)}
    require(backups == expected, "message", f"the backups with the volume are {expected}, not {backups}")
    stored = {str(path): tree for node in scenario.cluster.nodes.values() for path, tree in node.copies().items()}
    matches = {}
    for item in items:
        if item.get("replaced"):
            item["kind"] = "replaced"
    for copy in volume.promised():
        candidates = (item for item in items if (item["kind"], item["node"]) == (copy.kind, copy.node))
        matches[copy] = next((item for item in candidates if stored.get(item["location"]) == copy.tree), None)
        require(matches[copy], "message", f"the {copy.kind} copy {copy.key} on {copy.node} is not listed")
        require(not matches[copy]["orphaned"], "message", f"the {copy.kind} copy {copy.key} is not orphaned")
        items.remove(matches[copy])
    return matches


def lose_volume(scenario, volume):
    trees.remove(scenario.path(volume))
    volume.tree = None


def lose_disk(scenario, volume):
    scenario.cluster.nodes[volume.node].wipe_disk()
    scenario.oracle.lose_disk(volume.node)
    scenario.kill_if_due()
