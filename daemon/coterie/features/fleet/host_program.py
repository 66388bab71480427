"""Runs on the machine that is being added or upgraded, which has only the standard library and `locations.py`.

`serve` reads a request as a line of JSON, and answers it. A call runs to its end even if the connection is lost, so
each leaves the machine in a usable state.
"""

import base64
import fcntl
import http.client
import io
import json
import os
import pwd
import shutil
import socket
import subprocess
import sys
import tempfile
import zipfile
from collections.abc import Callable, Generator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any, Final, TypedDict

from coterie.system.locations import (
    MEMBERSHIP_FILE,
    SYSTEM_UNITS,
    UNIT_NAME,
    get_default_data_dir,
    list_client_sockets,
    list_default_config_files,
    read_path_setting,
    shorten_socket_path,
)

LOCK_FILE: Final = "requirements.lock"
FREE_BYTES_MIN: Final = 1024**3
ANSWER_S_MAX: Final = 15.0
CONNECT_S_MAX: Final = 5.0
ERROR_LINES_MAX: Final = 6
_COMPLETE: Final = "complete"
"""The last file that an installation gets."""


class Failed(Exception):
    """Its arguments are a message and a hint for the user."""


class Facts(TypedDict):
    """`status` is None without a running daemon, and empty while that waits to join. `membership` is base64."""

    user: str
    is_root: bool
    hostname: str
    has_systemd: bool
    has_system_service: bool
    has_user_service: bool
    has_releases: bool
    has_name: bool
    is_detached: bool
    link: str
    linked_program: str
    socket: str
    status: dict[str, Any] | None
    membership: str


def _locate_releases() -> Path:
    return Path.home() / ".local/lib/coterie"


def _locate_link() -> Path:
    return Path("/usr/local/bin/coterie") if os.geteuid() == 0 else Path.home() / ".local/bin/coterie"


def inspect() -> Facts:
    """Change nothing."""
    path, status = _find_daemon()
    settings = [file for file in list_default_config_files() if os.access(file, os.R_OK)]
    membership = _locate_data_dir() / MEMBERSHIP_FILE
    user_unit = next(list_default_config_files()).parents[1] / "systemd/user" / UNIT_NAME
    unit_dirs = (SYSTEM_UNITS, Path("/usr/lib/systemd/system"))
    return Facts(
        user=pwd.getpwuid(os.geteuid()).pw_name,
        is_root=os.geteuid() == 0,
        hostname=socket.gethostname().partition(".")[0],
        has_systemd=os.path.isdir("/run/systemd/system"),
        has_system_service=any((directory / UNIT_NAME).exists() for directory in unit_dirs),
        has_user_service=user_unit.exists(),
        has_releases=_locate_releases().is_dir(),
        has_name=any(line.startswith("name:") for file in settings[:1] for line in file.read_text().splitlines()),
        is_detached=_read_launch(status["pid"]) is not None if status else False,
        link=str(_locate_link()),
        linked_program=os.path.realpath(_locate_link()),
        socket=str(path or ""),
        status=status,
        membership=base64.b64encode(membership.read_bytes()).decode() if membership.exists() else "",
    )


def _locate_data_dir() -> Path:
    if configured := os.environ.get("COTERIE_DATA_DIR"):
        return Path(configured)
    return next(iter(read_path_setting("data_dir")), get_default_data_dir())


def _find_daemon() -> tuple[Path | None, dict[str, Any] | None]:
    for path in list_client_sockets(None):
        with closing(http.client.HTTPConnection("localhost")) as connection:
            connection.sock = socket.socket(socket.AF_UNIX)
            connection.sock.settimeout(ANSWER_S_MAX)
            try:
                with shorten_socket_path(path) as address:
                    connection.sock.connect(address)
            except OSError:
                continue
            connection.request("GET", "/v1/status")
            response = connection.getresponse()
            return path, json.load(response) if response.status == http.client.OK else {}
    return None, None


def find_reachable(endpoints: Sequence[tuple[str, int]]) -> list[str]:
    """Return why each host and port cannot be reached, or an empty string."""

    def connect(endpoint: tuple[str, int]) -> str:
        try:
            socket.create_connection(endpoint, CONNECT_S_MAX).close()
        except OSError as error:
            return error.strerror or str(error)
        return ""

    with ThreadPoolExecutor(max(1, len(endpoints))) as pool:
        return list(pool.map(connect, ((host, port) for host, port in endpoints)))


