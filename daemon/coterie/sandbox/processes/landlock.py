"""A sandbox without namespaces: this process and its descendants can only access paths that are explicitly allowed.

Landlock cannot deny stat(2) or connections to pathname sockets. Source: docs.kernel.org/userspace-api/landlock.html.
"""

import ctypes
import os
import stat
from collections.abc import Iterator

from coterie.sandbox.processes.permissions import DEVICES, ROOT_CAPABILITIES
from coterie.sandbox.processes.system_calls import (
    LANDLOCK_ADD_RULE,
    LANDLOCK_CREATE_RULESET,
    LANDLOCK_RESTRICT_SELF,
    disable_setuid,
    drop_capabilities,
    syscall,
)

ABI_MIN = 2  # the first version that allows renames across directories (Linux 5.19)
_EXECUTE, _WRITE_FILE, _READ_FILE, _READ_DIR, _TRUNCATE = 1, 2, 4, 8, 1 << 14
_ABI_2_RIGHTS = (1 << 14) - 1
_FILE_RIGHTS = _EXECUTE | _WRITE_FILE | _READ_FILE | _TRUNCATE
_READ = _EXECUTE | _READ_FILE | _READ_DIR
_ABI_TRUNCATE, _ABI_SCOPES = 3, 6
_SCOPE_ABSTRACT_SOCKETS, _SCOPE_SIGNALS = 1, 2
_CREATE_RULESET_VERSION, _RULE_PATH_BENEATH = 1, 1


def get_landlock_abi() -> int:
    """Return the kernel's Landlock ABI version. Raise OSError if Landlock is unsupported or disabled."""
    return syscall(
        LANDLOCK_CREATE_RULESET, "landlock", None, ctypes.c_size_t(0), ctypes.c_uint(_CREATE_RULESET_VERSION)
    )


def apply_landlock(
    writable: list[str], shown: list[str], hidden: list[str], hidden_files: tuple[str, ...] = ()
) -> None:
    """Restrict this process to writing `writable`, and to reading paths that are `shown` or not `hidden`.

    A hidden directory inside a shown one stays hidden. `hidden_files` can be listed but not read. Paths must be
    absolute and free of symlinks. Raise OSError if Landlock is unavailable or too old.
    """
    abi = get_landlock_abi()
    if abi < ABI_MIN:
        raise OSError(f"the kernel supports Landlock ABI version {abi}, but version {ABI_MIN} is required")
    rights = _ABI_2_RIGHTS | (_TRUNCATE if abi >= _ABI_TRUNCATE else 0)
    ruleset = _create_ruleset(rights, _SCOPE_ABSTRACT_SOCKETS | _SCOPE_SIGNALS if abi >= _ABI_SCOPES else 0)
    excluded = {*hidden, "/dev"}
    for root in ("/", *shown):
        for path in _find_visible_trees(root, excluded):
            _allow(ruleset, path, _READ_DIR)
            for readable_path in _find_visible_trees(path, set(hidden_files)):
                _allow(ruleset, readable_path, rights & _READ)
    for path in (*writable, "/dev/shm", "/dev/pts", "/dev/ptmx", *(f"/dev/{name}" for name in DEVICES)):
        _allow(ruleset, path, rights)
    disable_setuid()
    drop_capabilities(ROOT_CAPABILITIES if os.geteuid() == 0 else ())
    _enforce_ruleset(ruleset)


def can_scope_abstract_sockets() -> bool:
    """Return whether the kernel can block access to other processes' abstract sockets (Linux 6.12 or later)."""
    try:
        return get_landlock_abi() >= _ABI_SCOPES
    except OSError:
        return False


def scope_abstract_sockets() -> None:
    """Restrict this process and its descendants to the abstract sockets that they create. File access is unaffected.

    The process must have disabled setuid programs, or have CAP_SYS_ADMIN. Do nothing if the kernel lacks support.
    """
    if can_scope_abstract_sockets():
        _enforce_ruleset(_create_ruleset(0, _SCOPE_ABSTRACT_SOCKETS))


def _create_ruleset(files: int, scopes: int) -> int:
    attributes = (ctypes.c_uint64 * 3)(files, 0, scopes)  # the second field holds the network rights
    size = ctypes.c_size_t(ctypes.sizeof(attributes) if scopes else 8)
    return syscall(LANDLOCK_CREATE_RULESET, "landlock", ctypes.byref(attributes), size, ctypes.c_uint(0))


def _enforce_ruleset(ruleset: int) -> None:
    syscall(LANDLOCK_RESTRICT_SELF, "landlock", ruleset, ctypes.c_uint(0))
    os.close(ruleset)


def _find_visible_trees(path: str, hidden: set[str]) -> Iterator[str]:
    """Yield the largest subtrees of `path` that contain nothing hidden. Landlock rules can only grant access."""
    if path in hidden or os.path.islink(path):
        return  # a symlink's target gets its own rule if it is readable
    prefix = path.rstrip("/") + "/"
    by_entry: dict[str, set[str]] = {}
    for hidden_path in hidden:
        if hidden_path.startswith(prefix):
            by_entry.setdefault(hidden_path[len(prefix) :].partition("/")[0], set()).add(hidden_path)
    if not by_entry:
        yield path
        return
    try:
        names = os.listdir(path)
    except PermissionError:
        return  # steps cannot list it either
    for name in names:
        yield from _find_visible_trees(prefix + name, by_entry.get(name, set()))


def _allow(ruleset: int, path: str, rights: int) -> None:
    try:
        descriptor = os.open(path, os.O_PATH | os.O_CLOEXEC)
    except (FileNotFoundError, PermissionError):
        return
    try:
        if not stat.S_ISDIR(os.fstat(descriptor).st_mode):
            rights &= _FILE_RIGHTS
        # struct landlock_path_beneath_attr is packed: 8 bytes for the rights, 4 for the descriptor.
        rule = rights.to_bytes(8, "little") + descriptor.to_bytes(4, "little")
        if rights:
            syscall(LANDLOCK_ADD_RULE, path, ruleset, ctypes.c_uint(_RULE_PATH_BENEATH), rule, ctypes.c_uint(0))
    finally:
        os.close(descriptor)
