"""Runs a command as a user who has subordinate IDs and /dev/net/tun, without changing this machine. Requires root."""

import os
import stat
import subprocess
import sys
import tempfile
from pathlib import Path

from coterie.sandbox.isolation.runtime_paths import list_runtime_paths
from coterie.sandbox.processes.system_calls import (
    CLONE_NEWNS,
    MS_PRIVATE,
    MS_REC,
    attach_tree,
    clone_tree,
    mount,
    unshare,
)

NOBODY = 65534
FIRST_USER = 1000
"""The ID that most people have on their own machine."""
_TUN = "/dev/net/tun"


def run_as_ordinary_user(command: list[str], user_id: int = NOBODY, **options) -> subprocess.CompletedProcess:
    with tempfile.TemporaryDirectory() as directory:
        return subprocess.run([*build_wrapper(Path(directory), user_id=user_id), *command], **options)


def build_wrapper(directory: Path, system: Path | None = None, user_id: int = NOBODY) -> list[str]:
    """Return the prefix of such a command. It writes files to `directory`.

    `system` is the root directory of another distribution, whose /usr and /etc replace the machine's.
    """
    if system is not None:
        (directory / "system").symlink_to(system)
    return [sys.executable, "-P", __file__, str(directory), str(user_id)]


def _enter(directory: Path, user_id: int) -> None:
    unshare(CLONE_NEWNS)
    mount("", "/", MS_REC | MS_PRIVATE)
    if (directory / "system").exists():
        for path in ("/usr", "/etc"):
            attach_tree(clone_tree(f"{directory}/system{path}"), path)
    if f":x:{user_id}:" not in (accounts := Path("/etc/passwd").read_text()):
        (passwd := directory / "passwd").write_text(f"{accounts}alice:x:{user_id}:{user_id}::/:/bin/sh\n")
        passwd.chmod(0o644)
        attach_tree(clone_tree(str(passwd)), "/etc/passwd")
    (ids := directory / "ids").write_text(f"{user_id}:1000000:65536\n")
    ids.chmod(0o644)
    for path in ("/etc/subuid", "/etc/subgid"):
        attach_tree(clone_tree(str(ids)), path)
    tun = os.stat(_TUN)
    mount("tmpfs", os.path.dirname(_TUN), 0, "mode=755")
    os.mknod(_TUN, stat.S_IFCHR, tun.st_rdev)
    os.chmod(_TUN, 0o666)
    mount("tmpfs", "/var/lib/dpkg", 0)  # preparing the overlays for `sudo` would take a minute
    _expose({*map(os.path.realpath, list_runtime_paths())})
    os.setgroups([])
    os.setresgid(user_id, user_id, user_id)
    os.setresuid(user_id, user_id, user_id)


def _expose(paths: set[str]) -> None:
    """Make `paths` reachable even if they are inside a private directory, such as root's home."""
    trees = {path: clone_tree(path) for path in sorted(paths)}
    for path, tree in trees.items():
        if closed := [parent for parent in Path(path).parents if parent.exists() and not parent.stat().st_mode & 1]:
            mount("tmpfs", str(closed[-1]), 0, "mode=755")
        os.makedirs(path, exist_ok=True)
        attach_tree(tree, path)


if __name__ == "__main__":
    _enter(Path(sys.argv[1]), int(sys.argv[2]))
    os.execvp(sys.argv[3], sys.argv[3:])