def find_release(name: str) -> str:
    """Return the program of a complete installation, or an empty string."""
    directory = _locate_releases() / name
    return os.path.realpath(directory / "bin/coterie") if (directory / _COMPLETE).exists() else ""


def install(name: str, archive: str) -> str:
    """Install a release next to any others, and return its program. A failure leaves nothing behind."""
    releases = _locate_releases()
    new_dirs = [path for path in (releases, *releases.parents) if not path.exists()]
    free_bytes = shutil.disk_usage(next(path for path in (releases, *releases.parents) if path.exists())).free
    if free_bytes < FREE_BYTES_MIN:
        raise Failed(f"{Path.home()} has only {free_bytes // 1024**2} MiB of free space", "free 1 GiB")
    releases.mkdir(parents=True, exist_ok=True)
    with _lock(releases):  # an interrupted command may still be installing
        if not find_release(name):
            try:
                _create_environment(releases / name, base64.b64decode(archive))
            except BaseException:  # a host stays unchanged, also if the command is interrupted
                shutil.rmtree(releases / name, ignore_errors=True)
                for directory in new_dirs:
                    with suppress(OSError):  # it has got other content meanwhile
                        directory.rmdir()
                raise
    return find_release(name)


@contextmanager
def _lock(directory: Path) -> Generator[None]:
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)


def _create_environment(directory: Path, archive: bytes) -> None:
    """Some distributions leave out `venv` and pip. PEP 405 defines a virtual environment."""
    shutil.rmtree(directory, ignore_errors=True)
    interpreter = Path(sys.base_prefix, "bin", f"python{sys.version_info.major}.{sys.version_info.minor}")
    if not interpreter.exists():
        interpreter = Path(sys.executable).resolve()
    (directory / "bin").mkdir(parents=True)
    (directory / "lib").mkdir()
    (directory / "lib64").symlink_to("lib")
    (directory / "pyvenv.cfg").write_text(f"home = {interpreter.parent}\ninclude-system-site-packages = false\n")
    python = directory / "bin/python"
    python.symlink_to(interpreter)
    with tempfile.TemporaryDirectory(dir=directory) as scratch, zipfile.ZipFile(io.BytesIO(archive)) as files:
        files.extractall(scratch)
        pip = [str(python), "-I", f"{scratch}/pip/__pip-runner__.py", "install", "--quiet", "--no-deps", "--no-user"]
        pip += ("--no-compile", "--no-cache-dir", "--no-input", "--disable-pip-version-check")
        hint = "check that pip can reach a package index there; it reads ~/.config/pip/pip.conf"
        _run([*pip, "--require-hashes", "-r", f"{scratch}/{LOCK_FILE}"], "cannot install the dependencies", hint)
        _run([*pip, "--no-index", *map(str, Path(scratch).glob("*.whl"))], "cannot install Coterie")
    _run([str(python), "-I", "-c", "import coterie.app.app"], "the installation does not work")
    os.sync()
    (directory / _COMPLETE).touch()


def _run(command: Sequence[str], problem: str, hint: str = "", **options: Any) -> str:
    options = {"input": "", "cwd": Path.home(), **options}
    ended = subprocess.run(command, capture_output=True, text=True, errors="replace", check=False, **options)
    if ended.returncode == 0:
        return str(ended.stdout)
    lines = ended.stderr.strip().splitlines()
    first = next((number for number, line in enumerate(lines) if line.lower().startswith("error: ")), -ERROR_LINES_MAX)
    causes = [line.removeprefix("error: ") for line in lines[first:] if not line.startswith("hint: ")]
    hints = [line.removeprefix("hint: ") for line in lines if line.startswith("hint: ")]
    raise Failed(f"{problem}: " + "\n".join(causes[:ERROR_LINES_MAX]), "; ".join(hints) or hint)


def run(command: Sequence[str], problem: str, stdin: str, is_detaching: bool) -> str:
    """Return the output. A detached daemon must not use the runtime directory, which a logout removes."""
    env = {name: value for name, value in os.environ.items() if not is_detaching or name != "XDG_RUNTIME_DIR"}
    return _run(command, problem, input=stdin, env=env)


