"""Removes from the environment of the tests whatever depends on the developer or on a surrounding CI job."""

import os
from pathlib import Path
from typing import Final

NO_SOCKET: Final = "/nonexistent/control.sock"
"""A command that is given no socket would also try that of the system's service."""
_REMOVED_PREFIXES: Final = (
    *("ACTIONS_", "GH_", "GIT_", "GITEA_", "GITHUB_", "INPUT_", "RUNNER_"),
    *("CONTAINER_", "COTERIE_", "DOCKER_", "SSH_", "SUDO_", "XDG_"),
)
_REMOVED: Final = (
    *("CI", "CLICOLOR", "CLICOLOR_FORCE", "COLUMNS", "FORCE_COLOR", "LINES", "NO_COLOR", "PAGER"),
    *("BASH_ENV", "BROWSER", "DBUS_SESSION_BUS_ADDRESS", "DISPLAY", "WAYLAND_DISPLAY"),
    *("CONTAINERS_STORAGE_CONF", "RUNTIME_DIRECTORY", "STATE_DIRECTORY", "TEMP", "TMP", "TMPDIR"),
)
_KEPT: Final = ("COTERIE_FUZZ_ROUNDS", "GIT_SSL_CAINFO")
_UMASK: Final = 0o022


def isolate_environment(directory: Path) -> None:
    """Reset the environment of this process. `directory` is an empty directory that lasts as long as the tests."""
    for name in list(os.environ):
        if (name.startswith(_REMOVED_PREFIXES) or name in _REMOVED) and name not in _KEPT:
            del os.environ[name]
    os.umask(_UMASK)
    home = directory / "home"
    home.mkdir()
    runtime_dir = directory / "run"
    runtime_dir.mkdir(mode=0o700)
    os.environ.update(
        # Probing podman takes longer than starting a daemon. Tests that need containers select the engine themselves.
        COTERIE_CONTAINER_ENGINE="none",
        COTERIE_SOCKET=NO_SOCKET,
        DOCKER_HOST="unix:///nonexistent/docker.sock",
        GIT_CONFIG_GLOBAL=str(directory / "gitconfig"),
        GIT_CONFIG_NOSYSTEM="1",
        GIT_ATTR_NOSYSTEM="1",
        HOME=str(home),
        XDG_CONFIG_HOME=str(directory),
        XDG_DATA_HOME=str(home / ".local/share"),
        XDG_RUNTIME_DIR=str(runtime_dir),
    )
