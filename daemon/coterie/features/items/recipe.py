"""What the results of a list with `--done` depend on, apart from their items. See SPEC.md section 7.16.

Commands import this module, so it must load quickly.
"""

import hashlib
import json
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, Final, Self
from zipfile import ZipFile

from coterie.lists.fields import parse_json_untrusted
from coterie_protocols.errors import BadMessage

RECIPE_MEMBER: Final = "recipe.json"
RECIPE_BYTES_MAX: Final = 256 * 1024**2
DIGEST_CHARS: Final = 32
_NAME_CHARS: Final = 16


@dataclass(frozen=True)
class Recipe:
    """The state of a project and a command at a submission. Which of the `files` matter is known only afterward."""

    settings: Mapping[str, str]
    """A digest of each part of the command, by the words with which a message names that part."""
    files: Mapping[str, str]
    """The digest of each file of the source tree that can count, apart from the inputs."""
    delivered: Collection[str] = ()
    """Those of the `files` that are results of other commands."""
    own: Collection[str] = ()
    """The files that never count."""
    named: Collection[str] = ()
    """The files that the command names. They count for results whose tries were not observed with this command."""
    is_numbered: bool = False
    """Whether the command uses `{#}`."""
    source: str = ""
    """The file of `--each-chunk`."""
    keeps_stale: bool = False
    """Whether the runs of a schedule accept stale results, instead of running their items again."""
    repeats: Collection[str] = field(default_factory=frozenset[str])
    """The slots whose results were stale or outdated at the submission, in hexadecimal."""
    inputs: Mapping[str, str] = field(default_factory=dict[str, str])
    """The digest of each file of an item. A run has only those in its source tree, which other items can open."""

    def find_digest(self, name: str) -> str:
        """Return an empty string if there is no such file."""
        return self.files.get(name) or self.inputs.get(name, "")

    @cached_property
    def name(self) -> str:
        """It is the same for all runs with the same settings and files."""
        parts = sorted(self.settings.items()), sorted(self.files.items()), sorted(self.own), sorted(self.inputs.items())
        return hashlib.sha256(ascii(parts).encode()).hexdigest()[:_NAME_CHARS]

    def write(self, archive: ZipFile) -> None:
        fields: dict[str, object] = {name: dict(getattr(self, name)) for name in _MAPPINGS}
        fields |= {name: sorted(getattr(self, name)) for name in _SETS}
        fields |= {name: getattr(self, name) for name in _SCALARS}
        with archive.open(RECIPE_MEMBER, "w", force_zip64=True) as member:
            member.write(json.dumps(fields).encode())

    @classmethod
    def read_untrusted(cls, archive: ZipFile) -> Self | None:
        """Return None for a list without `--done`, or of 0.7.0. Raise BadMessage, or as a damaged zip does."""
        if RECIPE_MEMBER not in archive.namelist():
            return None
        with archive.open(RECIPE_MEMBER) as member:
            value: Any = parse_json_untrusted(member.read(RECIPE_BYTES_MAX))
        is_valid = (
            isinstance(value, dict)
            and all(type(value.get(name)) is dict and _are_texts(value[name].values()) for name in _MAPPINGS)
            and all(type(value.get(name)) is list and _are_texts(value[name]) for name in _SETS)
            and all(type(value.get(name)) is kind for name, kind in _SCALARS.items())
        )
        if not is_valid:
            raise BadMessage("its recipe is malformed")
        fields = {name: value[name] for name in (*_MAPPINGS, *_SCALARS)}
        return cls(**fields, **{name: frozenset(value[name]) for name in _SETS})  # type: ignore[arg-type]


_MAPPINGS: Final = ("settings", "files", "inputs")
_SETS: Final = ("delivered", "own", "named", "repeats")
_SCALARS: Final = {"is_numbered": bool, "source": str, "keeps_stale": bool}


def _are_texts(values: Collection[object]) -> bool:
    return all(type(value) is str for value in values)
