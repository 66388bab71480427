"""Keeps the list of watched git directories in a file, with their branches and tags at the last look."""

import json
from collections.abc import Iterator, Mapping
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Final

from coterie.system.disk import require_known_format, write_file_durably
from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.fields import Fields

WATCHED_MAX: Final = 256
BRANCHES_MAX: Final = 64
REFS_MAX: Final = 100_000
PATH_CHARS_MAX: Final = 4096
REPOSITORY_NAMES_MAX: Final = 4
FORMAT: Final = "coterie.repositories/1"


@dataclass(frozen=True, slots=True)
class Watched:
    """A directory, what its repository is called, the patterns of the branches that count (none: all), and the commits
    of its refs when it was last looked at.

    Secrets and variables may be bound to its `bound_names`. They are those of the day on which the user had it watched,
    so that whoever can write to its configuration cannot make it another repository; release 0.1.0 noted none.
    """

    directory: str
    repository: str
    branches: tuple[str, ...] = ()
    refs: Mapping[str, str] = field(default_factory=dict[str, str])
    bound_names: tuple[str, ...] = ()


class WatchList:
    """The file, and its content in memory."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._watched = {each.directory: each for each in _read(path)}

    def __iter__(self) -> Iterator[Watched]:
        return iter(tuple(self._watched.values()))

    def get(self, directory: str) -> Watched | None:
        """The watched repository in that directory."""
        return self._watched.get(directory)

    def put(self, watched: Watched) -> None:
        """Watches a directory, or notes what it was like; durable when this returns. Raises UserError."""
        if watched.directory not in self._watched and len(self._watched) >= WATCHED_MAX:
            raise UserError(f"{WATCHED_MAX} repositories are watched already", "see: coterie repository unwatch")
        self._save({**self._watched, watched.directory: watched})

    def remove(self, directory: str) -> bool:
        """Watches it no longer; False if it was not watched."""
        if directory not in self._watched:
            return False
        self._save({name: each for name, each in self._watched.items() if name != directory})
        return True

    def _save(self, watched: dict[str, Watched]) -> None:
        listed = [{**asdict(each), "refs": dict(each.refs)} for each in watched.values()]
        text = json.dumps({"format": FORMAT, "watched": listed}, ensure_ascii=True)
        write_file_durably(self._path, text.encode())
        self._watched = watched


def _read(path: Path) -> tuple[Watched, ...]:
    try:
        value: object = json.loads(path.read_bytes())
        f = Fields(value, "watch list")
        require_known_format(path, f.raw("format"), FORMAT)
        return f.items("watched", WATCHED_MAX, _watched)
    except FileNotFoundError:
        return ()
    except (ValueError, RecursionError, BadMessage) as error:
        raise UserError(f"{path} is damaged: {error}", "remove it, and watch the repositories again") from None


def _watched(value: object) -> Watched:
    f = Fields(value, "watched repository")
    return Watched(
        f.text("directory", PATH_CHARS_MAX),
        f.text("repository", PATH_CHARS_MAX),
        f.texts("branches", BRANCHES_MAX, PATH_CHARS_MAX),
        f.text_map("refs", REFS_MAX, PATH_CHARS_MAX),
        f.texts("bound_names", REPOSITORY_NAMES_MAX, PATH_CHARS_MAX),
    )
