"""Creates the control socket file, sets its permissions, and replaces stale sockets."""

import grp
import os
import socket
import stat
import struct
from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from coterie.system.locations import SOCKET_PATH_BYTES_MAX
from coterie_protocols.errors import UserError

BACKLOG = 64
PROBE_TIMEOUT_S = 1.0
_CREDENTIALS = struct.Struct("3i")  # struct ucred of unix(7): pid, uid, gid
CREDENTIALS_BYTES = _CREDENTIALS.size


class ControlSocket:
    """The control socket of one process, which is opened on first use.

    A daemon replaces its server when it is admitted or removed. Clients that connect in between wait in the backlog,
    instead of concluding that no daemon is running.
    """

    def __init__(self, path: Path, group: str) -> None:
        self._path = path
        self._group = group
        self._resources = ExitStack()
        self._listener: socket.socket | None = None

    def listen(self) -> socket.socket:
        """Return a duplicate of the listening socket, which the caller closes. May raise UserError."""
        if self._listener is None:
            self._listener = self._resources.enter_context(open_control_socket(self._path, self._group))
        return self._listener.dup()

    def close(self) -> None:
        self._listener = None
        self._resources.close()


@contextmanager
def open_control_socket(path: Path, group: str = "") -> Generator[socket.socket]:
    """Listen on the control socket, and remove its file on exit. Raise UserError if it cannot be created.

    Members of `group` may also use the socket.
    """
    listener = _bind(path, group)
    try:
        yield listener
    finally:
        path.unlink(missing_ok=True)  # Unlink first: after the close, another daemon could bind to the path.
        listener.close()


def _bind(path: Path, group: str) -> socket.socket:
    """Create a listening Unix socket at `path` for its owner and `group`, replacing a stale socket.

    Raise UserError if another daemon is listening, the path is not a socket, or the directory is not writable.
    """
    length = len(os.fsencode(path))
    if length > SOCKET_PATH_BYTES_MAX:
        raise UserError(
            f"the socket path {path} is {length} bytes long, but the system limit is {SOCKET_PATH_BYTES_MAX}",
            "choose a shorter path with --socket or COTERIE_SOCKET",
        )
    group_id = _look_up_group_id(group) if group else None
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        path.parent.mkdir(parents=True, exist_ok=True, mode=0o700 if group_id is None else 0o755)
        _remove_stale_socket(path)
        os.fchmod(listener.fileno(), 0o600)  # Linux creates the file with this mode, so it is private from the start.
        listener.bind(os.fspath(path))
        os.chmod(path, 0o600)
        if group_id is not None:
            _grant_group_access(path, group, group_id)
        listener.listen(BACKLOG)
        listener.setblocking(False)
    except OSError as error:
        listener.close()
        raise UserError(
            f"cannot create the control socket {path}: {error.strerror or error}",
            "choose a writable location with --socket or COTERIE_SOCKET",
        ) from error
    except UserError:
        listener.close()
        raise
    return listener


def _look_up_group_id(group: str) -> int:
    try:
        return grp.getgrnam(group).gr_gid
    except KeyError:
        raise UserError(
            f"`socket_group`: the group {group} does not exist", f"create it: sudo groupadd {group}"
        ) from None


def _grant_group_access(path: Path, group: str, group_id: int) -> None:
    try:
        os.chown(path, -1, group_id)
    except PermissionError:
        path.unlink()
        raise UserError(
            f"`socket_group`: cannot assign the control socket to the group {group}: the daemon's user is not a member",
            f"add the user with `sudo usermod -aG {group} USER`, then start the daemon from a new login session",
        ) from None
    os.chmod(path, 0o660)


def parse_credentials(raw: bytes) -> tuple[int, int]:
    """Return the process ID and user ID from the `struct ucred` that SO_PEERCRED returns (unix(7))."""
    pid, uid, _ = _CREDENTIALS.unpack(raw)
    return pid, uid


def _remove_stale_socket(path: Path) -> None:
    try:
        mode = path.lstat().st_mode
    except FileNotFoundError:
        return
    if not stat.S_ISSOCK(mode):
        raise UserError(f"{path} exists and is not a socket", "move the file, or choose another path with --socket")
    if _has_listener(path):
        raise UserError(
            f"another daemon is listening on {path}",
            "stop it with `coterie down`, or start this daemon with a different --socket and --data-dir",
        )
    path.unlink(missing_ok=True)


def _has_listener(path: Path) -> bool:
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.settimeout(PROBE_TIMEOUT_S)
        try:
            probe.connect(os.fspath(path))
        except (ConnectionRefusedError, FileNotFoundError):
            return False
        except TimeoutError:
            return True  # The backlog is full: the listener is unresponsive, but it exists.
        return True
