"""The persistent list of watched Git repositories, with their branches and tags as of the last poll."""

import json
from collections.abc import Iterator, Mapping
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Final

from coterie.system.disk import require_known_format, write_file_durably
from coterie_protocols.clock.ops import MS_MAX
from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.fields import Fields

WATCHED_MAX: Final = 256
BRANCHES_MAX: Final = 64
REFS_MAX: Final = 100_000
PATH_CHARS_MAX: Final = 4096
REPOSITORY_NAMES_MAX: Final = 4
FORMAT: Final = "coterie.repositories/1"


@dataclass(frozen=True, slots=True)
class WatchEntry:
    """A watched directory, its repository name, its branch patterns (empty for all) and its refs at the last poll.

    Secrets and variables may be bound to `bound_names`. These names are fixed when the watch is added, so that someone
    who can edit the Git configuration cannot impersonate another repository. Release 0.1.0 did not store them.
    """

    directory: str
    repository: str
    branches: tuple[str, ...] = ()
    refs: Mapping[str, str] = field(default_factory=dict[str, str])
    bound_names: tuple[str, ...] = ()
    synced: int = 0
    """The Lamport time at which `refs` were saved."""


class WatchList:
    """The watch list file and an in-memory copy of its content."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._watched = {entry.directory: entry for entry in _read(path)}

    def __iter__(self) -> Iterator[WatchEntry]:
        return iter(tuple(self._watched.values()))

    def get(self, directory: str) -> WatchEntry | None:
        return self._watched.get(directory)

    def put(self, watched: WatchEntry) -> None:
        """Add or update an entry, and write it durably before returning. Raise UserError on failure."""
        if watched.directory not in self._watched and len(self._watched) >= WATCHED_MAX:
            raise UserError(
                f"cannot watch more than {WATCHED_MAX} repositories", "remove one with `coterie repository unwatch`"
            )
        self._save({**self._watched, watched.directory: watched})

    def remove(self, directory: str) -> bool:
        """Remove an entry. Return False if the directory was not watched."""
        if directory not in self._watched:
            return False
        self._save({name: entry for name, entry in self._watched.items() if name != directory})
        return True

    def _save(self, watched: dict[str, WatchEntry]) -> None:
        entries = [{**asdict(entry), "refs": dict(entry.refs)} for entry in watched.values()]
        text = json.dumps({"format": FORMAT, "watched": entries}, ensure_ascii=True)
        write_file_durably(self._path, text.encode())
        self._watched = watched


def _read(path: Path) -> tuple[WatchEntry, ...]:
    try:
        value: object = json.loads(path.read_bytes())
        fields = Fields(value, "watch list")
        require_known_format(path, fields.raw("format"), FORMAT)
        return fields.items("watched", WATCHED_MAX, _parse_entry)
    except FileNotFoundError:
        return ()
    except (ValueError, RecursionError, BadMessage) as error:
        raise UserError(
            f"{path} is corrupt: {error}",
            "delete the file and add the repositories again with `coterie repository watch`",
        ) from None


def _parse_entry(value: object) -> WatchEntry:
    fields = Fields(value, "watched repository")
    return WatchEntry(
        fields.text("directory", PATH_CHARS_MAX),
        fields.text("repository", PATH_CHARS_MAX),
        fields.strings("branches", BRANCHES_MAX, PATH_CHARS_MAX),
        fields.string_map("refs", REFS_MAX, PATH_CHARS_MAX),
        fields.strings("bound_names", REPOSITORY_NAMES_MAX, PATH_CHARS_MAX),
        fields.integer("synced", 0, MS_MAX) if fields.has("synced") else 0,
    )
