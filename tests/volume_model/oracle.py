"""The model: every version of every volume, and which of them the manual promises to keep. It does no I/O."""

from dataclasses import dataclass, field
from itertools import count

from checks import require

# Orders the copies and the saved versions.
tick = count().__next__


@dataclass(eq=False)
class Copy:
    """A snapshot or a trash entry."""

    # "snapshot", "trash" for a deletion, or "replaced".
    kind: str
    node: str
    tree: dict | None
    # The name of the VolumeSnapshot, or the revision of the deletion while that is in the history.
    key: str | int | None = None
    # False once the manual allows its loss. A command may then fail, but must not return other data.
    is_promised: bool = True
    time: int = field(default_factory=tick)


@dataclass(eq=False)
class Volume:
    """The claim `data` of a namespace of its own, so that a restore of the namespace affects only this volume."""

    namespace: str
    name: str
    node: str
    is_image: bool
    exists: bool = True
    # None if the claim is deleted or its data is lost.
    tree: dict | None = None
    fits_trash: bool = True
    copies: list[Copy] = field(default_factory=list)
    # The nodes of the deletions in the history.
    deleted_on: set[str] = field(default_factory=set)
    # The data of its automatic copy, once a step has waited for that.
    copied: dict | None = None
    # The data that a rescue has left on the former node, by node.
    left_behind: dict[str, dict] = field(default_factory=dict)

    def rescue(self, node):
        self.left_behind[self.node] = self.tree
        self.tree, self.node = self.copied, node

    def install(self, tree, node):
        if self.tree and self.fits_trash:
            self.copies.append(Copy("replaced", self.node, self.tree))
        self.exists, self.tree, self.node, self.fits_trash = True, tree, node, True

    def delete(self, revision, has_space):
        self.copies.append(Copy("trash", self.node, self.tree, revision, has_space and bool(self.tree)))
        self.exists, self.tree = False, None
        self.deleted_on.add(self.node)

    def purge(self):
        """Returns the nodes whose trash must no longer have this volume."""
        nodes, self.deleted_on = self.deleted_on | {self.node}, set()
        for copy in self.trashed():
            copy.key = None
            if copy.node in nodes:
                self.copies.remove(copy)
        return nodes

    def trashed(self):
        return [copy for copy in self.copies if copy.kind != "snapshot"]

    def promised(self, kind=None):
        return [copy for copy in self.copies if copy.is_promised and kind in (None, copy.kind)]


@dataclass(eq=False)
class Version:
    """Saved data. A retry shares the versions of the backup that it completes."""

    tree: dict
    time: int = field(default_factory=tick)


@dataclass(eq=False)
class Backup:
    id: str
    # Its own ID, unless it is a retry.
    first_attempt: str
    # The volumes whose objects it holds.
    claimed: set[str]
    saved: dict[str, Version]
    is_reduced: bool = False

    @property
    def is_complete(self):
        return self.claimed == set(self.saved)


class Oracle:
    def __init__(self, volumes):
        self.volumes = volumes
        # Oldest first.
        self.backups = []

    def lose_disk(self, node):
        self.release(node, ("snapshot", "trash", "replaced"))
        for volume in self.volumes:
            if volume.node == node:
                volume.tree = None

    def fill_disk(self, node):
        self.release(node, ("trash", "replaced"))

    def release(self, node, kinds):
        for volume in self.volumes:
            for copy in volume.copies:
                if copy.node == node and copy.kind in kinds:
                    copy.is_promised = False

    def holders(self, name):
        return [backup for backup in self.backups if name in backup.saved]

    def complete_backups(self):
        return [backup for backup in self.backups if backup.is_complete]

    def record_backup(self, report, is_retry, excused):
        """Checks the report of a backup. The volumes in `excused` may have failed because of an injected fault."""
        claimed = {volume.name for volume in self.volumes if volume.exists}
        available = {volume.name: Version(volume.tree) for volume in self.volumes if volume.tree}
        if is_retry:
            available |= {name: version for name, version in self.backups[-1].saved.items() if name in claimed}
        saved = names(report["volumes"])
        require(saved <= set(available), "message", f"the backup claims to hold {saved - set(available)}")
        require(set(available) - excused <= saved, "progress", f"the backup lacks {set(available) - saved}")
        require(names(report["missing"]) == claimed - saved, "message", f"the missing volumes are {claimed - saved}")
        require(report["complete"] == (claimed == saved), "message", "the backup's state is wrong")
        first_attempt = self.backups[-1].first_attempt if is_retry else report["id"]
        self.backups.append(Backup(report["id"], first_attempt, claimed, {name: available[name] for name in saved}))

    def retained(self, keep):
        """The volumes that each backup has after a pruning, by its ID."""
        complete = self.complete_backups()[-keep:]
        later = self.backups[self.backups.index(complete[-1]) + 1 :] if complete else self.backups
        partial = last_attempts(backup for backup in later if not backup.is_reduced)[-keep:]
        retained = {backup.id: set(backup.saved) for backup in complete + partial}
        for name in (volume.name for volume in self.volumes):
            versions = keep if name in self.backups[-1].claimed else 1
            for backup in last_attempts(self.holders(name))[-versions:]:
                retained.setdefault(backup.id, set()).add(name)
        return retained

    def record_pruning(self, listing, keep, deleted):
        """Checks what a pruning has left, and the IDs that it reported as deleted."""
        left, retained = {item["id"]: names(item["volumes"]) for item in listing}, self.retained(keep)
        is_kept = all(backup in left and volumes <= left[backup] for backup, volumes in retained.items())
        require(left == retained, "progress" if is_kept else "retention", f"pruning left {left}, not {retained}")
        gone = {backup.id for backup in self.backups} - set(left)
        require(set(deleted) == gone, "message", f"the deleted backups are {gone}, not {deleted}")
        self.backups = [backup for backup in self.backups if backup.id in left]
        for backup in self.backups:
            backup.is_reduced |= set(backup.saved) != left[backup.id]
            backup.saved = {name: backup.saved[name] for name in left[backup.id]}
        self.check_listing(listing)

    def check_listing(self, listing):
        listed = [(item["id"], names(item["volumes"]), item["complete"]) for item in listing]
        expected = [(backup.id, set(backup.saved), backup.is_complete) for backup in self.backups]
        require(listed == expected, "message", f"the repository lists {listed}, expected {expected}")


def last_attempts(backups):
    """A retry replaces the backup that it completes, so together they count as one version."""
    return list({backup.first_attempt: backup for backup in backups}.values())


def names(items):
    return {item["name"] for item in items}
