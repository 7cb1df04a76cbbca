"""The operations on automatic copies. A seed has each only once, because copies are 15 minutes apart."""

import json
import time

import trees
from checks import poll, require, wait_for
from cluster import LEADER, WORKER

# The time in which the manual promises the first copy. A failed attempt is repeated after minutes.
COPY_SECONDS = 600
# The moments of a rescue at which the leader can be killed.
MOMENTS = ("planned", "staged", "installed", "assigned")


def copy(scenario, volume):
    """Waits for the first copy of each volume. The step's fault affects the copy of this volume."""
    cluster, holder = scenario.cluster, scenario.cluster.nodes[LEADER]
    if scenario.fault == "fill":
        scenario.victim = LEADER
        with scenario.disturbed():
            check_full_holder(scenario, volume)
    elif scenario.fault == "kill":
        poll("the start of the copy", lambda: any(holder.volumes.glob(f".copies/*/volumes/{volume.name}")))
        scenario.kill_if_due()
    await_copies(scenario)
    cluster.succeed("status", "--check")


def check_full_holder(scenario, volume):
    problem = wait_for("the full holder", lambda: report(scenario)["problems"].get(volume.name), COPY_SECONDS)
    require("no room" in problem and "add a node" in problem, "message", f"the cause or the remedy is wrong: {problem}")
    result = scenario.cluster.run("status", "--check")
    require(result.returncode and "no room" in result.stdout, "message", "the status hides the full holder")
    require(not newest_copy(scenario, volume), "message", "a copy is listed on a full disk")


def await_copies(scenario):
    for volume in scenario.oracle.volumes:
        wait_for(f"a copy of {volume.name}", lambda volume=volume: newest_copy(scenario, volume), COPY_SECONDS)
        volume.copied = volume.tree
    count = len(scenario.oracle.volumes)
    wait_for("the status to count the copies", lambda: report(scenario)["copied"] == count)


def power_off(scenario, _volume):
    scenario.cluster.nodes[WORKER].power_off()
    claims = sorted(f"{volume.namespace}/data" for volume in stranded(scenario))
    wait_for("the stranded volumes", lambda: sorted(report(scenario)["stranded"].get(WORKER, [])) == claims)
    result = scenario.cluster.run("status", "--check")
    is_named = f"shoal volume rescue --node {WORKER}" in result.stdout
    require(result.returncode and is_named, "message", "the status does not name the rescue")


def rescue(scenario, volume):
    cluster, command = scenario.cluster, ["volume", "rescue", "--node", WORKER]
    volumes = {volume.name: volume for volume in stranded(scenario)}
    planned = scenario.query(*command, "--dry-run")["items"]
    require({item["volume"] for item in planned} == set(volumes), "message", "the plan has other volumes")
    for item in planned:
        is_newest = item["copy"]["id"] == newest_copy(scenario, volumes[item["volume"]])["id"]
        require(is_newest and item["target"] == LEADER, "message", f"the plan is {item}")
    require(cluster.run(*command).returncode, "kept", "the rescue needs no confirmation")
    scenario.victim = LEADER
    if scenario.fault == "fill":
        # The holder's disk is full for longer than the node takes to release what it can.
        with scenario.disturbed():
            require(cluster.run(*command, "--yes").returncode, "message", "the rescue succeeded on a full disk")
            time.sleep(15)
    scenario.check_disks()
    require({scenario.api.node_of(name) for name in volumes} == {WORKER}, "exact", "a volume has changed its node")
    result = cluster.run(*command, "--yes", kill=leader_kill(scenario, volume, LEADER))
    require(result.returncode == 0, "progress", "the rescue failed")
    for rescued in volumes.values():
        is_reported = f"{rescued.namespace}/data was restored on node {LEADER}" in result.stdout
        require(is_reported, "message", f"the rescue does not report {rescued.name}")
        require(scenario.api.node_of(rescued.name) == LEADER, "message", "the PersistentVolume has not moved")
        rescued.rescue(LEADER)


def leader_kill(scenario, volume, target):
    """The argument `kill` of a command that installs the volume's copy on `target`."""
    if scenario.fault not in MOMENTS:
        return None
    path = scenario.cluster.nodes[target].path(volume.name, volume.is_image)
    staged, replaced = path.parent / ".staging" / path.name, path.exists() and path.stat().st_ino

    def is_installed():
        return path.exists() and path.stat().st_ino != replaced

    def wait(process):
        if scenario.fault == "planned":
            # The command prints the plan before it starts the rescue.
            poll("the plan", lambda: scenario.cluster.has_output(process))
            return
        poll("the data", lambda: is_installed() or (scenario.fault == "staged" and staged.exists()))
        if scenario.fault == "assigned":
            poll("the assignment", lambda: scenario.api.node_of(volume.name) == target)

    return LEADER, wait


def power_on(scenario, _volume):
    """The machine's newer data stays as it is, and is reported. The machine then holds the copies."""
    scenario.cluster.nodes[WORKER].start()
    scenario.cluster.wait_until_ready()
    returned = [volume for volume in scenario.oracle.volumes if volume.left_behind]
    wait_for("the report of the newer data", lambda: len(report(scenario)["returned"]) == len(returned))
    for volume in returned:
        items = scenario.query("volume", "copies", f"pv/{volume.name}")["items"]
        live = {(item["node"], item["orphaned"]) for item in items if item["kind"] == "live"}
        require(live == {(LEADER, False), (WORKER, True)}, "message", f"the live data is listed as {live}")
    await_copies(scenario)


def remove_orphans(scenario, _volume):
    """Follows the manual."""
    node = scenario.cluster.nodes[WORKER]
    for volume in (volume for volume in scenario.oracle.volumes if volume.left_behind):
        trees.remove(node.path(volume.name, volume.is_image))
        for name in (f".{volume.name}.label", f"{volume.name}.project"):
            (node.volumes / name).unlink(missing_ok=True)
        volume.left_behind = {}


def restore_copy(scenario, volume):
    command = ["volume", "restore", "data", "-n", volume.namespace, "--yes", "-o", "json"]
    result = scenario.cluster.run(*command, kill=leader_kill(scenario, volume, volume.node))
    require(result.returncode == 0, "progress", "the copy was not restored")
    (item,) = json.loads(result.stdout)["items"]
    require(item["isRestored"] and item["target"] == volume.node, "message", f"the restore reports {item}")
    volume.install(volume.copied, volume.node)


def stranded(scenario):
    return [volume for volume in scenario.oracle.volumes if volume.node == WORKER]


def newest_copy(scenario, volume):
    """The newest copy on another node than the volume's."""
    copies = scenario.api.get("/shoal/v1/volumes/copies")
    own = (copy for copy in copies if copy["volume"] == volume.name and copy["holder"] != volume.node)
    return max(own, key=lambda copy: copy["time"], default=None)


def report(scenario):
    if found := scenario.api.get("/shoal/v1/status").get("volumeCopies"):
        return found
    raise OSError("the leader has not reported the copies")
