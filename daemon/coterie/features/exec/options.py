"""The options of a new run, and the combinations that are refused."""

import hashlib
import os
import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from fractions import Fraction
from functools import partial
from pathlib import Path
from typing import Any, Final

from coterie.source.home_directories import contains_home
from coterie.source.relative_paths import is_in_git, is_within
from coterie_protocols.errors import UserError
from coterie_protocols.names import STATE_NAME_PATTERN, STATE_NAME_RULE

FAILED_SUFFIX: Final = ".failed"
"""Of the directory next to an output directory that has the files of failed items."""


@dataclass(frozen=True, slots=True)
class ChunkSize:
    """The value of `--chunk-size`: a number of lines, or of bytes."""

    number: int
    is_lines: bool

    @classmethod
    def parse(cls, text: str) -> "ChunkSize":
        """Raise UserError."""
        from coterie.formats.quantities import parse_size_bytes  # slow to import

        error = UserError(
            f"--chunk-size cannot be {text!r}", "use a number of lines such as 1000, or a size such as 10MB"
        )
        try:
            number = parse_size_bytes(text)
        except (ValueError, OverflowError):
            raise error from None
        if number < 1 or re.fullmatch(r"[0-9]+\.[0-9]+", text.strip()):
            raise error
        return cls(number, is_lines=text.strip().isdecimal())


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


@dataclass(frozen=True, slots=True)
class Options:
    """See the command for each."""

    arguments: tuple[str, ...]
    each: tuple[Path, ...]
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
    each_row: Path | None = None
    each_chunk: Path | None = None
    chunk_size: ChunkSize | None = None
    requirements: Path | None = None
    exclude: tuple[str, ...] = ()
    discard: tuple[str, ...] = ()
    env_file: tuple[Path, ...] = ()
    secret_file: tuple[Path, ...] = ()
    reveal_secret: tuple[str, ...] = ()
    no_cache: bool = False
    apply: bool = False
    branch: str | None = None
    no_history: bool = False
    done: Path | None = None
    failed: Path | None = None
    host_rate: float | None = None
    max_items: int | None = None
    take_over: bool = False
    stale: str | None = None
    first: int | None = None
    dry_run: bool = False
    force: bool = False
    is_detached: bool = False

    @classmethod
    def parse(cls, values: Mapping[str, Any]) -> "Options":
        """Convert the values that Click has read. Raise UserError."""
        parsers: dict[str, Callable[[Any], object]] = {
            "outputs": parse_outputs,
            "state": partial(parse_directory, "--state"),
            "max_failures": FailureLimit.parse,
            "chunk_size": ChunkSize.parse,
        }
        parsed = {name: parse(values[name]) for name, parse in parsers.items() if values[name] is not None}
        options = cls(**{**values, **parsed})
        if options.state and not options.name:  # nothing else would keep it after the command has succeeded
            return replace(options, outputs=parse_outputs((*options.outputs, options.state)))
        return options

    @property
    def item_options(self) -> list[str]:
        values = {
            "--each": self.each,
            "--each-row": self.each_row,
            "--each-file": self.each_file,
            "--each-chunk": self.each_chunk,
        }
        return [name for name, value in values.items() if value]

    @property
    def has_rows(self) -> bool:
        return self.each_row is not None or len(self.each) > 1

    @property
    def has_items(self) -> bool:
        return bool(self.item_options)

    @property
    def is_grouped(self) -> bool:
        return bool(self.outputs) and (self.batch_size or 1) > 1

    @property
    def can_add(self) -> bool:
        """An added line comes from a stranger, so it must not stand for a file or for columns."""
        return len(self.each) == 1 and not self.is_grouped

    @property
    def crawl_options(self) -> list[str]:
        values = {"--done": self.done, "--host-rate": self.host_rate, "--max-items": self.max_items}
        return [name for name, value in values.items() if value]

    @property
    def claims_name(self) -> bool:
        return bool(self.name and (self.state or self.cron))

    @property
    def change_option(self) -> str:
        """The option that asks for changes, if any."""
        if self.branch is not None:
            return "--branch"
        return "--apply" if self.apply else ""

    def check(self) -> None:
        """Raise UserError."""
        if not self.arguments:
            raise UserError("there is no command to run", "for example: coterie exec -- uname -n")
        if len(self.item_options) > 1:
            names = " and ".join(self.item_options)
            raise UserError(f"{names} cannot be combined", "to send further files, use --include")
        if self.chunk_size and not self.each_chunk:
            raise UserError("--chunk-size applies to --each-chunk", "add that, or omit it")
        if self.each_chunk and self.cron is not None:
            raise UserError("--each-chunk cannot be scheduled", "run the command from your own crontab")
        if self.each_file and self.done and self.cron is not None:
            raise UserError(
                "a schedule has only today's files, so with --each-file and --done, later runs would have no items",
                "omit --cron, and repeat the command on this machine, for example from its crontab",
            )
        if self.change_option:
            self._check_changes()
        elif self.no_history:
            raise UserError("--no-history applies to --apply and --branch", "omit it: other commands send no history")
        for option in self.crawl_options:
            if not self.has_items:
                raise UserError(f"{option} applies to items", "add --each or --each-file")
            if self.is_grouped:
                raise UserError(f"{option} cannot be used if items share an output directory", "omit --batch-size")
        if self.stale and not self.done:
            raise UserError("--stale applies to the results that --done has recorded", "add --done FILE, or omit it")
        if self.first and (not self.has_items or self.cron is not None):
            raise UserError("--first applies to a list that runs now", "add --each or --each-file, and omit --cron")
        if self.host_rate and (self.each_file or self.each_chunk):
            raise UserError("--host-rate applies to lines and rows that have a URL", "use --rate")
        if self.cron is not None and not self.name:
            raise UserError("--cron needs --name", "for example: --name prices")
        if self.name is not None and not re.fullmatch(STATE_NAME_PATTERN, self.name):
            raise UserError(f"{self.name!r} is not a valid name", STATE_NAME_RULE)
        if self.take_over and not self.claims_name:
            raise UserError("--take-over applies to the name of a state or a schedule", "add --name, or omit it")
        if self.has_items and self.state:
            raise UserError("--state has one writer, so it cannot be used with items", "return files with --output")
        if self.stdin and (self.has_items or self.cron is not None):
            raise UserError("--stdin is for one command that runs once", "put the input in a file, or use --each -")
        if not self.has_items and (self.jobs or self.rate or self.batch_size or self.max_failures):
            names = "--jobs, --rate, --batch-size and --max-failures"
            raise UserError(f"{names} apply to items", "add --each or --each-file")

    def _check_changes(self) -> None:
        option = self.change_option
        if self.cron is not None:
            hint = "schedule a workflow that opens a pull request: see docs/guides/scheduled-pull-requests.md"
            raise UserError(f"{option} cannot be scheduled, because no command would wait for its changes", hint)
        if self.state or self.batch_size:
            other = "--state" if self.state else "--batch-size"
            raise UserError(
                f"{option} starts each try from a clean tree, so it cannot be used with {other}", "omit one"
            )


