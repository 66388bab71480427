"""Selects the files with which a state starts. The functions raise UserError or OSError."""

import os
import shlex
from pathlib import Path

from coterie.source.relative_paths import list_parents
from coterie.source.selection import Selection
from coterie.source.value_files import is_default_value_file
from coterie.source.walker import IsSkipped, walk
from coterie_protocols.errors import UserError, format_truncated_list


def list_seed(tree: Selection, seed: Path) -> list[str]:
    """Return the names of its files that are not excluded. Unlike other directories, a state keeps its `.git`."""
    prefix = _get_prefix(tree, seed)
    names = (prefix + name for name, is_directory in walk(seed) if not is_directory)
    return list(filter(tree.is_wanted, names))


def select_seed(tree: Selection, seed: Path) -> IsSkipped:
    """Return a test for the names below `seed` that stay behind.

    Those are only what the user has excluded. Credentials are refused, because a program might not be able to continue
    without them.
    """
    files = list_seed(tree, seed)
    if paths := sorted(map(tree.to_item, tree.find_credentials(files))):
        if any(map(is_default_value_file, paths)):
            hint = "move files of secrets out of it, and name them with --secret-file"
        else:
            path = shlex.quote(f"./{paths[0]}")
            hint = f"add --exclude {path}; to send it anyway, add --include {path}"
        raise UserError(f"every machine can read all of the state, including {format_truncated_list(paths)}", hint)
    prefix = _get_prefix(tree, seed)
    needed = list_parents(files)
    return lambda name: prefix + name not in needed and not tree.is_wanted(prefix + name)


def _get_prefix(tree: Selection, seed: Path) -> str:
    return f"{tree.to_name(os.fspath(seed))}/".removeprefix("./")
