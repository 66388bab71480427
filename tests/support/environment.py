"""Removes from the environment of the tests whatever depends on the developer's shell or on a surrounding CI job."""

import os
from pathlib import Path
from typing import Final

_REMOVED_PREFIXES: Final = ("ACTIONS_", "COTERIE_", "GH_", "GIT_", "GITEA_", "GITHUB_", "INPUT_", "RUNNER_")
_REMOVED: Final = ("CI", "CLICOLOR", "CLICOLOR_FORCE", "COLUMNS", "FORCE_COLOR", "LINES", "NO_COLOR", "PAGER")
_KEPT: Final = ("COTERIE_FUZZ_ROUNDS", "GIT_SSL_CAINFO")
_UMASK: Final = 0o022


def isolate_environment(directory: Path) -> None:
    """Reset the environment of this process. `directory` is an empty directory that lasts as long as the tests."""
    for name in list(os.environ):
        if (name.startswith(_REMOVED_PREFIXES) or name in _REMOVED) and name not in _KEPT:
            del os.environ[name]
    os.environ.update(
        # Probing podman takes longer than starting a daemon. Tests that need containers select the engine themselves.
        COTERIE_CONTAINER_ENGINE="none",
        GIT_CONFIG_GLOBAL=str(directory / "gitconfig"),
        GIT_CONFIG_NOSYSTEM="1",
        GIT_ATTR_NOSYSTEM="1",
        XDG_CONFIG_HOME=str(directory),
    )
    os.umask(_UMASK)
