"""The files of the Python installation that runs Coterie, which every sandbox has to show."""

import os
import sys
from collections.abc import Iterable
from importlib.util import find_spec
from pathlib import Path
from typing import Final

import coterie
import coterie_protocols
from coterie.system.links import find_links
from coterie.system.locations import get_user_homes

PYTHON_PARTS: Final = ("bin", "include", "lib", "lib64", "pyvenv.cfg")
"""The entries of its prefix that Python needs."""


def list_runtime_paths() -> tuple[str, ...]:
    """Return the directories of Python, pip and Coterie, which run the built-in actions inside the sandbox."""
    packages = (str(Path(module.__path__[0]).parent) for module in (coterie, coterie_protocols))
    paths = (*_list_python_paths(sys.prefix), *_list_python_paths(sys.base_prefix), *packages)
    if (pip := find_spec("pip")) and pip.origin and not any(map(Path(pip.origin).is_relative_to, paths)):
        return *paths, str(Path(pip.origin).parents[1])  # pipx keeps it elsewhere
    return paths


def find_runtime_links() -> dict[str, str]:
    """Return the symbolic links without which this installation's interpreter would not start or find its packages."""
    base_executable = getattr(sys, "_base_executable", sys.executable)  # `venv` creates environments from it
    return find_links((sys.executable, base_executable, *list_runtime_paths()))


def _list_python_paths(prefix: str) -> Iterable[str]:
    if not is_user_prefix(prefix):
        return (prefix,)
    return filter(os.path.exists, (f"{prefix}/{name}" for name in PYTHON_PARTS))


def is_user_prefix(prefix: str) -> bool:
    """Return whether a prefix is `~/.local`, which also has the data of the user's other programs, such as keyrings."""
    return os.path.realpath(prefix) in (os.path.realpath(f"{home}/.local") for home in get_user_homes())
