"""Selects the line of a failed step's output that best explains the failure."""

import re
from collections import deque
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from coterie.formats.generated_steps import MARKER_LINES

if TYPE_CHECKING:
    from coterie_protocols.scheduling.tasks.step_records import Annotation, FailedTest

LINES_MAX: Final = 2_000
"""How many of a step's last lines are searched."""
TAIL_CHARS_MAX: Final = 128 * 1024
LINE_CHARS_MAX: Final = 300
CAUSE_TITLE: Final = "Cause"
"""The title of an error annotation with which a program says why it fails, whatever errors it has printed before."""
_CAUSE_PREFIX: Final = f"##[error]{CAUSE_TITLE}: "
_EXIT_CODE: Final = re.compile(r"(?:Process completed with )?exit code \d+\.?\Z")
_COLOR: Final = re.compile(r"\x1b\[[0-9;]*[A-Za-z]")
_PATTERNS: Final = (
    r"^E {3,}(\S.*)",  # pytest
    r"^(?:FAILED|ERROR) (\S+ - .+)",  # pytest's summary
    r"^((?:[\w.]+\.)?Assertion\w*(?:Error|Exception)\b.*)",  # Python, Node.js, JUnit
    r"^(\S+_test\.go:\d+: .+)",
    r"(?i)^(.*\bassert(?:ion)?\b.*\bfailed\b.*)",  # Rust, C
    r"^((?:[\w.]+\.)?[A-Z]\w*(?:Error|Exception): .+)",
    r"^(● .+|not ok .+|--- FAIL: .+)",  # Jest, TAP, Go
    # Compilers and most other programs, and the reason that `git push` prints before its generic error.
    r"(?i)^(?:! (?=\[))?(.*\b(?:error|fatal|panic)(?:\[\w+\]| TS\d+)?: .+|\[(?:remote )?rejected\] .+ -> .+)",
    r"^(FAIL(?:ED)?\b.+)",
)
"""The lines that explain a failure, most specific first. The group is the explanation."""
_NOISE: Final = re.compile(r"##\[|make(?:\[\d+\])?: (?:\*\*\*|Leaving)|\W*$")
_ADVICE: Final = re.compile(
    r"(?i)(?:the most similar commands? (?:is|are)|did you mean\b.*|(?:run|see|try) ['`\"].*\bhelp\b.*)$"
)
"""What programs print after a mistyped command. Suggestions may follow, one on each line."""


class OutputTail:
    """The end of a step's output. It drops only whole lines, because a partial secret could not be masked."""

    def __init__(self) -> None:
        self._texts = deque[str]()
        self._chars = 0

    def add(self, text: str) -> None:
        """Append one or more lines."""
        self._texts.append(text)
        self._chars += len(text) + 1
        while self._chars - len(self._texts[0]) > TAIL_CHARS_MAX:
            self._chars -= len(self._texts.popleft()) + 1

    def list_lines(self) -> list[str]:
        return "\n".join(self._texts).split("\n")[-LINES_MAX:]


def summarize_failure(output: Iterable[str]) -> str:
    """Return the stated cause, else the first failed assertion, else the first error, else the last line, if any."""
    stripped = [_COLOR.sub("", line[: 2 * LINE_CHARS_MAX]).strip()[:LINE_CHARS_MAX] for line in output]
    for line in reversed(stripped):
        if line.startswith(_CAUSE_PREFIX):
            return line.removeprefix(_CAUSE_PREFIX)
    lines = [line for line in stripped if not _NOISE.match(line) and line not in MARKER_LINES]
    matches = (match for pattern in _PATTERNS for line in lines if (match := re.match(pattern, line)))
    return next((match[1] for match in matches), _select_last_line(lines))


def _select_last_line(lines: list[str]) -> str:
    """Return the last line, or the one before it if the output ends with advice about a mistyped command."""
    end = len(lines)
    for index in reversed(range(1, len(lines))):
        if _ADVICE.match(lines[index]):
            end = index
        elif " " in lines[index]:  # a suggestion is a single word
            break
    return lines[end - 1] if lines else ""


def select_error(annotations: "Iterable[Annotation]", reason: str) -> "Annotation | None":
    """Return a failed step's first error that names a file, else its first error that does not repeat `reason`."""
    errors = [error for error in annotations if error.level == "error" and error.message]
    located = (error for error in errors if error.file)
    return next(located, None) or next((error for error in errors if error.message != reason), None)


def explain_step_failure(title: str, reason: str, cause: str) -> str:
    """Explain a job's failure by its first failed step. The job's own reason may name a step that waited for it."""
    return f"step '{title}': {explain_exit_code(reason, cause)}"


def explain_failed_tests(count: int, first: "FailedTest") -> str:
    """Explain a job's failure by the first of its `count` failed tests, on one line."""
    others = f" and {count - 1:,} more" if count > 1 else ""
    message = first.message.partition("\n")[0]
    return " ".join(f"{first.name}{others} failed{': ' if message else ''}{message}".split())[:LINE_CHARS_MAX]


def explain_exit_code(reason: str, cause: str) -> str:
    """Replace the exit code at the end of a failure reason with `cause`, unless that is empty."""
    return _EXIT_CODE.sub(lambda match: cause or match[0], reason)
