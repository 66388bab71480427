"""Relates local rules to the recorded repositories that they seem to protect, but that their name does not find."""

import os
import shlex
from collections.abc import Callable, Iterable
from pathlib import Path

from coterie.source.git.repository_names import find_repository_names, list_remote_names
from coterie_protocols.errors import UserError
from coterie_protocols.scheduling.repositories import Repository, derive_watched_id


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


def is_known_as(repository: Repository, name: str, member: str) -> bool:
    """Return whether a member's rules for `name` apply to a repository, which may have been removed.

    The record of a watched directory has neither its path nor its origin, but usually has the origin's name.
    """
    if repository.is_shared:
        return repository.bound_name == name
    if name.startswith("/"):
        return repository.id == derive_watched_id(member, name)
    return repository.member in ("", member) and _strip_host(name) == repository.full_name.lower()


def _strip_host(name: str) -> str:
    """Return a hosted repository's owner and name, because its SSH address can have another host, port or prefix."""
    return name if name.startswith("/") else "/".join(name.split("/")[1:][-2:])


def _is_own(directory: str) -> bool:
    """Return whether git would have shown a directory's origin to the daemon's user."""
    try:
        return os.stat(directory).st_uid == os.geteuid()
    except OSError:
        return False


def build_clone_error(directory: str, name: str, origin: Repository, *, is_stored: bool, is_removed: bool) -> UserError:
    """Return the refusal of new rules for a directory or, if they are stored already, of a shared secret."""
    target = origin.bound_name if origin.is_shared else origin.id  # watched clones share their name
    share = shlex.join(("coterie", "environment", "set", name, "--repository", target, "--shared"))
    remove = shlex.join(("coterie", "environment", "remove", name, "--repository", directory))
    scope = f"the directory {directory}" if directory.startswith("/") else directory
    runs = f"pushes to {origin.name}" if origin.is_shared else f"the runs of {origin.name} that other machines submit"
    fix = f"first run `{share}` with the same rules"
    if is_removed:
        runs, fix = f"{runs} once it is added again", "first add it again, or remove its secrets (coterie secret list)"
    return UserError(
        f"the rules of the environment {name} for {scope} would not protect its shared secrets in {runs}",
        f"on an admin's machine, {fix}" + (f", or remove the rules here: {remove}" if is_stored else ""),
    )
