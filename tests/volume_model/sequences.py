"""Chooses and runs the steps of a seed."""

import random
from collections.abc import Callable
from typing import NamedTuple

import backup_steps
import copy_steps
import volume_steps
from cluster import WORKER
from scenario import Scenario

RANDOM_STEPS = 10
# The chance of each fault in a step that it can affect. A kill is rare because the restart costs the most.
FAULT_RATES = {"kill": 0.08, "fill": 0.15, "throttle": 0.15, "deny": 0.15, "oversize": 0.15}
NODE_FAULTS = ("kill", "fill")
BACKUP_FAULTS = (*NODE_FAULTS, "throttle", "deny")
ALL_FAULTS = tuple(FAULT_RATES)


class Operation(NamedTuple):
    run: Callable
    weight: int
    is_possible: Callable
    faults: tuple = ()


def always(_oracle, _volume):
    return True


def has_data(_oracle, volume):
    return volume.tree


def is_saved(oracle, volume):
    return oracle.holders(volume.name)


def is_last_backup_partial(oracle, _volume):
    return oracle.backups and not oracle.backups[-1].is_complete


OPERATIONS = {
    operation.run.__name__: operation
    for operation in [
        Operation(volume_steps.write, 6, has_data),
        Operation(volume_steps.rename, 3, lambda _, volume: volume.tree and not volume.is_image),
        Operation(volume_steps.idle, 1, has_data),
        Operation(volume_steps.snapshot, 2, has_data, NODE_FAULTS),
        Operation(volume_steps.restore_snapshot, 3, lambda _, volume: volume.promised("snapshot")),
        Operation(volume_steps.clone, 1, has_data),
        Operation(volume_steps.move, 3, has_data, NODE_FAULTS),
        Operation(volume_steps.delete, 3, lambda _, volume: volume.exists, NODE_FAULTS),
        Operation(volume_steps.undo, 6, lambda _, volume: volume_steps.deletions(volume), (*NODE_FAULTS, "oversize")),
        Operation(volume_steps.purge, 2, lambda _, volume: volume.deleted_on, ("kill",)),
        Operation(volume_steps.recover, 3, lambda _, volume: volume_steps.recoverable(volume), ("kill", "oversize")),
        Operation(volume_steps.list_copies, 1, always),
        Operation(volume_steps.lose_volume, 1, has_data),
        Operation(volume_steps.lose_disk, 1, has_data, ("kill",)),
        Operation(backup_steps.back_up, 3, always, BACKUP_FAULTS),
        Operation(backup_steps.retry, 2, is_last_backup_partial, BACKUP_FAULTS),
        Operation(backup_steps.back_up_and_prune, 1, always, ("throttle",)),
        Operation(backup_steps.prune, 2, lambda oracle, _: len(oracle.backups) > 1, ("throttle",)),
        Operation(backup_steps.restore, 3, is_saved, ALL_FAULTS),
        Operation(backup_steps.restore_newest, 2, is_saved, ALL_FAULTS),
        Operation(backup_steps.restore_cluster, 2, backup_steps.cluster_backups, ALL_FAULTS),
        # Only `rescue_steps` chooses these.
        Operation(copy_steps.copy, 0, always),
        Operation(copy_steps.power_off, 0, always),
        Operation(copy_steps.rescue, 0, always),
        Operation(copy_steps.power_on, 0, always),
        Operation(copy_steps.remove_orphans, 0, always),
        Operation(copy_steps.restore_copy, 0, always),
    ]
}

# Sequences in which features meet, and which are too long to arise by chance. Each seed applies one to its first volume.
# A step is [other.]OPERATION[:FAULT]. The prefix selects the second volume, whose objects the fault `deny` also affects.
THEMES = [
    "",
    "back_up:deny other.lose_volume back_up lose_disk back_up_and_prune restore_newest retry",
    "back_up write delete restore:throttle delete:kill undo",
    "idle back_up rename idle back_up snapshot move:fill restore_newest restore_snapshot clone",
    "back_up write delete restore undo recover:oversize move delete purge",
    "back_up snapshot other.delete restore_cluster:oversize write delete restore undo:oversize",
]


def rescue_steps(seed):
    """Copies the volumes, loses a machine and gets it back. Six consecutive seeds have every fault of a rescue."""
    # A full holder takes minutes to be reported and to be tried again.
    copy = "copy:fill" if seed % 10 == 0 else "copy:kill" if seed % 2 else "copy"
    rescue = ("", *copy_steps.MOMENTS, "fill")[seed % 6]
    restore = ("", "planned", "staged", "installed")[seed // 2 % 4]
    damage = "lose_volume" if seed % 3 == 0 else "write"
    loss = f"write other.write power_off rescue:{rescue} power_on remove_orphans"
    return f"{copy} {loss} {damage} restore_copy:{restore}".split()


def run_seed(cluster, bucket, seed, has_rescue):
    """Returns the steps that ran."""
    rng = random.Random(seed)
    scenario = Scenario(cluster, bucket, seed, rng, WORKER if has_rescue else None)
    steps = [None] * RANDOM_STEPS
    # The first seeds start with their theme, so that a short run has all of its steps.
    start = rng.randrange(RANDOM_STEPS // 2) if seed >= len(THEMES) else 0
    steps[start:start] = THEMES[seed % len(THEMES)].split()
    first_steps = rescue_steps(seed) if has_rescue else []
    done = []
    for index, step in enumerate([*first_steps, *steps, "list_copies"], -len(first_steps)):
        # A step's choices do not depend on how many random numbers the earlier steps have used.
        scenario.rng = random.Random(f"{seed}/{index}")
        name, volume, scenario.fault = choose(scenario.oracle, scenario.rng, step)
        scenario.victim = scenario.rng.choice([volume.node, *cluster.nodes])
        done.append(f"{name}:{scenario.fault}" if scenario.fault else name)
        place = f", with the fault on {scenario.victim}" if scenario.fault in NODE_FAULTS else ""
        cluster.transcript.append(f"-- {done[-1]} of {volume.namespace} ({volume.name} on {volume.node}){place}")
        OPERATIONS[name].run(scenario, volume)
        scenario.check_disks()
        scenario.check_locks()
    backup_steps.verify(scenario)
    scenario.clean_up()
    return done


def choose(oracle, rng, step):
    """Returns an operation's name, its volume and its fault: those of `step` if that is possible, or random ones."""
    name, _, fault = (step or "").partition(":")
    prefix, _, name = name.rpartition(".")
    volume = oracle.volumes[1 if prefix else 0]
    if name and OPERATIONS[name].is_possible(oracle, volume):
        return name, volume, fault or None
    volume = rng.choice(oracle.volumes)
    possible = [name for name, operation in OPERATIONS.items() if operation.is_possible(oracle, volume)]
    (name,) = rng.choices(possible, [OPERATIONS[name].weight for name in possible])
    return name, volume, next((fault for fault in OPERATIONS[name].faults if rng.random() < FAULT_RATES[fault]), None)
