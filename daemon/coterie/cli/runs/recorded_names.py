"""The names under which the coterie has recorded directories, which its commands use for the clones of those.

`coterie run` does not contact the daemon, so the commands that do save a copy for it, next to the local runs.
"""

import json
import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from coterie.app.local.store.directories import get_runs_dir
from coterie.system.disk import make_private_dir, write_file_durably
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.client.calls.client import Client

RecordedNames = Mapping[str, Sequence[str]]
"""The bound names of each repository that is in a directory, by the repository's name."""


def fetch_recorded_names(client: "Client") -> RecordedNames:
    """Ask the daemon, and update the saved copy. Raise UserError if the request fails."""
    repositories = ((item["repository"], item["bound_names"]) for item in client.repositories()["repositories"])
    recorded = {name: bound_names for name, bound_names in repositories if any(map(os.path.isabs, bound_names))}
    if recorded != load_recorded_names():
        with suppress(OSError, UserError):  # a read-only home must not fail a command that needs no copy
            make_private_dir(_get_file().parent)
            write_file_durably(_get_file(), json.dumps(recorded).encode())
    return recorded


def refresh_recorded_names(client: "Client") -> RecordedNames:
    """Like `fetch_recorded_names`, but return the saved copy if the daemon is stopped or too old."""
    try:
        return fetch_recorded_names(client)
    except UserError:
        return load_recorded_names()


def load_recorded_names() -> RecordedNames:
    """Return the saved copy, or nothing if it is missing or damaged."""
    try:
        saved = json.loads(_get_file().read_bytes())
        return {name: list(map(os.fspath, bound_names)) for name, bound_names in saved.items()}
    except (OSError, UserError, ValueError, TypeError, AttributeError):
        return {}


def _get_file() -> Path:
    return get_runs_dir().parent / "repository-names.json"
