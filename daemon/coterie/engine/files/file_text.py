"""The parsed values of a workflow file, with their source positions."""

import json
import math
from typing import Any, Final

from coterie.engine.model import Json
from coterie.engine.planning.spec_values import check_json
from coterie.engine.templates import CONTEXTS
from coterie_protocols.workflow.expressions.template import OPEN
from coterie_protocols.workflow.model import Position, Problem
from coterie_protocols.workflow.syntax.yaml_errors import MERGE_KEY_ERROR, is_merge
from coterie_protocols.workflow.syntax.yaml_nodes import Mapping, MappingEntry, Node, Scalar, Sequence
from coterie_protocols.workflow.syntax.yaml_reader import read_yaml_untrusted
from coterie_protocols.workflow.syntax.yaml_text import FILE_BYTES_MAX

START: Final = Position(1, 1)

Path = tuple[str | int, ...]


class FileText:
    """A parsed file. `value` is its content and `problems` holds its syntax errors.

    JSON is parsed with the standard library for speed. If positions are needed for an error, it is parsed again as
    YAML.
    """

    def __init__(self, text: str) -> None:
        self.text = text
        self.value: Json = None
        self.problems: tuple[Problem, ...] = ()
        self._root: Node | None = None
        if not self._read_json():
            self._root, self.problems = read_yaml_untrusted(text)
            if self._root is not None:
                self.value = self._convert_node(self._root)

    def find_position(self, path: Path, at_key: bool = False) -> Position:
        """Return the position of the value or key at `path`, or of its deepest existing ancestor."""
        node, position = self.find_node(()), START
        for index, part in enumerate(path):
            entry = _find_entry(node, part)
            if entry is None:
                break
            key, node = entry
            position = key if index == len(path) - 1 and at_key else node.position
        return position if path else START

    def find_node(self, path: Path) -> Node:
        """Return the node at `path`, or its deepest existing ancestor."""
        if self._root is None:
            self._root = read_yaml_untrusted(self.text)[0] or Scalar(None, "", None, 1, 1)
        node = self._root
        for part in path:
            entry = _find_entry(node, part)
            if entry is None:
                break
            node = entry[1]
        return node

    def find_expression_error(self, path: Path, otherwise: Position) -> Position:
        """Return the position of the first invalid template or `if` expression at `path`.

        Return `otherwise` if all of them are valid.
        """
        node, condition = self.find_node(path), path[-1] == "if"
        if not isinstance(node, Scalar) or not (condition or OPEN in node.text):
            return otherwise
        from coterie_protocols.workflow.diagnostics import Diagnostics
        from coterie_protocols.workflow.syntax import shapes
        from coterie_protocols.workflow.syntax.availability import ExpressionScope
        from coterie_protocols.workflow.syntax.checker import check

        diagnostics = Diagnostics(self.text)
        check(
            diagnostics,
            node,
            shapes.condition(ExpressionScope(CONTEXTS))
            if condition
            else shapes.TEXT.with_scope(ExpressionScope(CONTEXTS)),
        )
        error_positions = [problem.position for problem in diagnostics.problems if problem.severity == "error"]
        return error_positions[0] if error_positions else otherwise

    def get_key_positions(self, path: Path) -> dict[str, Position]:
        """Return the positions of the keys of the mapping at `path`.

        The result is empty for JSON, which is parsed without positions.
        """
        node = self.find_node(path) if self._root is not None else None
        return {entry.key.text: entry.key.position for entry in node.entries} if isinstance(node, Mapping) else {}

    def _read_json(self) -> bool:
        """Try to parse the text as strict JSON. On False, the YAML parser takes over and reports any errors."""
        if not self.text.lstrip("\ufeff \t\r\n").startswith("{") or len(self.text) > FILE_BYTES_MAX // 4:
            return False
        try:
            self.value = json.loads(
                self.text.removeprefix("\ufeff"),
                object_pairs_hook=_reject_duplicate_keys,
                parse_constant=_reject_constant,
            )
            check_json([self.value])
        except (ValueError, RecursionError):
            return False
        return True

    def _convert_node(self, node: Node) -> Json:
        match node:
            case Scalar(value=value):
                if isinstance(value, float) and not math.isfinite(value):
                    self._report(node, f"'{node.text}' cannot be represented in JSON")
                return value
            case Sequence(items=items):
                return [self._convert_node(item) for item in items]
            case Mapping(entries=entries):
                fields = {entry.key.text: self._convert_node(entry.value) for entry in entries if not is_merge(entry)}
                for entry in filter(is_merge, entries):
                    self._report(entry.key, MERGE_KEY_ERROR)
                    merged = self._convert_node(entry.value)
                    # Merge anyway to avoid follow-up errors.
                    fields = {**merged, **fields} if isinstance(merged, dict) else fields
                return fields

    def _report(self, node: Node, message: str) -> None:
        self.problems = (*self.problems, Problem(message, node.position))


def _find_entry(node: Node, part: str | int) -> tuple[Position, Node] | None:
    if isinstance(node, Mapping):
        match: MappingEntry | None = next((entry for entry in node.entries if entry.key.text == part), None)
        return None if match is None else (match.key.position, match.value)
    if isinstance(node, Sequence) and isinstance(part, int) and part < len(node.items):
        return node.items[part].position, node.items[part]
    return None


def _reject_duplicate_keys(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    result = dict(pairs)
    if len(result) != len(pairs):
        raise ValueError("duplicate key")
    return result


def _reject_constant(name: str) -> None:
    raise ValueError(f"{name} is not valid JSON")
