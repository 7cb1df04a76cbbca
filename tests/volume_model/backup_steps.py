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
    flags = ["-n", volume.namespace, *select(scenario.oracle, backup)]
    overwrites = scenario.fault == "oversize" or scenario.rng.random() < 0.7
    restore_volumes(scenario, [volume], backup, flags, volume if overwrites else None)


def restore_newest(scenario, volume):
    newest = scenario.oracle.holders(volume.name)[-1]
    restore_volumes(scenario, [volume], newest, ["-n", volume.namespace, "--newest-volumes"], volume)


def cluster_backups(oracle, volume):
    """The complete backups with this volume whose restore deletes no claim."""
    needed = {other.name for other in oracle.volumes if other.exists or other is volume}
    return [backup for backup in oracle.complete_backups() if needed <= backup.claimed]


def restore_cluster(scenario, volume):
    backup = scenario.rng.choice(cluster_backups(scenario.oracle, volume))
    volumes = [other for other in scenario.oracle.volumes if other.name in backup.saved]
    restore_volumes(scenario, volumes, backup, select(scenario.oracle, backup), volume)


def select(oracle, backup):
    return [] if [backup] == oracle.complete_backups()[-1:] else ["--backup", backup.id]


def restore_volumes(scenario, volumes, backup, flags, overwritten):
    command = ["restore", *scenario.repository, "--yes", "-o", "json", *flags]
    if overwritten:
        command.append(f"--overwrite-volumes={overwritten.namespace}/data")
        command += scenario.consent_flags(overwritten, command)
    result = scenario.run(*command)
    require(result.returncode == 0, "progress", "the restore failed")
    report = json.loads(result.stdout)
    outcomes = {outcome["name"]: outcome for outcome in report["volumes"]}
    require(set(outcomes) == {volume.name for volume in volumes}, "message", "the restore reports other volumes")
    for volume in volumes:
        outcome, version = outcomes[volume.name], backup.saved[volume.name]
        with_data = "overwrite" if volume is overwritten else "keep"
        action = with_data if volume.tree else "restore"
        # An attempt that failed may have installed the data.
        is_true = outcome["action"] == action or (scenario.may_fail and outcome["action"] == with_data)
        require(is_true, "message", f"the restore reports {outcome}, expected {action}")
        require(scenario.api.wait_until_bound(volume.namespace) == volume.name, "message", "it has another volume")
        node = scenario.api.node_of(volume.name)
        require(outcome["node"] == node, "message", f"the volume is on {node}")
        require(not volume.exists or node == volume.node, "exact", "the restore has changed the volume's node")
        for text in expected_notes(scenario, volume, version, outcome):
            is_noted = any(text in note and volume.name in note for note in report["notes"])
            require(is_noted, "message", f"no note about {volume.name} has {text!r}")
        if action != "keep":
            volume.install(version.tree, node)


def expected_notes(scenario, volume, version, outcome):
    if scenario.oracle.holders(volume.name)[-1].saved[volume.name].tree != version.tree:
        yield "--newest-volumes"
    for copy in volume.trashed():
        if copy.is_promised and copy.node == outcome["node"] and copy.time > version.time:
            yield f"node {copy.node} has newer data"
    # A node that is killed after the transfer cannot report its trash.
    if outcome["action"] == "overwrite" and scenario.fault != "kill":
        yield "has the overwritten data" if volume.fits_trash else "was not kept"
