"""The default locations of a daemon's data directory, settings file and control socket.

Both the daemon and its clients use this module, so it avoids slow imports. systemd provides a unit's directories in
STATE_DIRECTORY and RUNTIME_DIRECTORY. The other paths follow https://specifications.freedesktop.org/basedir-spec.
"""

import os
import re
from collections.abc import Generator, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

ENVIRONMENT_PREFIX = "COTERIE_"
CONFIG_VARIABLE = "COTERIE_CONFIG"
SYSTEM_CONFIG = Path("/etc/coterie/coterie.yaml")
SOCKET_NAME = "control.sock"
IDENTITY_FILE = "identity.key"
MEMBERSHIP_FILE = "founding.cbor"
TESTNET_NAME = "testnet"
JOB_SOCKET_VARIABLE = "COTERIE_JOB_SOCKET"
"""The path at which a job can submit worker tasks. Every job has the variable, even if the socket does not exist."""
JOB_TOKEN_VARIABLE = "COTERIE_JOB_TOKEN"
SOCKET_PATH_BYTES_MAX = 107  # sun_path holds 108 bytes, including the terminating NUL
NO_HOME = Path("/nonexistent")  # the home of `nobody` in /etc/passwd
_PATH_SETTING = r"""[ \t]*:[ \t]*(?P<quote>["']?)(?P<path>[/~][^"'\r\n#]*?)(?P=quote)[ \t]*(?:#.*)?\r?$"""
SYSTEM_DATA_DIR = Path("/var/lib/coterie")
SYSTEM_SOCKET = Path("/run/coterie") / SOCKET_NAME
SYSTEM_UNITS = Path("/etc/systemd/system")
UNIT_NAME = "coterie.service"


class RemoteSocket(NamedTuple):
    """The control socket of another machine. `destination` is for `ssh`, and an empty `path` means the default."""

    destination: str
    path: str = ""

    def __str__(self) -> str:
        return f"ssh://{self.destination.removeprefix('ssh://')}{self.path}"


def parse_remote_socket(socket: Path) -> RemoteSocket | None:
    """Parse `ssh://[USER@]HOST[:PORT][/PATH]`, of whose two slashes a Path keeps only one."""
    match socket.parts:
        case ("ssh:", host, *names):
            return RemoteSocket(f"ssh://{host}" if ":" in host else host, "".join(f"/{name}" for name in names))
        case _:
            return None


def get_default_data_dir(environ: Mapping[str, str] = os.environ) -> Path:
    """Return the default data directory for a daemon that runs as this process's user or systemd unit."""
    if configured := environ.get("STATE_DIRECTORY"):
        return Path(configured.split(":")[0])
    return SYSTEM_DATA_DIR if os.geteuid() == 0 else get_user_data_dir(environ)


def get_default_socket(environ: Mapping[str, str] = os.environ) -> Path:
    """Return the default control socket for a daemon that runs as this process's user or systemd unit."""
    if configured := environ.get("RUNTIME_DIRECTORY"):
        return Path(configured.split(":")[0]) / SOCKET_NAME
    return SYSTEM_SOCKET if os.geteuid() == 0 else get_user_socket(environ)


def get_home_dir() -> Path:
    """Return this user's home directory, or NO_HOME if neither HOME nor /etc/passwd provides one."""
    try:
        return Path.home()
    except RuntimeError:
        return NO_HOME


def get_user_homes() -> tuple[str, ...]:
    """Return the home directories from HOME and from the passwd database, which may lack a container's user."""
    import pwd  # Windows lacks it, and must get as far as a clear refusal

    try:
        return tuple(dict.fromkeys((str(get_home_dir()), pwd.getpwuid(os.geteuid()).pw_dir)))
    except KeyError:
        return (str(get_home_dir()),)


def get_user_data_dir(environ: Mapping[str, str] = os.environ) -> Path:
    """Return the data directory of a per-user daemon."""
    state = environ.get("XDG_STATE_HOME", "")
    base = Path(state) if state.startswith("/") else get_home_dir() / ".local" / "state"
    return base / "coterie"


def get_user_socket(environ: Mapping[str, str] = os.environ) -> Path:
    """Return a per-user daemon's control socket, which is in the data directory if there is no runtime directory."""
    runtime = environ.get("XDG_RUNTIME_DIR", "")
    base = Path(runtime) / "coterie" if runtime.startswith("/") else get_user_data_dir(environ)
    return base / SOCKET_NAME


def list_client_sockets(explicit: Path | None, environ: Mapping[str, str] = os.environ) -> tuple[Path, ...]:
    """Return the sockets that a client should try, in order.

    If `explicit`, COTERIE_SOCKET or a job's socket is set, return only that socket. Otherwise, return the socket from
    the settings file, followed by the defaults.
    """
    if explicit is not None:
        return (explicit,)
    if configured := environ.get("COTERIE_SOCKET") or environ.get(JOB_SOCKET_VARIABLE):
        return (Path(configured),)
    detached = get_user_data_dir(environ) / SOCKET_NAME  # it must outlast the runtime directory, which a logout removes
    defaults = get_default_socket(environ), get_user_socket(environ), *[detached] * may_exist(detached), SYSTEM_SOCKET
    return tuple(dict.fromkeys((*read_path_setting("socket", environ), *defaults)))


@contextmanager
def shorten_socket_path(path: Path) -> Generator[str]:
    """Yield an address for the Unix socket at `path` that fits the system's length limit."""
    if len(os.fsencode(path)) <= SOCKET_PATH_BYTES_MAX or not hasattr(os, "O_PATH"):
        yield os.fspath(path)
        return
    directory = os.open(path.parent, os.O_PATH | os.O_DIRECTORY)
    try:
        yield f"/proc/self/fd/{directory}/{path.name}"
    finally:
        os.close(directory)


def read_path_setting(name: str, environ: Mapping[str, str] = os.environ) -> tuple[Path, ...]:
    """Read a setting with a regex, because importing a YAML parser takes longer than most commands."""
    config_path = environ.get(CONFIG_VARIABLE)
    for file in (Path(config_path),) if config_path else list_default_config_files(environ):
        try:
            text = file.read_text(encoding="utf-8", errors="replace")
        except OSError:
            continue
        match = re.search(f"^{name}{_PATH_SETTING}", text, re.MULTILINE)
        return (Path(match["path"]).expanduser(),) if match else ()
    return ()


def may_exist(path: Path) -> bool:
    """Return whether a file exists or is in a directory that this user cannot access."""
    try:
        path.stat()
    except PermissionError:
        return True
    except OSError:
        return False
    return True


def list_default_config_files(environ: Mapping[str, str] = os.environ) -> Iterator[Path]:
    """Yield the default settings files: the user's, then the system's."""
    configured = environ.get("XDG_CONFIG_HOME", "")
    if configured.startswith("/"):
        yield Path(configured) / "coterie" / "coterie.yaml"
    elif home := environ.get("HOME"):
        yield Path(home) / ".config" / "coterie" / "coterie.yaml"
    yield SYSTEM_CONFIG


def get_large_temporary_dir() -> Path:
    """Return where a command keeps files that are too large for a /tmp that is in memory."""
    return Path(os.environ.get("TMPDIR") or "/var/tmp")
