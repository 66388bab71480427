"""Reads the `env` and the `secrets` of `Client.map`, which mean what the options of `coterie exec` do."""

import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from coterie.client.calls.client import Client
from coterie.client.stored_values import filter_by_repository
from coterie.engine.definition import parse_strings
from coterie.source.git.repository_names import find_repository_names
from coterie_protocols.errors import UserError
from coterie_protocols.workflow.secrets.secret_validation import validate_name, validate_value

Variables = Mapping[str, str] | Sequence[str]


def _parse(option: str, variables: Variables) -> dict[str, str | None]:
    """A name without a value gets that of this process, if there is one."""
    if not isinstance(variables, Mapping):
        parts = (text.partition("=") for text in parse_strings(option, variables))
        return {name: value if equals else os.environ.get(name) for name, equals, value in parts}
    if not all(isinstance(text, str) for entry in variables.items() for text in entry):
        raise UserError(f"the names and values of {option} must be strings")
    return dict(variables)


def read_env(env: Variables) -> dict[str, str]:
    values: dict[str, str] = {}
    for name, value in _parse("env", env).items():
        if value is None:
            raise UserError(f"env: {name} is not set in the environment", f'use env={{"{name}": "value"}}')
        if not name or "=" in name or "\0" in name + value:
            raise UserError(f"env: {name!r} is not a valid variable", "use a name without `=`, and no NUL character")
        values[name] = value
    return values


def read_secrets(calls: Client, secrets: Variables, tree: Path) -> tuple[list[str], dict[str, Any]]:
    """Return the names of the variables, and the request's fields. A secret that is stored needs no value."""
    parsed = _parse("secrets", secrets)
    if not parsed:
        return [], {}
    repositories = find_repository_names(tree)
    entries = filter_by_repository(calls.list_values("secret")["values"], repositories)
    stored = {entry["name"] for entry in entries if not entry["environment"]}
    values: dict[str, str] = {}
    for name, value in parsed.items():
        key = validate_name(name)
        if value is not None:
            values[key] = validate_value(key, value)
        elif key not in stored:
            raise UserError(
                f"the secret {name} has no value", f"set it in the environment, or: coterie secret set {key}"
            )
    return list(parsed), {"secrets": values, "repositories": repositories}
