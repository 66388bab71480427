"""Per-run values from the command line and from files: secrets, variables and the event payload."""

import io
import os
import re
import sys
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from types import MappingProxyType
from typing import Any, Final, TypeVar, cast

import click

from coterie.system.input_files import parse_json_file, read_input_file
from coterie_protocols.errors import UserError

Command = TypeVar("Command", bound=Callable[..., Any])
FILE = click.Path(path_type=Path)
FILE_BYTES_MAX: Final = 8 * 1024 * 1024
_COLON: Final = re.compile(r"(\s*(?:export\s+)?[\w.]+):(?=\s)")
"""A YAML-style `NAME: value` line, which other dotenv parsers also accept."""
_SINGLE_QUOTED: Final = re.compile(r"[^=]*=\s*'")
_REFERENCE: Final = re.compile(r"(\\)?\$(?:\{([A-Z0-9_]+)\}|([A-Z0-9_]+))?")
PAYLOAD_BYTES_MAX = 1024 * 1024
_REF_EVENTS: Final = frozenset({"push", "create", "delete", "workflow_dispatch"})
_DEFAULT_TYPES: Final = {"pull_request": "opened", "pull_request_target": "opened", "workflow_run": "completed"}


@dataclass(frozen=True, slots=True)
class SecretsAndVariables:
    """Secrets and variables from the command line, keyed by upper-case name."""

    secrets: Mapping[str, str] = field(default_factory=dict[str, str], repr=False)
    variables: Mapping[str, str] = field(default_factory=dict[str, str])


def value_options(command: Command) -> Command:
    """Add --secret, --secret-file, --var and --var-file, which are the arguments of `read_value_options`."""
    file = click.option("--var-file", type=FILE, multiple=True, metavar="FILE", help="Variables as NAME=value lines.")
    single = click.option(
        "--var", multiple=True, metavar="K=V", help="Set a variable in the `vars` context (repeatable)."
    )
    return secret_options(single(file(command)))


def secret_options(command: Command) -> Command:
    """Add --secret and --secret-file."""
    file = click.option("--secret-file", type=FILE, multiple=True, metavar="FILE", help="Secrets as NAME=value lines.")
    single = click.option(
        "--secret",
        multiple=True,
        metavar="K[=V]",
        help=(
            "Set a secret. Without V, read it from the environment or prompt for it. Other local users can see a "
            "V on the command line."
        ),
    )
    return single(file(command))


def read_value_options(
    secret: Iterable[str], secret_file: Iterable[Path], var: Iterable[str], var_file: Iterable[Path]
) -> SecretsAndVariables:
    """Merge the options: individual values override files, and later files override earlier ones.

    Raise UserError on invalid input.
    """
    return SecretsAndVariables(
        _merge_values(secret, secret_file, _resolve_secret), _merge_values(var, var_file, _resolve_variable)
    )


def _merge_values(
    assignments: Iterable[str], files: Iterable[Path], resolve_value: Callable[[str], str]
) -> dict[str, str]:
    from coterie_protocols.workflow.secrets.secret_validation import validate_name, validate_value

    merged: dict[str, str] = {}
    for path in files:
        merged.update({validate_name(name): value for name, value in read_dotenv(path).items()})
    for text in assignments:
        name, equals, value = text.partition("=")
        merged[validate_name(name)] = value if equals else resolve_value(name)
    return {name: validate_value(name, value) for name, value in merged.items()}


def _resolve_secret(name: str) -> str:
    return os.environ[name] if name in os.environ else prompt_secret(name)


def _resolve_variable(name: str) -> str:
    if name not in os.environ:
        raise UserError(f"--var {name} has no value", f"use --var {name}=value, or set {name} in the environment")
    return os.environ[name]


def warn_unset_secrets(
    secrets: Iterable[str], command: str, hint_suffixes: Mapping[str, str] = MappingProxyType({})
) -> None:
    """Warn about secrets that a workflow reads but that are not set.

    Each hint consists of `command`, the secret's name, and its entry in `hint_suffixes`.
    """
    from coterie.cli.render.output import colorize, print_message

    for name in sorted(secrets):
        message = f"secret {name} is used by the workflow but not set; it will be empty"
        print_message(f"{colorize('warning:', 'yellow', sys.stderr)} {message}")
        print_message(f"{colorize('hint:', 'cyan', sys.stderr)} {command}{name}{hint_suffixes.get(name, '')}")


