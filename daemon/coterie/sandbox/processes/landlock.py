"""Walls without namespaces: what is not allowed by name is out of reach, for this process and all that it starts.

Source: docs.kernel.org/userspace-api/landlock.html. It cannot deny stat(2), nor a connection to a socket with a path.
"""

import ctypes
import os
import stat
from collections.abc import Iterator

from coterie.sandbox.processes.permissions import DEVICES, KEPT_BY_ROOT
from coterie.sandbox.processes.system_calls import (
    LANDLOCK_ADD_RULE,
    LANDLOCK_CREATE_RULESET,
    LANDLOCK_RESTRICT_SELF,
    call,
    renounce_privileges,
)

ABI_MIN = 2  # the first that lets a file be renamed into another folder; Linux 5.19
_EXECUTE, _WRITE_FILE, _READ_FILE, _READ_DIR, _TRUNCATE = 1, 2, 4, 8, 1 << 14
_ALL_OF_ABI_2 = (1 << 14) - 1
_OF_FILES = _EXECUTE | _WRITE_FILE | _READ_FILE | _TRUNCATE
_READ = _EXECUTE | _READ_FILE | _READ_DIR
_ABI_TRUNCATE, _ABI_SCOPES = 3, 6
_SCOPE_ABSTRACT_SOCKETS, _SCOPE_SIGNALS = 1, 2
_CREATE_RULESET_VERSION, _RULE_PATH_BENEATH = 1, 1


def landlock_abi() -> int:
    """The version that this kernel has. Raises OSError where it has none, or has it switched off."""
    return call(LANDLOCK_CREATE_RULESET, "landlock", None, ctypes.c_size_t(0), ctypes.c_uint(_CREATE_RULESET_VERSION))


def lock_in(writable: list[str], shown: list[str], hidden: list[str]) -> None:
    """Restricts this process: it reads what is not `hidden` or is `shown`, and writes what is `writable`.

    What is hidden below a shown folder stays hidden.

    Paths are absolute and without links. Raises OSError where the kernel has no Landlock, or too old a one.
    """
    abi = landlock_abi()
    if abi < ABI_MIN:
        raise OSError(f"the kernel's Landlock has version {abi}; {ABI_MIN} is needed")
    rights = _ALL_OF_ABI_2 | (_TRUNCATE if abi >= _ABI_TRUNCATE else 0)
    ruleset = _create_ruleset(rights, _SCOPE_ABSTRACT_SOCKETS | _SCOPE_SIGNALS if abi >= _ABI_SCOPES else 0)
    unseen = {*hidden, "/dev"}
    for root in ("/", *shown):
        for path in _visible(root, unseen):
            _allow(ruleset, path, rights & _READ)
    for path in (*writable, "/dev/shm", "/dev/pts", "/dev/ptmx", *(f"/dev/{name}" for name in DEVICES)):
        _allow(ruleset, path, rights)
    renounce_privileges(KEPT_BY_ROOT if os.geteuid() == 0 else ())
    _restrict_to(ruleset)


def keeps_abstract_sockets() -> bool:
    """Tells whether this kernel can keep a job from the abstract sockets of others: Linux 6.12."""
    try:
        return landlock_abi() >= _ABI_SCOPES
    except OSError:
        return False


def keep_from_abstract_sockets() -> None:
    """Leaves this process, and all that it starts, only the abstract sockets that they make; files stay as they are.

    Privileges are renounced by now. Does nothing where the kernel cannot do it.
    """
    if keeps_abstract_sockets():
        _restrict_to(_create_ruleset(0, _SCOPE_ABSTRACT_SOCKETS))


def _create_ruleset(files: int, scopes: int) -> int:
    attributes = (ctypes.c_uint64 * 3)(files, 0, scopes)  # the second is of the network
    size = ctypes.c_size_t(ctypes.sizeof(attributes) if scopes else 8)
    return call(LANDLOCK_CREATE_RULESET, "landlock", ctypes.byref(attributes), size, ctypes.c_uint(0))


def _restrict_to(ruleset: int) -> None:
    call(LANDLOCK_RESTRICT_SELF, "landlock", ruleset, ctypes.c_uint(0))
    os.close(ruleset)


def _visible(path: str, hidden: set[str]) -> Iterator[str]:
    """The largest trees below `path` that hold nothing hidden: rules can only add."""
    if path in hidden or os.path.islink(path):
        return  # where a link leads there is a rule of its own, if it may be read
    beneath = path.rstrip("/") + "/"
    if not any(each.startswith(beneath) for each in hidden):
        yield path
        return
    try:
        names = os.listdir(path)
    except PermissionError:
        return  # nor may the steps list it
    for name in names:
        yield from _visible(beneath + name, hidden)


def _allow(ruleset: int, path: str, rights: int) -> None:
    try:
        place = os.open(path, os.O_PATH | os.O_CLOEXEC)
    except (FileNotFoundError, PermissionError):
        return
    try:
        if not stat.S_ISDIR(os.fstat(place).st_mode):
            rights &= _OF_FILES
        # struct landlock_path_beneath_attr is packed: 8 bytes of rights, 4 of the descriptor.
        rule = rights.to_bytes(8, "little") + place.to_bytes(4, "little")
        call(LANDLOCK_ADD_RULE, path, ruleset, ctypes.c_uint(_RULE_PATH_BENEATH), rule, ctypes.c_uint(0))
    finally:
        os.close(place)
