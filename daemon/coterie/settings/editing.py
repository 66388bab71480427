"""Changes one setting in a settings file, preserving the comments and layout of the others."""

import os
import re
import stat
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import yaml

from coterie.settings.settings import get_settings_model, validate_settings
from coterie.settings.settings_file import SettingsFile, read_settings_file, replace_key
from coterie.settings.suspicious_values import find_suspicious_values
from coterie_protocols.errors import UserError

_LINE_WIDTH_MAX: Final = 1_000_000
_SUDO_HINT: Final = "run the command with sudo"


def set_setting(path: Path, name: str, words: Sequence[str]) -> None:
    """Set a setting such as `slots` or `keep.days`. Several `words` form a list. Raise UserError if that fails."""
    errors = []
    for value in list_interpretations(words):
        try:
            values = _build_values(path, name, value)
        except UserError as error:
            errors.append(error)
        else:
            _write(path, name.split("."), values)
            return
    if list(words) != ["null"]:
        raise errors[0]
    unset_setting(path, name)  # In a settings file, null selects the default.


def set_settings(path: Path, section: str, entries: Mapping[str, object]) -> None:
    """Set several keys of one setting that are valid only together. Raise UserError if that fails."""
    values = _read_values(path)
    merged = {**(values.get(section) or {}), **entries}
    _validate({section: merged})
    for key, value in entries.items():
        values = replace_key(values, (section, key), value)
        _write(path, (section, key), values)


def unset_setting(path: Path, name: str) -> None:
    """Remove a setting, so that its default applies. Raise UserError if that fails."""
    values = _build_values(path, name, None)
    if values != _read_values(path):
        _write(path, name.split("."), values)


def require_editable(path: Path) -> None:
    """Raise UserError if this user evidently cannot change the settings file."""
    path = path.resolve()
    directory = next(parent for parent in path.parents if os.path.exists(parent))
    is_foreign = os.path.exists(path) and path.stat().st_uid != os.geteuid()
    if not os.access(directory, os.W_OK) or (is_foreign and not os.access(path, os.W_OK)):
        raise UserError(f"cannot write {path}: Permission denied", _SUDO_HINT)


def list_interpretations(words: Sequence[str]) -> list[object]:
    """Return the YAML value of the words, then the plain text, which makes `name 007` and `name no` work."""
    if len(words) == 1 and re.match(r"\w+://", words[0]):  # YAML would cut a password at " #"
        return [words[0]]
    parsed: list[object] = []
    with suppress(yaml.YAMLError, RecursionError, ValueError):
        parsed = [yaml.safe_load(word) for word in words]
    if len(words) > 1:
        return [list(words), *([parsed] if parsed else []), " ".join(words)]
    return [*(value for value in parsed if value is not None), words[0]]


def _read_values(path: Path) -> dict[str, Any]:
    return dict(read_settings_file(path).values) if os.path.exists(path) else {}


def _build_values(path: Path, name: str, value: object) -> dict[str, Any]:
    """Return the new values. Only the changed setting is validated, so that errors can be fixed in turn."""
    keys = name.split(".")
    old_values = _read_values(path)
    values = replace_key(old_values, keys, value)
    if value is None and values == old_values and keys[0] not in get_settings_model().model_fields:
        _validate({keys[0]: ""})  # reports the unknown name
    warnings = _validate({keys[0]: values[keys[0]]} if keys[0] in values else {})
    with suppress(UserError):  # the old value may be invalid
        warnings -= _validate({keys[0]: old_values[keys[0]]} if len(keys) > 1 and keys[0] in old_values else {})
    if warnings:
        raise UserError("\n".join(sorted(warnings)), "the settings file was not changed")
    return values


def _validate(values: dict[str, Any]) -> set[str]:
    return set(find_suspicious_values(validate_settings(SettingsFile(Path("config set"), values), {}, {})))


