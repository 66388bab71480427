"""Replaces the root of a finished sandbox by a writable overlay on an unpacked image.

Everything that the job keeps of the machine is taken from that sandbox, so whatever it hides stays hidden. Paths in the
image are resolved only after the old root is gone, so the image's symlinks cannot lead to the machine's files.

This module may only import the standard library; see supervisor.py.
"""

import errno
import os
import sys

from coterie.sandbox.hosted_paths import HOSTED_HOME, HOSTED_TOOL_CACHE
from coterie.sandbox.processes.masking import HOSTED_USER
from coterie.sandbox.processes.system_calls import attach_tree, clone_tree, make_root

SUPPORT_DIR = "/.coterie"
MACHINE_DIR = f"{SUPPORT_DIR}/machine"
"""The directory under which the machine's programs and libraries keep their paths."""
HELPER_BIN_DIR = f"{SUPPORT_DIR}/helpers"
"""The programs that built-in actions bring along, because many images have none, or BusyBox's."""
MACHINE_NODE = f"{SUPPORT_DIR}/node"
"""The machine's Node.js, the last resort of JavaScript actions. It is not on the PATH."""
ENGINE_PATHS = (
    *("/usr", "/bin", "/sbin", "/lib", "/lib64"),
    *("/etc/containers", "/etc/alternatives", "/etc/ld.so.cache"),
)
"""What Podman and the programs that it starts need of the machine."""
_Pairs = tuple[tuple[str, str], ...]
ImageLayout = tuple[str, tuple[str, ...], tuple[str, ...], _Pairs, tuple[tuple[str, bytes, int], ...], _Pairs]
"""The unpacked image, and the additions to it:

- the paths that are mounted at the same place,
- those that are mounted under MACHINE_DIR,
- the source and destination of files that are copied,
- the path, content and mode of new files, and
- the source and destination of files that are mounted elsewhere.
"""
_PREPARED_DIR = f"{SUPPORT_DIR}/prepared"
_COPIED_BYTES_MAX = 2**20
_ALWAYS_KEPT = ("/dev", "/proc", "/sys", "/tmp", "/var/tmp")


def enter_image(overlay: int, layout: ImageLayout, job_paths: list[str], account: str) -> None:
    """Make `overlay` the root, with the job's own `job_paths`. `account` is as for `enter_sandbox`."""
    _, kept, mirrored, copied, created, moved = layout
    pairs = [(path, path) for path in _select_outermost([*_ALWAYS_KEPT, *kept, *job_paths])]
    pairs += [(path, MACHINE_DIR + path) for path in _select_outermost(list(mirrored))]
    pairs += [pair for pair in moved if os.path.exists(pair[0])]
    trees = [(target, clone_tree(path), os.path.isdir(path)) for path, target in pairs]
    copies = [(target, content, 0o644) for path, target in copied if (content := _read(path))]
    make_root(overlay)
    sys.path[:] = [MACHINE_DIR + path for path in sys.path]  # the image may have another Python at these paths
    # The job's own directories are about to cover these.
    prepared: list[str] = [
        path for path in (HOSTED_HOME, HOSTED_TOOL_CACHE) if path in job_paths and os.path.isdir(path)
    ]
    for path in prepared:
        _attach(clone_tree(os.path.realpath(path)), _PREPARED_DIR + path, is_dir=True)
    for target, tree, is_dir in trees:
        _attach(tree, os.path.realpath(target), is_dir)
    for path in prepared:
        _restore_prepared(path)
    copies = [(path, _keep_certificates(path, content), mode) for path, content, mode in copies]
    for number, (path, content, mode) in enumerate((*copies, *created, *_build_account_files(account))):
        try:
            _replace_file(path, content, mode)
        except OSError as error:
            if error.errno not in (errno.EROFS, errno.EBUSY):
                raise
            _replace_file(source := f"{SUPPORT_DIR}/files/{number}", content, mode)
            _attach(clone_tree(source), path, is_dir=False)


