"""Makes `gh` send its requests to the job's gateway, in those steps that give it the job's token.

`gh` ignores GITHUB_API_URL. Its `http_unix_socket` setting sends all its requests to a Unix socket as plain HTTP.
"""

import json
import os
import socket
from collections.abc import Generator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import trio

from coterie.actions.runner.containers.job_container import map_action_paths
from coterie.sandbox.workspace import Workspace
from coterie.system.locations import SOCKET_PATH_BYTES_MAX, shorten_socket_path

_DIRECTORY_VARIABLE: Final = "GH_CONFIG_DIR"
_TOKEN_VARIABLES: Final = (("GH_TOKEN", "GITHUB_TOKEN"), ("GH_ENTERPRISE_TOKEN", "GITHUB_ENTERPRISE_TOKEN"))
"""For github.com and for other hosts, the variables from which `gh` takes its token, in order of precedence."""


@dataclass(frozen=True, slots=True)
class GhConfig:
    """The socket for `gh`, and the directory that has its settings for the host and for containers."""

    listener: trio.SocketListener
    directory: Path
    token: str = field(repr=False)

    def build_variables(self, env: Mapping[str, str], *, is_container: bool) -> dict[str, str]:
        """Return the variables to add to a step's environment. A step that has a token of its own gets none."""
        tokens = (next(filter(None, map(env.get, names)), "") for names in _TOKEN_VARIABLES)
        if self.token not in tokens or _DIRECTORY_VARIABLE in env:
            return {}
        return {_DIRECTORY_VARIABLE: str(self.directory / ("container" if is_container else "host"))}


@contextmanager
def open_gh_config(workspace: Workspace, token: str) -> Generator[GhConfig]:
    """Listen on the socket and write the settings. Call this before any step runs. Raise OSError on failure."""
    directory = workspace.support / "+gh"
    directory.mkdir()
    path = directory / "socket"
    with ExitStack() as resources:
        listener = resources.enter_context(trio.socket.from_stdlib_socket(_listen(path)))
        address = workspace.to_job(path)
        if len(os.fsencode(address)) > SOCKET_PATH_BYTES_MAX:
            address = Path(resources.enter_context(TemporaryDirectory(prefix="coterie-gh-"))) / path.name
            address.symlink_to(path)
        for name, seen in (("host", str(address)), ("container", map_action_paths(workspace).to_container(str(path)))):
            file = directory / name / "config.yml"
            file.parent.mkdir()
            file.write_text(f'version: "1"\nhttp_unix_socket: {json.dumps(seen)}\n')
            for created in (file, file.parent):  # a container may run as any user
                created.chmod(0o755)
        directory.chmod(0o755)
        yield GhConfig(trio.SocketListener(listener), directory, token)


def _listen(path: Path) -> socket.socket:
    with socket.socket(socket.AF_UNIX) as listener, shorten_socket_path(path) as address:
        listener.bind(address)
        listener.listen()
        path.chmod(0o666)
        return listener.dup()