def _write(path: Path, keys: Sequence[str], values: dict[str, Any]) -> None:
    try:
        old_text = path.read_bytes().decode("utf-8-sig") if os.path.exists(path) else ""
        text = _edit_text(old_text.replace("\r\n", "\n"), keys, values)
        if not _has_values(text, values):
            raise UserError(f"cannot edit {path} without changing its other settings", "edit the file by hand")
        _replace_file(path.resolve(), text.replace("\n", "\r\n") if "\r\n" in old_text else text)
    except UnicodeDecodeError:
        raise UserError(f"cannot edit {path}: it is not UTF-8", "save it as UTF-8, or edit it by hand") from None
    except OSError as error:
        hint = _SUDO_HINT if isinstance(error, PermissionError) else "check the path and the disk"
        raise UserError(f"cannot write {path}: {error.strerror}", hint) from error


def _has_values(text: str, values: dict[str, Any]) -> bool:
    try:
        loaded = yaml.safe_load(text) or {}
    except yaml.YAMLError:
        return False
    return {key: value for key, value in loaded.items() if value is not None} == values


def _edit_text(text: str, keys: Sequence[str], values: dict[str, Any]) -> str:
    """Rewrite the innermost entry of a block mapping that contains the changed key."""
    text += "" if not text or text.endswith("\n") else "\n"
    node = yaml.compose(text)
    if not isinstance(node, yaml.MappingNode):
        return text + _format_entry(keys[0], values) + "\n"
    if node.flow_style:
        return yaml.safe_dump(values, sort_keys=False, allow_unicode=True)
    while True:
        entry = next(((key, value) for key, value in node.value if key.value == keys[0]), None)
        if entry is None:
            indent, end = " " * node.value[0][0].start_mark.column, _find_line_end(text, _find_end(node))
            return f"{text[:end]}{indent}{_format_entry(keys[0], values)}\n{text[end:]}"
        key, node = entry
        start, end = key.start_mark.index, _find_end(node)
        if keys[0] not in values:
            return text[: start - key.start_mark.column] + text[_find_line_end(text, end) :]
        if len(keys) == 1 or not isinstance(node, yaml.MappingNode) or node.flow_style:
            return text[:start] + _format_entry(keys[0], values) + text[len(text[:end].rstrip()) :]
        keys, values = keys[1:], values[keys[0]]


def _find_end(node: yaml.Node) -> int:
    """Return the offset after a node's last value. The end mark of a block collection includes later comments."""
    while isinstance(node, yaml.CollectionNode) and not node.flow_style:
        node = node.value[-1][1] if isinstance(node, yaml.MappingNode) else node.value[-1]
    return int(node.end_mark.index)


def _find_line_end(text: str, offset: int) -> int:
    return text.index("\n", offset - 1) + 1


def _format_entry(key: str, values: dict[str, Any]) -> str:
    options: dict[str, Any] = {"width": _LINE_WIDTH_MAX, "allow_unicode": True, "sort_keys": False}
    value = yaml.safe_dump([values[key]], default_flow_style=True, **options).strip()[1:-1]
    return f"{key}: {value}"


def _replace_file(path: Path, text: str) -> None:
    """Replace the file, keeping its owner and mode. A new file is private, because URLs may be secrets.

    This is atomic, unless the user cannot give a new file the same owner and group.
    """
    path.parent.mkdir(parents=True, exist_ok=True)
    descriptor, temporary = tempfile.mkstemp(dir=path.parent, prefix=f".{path.name}.")
    try:
        with open(descriptor, "wb") as file:
            if path.exists():
                old = path.stat()
                try:
                    os.fchown(descriptor, old.st_uid, old.st_gid)
                except PermissionError:
                    _overwrite_file(path, text)
                    return
                os.fchmod(descriptor, stat.S_IMODE(old.st_mode))
            file.write(text.encode())
            file.flush()
            os.fsync(descriptor)
        os.replace(temporary, path)
    finally:
        Path(temporary).unlink(missing_ok=True)


def _overwrite_file(path: Path, text: str) -> None:
    """Truncate last, so that a running daemon never reads an empty file and applies the defaults."""
    with open(path, "r+b") as file:
        file.write(text.encode())
        file.truncate()
        os.fsync(file.fileno())
