"""Writes, reads and compares the data of volumes. A tree maps each path to its content and metadata."""

import hashlib
import os
import shutil
import stat
import struct
from pathlib import Path

from checks import require, wait_for

# Every write changes this file. It also identifies a copy, wherever the node stores it.
MARKER = "model-version"
NAMES = ["rows", "log", "with space", os.fsdecode(b"latin-\xe9"), "n" * 255]
TIMES_NS = [-300_000_000 * 10**9, 1_577_836_800_123_456_789, 1_600_000_000 * 10**9]
# user::rw- user:1234:r-- group::r-- mask::r-- other::r--
ACL = struct.pack("<I" + "HHi" * 5, 2, 1, 6, -1, 2, 4, 1234, 4, 4, -1, 16, 4, -1, 32, 4, -1)
HOST_ATTRIBUTES = ("trusted.SGI_ACL_", "security.selinux")


def read(root):
    """Returns None if there is no data. Pods cannot see the metadata of an image, so only its bytes count."""
    if not root.is_dir():
        return {".": {"image": checksum(root)}} if root.exists() else None
    tree, first_names = {}, {}
    for path in [root, *sorted(root.rglob("*"))]:
        status, name = path.lstat(), str(path.relative_to(root))
        keys = [key for key in os.listxattr(path, follow_symlinks=False) if not key.startswith(HOST_ATTRIBUTES)]
        tree[name] = {
            "mode": stat.filemode(status.st_mode),
            "owner": [status.st_uid, status.st_gid],
            "mtime": status.st_mtime_ns,
            "inode": first_names.setdefault(status.st_ino, name),
            "attributes": {key: os.getxattr(path, key, follow_symlinks=False).hex() for key in keys},
        }
        if stat.S_ISREG(status.st_mode):
            tree[name]["content"] = checksum(path)
        elif stat.S_ISLNK(status.st_mode):
            tree[name]["target"] = os.readlink(path)
    return tree


def find_copies(directory):
    """Yields the root of each copy of a volume below the directory."""
    for parent, directories, files in os.walk(directory):
        if MARKER in files:
            directories.clear()
            yield Path(parent)
        else:
            yield from filter(is_image, (Path(parent, name) for name in files))


def require_equal(actual, expected, check, what):
    require(actual or not expected, check, f"{what} has no data")
    require(expected or not actual, check, f"{what} has data, but should have none")
    for name in sorted({*(actual or ()), *(expected or ())}):
        found, wanted = actual.get(name), expected.get(name)
        require(found == wanted, check, f"{what}: {name!r} is {found}, expected {wanted}")


def write(root, rng, count=3):
    """Makes random changes. The result differs from every earlier version."""
    label = f"{MARKER} {rng.getrandbits(64):016x}".encode()
    if root.is_file():
        patch(root, rng.randrange(root.stat().st_size - 5000), rng.randbytes(5000))
        patch(root, 0, label)
        return
    (root / MARKER).write_bytes(label)
    if not (root / "current").exists():
        create_releases(root)
    for _ in range(count):
        change(root / rng.choice([".", "current", "next/deep"]) / rng.choice(NAMES), rng)


def exchange_releases(root):
    for old, new in [("current", "previous"), ("next", "current"), ("previous", "next")]:
        (root / old).rename(root / new)


def create_releases(root):
    """Creates two files that differ only in content and inode, as after `chown -R` of two reproducible builds."""
    files = [root / "current/version", root / "next/version"]
    for number, file in enumerate(files):
        (file.parent / "deep").mkdir(parents=True)
        file.write_text(f"{number}.0")
        os.utime(file, ns=(TIMES_NS[1],) * 2)

    def equalize_change_times():
        # Linux gives the first change after a stat a finer time, so one round is not enough.
        for file in files * 3:
            os.chown(file, 1000, 1000)
        return len({file.stat().st_ctime_ns for file in files}) == 1

    wait_for("equal change times", equalize_change_times)


def create_samples(root):
    """Creates one small entry of each kind."""
    for index, name in enumerate(NAMES):
        (root / name).write_text(str(index) * 10_000 * index)
        os.chown(root / name, 999, 70_000)
        os.utime(root / name, ns=(TIMES_NS[index % len(TIMES_NS)],) * 2)
    patch(root / "log", 300_000, b"after a hole")
    os.setxattr(root / "log", "user.tag", b"\0\xff")
    os.setxattr(root / "log", "system.posix_acl_access", ACL)
    (root / "rows").chmod(0o4750)
    os.link(root / "log", root / "next/link")
    (root / "symlink").symlink_to("log")
    os.mkfifo(root / "fifo")


def change(path, rng):
    kind = rng.choice(["file", "file", "sparse", "symlink", "fifo", "link", "remove"])
    if kind in ("file", "sparse"):
        if path.is_symlink() or path.is_fifo():
            path.unlink()
        path.touch()
        patch(path, 300_000 if kind == "sparse" else rng.randrange(100), rng.randbytes(rng.choice([0, 9, 40_000])))
        os.chown(path, rng.choice([0, 999]), rng.choice([0, 70_000]))
        os.setxattr(path, *rng.choice([("user.tag", rng.randbytes(8)), ("system.posix_acl_access", ACL)]))
        path.chmod(rng.choice([0o600, 0o644, 0o4750]))
    else:
        path.unlink(missing_ok=True)
        siblings = [path.with_name(name) for name in NAMES if os.path.lexists(path.with_name(name))]
        if kind == "symlink":
            path.symlink_to(f"missing-{rng.randrange(100)}")
        elif kind == "fifo":
            os.mkfifo(path)
        elif kind == "link" and siblings:
            os.link(rng.choice(siblings), path, follow_symlinks=False)
        else:
            return
    if rng.random() < 0.7:
        os.utime(path, ns=(rng.choice(TIMES_NS),) * 2, follow_symlinks=False)


def empty(directory):
    for path in directory.iterdir():
        remove(path)


def remove(path):
    if path.is_dir():
        shutil.rmtree(path)
    else:
        path.unlink()


def is_image(path):
    if not path.is_file():
        return False
    with path.open("rb") as file:
        return file.read(len(MARKER)) == MARKER.encode()


def patch(path, offset, content):
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(content)


def checksum(path):
    return hashlib.sha256(path.read_bytes()).hexdigest()[:16]
