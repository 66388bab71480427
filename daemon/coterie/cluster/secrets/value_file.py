"""The file format for secrets and variables. It is plain JSON, so that it can be repaired by hand."""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Literal

from coterie.system.disk import require_known_format, translate_disk_errors
from coterie_protocols.clock.ops import MS_MAX
from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.fields import Fields
from coterie_protocols.workflow.secrets.secret_validation import VALUE_BYTES_MAX

ValueKind = Literal["secret", "variable"]
VALUES_MAX: Final = 100
"""The maximum number of values per environment. The same limit applies to values that have no environment."""
ENVIRONMENTS_MAX: Final = 100
"""The maximum number of environments per repository, and of environments shared by all repositories."""
REPOSITORIES_MAX: Final = 256
ALL_REPOSITORIES: Final = ""
"""The repository key of values that apply to all repositories."""


@dataclass(frozen=True, slots=True)
class StoredValue:
    """A value and the time of its last update.

    Releases before 0.5.0 accepted a pattern as a name that matched nothing. Those values lack `is_pattern`.
    """

    value: str
    updated_ms: int
    is_pattern: bool = False
    includes_public: bool = False


ValuesByEnvironment = Mapping[str, Mapping[str, StoredValue]]
"""Values by environment and name."""
NO_VALUES: Final[ValuesByEnvironment] = {}


def to_document(kind: ValueKind, stored: Mapping[str, ValuesByEnvironment]) -> Mapping[str, object]:
    """Return the file's JSON document."""
    repository_scoped = {
        repository: _serialize_environments(environments)
        for repository, environments in stored.items()
        if repository != ALL_REPOSITORIES
    }
    values = _serialize_environments(stored.get(ALL_REPOSITORIES, NO_VALUES))
    return {"format": f"coterie.{kind}s/2", "values": values, "repositories": repository_scoped}


def _serialize_environments(environments: ValuesByEnvironment) -> Mapping[str, object]:
    return {
        environment: {name: _serialize_value(entry) for name, entry in values.items()}
        for environment, values in environments.items()
    }


def _serialize_value(entry: StoredValue) -> Mapping[str, object]:
    flags = {"pattern": True, "public": entry.includes_public} if entry.is_pattern else {}
    return {"value": entry.value, "updated": entry.updated_ms, **flags}


def read_values(path: Path, kind: ValueKind) -> Mapping[str, ValuesByEnvironment]:
    """Return the values by repository, or nothing if the file does not exist. Raise UserError if it is unreadable."""
    try:
        with translate_disk_errors(path):
            data = path.read_bytes()
    except FileNotFoundError:
        return {}
    try:
        fields, latest_format = Fields(json.loads(data), f"{kind}s"), f"coterie.{kind}s/2"
        require_known_format(path, fields.text("format"), latest_format)
        if fields.text("format") not in (latest_format, f"coterie.{kind}s/1"):
            raise BadMessage("unsupported format")
        repository_scoped = fields.mapping("repositories", REPOSITORIES_MAX, _parse_environments)
        return {**repository_scoped, ALL_REPOSITORIES: fields.mapping("values", ENVIRONMENTS_MAX + 1, _parse_values)}
    except (ValueError, RecursionError, BadMessage):
        hint = "restore the file from a backup, or delete it and set the values again"
        raise UserError(f"{path} is not a valid {kind}s file", hint) from None


def _parse_environments(value: object) -> ValuesByEnvironment:
    return Fields({"values": value}, "values").mapping("values", ENVIRONMENTS_MAX + 1, _parse_values)


def _parse_values(value: object) -> Mapping[str, StoredValue]:
    return Fields({"names": value}, "names").mapping("names", VALUES_MAX, _parse_value)


def _parse_value(value: object) -> StoredValue:
    fields = Fields(value, "value")
    flags = (fields.has(name) and fields.flag(name) for name in ("pattern", "public"))
    return StoredValue(fields.text("value", VALUE_BYTES_MAX), fields.integer("updated", 0, MS_MAX), *flags)
