"""The options of a new run, and the combinations that are refused."""

import os
import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from fractions import Fraction
from pathlib import Path, PurePosixPath
from typing import Final

from coterie.features.exec.invocation import PLACEHOLDER
from coterie_protocols.errors import UserError
from coterie_protocols.names import STATE_NAME_PATTERN, STATE_NAME_RULE

_SHELLS: Final = frozenset({"sh", "ash", "bash", "dash", "ksh", "mksh", "zsh", "fish", "csh", "tcsh"})
_SHELL_HINT: Final = """pass the item as an argument: sh -c 'wc -l "$1"' sh {}"""


@dataclass(frozen=True, slots=True)
class FailureLimit:
    """The value of `--max-failures`."""

    number: Fraction
    is_percentage: bool

    @classmethod
    def parse(cls, text: str) -> "FailureLimit":
        """Raise UserError."""
        match = re.fullmatch(r"([0-9]{1,9})|([0-9]{1,3}(?:\.[0-9]{1,9})?) ?%", text.strip())
        if match is None or Fraction(match[2] or 0) > 100:
            raise UserError(f"--max-failures cannot be {text!r}", "use a number or a percentage, such as 10 or 2%")
        return cls(Fraction(match[1] or match[2]), is_percentage=match[2] is not None)

    def resolve(self, total: int) -> int:
        return int(self.number * total / 100 if self.is_percentage else self.number)


@dataclass(frozen=True, slots=True)
class Options:
    """See the command for each."""

    arguments: tuple[str, ...]
    each: Path | None
    each_file: tuple[str, ...]
    on: tuple[str, ...]
    outputs: tuple[str, ...]
    include: tuple[str, ...]
    state: str | None
    name: str | None
    cron: str | None
    setup: str | None
    env: tuple[str, ...]
    secret: tuple[str, ...]
    jobs: int | None
    rate: float | None
    batch_size: int | None
    retries: int
    timeout: float | None
    stdin: bool = False
    max_failures: FailureLimit | None = None

    @property
    def has_items(self) -> bool:
        return self.each is not None or bool(self.each_file)

    def check(self) -> None:
        """Raise UserError."""
        if not self.arguments:
            raise UserError("there is no command to run", "for example: coterie exec -- uname -n")
        if self.each is not None and self.each_file:
            raise UserError("--each and --each-file cannot be combined", "to send further files, use --include")
        if self.cron is not None and not self.name:
            raise UserError("--cron needs --name", "for example: --name prices")
        if self.name is not None and not re.fullmatch(STATE_NAME_PATTERN, self.name):
            raise UserError(f"{self.name!r} is not a valid name", STATE_NAME_RULE)
        if self.has_items and self.state:
            raise UserError("--state has one writer, so it cannot be used with items", "return files with --output")
        if self.stdin and (self.has_items or self.cron is not None):
            raise UserError("--stdin is for one command that runs once", "put the input in a file, or use --each -")
        if self.has_items:
            _require_items_as_data(self.arguments)
        elif self.jobs or self.rate or self.batch_size or self.max_failures:
            names = "--jobs, --rate, --batch-size and --max-failures"
            raise UserError(f"{names} apply to items", "add --each or --each-file")


def _require_items_as_data(arguments: Sequence[str]) -> None:
    if PLACEHOLDER.search(arguments[0]):
        raise UserError("the program's name has a placeholder", "do not quote the whole command: -- wc -l {}")
    for position, argument in enumerate(arguments):
        if os.path.basename(argument) in _SHELLS:
            _check_shell(arguments[position + 1 :])


def _check_shell(arguments: Sequence[str]) -> None:
    operands = list(arguments)
    has_script = False
    while operands and operands[0].startswith(("-", "+")):
        option = operands.pop(0)
        letters = "" if option.startswith("--") else option
        has_script |= "c" in letters
        if "o" in letters.lower() or option in ("--rcfile", "--init-file"):
            del operands[:1]  # its value
    if not has_script:
        return
    if not operands or PLACEHOLDER.search(operands[0]):
        raise UserError("the shell would run each item as part of its script", _SHELL_HINT)
    is_item_first = len(operands) == 1 or PLACEHOLDER.search(operands[1])
    if is_item_first and re.search(r"\$\{?[1@*]", operands[0]) and not re.search(r"\$\{?0", operands[0]):
        raise UserError("the shell would take the item as $0, and not as $1", _SHELL_HINT)


def parse_directory(option: str, text: str) -> str:
    """Return a subdirectory of the current one as a relative path. Raise UserError."""
    path = Path(os.path.relpath(text or "."))
    if not path.parts or ".." in path.parts or is_in_git(path):
        raise UserError(f"{option} {text!r} must be a directory below the current one", f"for example: {option} data/")
    if path.resolve() != path.absolute() or (path.exists() and not path.is_dir()):
        raise UserError(f"{option} {text!r} is a file, or leads through a symbolic link", "name a real directory")
    return str(path)


def parse_outputs(texts: Iterable[str]) -> tuple[str, ...]:
    """Return the outermost of the named directories."""
    names = {parse_directory("--output", text) for text in texts}
    return tuple(sorted(name for name in names if not is_within(name, names - {name})))


def is_within(name: str, directories: Iterable[str]) -> bool:
    return any(f"{name}/".startswith(f"{directory}/") for directory in directories)


def is_in_git(path: Path | PurePosixPath) -> bool:
    return ".git" in map(str.lower, path.parts)
