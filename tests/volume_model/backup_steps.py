"""The operations on the backup repository."""

import json
import re

from checks import require


def back_up(scenario, _volume, flags=()):
    oracle = scenario.oracle
    result = scenario.attempt("backup", "--volumes", *scenario.repository, "-o", "json", *flags)
    if not result.stdout:
        require(result.returncode == 1 and scenario.fault in ("kill", "deny"), "progress", "no backup was recorded")
        oracle.check_listing(scenario.listing())
        return result
    excused = {
        "kill": oracle.volumes,
        "fill": [volume for volume in oracle.volumes if volume.node == scenario.victim],
        "deny": oracle.volumes[-1:],
    }.get(scenario.fault, [])
    report = json.loads(result.stdout)
    oracle.record_backup(report, "--retry" in flags, {volume.name for volume in excused})
    require((result.returncode == 0) == report["complete"], "message", "the exit code contradicts the backup's state")
    return result


def retry(scenario, volume):
    back_up(scenario, volume, ["--retry"])


def back_up_and_prune(scenario, volume):
    result = back_up(scenario, volume, ["--keep", 1])
    scenario.oracle.record_pruning(scenario.listing(), 1, re.findall(r"deleted backup (\w+)", result.stderr))


def prune(scenario, _volume):
    keep = scenario.rng.choice([1, 2])
    result = scenario.run("backup", "prune", *scenario.repository, "--keep", keep, "-o", "json")
    require(result.returncode == 0, "progress", "the pruning failed")
    scenario.oracle.record_pruning(scenario.listing(), keep, json.loads(result.stdout)["deleted"])


def verify(scenario):
    result = scenario.cluster.run("backup", "verify", *scenario.repository, "-o", "json")
    require(result.stdout, "progress", "the repository was not verified")
    report = json.loads(result.stdout)
    damage = [problem for problem in report["problems"] if "no complete backup" not in problem]
    require(not damage, "retention", f"the repository is damaged: {damage}")
    require(report["backups"] == len(scenario.oracle.backups), "message", "the number of backups is wrong")


def restore(scenario, volume):
    backup = scenario.rng.choice(scenario.oracle.holders(volume.name))
    is_default = [backup] == scenario.oracle.complete_backups()[-1:]
    flags = [] if is_default else ["--backup", backup.id]
    output = restore_version(scenario, volume, backup, flags, scenario.rng.random() < 0.7)
    newest = scenario.oracle.versions(volume.name)[-1]
    if is_default and newest.tree != backup.saved[volume.name].tree:
        require("--newest-volumes" in output, "message", "the restore does not mention the newer version")


def restore_newest(scenario, volume):
    newest = scenario.oracle.holders(volume.name)[-1]
    restore_version(scenario, volume, newest, ["--newest-volumes"], may_overwrite=True)


def restore_version(scenario, volume, backup, flags, may_overwrite):
    flags = [*flags, "--overwrite-volumes=data"] if may_overwrite else flags
    result = scenario.run("restore", *scenario.repository, "-n", volume.namespace, "--yes", "-o", "json", *flags)
    require(result.returncode == 0, "progress", "the restore failed")
    (outcome,) = json.loads(result.stdout)["volumes"]
    with_data = "overwrite" if may_overwrite else "keep"
    action = with_data if volume.tree else "restore"
    # An attempt that failed may have installed the data.
    is_true = outcome["action"] == action or (scenario.may_fail and outcome["action"] == with_data)
    require(is_true, "message", f"the restore reports {outcome}, expected {action}")
    require(scenario.api.wait_until_bound(volume.namespace) == volume.name, "message", "the claim has another volume")
    node = scenario.api.node_of(volume.name)
    require(outcome["node"] == node, "message", f"the volume is on {node}")
    require(not volume.exists or node == volume.node, "exact", "the restore has changed the volume's node")
    if action != "keep":
        volume.install(backup.saved[volume.name].tree, node)
    return result.stdout + result.stderr
