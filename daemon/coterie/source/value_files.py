"""Identifies the files from which Coterie reads secrets and variables, so that they stay out of source trees.

A workflow that commits its results usually adds every file in its workspace, and would push these files to the remote.
"""

import os
from collections.abc import Iterable
from pathlib import Path
from typing import Final

DEFAULT_VALUE_FILES: Final = (".secrets", ".vars", ".env")
EXCLUSION_REASON: Final = "a file of secrets or variables is included only as it was committed"


def is_default_value_file(name: str) -> bool:
    return name.rpartition("/")[2] in DEFAULT_VALUE_FILES


def find_value_files(root: Path, explicit: Iterable[Path] = (), names: Iterable[str] = ()) -> frozenset[str]:
    """Return the paths, relative to `root`, of the default and `explicit` value files that exist in that tree.

    Default ones are looked for in `root`, and next to each of `names`, which are files of the tree. For a symlink,
    both the link and its target are returned.
    """
    top = Path(os.path.realpath(root))
    directories = {"", *(name.rpartition("/")[0] for name in names)}
    defaults = (root.joinpath(directory, name) for directory in directories for name in DEFAULT_VALUE_FILES)
    files = [path for path in (*defaults, *explicit) if os.path.isfile(path)]
    locations = [
        location
        for path in files
        for location in (Path(os.path.realpath(path.parent), path.name), Path(os.path.realpath(path)))
    ]
    return frozenset(location.relative_to(top).as_posix() for location in locations if location.is_relative_to(top))
