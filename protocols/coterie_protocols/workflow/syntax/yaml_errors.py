"""Diagnose common YAML syntax errors. libyaml reports where parsing failed, but not the likely cause."""

import re
import unicodedata
from typing import Final

import yaml

from coterie_protocols.workflow.model import Position, Problem
from coterie_protocols.workflow.syntax.yaml_nodes import MappingEntry, Scalar
from coterie_protocols.workflow.syntax.yaml_text import LINE_BREAK, START, YamlProblem, decode_text_untrusted

_INDENTATION_HINT: Final = "; check that this line is indented consistently with the lines before it"
_HINTS: Final = {
    "did not find expected key": _INDENTATION_HINT,
    "did not find expected '-' indicator": _INDENTATION_HINT,
    "mapping values are not allowed in this context": (
        "; check the indentation of this line, and quote any value that contains a colon"
    ),
}
"""A hint about the most common cause of each libyaml error."""
_FLOW_BRACKETS: Final = {"while parsing a flow mapping": "{ }", "while parsing a flow sequence": "[ ]"}
_CONFLICT_MARKER: Final = "<<<<<<< "
_NEED_QUOTES: Final = "`@%*&"
"""The characters that cannot start an unquoted string."""
_TEXT_AFTER_QUOTES: Final = re.compile(r""".*[:-] +("[^"]*"|'[^']*')[ &*]*""")
"""Matches a line up to the point where more text follows a quoted string."""
_UNICODE_SPACES: Final = "\xa0\u1680\u2000-\u200b\u202f\u205f\u3000\ufeff"
"""Characters that look like a space or are invisible, but that YAML does not treat as whitespace."""
_UNICODE_SPACE_IN_SYNTAX: Final = re.compile(f"^(?: *|[ -]*[\\w.'\"-]+: *)([{_UNICODE_SPACES}])", re.MULTILINE)
MERGE_KEY_ERROR: Final = "merge keys (<<) are not supported; list the keys explicitly"
_UNICODE_SPACE: Final = re.compile(f"[{_UNICODE_SPACES}]")


def find_syntax_problem(source: str | bytes) -> Problem | None:
    """Return the likely cause for a file that another reader has rejected, if it lies in the syntax."""
    try:
        text = decode_text_untrusted(source)
        list(yaml.parse(text, yaml.CSafeLoader))
    except YamlProblem as error:
        return error.problem
    except yaml.YAMLError as error:
        return diagnose_yaml_error(error, text).problem
    stray = _find_stray_text(LINE_BREAK.split(text))
    return Problem(*stray) if stray else None


def diagnose_yaml_error(error: yaml.YAMLError | UnicodeError, text: str) -> YamlProblem:
    """Convert a libyaml error to a YamlProblem with a position and, where possible, the likely cause."""
    if not isinstance(error, yaml.MarkedYAMLError):
        return YamlProblem(f"invalid YAML: {error}", START)
    mark = error.problem_mark or error.context_mark
    lines = LINE_BREAK.split(text)
    position = START if mark is None else Position(mark.line + 1, mark.column + 1)
    if position.line > len(lines):  # libyaml reports the end of the stream on an extra line
        position = Position(len(lines), len(lines[-1]) + 1)
    cause, cause_position = (
        _find_stray_text(lines[: position.line]) or _find_quoting_error(error, lines, position) or ("", position)
    )
    return YamlProblem(f"invalid YAML: {cause or _format_libyaml_error(error)}", cause_position)


def _find_stray_text(lines: list[str]) -> tuple[str, Position] | None:
    """Find a tab, code fence, conflict marker or Unicode space. Return a message and its position, or None.

    `lines` ends with the line that failed to parse.
    """
    last = lines[-1].lstrip(" ")
    if last.startswith("\t"):
        return "found a tab; indent with spaces", Position(len(lines), len(lines[-1]) - len(last) + 1)
    if last.startswith("```"):
        return "remove the ``` line; it is a Markdown code fence", Position(len(lines), 1)
    for number, line in enumerate(lines, 1):
        if line.startswith(_CONFLICT_MARKER):
            return "found a git conflict marker; resolve the conflict", Position(number, 1)
        if match := _UNICODE_SPACE_IN_SYNTAX.match(line):
            return f"found {_describe_character(match[1])}; replace it with a regular space", Position(
                number, match.end()
            )
    return None


def _find_quoting_error(
    error: yaml.MarkedYAMLError, lines: list[str], position: Position
) -> tuple[str, Position] | None:
    """Find a missing or unbalanced quote. Return a message and its position, or None."""
    start_mark, line = error.context_mark, lines[position.line - 1]
    if start_mark is not None and error.context == "while scanning a quoted scalar":
        return "the quoted string that starts here is not closed", Position(start_mark.line + 1, start_mark.column + 1)
    if _TEXT_AFTER_QUOTES.fullmatch(line[: position.column - 1]):
        return "text follows the closing quote; quote the whole value, or use a | block", position
    if error.context in _FLOW_BRACKETS and "${{" in line:
        return f"inside {_FLOW_BRACKETS[error.context]}, a value that contains ${{{{ }}}} must be quoted", position
    if error.problem == "found character that cannot start any token":
        start_mark = error.problem_mark
    elif error.context not in ("while scanning an alias", "while scanning an anchor"):
        return None
    if (
        start_mark is None
        or start_mark.line + 1 != position.line
        or line[start_mark.column : start_mark.column + 1] not in _NEED_QUOTES
    ):
        return None
    return f"a value that starts with {line[start_mark.column]} must be quoted", Position(
        position.line, start_mark.column + 1
    )


def _format_libyaml_error(error: yaml.MarkedYAMLError) -> str:
    context = f" {error.context}" if error.context else ""
    return f"{error.problem or 'syntax error'}{context}{_HINTS.get(error.problem or '', '')}"


def is_merge(entry: MappingEntry) -> bool:
    """Return whether an entry is a merge key (`<<: *anchor`), which some YAML parsers expand."""
    return entry.key.text == "<<" and entry.key.style is None and not isinstance(entry.value, Scalar)


def describe_unicode_space(name: str) -> str:
    """Describe the first space-like Unicode character in `name`. Return an empty string if there is none."""
    match = _UNICODE_SPACE.search(name)
    return "" if match is None else _describe_character(match[0])


def _describe_character(character: str) -> str:
    return f"the character U+{ord(character):04X} ({unicodedata.name(character, 'unnamed').lower()})"