def parse_directory(option: str, text: str) -> str:
    """Return a subdirectory of the current one as a relative path. Raise UserError."""
    path = Path(os.path.relpath(text or "."))
    if not path.parts or ".." in path.parts or is_in_git(path):
        raise UserError(f"{option} {text!r} must be a directory below the current one", f"for example: {option} data/")
    if path.resolve() != path.absolute() or (path.exists() and not path.is_dir()):
        raise UserError(f"{option} {text!r} is a file, or leads through a symbolic link", "name a real directory")
    return str(path)


def parse_outputs(texts: Iterable[str]) -> tuple[str, ...]:
    """Return the outermost of the named directories. Those that are not below the current one are absolute."""
    names = set(map(_parse_output, texts))
    return tuple(sorted(name for name in names if not is_within(name, names - {name})))


def _parse_output(text: str) -> str:
    if not is_within(os.path.relpath(text or "."), [".."]):
        return parse_directory("--output", text)
    path = Path(text).resolve()
    if path.is_relative_to(Path.cwd()):  # a link has led back here
        return parse_directory("--output", str(path))
    if Path.cwd().is_relative_to(path) or contains_home(path) or is_in_git(path):
        problem = f"--output {text!r} contains your home directory or the current one, or is in .git"
        raise UserError(problem, "name a directory that is only for the results")
    if path.exists() and not path.is_dir():
        raise UserError(f"--output {text!r} is a file", "name a directory")
    return str(path)


def name_output(path: str) -> str:
    """Return the job's name for a directory that `parse_outputs` has returned."""
    if not os.path.isabs(path):
        return path
    return f"coterie-output-{hashlib.sha256(os.fsencode(path)).hexdigest()[:8]}"
