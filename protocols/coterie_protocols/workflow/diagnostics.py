"""Collect and format the errors and warnings of a workflow file, each with its position."""

from typing import Final

from coterie_protocols.errors import InvalidWorkflow
from coterie_protocols.workflow.expressions.values import ExpressionError
from coterie_protocols.workflow.model import Position, Problem, Severity
from coterie_protocols.workflow.syntax.yaml_nodes import Node, Scalar

PROBLEMS_MAX: Final = 100
"""The maximum number of errors, and separately of warnings, stored per file. Further problems are only counted."""


class Diagnostics:
    """The errors and warnings of the file whose source is `text`."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._lines: list[str] | None = None
        self._errors: list[Problem] = []
        self._warnings: list[Problem] = []
        self._omitted_count = 0
        self._seen_warnings: set[str] = set()

    @property
    def problems(self) -> tuple[Problem, ...]:
        """The problems reported so far, in file order."""
        unordered = self._errors + self._warnings
        ordered = sorted(unordered, key=lambda problem: (problem.position.line, problem.position.column))
        if self._omitted_count:
            severity: Severity = "error" if self.failed else "warning"
            ordered.append(Problem(f"… and {self._omitted_count} more problems", ordered[-1].position, severity))
        return tuple(ordered)

    @property
    def failed(self) -> bool:
        """Whether any error has been reported."""
        return bool(self._errors)

    def add(self, problem: Problem) -> None:
        """Record a problem, or only count it if the limit has been reached."""
        same_severity = self._errors if problem.severity == "error" else self._warnings
        if len(same_severity) < PROBLEMS_MAX:
            same_severity.append(problem)
        else:
            self._omitted_count += 1

    def error(self, location: Node | Position, message: str) -> None:
        """Record an error."""
        self.add(Problem(message, location if isinstance(location, Position) else location.position))

    def warning(self, location: Node | Position, message: str) -> None:
        """Record a warning, unless the same message has already been recorded."""
        if message not in self._seen_warnings:
            self._seen_warnings.add(message)
            self.add(Problem(message, location if isinstance(location, Position) else location.position, "warning"))

    def add_expression_error(self, node: Scalar, text: str, start: int, error: ExpressionError) -> None:
        """Record an expression error at its exact position. The expression begins at offset `start` in `text`."""
        position = node.position
        if text == node.text:
            position = self._locate(node, start + (error.offset or 0))
        self.add(Problem(error.message, position, holder=None if position == node.position else node.position))

    def _locate(self, node: Scalar, offset: int) -> Position:
        """Return the file position of the character at `offset` in a scalar, as precisely as its style allows."""
        if self._lines is None:
            self._lines = self._text.splitlines()
        prefix = node.text[:offset]
        if node.style == "|":
            line = node.line + 1 + prefix.count("\n")
            start = prefix.rfind("\n") + 1
            content = node.text[start:].split("\n", 1)[0]
            if line <= len(self._lines) and self._lines[line - 1].endswith(content):
                indent = len(self._lines[line - 1]) - len(content)
                return Position(line, indent + offset - start + 1)
        elif node.style != ">" and node.line <= len(self._lines):
            text_start = self._lines[node.line - 1].find(node.text, node.column - 1)
            if text_start >= 0:
                return Position(node.line, text_start + offset + 1)
        return node.position


def format_problem(file: str, problem: Problem) -> str:
    """Format a problem as `file:line:column: message`. The message of a warning is prefixed with `warning:`."""
    location = f"{file}:{problem.position.line}:{problem.position.column}"
    message = "".join(_escape_character(character) for character in problem.message)
    return f"{location}: {'warning: ' if problem.severity == 'warning' else ''}{message}"


def _escape_character(character: str) -> str:
    """Escape a character that would break the line or control the terminal."""
    return character if character.isprintable() else repr(character)[1:-1]


class UnplannableWorkflow(InvalidWorkflow):
    """An error for an invalid workflow file. The message has one line per error, and `problems` holds the errors."""

    def __init__(self, file: str, problems: tuple[Problem, ...]) -> None:
        self.problems = tuple(problem for problem in problems if problem.severity == "error")
        super().__init__("\n".join(format_problem(file, problem) for problem in self.problems))