def succeeds(command: Sequence[str]) -> bool:
    if shutil.which(command[0]) is None:
        return False
    return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False).returncode == 0


def link(program: str) -> str:
    """Make `program` the user's `coterie`, and return the command that starts it in a session of SSH."""
    path = _locate_link()
    path.parent.mkdir(parents=True, exist_ok=True)
    if path.exists() and not path.is_symlink():
        path.replace(path.with_name("coterie.old"))
    draft = path.with_name(f".coterie-new-{os.getpid()}")
    draft.unlink(missing_ok=True)
    draft.symlink_to(program)
    draft.replace(path)
    return locate_command()


def locate_command() -> str:
    found = shutil.which("coterie")
    path = _locate_link()
    if not path.exists() or (found and os.path.realpath(found) in (os.path.realpath(path), "/opt/coterie/bin/coterie")):
        return "coterie"
    return str(path)


def remove_other_releases(name: str) -> None:
    with _lock(_locate_releases()):
        for directory in _locate_releases().iterdir():
            if directory.name != name:
                (directory / _COMPLETE).unlink(missing_ok=True)
                shutil.rmtree(directory)


class _Launch(TypedDict):
    python: str
    options: list[str]
    env: dict[str, str]
    directory: str


def _read_launch(pid: int) -> _Launch | None:
    """Return how `coterie up -d` has started a daemon, or None if something else has."""
    try:
        arguments = os.fsdecode(Path(f"/proc/{pid}/cmdline").read_bytes()).split("\0")[:-1]
        variables = os.fsdecode(Path(f"/proc/{pid}/environ").read_bytes()).split("\0")[:-1]
        directory = os.readlink(f"/proc/{pid}/cwd")
    except OSError:
        return None
    env = {name: value for name, _, value in (variable.partition("=") for variable in variables)}
    if not env.pop("NOTIFY_SOCKET", "").startswith("@coterie-") or "up" not in arguments:
        return None
    directory = directory if os.path.isdir(directory) else str(Path.home())
    return _Launch(python=arguments[0], options=arguments[arguments.index("up") + 1 :], env=env, directory=directory)


def replace_detached(program: str, socket_path: str, pid: int) -> None:
    """Restart a daemon of `coterie up -d` with another program. If that fails, start the old one again."""
    launch = _read_launch(pid)
    if launch is None:
        raise Failed("the daemon has stopped meanwhile", "start it, and repeat the command")
    _run([program, "--socket", socket_path, "down"], "cannot stop the daemon")

    def start(command: Sequence[str], env: Mapping[str, str]) -> None:
        _run([*command, "up", "-d", *launch["options"]], "cannot start the daemon", env=env, cwd=launch["directory"])

    env = {name: value for name, value in launch["env"].items() if name not in ("PYTHONPATH", "PYTHONHOME")}
    _fall_back(lambda: start([program], env), lambda: start([launch["python"], "-P", "-m", "coterie"], launch["env"]))


def find_program(pid: int) -> str:
    """Return the `coterie` of the environment in which a daemon runs."""
    python = os.fsdecode(Path(f"/proc/{pid}/cmdline").read_bytes()).partition("\0")[0]
    return os.path.join(os.path.dirname(python), "coterie")


def replace_service(command: Sequence[str], old_command: Sequence[str], stdin: str) -> None:
    """Run the `service install` of a new program. If that fails, run that of the old one."""
    problem = "cannot start the service"
    _fall_back(lambda: _run(command, problem, input=stdin), lambda: _run(old_command, problem, input=stdin))


def _fall_back(start_new: Callable[[], object], start_old: Callable[[], object]) -> None:
    try:
        start_new()
    except Failed as error:
        start_old()
        raise Failed(f"{error.args[0]}\nthe old version is running again", error.args[1]) from None


def serve(mark: str) -> None:
    os.umask(0o022)
    print(f"\n{mark}{{}}", flush=True)
    for line in sys.stdin.buffer:
        name, *arguments = json.loads(line)
        try:
            answer = {"value": globals()[name](*arguments)}
        except Failed as error:
            answer = {"error": error.args}
        except (OSError, http.client.HTTPException) as error:
            answer = {"error": [str(error), ""]}
        print(mark + json.dumps(answer), flush=True)
