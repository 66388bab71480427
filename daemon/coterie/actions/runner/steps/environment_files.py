"""The environment files of a step: GITHUB_OUTPUT, GITHUB_ENV, GITHUB_PATH and the others in KINDS.

Source: actions/runner, src/Runner.Worker/FileCommandManager.cs.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from coterie.actions.runner.files.exchange import ExchangeDirectory

FILE_BYTES_MAX = 8 * 1024 * 1024
SUMMARY_BYTES_MAX = 1024 * 1024
PATH_BYTES_MAX: Final = 32 * 4096 - len("PATH=") - 1
"""The longest PATH that Linux can pass to a program."""
PATH_ENTRIES_MAX: Final = 65_536
"""This many entries cannot fit in PATH_BYTES_MAX, so there is no need to keep older ones."""
KINDS: Final = ("output", "env", "path", "state", "step_summary", "artifacts")
ARTIFACTS_LIST: Final = "artifacts_list"
"""The one file that a step reads instead of writing it."""
ENV_BLOCKED: Final = frozenset({"NODE_OPTIONS"})


class BadFileCommand(Exception):
    """An environment file is malformed. The step fails with this message."""


def parse_key_values(text: str) -> Iterator[tuple[str, str]]:
    """Yield the `name=value` lines and `name<<DELIMITER` blocks in order.

    Raise BadFileCommand at the first malformed entry, after yielding the entries before it.
    """
    position = 0
    while position < len(text):
        line, position, _ = _read_line(text, position)
        if not line:
            continue
        heredoc, equals = line.find("<<"), line.find("=")
        if heredoc >= 0 and (equals < 0 or heredoc < equals):
            name, _, delimiter = line.partition("<<")
            if not name or not delimiter:
                raise BadFileCommand(f"Invalid format '{line}'. Name must not be empty and delimiter must not be empty")
            value, position = _read_heredoc(text, position, delimiter)
        elif equals >= 0:
            name, _, value = line.partition("=")
            if not name:
                raise BadFileCommand(f"Invalid format '{line}'. Name must not be empty")
        else:
            raise BadFileCommand(f"Invalid format '{line}'")
        yield name, value


def _read_heredoc(text: str, position: int, delimiter: str) -> tuple[str, int]:
    start = end = position
    while True:
        if position >= len(text):
            raise BadFileCommand(f"Invalid value. Matching delimiter not found '{delimiter}'")
        line, position, has_newline = _read_line(text, position)
        if line == delimiter:
            return text[start:end], position
        if not has_newline:
            raise BadFileCommand("Invalid value. EOF marker missing new line.")
        end = position - 1


def _read_line(text: str, position: int) -> tuple[str, int, bool]:
    """Return the line at `position`, the position of the next line, and whether the line ends with a newline."""
    end = text.find("\n", position)
    return (text[position:], len(text), False) if end < 0 else (text[position:end], end + 1, True)


def parse_paths(text: str) -> list[str]:
    """Return the entries of a GITHUB_PATH file, in order."""
    return [line for line in text.splitlines() if line]


def prepend_paths(existing: Iterable[str], added: Sequence[str]) -> list[str]:
    """Return the PATH additions, newest first. An entry that is added again moves to the front."""
    return list(dict.fromkeys((*reversed(added), *existing)))[:PATH_ENTRIES_MAX]


class EnvironmentFiles:
    """The environment files of one step."""

    def __init__(self, exchange: ExchangeDirectory, step: int, artifacts_list: bytes = b"") -> None:
        self._exchange = exchange
        self._names = {kind: f"{kind}_{step}" for kind in (*KINDS, ARTIFACTS_LIST)}
        for kind, name in self._names.items():
            exchange.create(name, artifacts_list if kind == ARTIFACTS_LIST else b"")

    def get_paths(self) -> dict[str, str]:
        """Return the file paths for the `github` context, from which the GITHUB_ variables are derived."""
        return {kind: self._exchange.get_path(name) for kind, name in self._names.items()}

    def read_text(self, kind: str) -> str:
        """Return a file's text without a BOM, or "" if the step deleted it. Raise BadFileCommand if it is too large."""
        bytes_max = SUMMARY_BYTES_MAX if kind == "step_summary" else FILE_BYTES_MAX
        data = self._exchange.read(self._names[kind], bytes_max)
        if len(data) > bytes_max:
            raise BadFileCommand(f"GITHUB_{kind.upper()} is larger than {bytes_max} bytes")
        return data.removeprefix(b"\xef\xbb\xbf").decode("utf-8", "replace")

    def get_size_bytes(self, kind: str) -> int:
        """Return the number of bytes that the step wrote to a file."""
        return self._exchange.get_size_bytes(self._names[kind])

    def are_empty(self) -> bool:
        return not any(map(self.get_size_bytes, KINDS))

    def remove(self) -> None:
        """Remove the files. Each later step gets new ones."""
        for name in self._names.values():
            self._exchange.remove(name)
