"""The repositories that this machine's owner added. Only these and the allowed ones get this machine's credentials."""

import json
from collections.abc import Iterator
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Final, cast

from coterie.forge.repositories.watch_list import PATH_CHARS_MAX
from coterie.system.disk import require_known_format, write_file_durably
from coterie_protocols.clock.provenance import HOST_TYPES, HostType
from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.fields import Fields

ADDED_MAX: Final = 1000
FORMAT: Final = "coterie.added-repositories/1"
FILE_NAME: Final = "added-repositories.json"


@dataclass(frozen=True, slots=True)
class AddedEntry:
    """Where a repository is. `location` is the URL of a forge, a clone URL or the path of a directory.

    On a forge, `host_id` identifies the repository whatever its name becomes. `token` overrides the environment.
    """

    id: str
    host_type: HostType
    location: str
    host_id: str = ""
    token: str = field(default="", repr=False)


class AddedList:
    """The file and an in-memory copy of its content."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._entries = {entry.id: entry for entry in _read(path)}

    def __iter__(self) -> Iterator[AddedEntry]:
        return iter(tuple(self._entries.values()))

    def get(self, repository_id: str) -> AddedEntry | None:
        return self._entries.get(repository_id)

    def put(self, entry: AddedEntry) -> None:
        """Add or update an entry durably. Raise UserError on failure."""
        if entry.id not in self._entries and len(self._entries) >= ADDED_MAX:
            raise UserError(f"cannot add more than {ADDED_MAX} repositories", "see: coterie repository remove --help")
        self._save({**self._entries, entry.id: entry})

    def remove(self, repository_id: str) -> None:
        """Remove an entry, if there is one. Raise DiskFailed on failure."""
        if repository_id in self._entries:
            self._save({id_: entry for id_, entry in self._entries.items() if id_ != repository_id})

    def _save(self, entries: dict[str, AddedEntry]) -> None:
        document = {"format": FORMAT, "added": [asdict(entry) for entry in entries.values()]}
        write_file_durably(self._path, json.dumps(document).encode())
        self._entries = entries


def _read(path: Path) -> tuple[AddedEntry, ...]:
    try:
        fields = Fields(json.loads(path.read_bytes()), "added repositories")
        require_known_format(path, fields.raw("format"), FORMAT)
        return fields.items("added", ADDED_MAX, _parse_entry)
    except FileNotFoundError:
        return ()
    except (ValueError, RecursionError, BadMessage) as error:
        raise UserError(
            f"{path} is corrupt: {error}", "delete the file and run `coterie repository add` again for each repository"
        ) from None


def _parse_entry(value: object) -> AddedEntry:
    fields = Fields(value, "added repository")
    return AddedEntry(
        fields.text("id"),
        cast(HostType, fields.choice("host_type", HOST_TYPES)),
        fields.text("location", PATH_CHARS_MAX),
        fields.text("host_id"),
        fields.text("token", PATH_CHARS_MAX),
    )
