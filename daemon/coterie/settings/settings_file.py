"""Reads the YAML settings file and the private network key file.

The line of every setting is recorded for error messages. The key file uses Kubo's swarm.key format.
"""

import codecs
import re
from base64 import b64decode
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, cast

import yaml

from coterie_protocols.errors import UserError

KeyPath = tuple[str | int, ...]
"""A top-level key, optionally followed by a list index or nested key."""

KEY_BYTES: Final = 32
FILE_BYTES_MAX: Final = 1024
HEADER: Final = b"/key/swarm/psk/1.0.0/"


@dataclass(frozen=True, slots=True)
class SettingsFile:
    """The values in a settings file, with 1-based line numbers. Null values are omitted, so that defaults apply."""

    path: Path
    values: Mapping[str, object] = field(default_factory=dict[str, object])
    lines: Mapping[KeyPath, int] = field(default_factory=dict[KeyPath, int])

    def locate(self, key_path: KeyPath) -> str:
        """Return `file:line` for a key or list item, as precisely as it is known."""
        for end in (2, 1):
            if line := self.lines.get(key_path[:end]):
                return f"{self.path}:{line}"
        return str(self.path)


def read_settings_file(path: Path) -> SettingsFile:
    """Read a YAML settings file. Raise UserError if it is unreadable or invalid, with the line if known."""
    try:
        content = path.read_bytes()
    except OSError as error:
        raise UserError(
            f"cannot read {path}: {error.strerror}", "specify another file with --config or COTERIE_CONFIG"
        ) from error
    try:
        settings = _parse_settings(path, yaml.SafeLoader(content))
    except UserError:
        _raise_for_syntax(path, content)
        raise
    except (yaml.YAMLError, ValueError) as error:
        _raise_for_syntax(path, content)
        if not isinstance(error, yaml.MarkedYAMLError) or error.problem_mark is None:
            raise UserError(f"{path}: invalid YAML: a value is not a valid date or number; quote it") from None
        problem = re.sub(r"(alias|tag|handle) ['\"].*", r"\1", str(error.problem))  # a secret may start with * or !
        raise UserError(f"{path}:{error.problem_mark.line + 1}: invalid YAML: {problem}") from error
    if not all(str(key).isascii() for key_path in settings.lines for key in key_path):
        _raise_for_syntax(path, content)
    return settings


def _raise_for_syntax(path: Path, content: bytes) -> None:
    from coterie_protocols.workflow.syntax.yaml_errors import find_syntax_problem  # lazy: most files are valid

    is_wide = content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    if problem := find_syntax_problem(content.decode("utf-16", "replace") if is_wide else content):
        raise UserError(f"{path}:{problem.position.line}:{problem.position.column}: {problem.message}")


def _parse_settings(path: Path, loader: yaml.SafeLoader) -> SettingsFile:
    root = loader.get_single_node()
    if root is None:  # an empty document, which the type stub omits
        return SettingsFile(path)
    if not isinstance(root, yaml.MappingNode):
        raise UserError(f"{path}:1: must be a mapping with one `key: value` per line")
    lines: dict[KeyPath, int] = {}
    values: dict[str, object] = {}
    for key_node, value_node in root.value:
        key, line = str(key_node.value), key_node.start_mark.line + 1
        if (key,) in lines:
            raise UserError(f"{path}:{line}: duplicate key `{key}`, first set on line {lines[(key,)]}")
        lines[(key,)] = line
        if isinstance(value_node, yaml.SequenceNode):
            lines |= {(key, index): item.start_mark.line + 1 for index, item in enumerate(value_node.value)}
        elif isinstance(value_node, yaml.MappingNode):
            lines |= {(key, str(inner.value)): inner.start_mark.line + 1 for inner, _ in value_node.value}
        value = cast("object", loader.construct_object(value_node, deep=True))
        if value is not None:
            values[key] = value
    return SettingsFile(path, values, lines)


def replace_key(mapping: object, keys: Sequence[str], value: object) -> dict[str, Any]:
    """Return a copy of `mapping` with a nested key replaced, or removed if `value` is None."""
    result = dict(mapping) if isinstance(mapping, dict) else {}
    new_value = value if len(keys) == 1 else replace_key(result.get(keys[0]), keys[1:], value) or None
    if new_value is None:
        result.pop(keys[0], None)
    else:
        result[keys[0]] = new_value
    return result


def read_network_key(path: Path) -> bytes:
    """Read a key in Kubo's swarm.key format. Raise UserError if the file is unreadable or invalid."""
    hint = "the file must have three lines: /key/swarm/psk/1.0.0/, /base16/, and 64 hexadecimal digits"
    try:
        with path.open("rb") as file:
            header, encoding, key = file.read(FILE_BYTES_MAX).split(b"\n", 2)
        if header.strip() != HEADER:
            raise ValueError
        decoded = _decode_key(encoding.strip(), key)
    except OSError as error:
        raise UserError(f"cannot read the network key {path}: {error.strerror}", hint) from error
    except ValueError:
        raise UserError(f"{path} is not a valid private network key", hint) from None
    return decoded


def _decode_key(encoding: bytes, key: bytes) -> bytes:
    match encoding:
        case b"/base16/":
            decoded = bytes.fromhex(key.strip().decode("ascii"))
        case b"/base64/":
            decoded = b64decode(key.strip(), validate=True)
        case b"/bin/":
            decoded = key[:KEY_BYTES]
        case _:
            raise ValueError
    if len(decoded) != KEY_BYTES:
        raise ValueError
    return decoded