def _restore_prepared(directory: str) -> None:
    """Add the image's entries to one of the job's directories. An image's tool hides the machine's versions of it.

    Directories are mounted, because they can be huge. Files are copied, because programs replace them by renaming.
    """
    for entry in list(os.scandir(_PREPARED_DIR + directory)):
        path = f"{directory}/{entry.name}"
        if path == f"{HOSTED_HOME}/work":
            continue
        if not entry.is_dir(follow_symlinks=False):
            _copy_entry(entry, path)
        elif os.path.isdir(path) and directory != HOSTED_TOOL_CACHE:
            _restore_prepared(path)
        else:
            _attach(clone_tree(entry.path), path, is_dir=True)


def _copy_entry(entry: os.DirEntry[str], path: str) -> None:
    if os.path.isdir(path):  # it has the job's settings
        return
    if entry.is_symlink():
        if os.path.lexists(path):
            os.unlink(path)
        os.symlink(os.readlink(entry.path), path)
    elif entry.stat().st_size > _COPIED_BYTES_MAX:
        _attach(clone_tree(entry.path), path, is_dir=False)
    else:
        _replace_file(path, _read(entry.path), entry.stat().st_mode & 0o777)


def _keep_certificates(path: str, content: bytes) -> bytes:
    """Return the content for one of the machine's files. A bundle also keeps the image's authorities."""
    own = _read(path) if b"-----BEGIN CERTIFICATE-----" in content else b""
    return content if own in content else own + b"\n" + content


def use_machine_programs(podman: str) -> None:
    """In the mount namespace of a job's container engine, put the machine's programs back in their places.

    Podman and crun execute themselves again, so they cannot be started through another dynamic loader.
    """
    for path in _select_outermost([*ENGINE_PATHS, podman], MACHINE_DIR):
        if not os.path.islink(path):  # otherwise it leads to /usr
            _attach(clone_tree(MACHINE_DIR + path), path, os.path.isdir(MACHINE_DIR + path))


def _select_outermost(paths: list[str], prefix: str = "") -> list[str]:
    """Return the paths that exist under `prefix` and are not inside another one."""
    selected: list[str] = []
    for path in sorted(set(paths)):
        if os.path.exists(prefix + path) and not path.startswith(tuple(f"{other}/" for other in selected)):
            selected.append(path)
    return selected


def _attach(tree: int, path: str, is_dir: bool) -> None:
    if is_dir:
        os.makedirs(path, exist_ok=True)
    elif not os.path.lexists(path):
        _replace_file(path, b"", 0o644)
    attach_tree(tree, path)
    os.close(tree)


def _build_account_files(account: str) -> list[tuple[str, bytes, int]]:
    """Return the image's account files with `runner` as the job's user. If that is root, it is a second name."""
    if not account:
        return []
    _, _, user, group, _, home, _ = os.fsencode(account).split(b":")
    shell = b"/bin/bash" if os.path.exists("/bin/bash") else b"/bin/sh"
    names = (b"root", HOSTED_USER) if user == b"0" else (HOSTED_USER,)
    entries = {
        "/etc/passwd": [b"%b:x:%b:%b::%b:%b" % (name, user, group, home, shell) for name in names],
        "/etc/group": [b"%b:x:%b:%b" % (name, group, HOSTED_USER) for name in (*names, b"docker")],
        "/etc/shadow": [b"%b:*:1:0:99999:7:::" % name for name in names],
    }
    files: list[tuple[str, bytes, int]] = []
    for path, lines in entries.items():
        replaced = tuple(line.partition(b":")[0] + b":" for line in lines)
        others = (line for line in _read(path).splitlines() if not line.startswith(replaced))
        # They come first, because the image may have another name for the same ID.
        files.append((path, b"\n".join([*lines, *others, b""]), 0o644))
    return files


def _read(path: str) -> bytes:
    """Return the content of a file. One that is missing or hidden is empty."""
    if not (os.path.isfile(path) and os.access(path, os.R_OK)):
        return b""
    with open(path, "rb") as file:
        return file.read()


def _replace_file(path: str, content: bytes, mode: int) -> None:
    os.makedirs(os.path.realpath(os.path.dirname(path)), exist_ok=True)
    if os.path.lexists(path):
        os.unlink(path)
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, mode), "wb") as file:
        file.write(content)
