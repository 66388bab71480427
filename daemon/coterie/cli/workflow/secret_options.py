"""Values for one run, given with the command: secrets and variables, also in files, and its event's payload."""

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

from coterie.system.given_file import json_in, read_given
from coterie_protocols.errors import UserError

Command = TypeVar("Command", bound=Callable[..., Any])
FILE = click.Path(path_type=Path)
FILE_BYTES_MAX: Final = 8 * 1024 * 1024
_COLON: Final = re.compile(r"(\s*(?:export\s+)?[\w.]+):(?=\s)")
"""A line as in YAML, which other programs read as well."""
_SINGLE_QUOTED: Final = re.compile(r"[^=]*=\s*'")
_REFERENCE: Final = re.compile(r"(\\)?\$(?:\{([A-Z0-9_]+)\}|([A-Z0-9_]+))?")
PAYLOAD_BYTES_MAX = 1024 * 1024
_REF_EVENTS: Final = frozenset({"push", "create", "delete", "workflow_dispatch"})
_DEFAULT_TYPES: Final = {"pull_request": "opened", "pull_request_target": "opened", "workflow_run": "completed"}


@dataclass(frozen=True, slots=True)
class GivenValues:
    """The values from the command line, by name in upper case."""

    secrets: Mapping[str, str] = field(default_factory=dict[str, str], repr=False)
    variables: Mapping[str, str] = field(default_factory=dict[str, str])


def value_options(command: Command) -> Command:
    """Adds the four options, as `secret`, `secret_file`, `var` and `var_file`: what `given_values` takes."""
    file = click.option("--var-file", type=FILE, multiple=True, metavar="FILE", help="Variables as NAME=value lines.")
    single = click.option("--var", multiple=True, metavar="K=V", help="A variable of the `vars` context; may repeat.")
    return secret_options(single(file(command)))


def secret_options(command: Command) -> Command:
    """Adds the two options for secrets."""
    file = click.option("--secret-file", type=FILE, multiple=True, metavar="FILE", help="Secrets as NAME=value lines.")
    single = click.option(
        "--secret",
        multiple=True,
        metavar="K[=V]",
        help="A secret. K alone takes its value from the environment, or asks; other users here can see K=V.",
    )
    return single(file(command))


def given_values(
    secret: Iterable[str], secret_file: Iterable[Path], var: Iterable[str], var_file: Iterable[Path]
) -> GivenValues:
    """The values of the options: single ones win over files, later files over earlier ones. Raises UserError."""
    return GivenValues(_values(secret, secret_file, _secret_of), _values(var, var_file, _variable_of))


def _values(single: Iterable[str], files: Iterable[Path], value_of: Callable[[str], str]) -> dict[str, str]:
    from coterie_protocols.workflow.value_names import checked_name, checked_value

    given: dict[str, str] = {}
    for path in files:
        given.update({checked_name(name): value for name, value in read_dotenv(path).items()})
    for text in single:
        name, equals, value = text.partition("=")
        given[checked_name(name)] = value if equals else value_of(name)
    return {name: checked_value(name, value) for name, value in given.items()}


def _secret_of(name: str) -> str:
    return os.environ[name] if name in os.environ else ask_secret(name)


def _variable_of(name: str) -> str:
    if name not in os.environ:
        raise UserError(f"--var {name} has no value", f"write --var {name}=value, or set {name} in the environment")
    return os.environ[name]


def warn_of_unset(secrets: Iterable[str], command: str, more: Mapping[str, str] = MappingProxyType({})) -> None:
    """Says which secrets a workflow reads and nobody has set. `command` and a name set one; `more` by name follows."""
    from coterie.cli.render.output import paint, say

    for name in sorted(secrets):
        what = f"the workflow reads the secret {name}, which is not set: it will be empty"
        say(f"{paint('warning:', 'yellow', sys.stderr)} {what}")
        say(f"{paint('hint:', 'cyan', sys.stderr)} {command}{name}{more.get(name, '')}")