def prompt_secret(name: str) -> str:
    """Prompt for a secret without echoing it. Raise UserError if stdin is not a terminal."""
    if not sys.stdin.isatty():
        raise UserError(
            f"secret {name} has no value, and there is no terminal to prompt in",
            f"set {name} in the environment, or use a secrets file",
        )
    value: str = click.prompt(f"Value of {name}", hide_input=True, default="", show_default=False, err=True)
    return value


def read_dotenv(path: Path, expand: bool = False) -> dict[str, str]:
    """Read a dotenv file, or a YAML map of strings if it ends in `.yml` or `.yaml`. Raise UserError if invalid.

    With `expand`, $NAME and ${NAME} outside single quotes are replaced by values defined earlier in the file.
    """
    hint = "pass a file of NAME=value lines"
    try:
        text = read_input_file(path, FILE_BYTES_MAX, hint).decode("utf-8-sig")
    except UnicodeDecodeError:
        raise UserError(f"{path} is not valid UTF-8", hint) from None
    return _parse_yaml(path, text) if path.suffix in (".yml", ".yaml") else _parse_dotenv(path, text, expand)


def _parse_dotenv(path: Path, text: str, expand: bool) -> dict[str, str]:
    from dotenv.parser import parse_stream  # Imported lazily: most runs have no such file.

    values: dict[str, str] = {}
    for binding in parse_stream(io.StringIO(text)):
        if binding.error and _COLON.match(binding.original.string):
            reparsed = next(parse_stream(io.StringIO(_COLON.sub(r"\1=", binding.original.string, count=1))))
            binding = binding if reparsed.error else reparsed
        if binding.error or (binding.key is not None and binding.value is None):
            # The parser counts the blank lines before an invalid line as part of it.
            blank = len(binding.original.string) - len(binding.original.string.lstrip("\n"))
            line = binding.original.line + blank
            raise UserError(f"{path}:{line}: expected NAME=value", "quote values that span several lines")
        if binding.key is not None and binding.value is not None:
            literal = not expand or _SINGLE_QUOTED.match(binding.original.string)
            values[binding.key] = binding.value if literal else _expand_references(binding.value, values)
    return values


def _expand_references(value: str, variables: Mapping[str, str]) -> str:
    """Expand variable references. Unknown names expand to "", and a backslash escapes $."""

    def substitute(match: re.Match[str]) -> str:
        name = match[2] or match[3]
        return match[0][1:] if match[1] else variables.get(name, "") if name else match[0]

    return _REFERENCE.sub(substitute, value)


def _parse_yaml(path: Path, text: str) -> dict[str, str]:
    import yaml

    try:
        value: object = yaml.load(text, yaml.CBaseLoader)  # keeps every scalar a string
    except yaml.YAMLError as error:
        line = (
            f":{error.problem_mark.line + 1}" if isinstance(error, yaml.MarkedYAMLError) and error.problem_mark else ""
        )
        raise UserError(f"{path}{line}: invalid YAML", "write one `NAME: value` per line") from None
    if not isinstance(value, dict) or not all(
        isinstance(entry, str) for entry in cast(dict[str, object], value).values()
    ):
        raise UserError(f"{path}: expected a YAML map of strings", "write one `NAME: value` per line")
    return cast(dict[str, str], value)


def read_payload(path: Path, option: str = "--payload") -> dict[str, object]:
    """Read an event payload from the file passed to `option`. Raise UserError unless it is a JSON object."""
    value = parse_json_file(path, read_input_file(path, PAYLOAD_BYTES_MAX, f"pass a JSON file with {option}"))
    if not isinstance(value, dict):
        raise UserError(f"{path}: expected a JSON object", "the object is used as github.event")
    return cast("dict[str, object]", value)


def build_payload(event: str, payload: Path | None, ref: str | None, type_: str | None) -> dict[str, object]:
    """Build `github.event` from a payload file and the --ref and --type options. Raise UserError if invalid."""
    event_payload = {} if payload is None else read_payload(payload)
    if ref is not None:
        if event not in _REF_EVENTS:
            raise UserError(f"--ref does not apply to {event} events", "put the ref in the --payload file")
        event_payload["ref"] = ref if ref.startswith("refs/") else f"refs/heads/{ref}"
    if type_ is not None:
        event_payload["action"] = type_
    elif event in _DEFAULT_TYPES:
        event_payload.setdefault("action", _DEFAULT_TYPES[event])
    return event_payload
