"""Reads the `env` and the `secrets` of `Client.map`, which mean what the options of `coterie exec` do."""

import json
import os
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from tempfile import TemporaryFile
from typing import TYPE_CHECKING, Any
from zipfile import ZipFile, ZipInfo

from coterie.client.calls.client import Client
from coterie.client.stored_values import filter_by_repository
from coterie.engine.definition import parse_strings
from coterie.formats.file_archive import CHUNK_BYTES
from coterie.formats.package_sources import refuse_index_logins
from coterie.source.git.repository_names import find_repository_names
from coterie_protocols.errors import UserError
from coterie_protocols.workflow.secrets.secret_validation import validate_name, validate_value

if TYPE_CHECKING:
    from coterie.client.run_secrets import RunSecrets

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
    refuse_index_logins(values)
    return values


def read_secrets(calls: Client, secrets: Variables, revealed: Sequence[str], tree: Path) -> "RunSecrets | None":
    """A secret that is stored needs no value."""
    parsed = _parse("secrets", secrets)
    if not parsed and not revealed:
        return None
    from coterie.client.run_secrets import RunSecrets  # slow to import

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
    return RunSecrets(
        calls, list(parsed), values, repositories, list(parsed), parse_strings("reveal_secrets", revealed)
    )


def refuse_in_request(secrets: "RunSecrets", request: Mapping[str, Any]) -> None:
    """Search the encoded function, arguments and items. Only the caller's own daemon has their artifacts so far."""
    from coterie.client.run_secrets import Input, describe_texts  # slow to import

    hint = "let the function read it from os.environ"
    texts = [request["text"], json.dumps(request["payload"])]
    secrets.refuse([describe_texts("the function, an argument or a variable", texts, hint)])
    for cid in request.get("artifacts", {}).values():
        with TemporaryFile() as file, secrets.client.blob(cid, None) as (_, chunks):
            file.writelines(chunks)
            with ZipFile(file) as archive:
                members = (_iter_member(archive, info) for info in archive.infolist())
                secrets.refuse(Input("an item or an argument", member, hint) for member in members)


def _iter_member(archive: ZipFile, info: ZipInfo) -> Iterator[bytes]:
    with archive.open(info) as member:
        yield from iter(partial(member.read, CHUNK_BYTES), b"")
