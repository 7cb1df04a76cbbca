"""The model: every version of every volume, and which of them the manual promises to keep. It does no I/O."""

from dataclasses import dataclass, field

from checks import require


@dataclass(eq=False)
class Copy:
    """A snapshot or a trash entry."""

    # "snapshot", "trash" for a deletion, or "replaced".
    kind: str
    node: str
    tree: dict | None
    # The name of the VolumeSnapshot, or the revision of the deletion.
    key: str | int | None = None
    # False once the manual allows its loss. A command may then fail, but must not return other data.
    is_promised: bool = True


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
    copies: list[Copy] = field(default_factory=list)

    def install(self, tree, node):
        if self.tree:
            self.copies.append(Copy("replaced", self.node, self.tree))
        self.exists, self.tree, self.node = True, tree, node

    def delete(self, revision, has_space):
        self.copies.append(Copy("trash", self.node, self.tree, revision, has_space and bool(self.tree)))
        self.exists, self.tree = False, None

    def promised(self, kind=None):
        return [copy for copy in self.copies if copy.is_promised and kind in (None, copy.kind)]


@dataclass(eq=False)
class Version:
    """Saved data. A retry shares the versions of the backup that it completes."""

    tree: dict


@dataclass(eq=False)
class Backup:
    id: str
    # The volumes whose objects it holds.
    claimed: set[str]
    saved: dict[str, Version]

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

    def versions(self, name):
        return list(dict.fromkeys(backup.saved[name] for backup in self.holders(name)))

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
        self.backups.append(Backup(report["id"], claimed, {name: available[name] for name in saved}))

    def record_pruning(self, listing, keep, deleted):
        """Checks what a pruning has left, and the IDs that it reported as deleted."""
        left = {item["id"]: names(item["volumes"]) for item in listing}
        complete = self.complete_backups()[-keep:]
        for backup in complete:
            require(left.get(backup.id) == backup.claimed, "retention", f"complete backup {backup.id} was pruned")
        allowed = complete + self.backups[-keep:]
        for name in (volume.name for volume in self.volumes):
            versions, holders = self.versions(name)[-keep:], self.holders(name)
            kept = {backup.saved[name] for backup in holders if name in left.get(backup.id, ())}
            needed = versions if name in self.backups[-1].claimed else versions[-1:]
            require(kept >= set(needed), "retention", f"one of the newest {len(needed)} versions of {name} is gone")
            allowed += [backup for backup in holders if backup.saved[name] in versions]
        allowed += [backup for backup in self.backups if not backup.is_complete][-keep:]
        excess = set(left) - {backup.id for backup in allowed}
        require(not excess, "progress", f"the expired backups {excess} were not deleted")
        gone = {backup.id for backup in self.backups} - set(left)
        require(set(deleted) == gone, "message", f"the deleted backups are {gone}, not {deleted}")
        self.backups = [backup for backup in self.backups if backup.id in left]
        for backup in self.backups:
            backup.saved = {name: version for name, version in backup.saved.items() if name in left[backup.id]}
        self.check_listing(listing)

    def check_listing(self, listing):
        listed = [(item["id"], names(item["volumes"]), item["complete"]) for item in listing]
        expected = [(backup.id, set(backup.saved), backup.is_complete) for backup in self.backups]
        require(listed == expected, "message", f"the repository lists {listed}, expected {expected}")


def names(items):
    return {item["name"] for item in items}
