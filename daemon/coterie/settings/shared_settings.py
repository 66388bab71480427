"""Validates the settings that can be shared, and combines them with a machine's own.

Values are keyed by the dotted name of a field that has a `Shared` marker, such as `run_links.url`.
"""

import re
from collections.abc import Iterator, Mapping
from functools import cache
from pathlib import Path
from typing import Any, Final, cast
from urllib.parse import unquote

from pydantic import BaseModel, SecretStr

from coterie.formats.secret_url import is_secret_reference
from coterie.settings.model import ModelT, Shared
from coterie.settings.settings import Settings, get_settings_model, validate_settings
from coterie.settings.settings_file import SettingsFile, replace_key
from coterie_protocols.errors import UserError

_FILE_PARAMETER: Final = re.compile(r"[?&;]\W*(?:(?:key|sub|pub|prv)file|template|pgp\w+)\W*=", re.IGNORECASE)
"""The parameters of Apprise URLs that name a file on the sending machine."""


def list_shareable() -> Mapping[str, Shared]:
    """Return the marker of each setting or key that can be shared."""
    return _find_markers(get_settings_model(), "")


@cache
def _find_markers(model: type[BaseModel], prefix: str) -> dict[str, Shared]:
    found: dict[str, Shared] = {}
    for name, field in model.model_fields.items():
        if marker := next((item for item in field.metadata if isinstance(item, Shared)), None):
            found[prefix + name] = marker
        elif isinstance(field.default, BaseModel):
            found |= _find_markers(type(field.default), f"{prefix}{name}.")
    return found


def validate_shared(values: Mapping[str, object]) -> Settings:
    """Return settings with only these values. Raise UserError if one is invalid, or describes a machine."""
    nested, markers = dict[str, Any](), list_shareable()
    for name, value in values.items():
        nested = replace_key(nested, name.split("."), value)
    settings = validate_settings(SettingsFile(Path("shared settings"), nested), {}, {})
    for name in values:
        value = get_value(settings, name)
        if any(map(_is_local_reference, _iter_leaves(value))):
            raise UserError(f"a shared `{name}` cannot name a file or a variable", "give the value itself")
        if problem := markers[name].find_problem(value):
            raise UserError(f"a shared `{name}` {problem}", "set it on each machine instead")
    return settings


def _iter_leaves(value: object) -> Iterator[object]:
    if isinstance(value, BaseModel | dict):
        value = tuple(dict(cast("Mapping[str, object]", value)).values())
    if isinstance(value, tuple):
        for item in cast("tuple[object, ...]", value):
            yield from _iter_leaves(item)
    else:
        yield value


def _is_local_reference(value: object) -> bool:
    if isinstance(value, SecretStr):
        text = value.get_secret_value().strip()
        return is_secret_reference(text) or _FILE_PARAMETER.search(unquote(text)) is not None
    return isinstance(value, Path)


def get_value(settings: BaseModel, name: str) -> Any:
    key, _, rest = name.partition(".")
    return get_value(getattr(settings, key), rest) if rest else getattr(settings, key)


def is_set(settings: BaseModel, name: str) -> bool:
    """Return whether a setting or key has a value other than by default."""
    key, _, rest = name.partition(".")
    return key in settings.model_fields_set and (not rest or is_set(getattr(settings, key), rest))


def apply_shared(local: ModelT, shared: Mapping[str, object]) -> ModelT:
    """Return the local settings, with each validated shared value for which they have none."""
    for name, value in shared.items():
        if not is_set(local, name):
            key, _, rest = name.partition(".")
            local = local.model_copy(update={key: apply_shared(getattr(local, key), {rest: value}) if rest else value})
    return local
