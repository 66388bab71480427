"""The file of the control socket: whose it is, and whether somebody listens there already."""

import grp
import os
import socket
import stat
import struct
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path

from coterie.system.locations import SOCKET_PATH_BYTES_MAX
from coterie_protocols.errors import UserError

BACKLOG = 64
PROBE_TIMEOUT_S = 1.0
_CREDENTIALS = struct.Struct("3i")  # struct ucred of unix(7): pid, uid, gid
CREDENTIALS_BYTES = _CREDENTIALS.size


@contextmanager
def control_socket(path: Path, group: str = "") -> Generator[socket.socket]:
    """The listening control socket of this process; its file is gone when the context ends. Raises UserError.

    The members of `group` may use it too.
    """
    listener = _bind(path, group)
    try:
        yield listener
    finally:
        path.unlink(missing_ok=True)  # while we still listen, nobody can have taken the path over
        listener.close()


def _bind(path: Path, group: str) -> socket.socket:
    """A listening Unix socket at `path`, for its owner and a group; a socket that a dead daemon left is replaced.

    Raises UserError where another daemon listens, where something else lies, or where the directory can't be written.
    """
    length = len(os.fsencode(path))
    if length > SOCKET_PATH_BYTES_MAX:
        raise UserError(
            f"the socket path {path} has {length} bytes; the system allows {SOCKET_PATH_BYTES_MAX}",
            "choose a shorter one with --socket or COTERIE_SOCKET",
        )
    group_id = _id_of(group) if group else None
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        path.parent.mkdir(parents=True, exist_ok=True, mode=0o700 if group_id is None else 0o755)
        _remove_dead(path)
        os.fchmod(listener.fileno(), 0o600)  # on Linux the file is made with the mode of the socket: never wider
        listener.bind(os.fspath(path))
        os.chmod(path, 0o600)
        if group_id is not None:
            _open_to(path, group, group_id)
        listener.listen(BACKLOG)
        listener.setblocking(False)
    except OSError as error:
        listener.close()
        raise UserError(
            f"cannot make the control socket {path}: {error.strerror or error}",
            "choose a place that can be written with --socket or COTERIE_SOCKET",
        ) from error
    except UserError:
        listener.close()
        raise
    return listener


def _id_of(group: str) -> int:
    try:
        return grp.getgrnam(group).gr_gid
    except KeyError:
        raise UserError(f"`socket_group`: there is no group {group}", f"make it: sudo groupadd {group}") from None


def _open_to(path: Path, group: str, group_id: int) -> None:
    try:
        os.chown(path, -1, group_id)
    except PermissionError:
        path.unlink()
        raise UserError(
            f"`socket_group`: this daemon's user is not in the group {group}, and cannot give it the control socket",
            f"let it in with `sudo usermod -aG {group} USER`, and start the daemon in a new session",
        ) from None
    os.chmod(path, 0o660)


def pid_and_uid_of(raw: bytes) -> tuple[int, int]:
    """Process and user in a `struct ucred`, which SO_PEERCRED tells of who connected (unix(7))."""
    pid, uid, _ = _CREDENTIALS.unpack(raw)
    return pid, uid


def _remove_dead(path: Path) -> None:
    try:
        mode = path.lstat().st_mode
    except FileNotFoundError:
        return
    if not stat.S_ISSOCK(mode):
        raise UserError(f"{path} exists and is no socket", "move it away, or choose another path with --socket")
    if _is_alive(path):
        raise UserError(
            f"another daemon listens on {path}",
            "stop it with `coterie down`, or give this one its own --socket and --data-dir",
        )
    path.unlink(missing_ok=True)


def _is_alive(path: Path) -> bool:
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.settimeout(PROBE_TIMEOUT_S)
        try:
            probe.connect(os.fspath(path))
        except (ConnectionRefusedError, FileNotFoundError):
            return False
        except TimeoutError:
            return True  # somebody holds a full queue of connections: stuck, yet alive
        return True
