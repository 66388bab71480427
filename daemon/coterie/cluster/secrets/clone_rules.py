"""Relates the local rules for a directory to the repository that it is a clone of, whose pushes ignore those rules."""

import os
import shlex
from collections.abc import Callable, Iterable
from pathlib import Path

from coterie.source.git.repository_names import find_repository_names, list_remote_names
from coterie_protocols.errors import UserError
from coterie_protocols.scheduling.repositories import Repository


def find_exposed_origin(
    directory: str, repositories: Iterable[Repository], is_exposed: Callable[[Repository, bool], bool]
) -> Repository | None:
    """Return a polled repository that `directory` may be a clone of, and whose secrets are exposed.

    `is_exposed` also gets whether the directory's remotes name the repository. A service cannot read its users'
    clones, so any repository may be the origin of such a directory.
    """
    exposed = [item for item in repositories if item.mode in ("added", "discovered") and is_exposed(item, True)]
    if not exposed:
        return None
    names = find_repository_names(Path(directory))[:-1] if os.path.isdir(directory) else ()
    origins = {_strip_host(name) for name in (*names, *list_remote_names(directory))}
    if origins or _is_own(directory):
        return next((item for item in exposed if _strip_host(item.bound_name) in origins), None)
    return next((item for item in exposed if is_exposed(item, False)), None)


def _strip_host(name: str) -> str:
    """Return a hosted repository's owner and name, because its SSH address can have another host, port or prefix."""
    return name if name.startswith("/") else "/".join(name.split("/")[1:][-2:])


def _is_own(directory: str) -> bool:
    """Return whether git would have shown a directory's origin to the daemon's user."""
    try:
        return os.stat(directory).st_uid == os.geteuid()
    except OSError:
        return False


def build_clone_error(directory: str, name: str, origin: Repository, *, is_stored: bool) -> UserError:
    """Return the refusal of new rules for a directory or, if they are stored already, of a shared secret."""
    share = shlex.join(("coterie", "environment", "set", name, "--repository", origin.bound_name, "--shared"))
    remove = shlex.join(("coterie", "environment", "remove", name, "--repository", directory))
    return UserError(
        f"the rules of the environment {name} for the directory {directory} would not protect its shared secrets in "
        f"pushes to {origin.name}",
        f"on an admin's machine, first run `{share}` with the same rules"
        + (f", or remove them here: {remove}" if is_stored else ""),
    )