def ask_secret(name: str) -> str:
    """Asks for a secret at the terminal, without showing what is typed. Raises UserError where there is none."""
    if not sys.stdin.isatty():
        raise UserError(
            f"the secret {name} has no value, and there is no terminal to ask at", f"set {name}, or use a file"
        )
    value: str = click.prompt(f"Value of {name}", hide_input=True, default="", show_default=False, err=True)
    return value


def read_dotenv(path: Path, expand: bool = False) -> dict[str, str]:
    """The values by name; a file that ends in `.yml` or `.yaml` is a YAML map of texts. Raises UserError.

    With `expand`, $NAME and ${NAME} outside single quotes stand for values further up in the file.
    """
    hint = "name a file of NAME=value lines"
    try:
        text = read_given(path, FILE_BYTES_MAX, hint).decode("utf-8-sig")
    except UnicodeDecodeError:
        raise UserError(f"{path}: is not text in UTF-8", hint) from None
    return _yaml(path, text) if path.suffix in (".yml", ".yaml") else _lines(path, text, expand)


def _lines(path: Path, text: str, expand: bool) -> dict[str, str]:
    from dotenv.parser import parse_stream  # only here: what starts without such a file need not load it

    values: dict[str, str] = {}
    for binding in parse_stream(io.StringIO(text)):
        if binding.error and _COLON.match(binding.original.string):
            read = next(parse_stream(io.StringIO(_COLON.sub(r"\1=", binding.original.string, count=1))))
            binding = binding if read.error else read
        if binding.error or (binding.key is not None and binding.value is None):
            # The parser takes the blank lines before a faulty one as part of it.
            blank = len(binding.original.string) - len(binding.original.string.lstrip("\n"))
            line = binding.original.line + blank
            raise UserError(f"{path}:{line}: is not of the form NAME=value", "quote a value that has several lines")
        if binding.key is not None and binding.value is not None:
            literal = not expand or _SINGLE_QUOTED.match(binding.original.string)
            values[binding.key] = binding.value if literal else _expanded(binding.value, values)
    return values


def _expanded(value: str, known: Mapping[str, str]) -> str:
    """The value with what it refers to; a name without a value is empty, and a backslash keeps a $."""

    def referred(found: re.Match[str]) -> str:
        name = found[2] or found[3]
        return found[0][1:] if found[1] else known.get(name, "") if name else found[0]

    return _REFERENCE.sub(referred, value)


def _yaml(path: Path, text: str) -> dict[str, str]:
    import yaml

    try:
        value: object = yaml.load(text, yaml.CBaseLoader)  # every scalar stays the text that it is
    except yaml.YAMLError as error:
        line = (
            f":{error.problem_mark.line + 1}" if isinstance(error, yaml.MarkedYAMLError) and error.problem_mark else ""
        )
        raise UserError(f"{path}{line}: is not YAML", "write one NAME: value a line") from None
    if not isinstance(value, dict) or not all(
        isinstance(each, str) for each in cast(dict[str, object], value).values()
    ):
        raise UserError(f"{path}: is not a YAML map of texts", "write one NAME: value a line")
    return cast(dict[str, str], value)


def read_payload(path: Path) -> dict[str, object]:
    """The JSON object in a file. Raises UserError."""
    value = json_in(path, read_given(path, PAYLOAD_BYTES_MAX, "name a JSON file with --payload"))
    if not isinstance(value, dict):
        raise UserError(f"{path}: must hold a JSON object", "it becomes github.event")
    return cast("dict[str, object]", value)


def payload_of(event: str, payload: Path | None, ref: str | None, type_: str | None) -> dict[str, object]:
    """`github.event` from a file, and the ref and the type that the user gave beside it. Raises UserError."""
    told = {} if payload is None else read_payload(payload)
    if ref is not None:
        if event not in _REF_EVENTS:
            raise UserError(f"--ref is not for {event}", "put what it is about into the payload")
        told["ref"] = ref if ref.startswith("refs/") else f"refs/heads/{ref}"
    if type_ is not None:
        told["action"] = type_
    elif event in _DEFAULT_TYPES:
        told.setdefault("action", _DEFAULT_TYPES[event])
    return told
