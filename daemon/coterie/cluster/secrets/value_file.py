"""The file in which secrets or variables are kept: JSON that people can repair."""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Literal

from coterie.system.disk import disk_errors, require_known_format
from coterie_protocols.clock.ops import MS_MAX
from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.fields import Fields
from coterie_protocols.workflow.value_names import VALUE_BYTES_MAX

ValueKind = Literal["secret", "variable"]
VALUES_MAX: Final = 100
"""The values of each environment, and as many of every job."""
ENVIRONMENTS_MAX: Final = 100
"""The environments of each repository, and as many that are open to all."""
REPOSITORIES_MAX: Final = 256
OPEN: Final = ""
"""Stands among repositories for all of them."""


@dataclass(frozen=True, slots=True)
class KeptValue:
    """A value, and when it was set."""

    value: str
    updated_ms: int


Environments = Mapping[str, Mapping[str, KeptValue]]
"""The values by environment and name."""
NONE: Final[Environments] = {}


def to_document(kind: ValueKind, kept: Mapping[str, Environments]) -> Mapping[str, object]:
    """The document of the file.

    Format 2 is for values that belong to a repository. Programs that know format 1 alone would lose them, so the number
    keeps those out; without such values they can still read the file.
    """
    bound = {repository: _plain(inner) for repository, inner in kept.items() if repository != OPEN}
    values = _plain(kept.get(OPEN, NONE))
    if not bound:
        return {"format": f"coterie.{kind}s/1", "values": values}
    return {"format": f"coterie.{kind}s/2", "values": values, "repositories": bound}


def _plain(environments: Environments) -> Mapping[str, object]:
    return {
        environment: {name: {"value": each.value, "updated": each.updated_ms} for name, each in inner.items()}
        for environment, inner in environments.items()
    }


def read_values(path: Path, kind: ValueKind) -> Mapping[str, Environments]:
    """The values by repository; none where there is no file. Raises UserError where it cannot be read."""
    try:
        with disk_errors(path):
            data = path.read_bytes()
    except FileNotFoundError:
        return {}
    try:
        f, known = Fields(json.loads(data), f"{kind}s"), f"coterie.{kind}s/2"
        require_known_format(path, f.text("format"), known)
        if f.text("format") not in (known, f"coterie.{kind}s/1"):
            raise BadMessage("another format")
        bound = f.mapping("repositories", REPOSITORIES_MAX, _environments_of)
        return {**bound, OPEN: f.mapping("values", ENVIRONMENTS_MAX + 1, _inner_of)}
    except (ValueError, RecursionError, BadMessage):
        hint = "restore it from a backup, or remove it and set the values again"
        raise UserError(f"{path} does not hold {kind}s", hint) from None


def _environments_of(value: object) -> Environments:
    return Fields({"values": value}, "values").mapping("values", ENVIRONMENTS_MAX + 1, _inner_of)


def _inner_of(value: object) -> Mapping[str, KeptValue]:
    return Fields({"names": value}, "names").mapping("names", VALUES_MAX, _kept_of)


def _kept_of(value: object) -> KeptValue:
    f = Fields(value, "value")
    return KeptValue(f.text("value", VALUE_BYTES_MAX), f.integer("updated", 0, MS_MAX))
