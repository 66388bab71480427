"""Parse untrusted YAML into nodes with positions. Invalid input produces problems, never exceptions.

This module composes nodes from libyaml's events itself, because PyYAML's composer rejects redefined anchors (which are
legal), has no recursion limit, and does not limit alias expansion.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Final, cast

import yaml
from yaml.events import (
    AliasEvent,
    CollectionStartEvent,
    Event,
    MappingEndEvent,
    ScalarEvent,
    SequenceEndEvent,
    SequenceStartEvent,
    StreamEndEvent,
)

if TYPE_CHECKING:
    from yaml._yaml import Mark as CMark

from coterie_protocols.workflow.model import Position, Problem
from coterie_protocols.workflow.syntax.yaml_errors import diagnose_yaml_error
from coterie_protocols.workflow.syntax.yaml_nodes import (
    TAGS,
    Mapping,
    MappingEntry,
    Node,
    Scalar,
    Sequence,
    Value,
    resolve_plain,
)
from coterie_protocols.workflow.syntax.yaml_text import START, YamlProblem, decode_text_untrusted

DEPTH_MAX: Final = 50
ALIASED_NODES_MAX: Final = 50_000
"""The maximum total number of nodes that the aliases in a file can expand to."""
ALIASED_CHARS_MAX: Final = 8 * 1024 * 1024
"""The same for the characters of scalars, because each use of a scalar is checked and copied."""

_SEQUENCE_TAG: Final = "tag:yaml.org,2002:seq"
_MAPPING_TAG: Final = "tag:yaml.org,2002:map"
_STYLES: Final = {"'": "SingleQuoted", '"': "DoubleQuoted", "|": "Literal", ">": "Folded"}
_MARK_ASSERTION: Final = "libyaml sets a start mark on every event"


def read_yaml_untrusted(source: str | bytes, depth_max: int = DEPTH_MAX) -> tuple[Node | None, tuple[Problem, ...]]:
    """Return the document's root node and any problems. The node is None if the file could not be parsed completely.

    A duplicate key is reported as a problem, and its first value is used.
    """
    try:
        text = decode_text_untrusted(source)
        composer = _Composer(text, depth_max)
        try:
            return composer.compose_document(), tuple(composer.problems)
        except (yaml.YAMLError, UnicodeError) as error:
            raise diagnose_yaml_error(error, text) from None
    except YamlProblem as yaml_problem:
        return None, (yaml_problem.problem,)


class _Composer:
    """A composer that builds nodes from libyaml events.

    `_anchors` maps each anchor name to its node, or to None while that node is being built. This is the hot path of
    parsing: a file with 10,000 jobs has about 200,000 events.
    """

    def __init__(self, text: str, depth_max: int) -> None:
        self.problems: list[Problem] = []
        self._depth_max = depth_max
        self._next_event = cast(Callable[[], Event], yaml.CSafeLoader(text).get_event)
        self._anchors: dict[str | None, Node | None] = {}
        self._sizes: dict[int, tuple[int, int]] = {}
        self._aliased_count = self._aliased_chars = 0

    def compose_document(self) -> Node:
        self._next_event()  # the start of the stream
        event = self._next_event()
        if isinstance(event, StreamEndEvent):
            raise YamlProblem("the file contains only comments", START)
        root = self._compose_node(self._next_event(), 0)
        self._next_event()  # the end of the document
        event = self._next_event()
        if not isinstance(event, StreamEndEvent):
            raise YamlProblem(
                "a second YAML document starts here; a workflow file must contain only one", _get_position(event)
            )
        return root

    def _compose_node(self, event: Event, depth: int) -> Node:
        if isinstance(event, ScalarEvent):
            if event.tag is None and event.anchor is None:
                return _build_scalar(event)
        elif isinstance(event, AliasEvent):
            return self._resolve_alias(event)
        assert isinstance(event, ScalarEvent | CollectionStartEvent)
        anchor = event.anchor
        if anchor is not None:
            self._anchors[anchor] = None
        node = _build_tagged_scalar(event) if isinstance(event, ScalarEvent) else self._compose_collection(event, depth)
        if anchor is not None:
            self._anchors[anchor] = node
        return node

    def _compose_collection(self, event: CollectionStartEvent, depth: int) -> Node:
        mark = _get_mark(event)
        is_sequence = isinstance(event, SequenceStartEvent)
        if event.tag not in (None, "!", _SEQUENCE_TAG if is_sequence else _MAPPING_TAG):
            raise _build_tag_error(event.tag, _get_position(event))
        if is_sequence:
            return Sequence(self._compose_items(depth + 1), mark.line + 1, mark.column + 1)
        return Mapping(self._compose_entries(depth + 1), mark.line + 1, mark.column + 1)

    def _resolve_alias(self, event: AliasEvent) -> Node:
        name = event.anchor
        if name not in self._anchors:
            raise YamlProblem(f"the alias '*{name}' has no preceding anchor '&{name}'", _get_position(event))
        target = self._anchors[name]
        if target is None:
            raise YamlProblem(f"the alias '*{name}' is used inside its own anchor", _get_position(event))
        count, chars = self._measure(target)
        self._aliased_count += count
        self._aliased_chars += chars
        if self._aliased_chars > ALIASED_CHARS_MAX:
            raise YamlProblem(f"the aliases expand to more than {ALIASED_CHARS_MAX} characters", _get_position(event))
        if self._aliased_count > ALIASED_NODES_MAX:
            message = f"the aliases expand to more than {ALIASED_NODES_MAX} values"
            raise YamlProblem(message, _get_position(event))
        mark = _get_mark(event)
        return target._replace(line=mark.line + 1, column=mark.column + 1)  # report errors at the alias

    def _measure(self, node: Node) -> tuple[int, int]:
        """Count the nodes and characters in `node`. Aliased nodes are counted each time they occur."""
        if isinstance(node, Scalar):
            return 1, len(node.text)
        if id(node) not in self._sizes:
            children = node.items if isinstance(node, Sequence) else [part for entry in node.entries for part in entry]
            sizes = [*map(self._measure, children)]
            self._sizes[id(node)] = 1 + sum(count for count, _ in sizes), sum(chars for _, chars in sizes)
        return self._sizes[id(node)]

    def _compose_items(self, depth: int) -> tuple[Node, ...]:
        items: list[Node] = []
        while not isinstance(event := self._next_event(), SequenceEndEvent):
            if depth > self._depth_max:
                raise YamlProblem("Maximum object depth exceeded", _get_position(event))
            items.append(self._compose_node(event, depth))
        return tuple(items)

    def _compose_entries(self, depth: int) -> tuple[MappingEntry, ...]:
        entries: list[MappingEntry] = []
        seen: set[str] = set()
        while not isinstance(event := self._next_event(), MappingEndEvent):
            if depth > self._depth_max:
                raise YamlProblem("Maximum object depth exceeded", _get_position(event))
            key = self._compose_node(event, depth)
            value = self._compose_node(self._next_event(), depth)
            if not isinstance(key, Scalar):
                kind = "sequence" if isinstance(key, Sequence) else "mapping"
                advice = "" if isinstance(key, Sequence) else "; an expression must start with ${{"
                self.problems.append(Problem(f"A {kind} was not expected{advice}", key.position))
            elif key.text in seen:
                self.problems.append(Problem(f"'{key.text}' is already defined", key.position))
            else:
                seen.add(key.text)
                entries.append(MappingEntry(key, value))
        return tuple(entries)


def _build_scalar(event: ScalarEvent) -> Scalar:
    """Build a scalar, ignoring any tag."""
    text, style, mark = event.value, event.style or None, event.start_mark
    assert mark is not None, _MARK_ASSERTION
    return Scalar(resolve_plain(text) if style is None else text, text, style, mark.line + 1, mark.column + 1)


def _build_tagged_scalar(event: ScalarEvent) -> Scalar:
    scalar, tag = _build_scalar(event), event.tag
    if tag is None:
        return scalar
    return scalar._replace(
        value=scalar.text if tag == "!" else _resolve_tagged(scalar.text, tag, scalar.style, scalar.position)
    )


def _resolve_tagged(text: str, tag: str, style: str | None, position: Position) -> Value:
    parse = TAGS.get(tag)
    if parse is None:
        raise _build_tag_error(tag, position)
    if style is not None and parse is not str:
        location = f"on line {position.line} and column {position.column}"
        raise YamlProblem(f"The scalar style '{_STYLES[style]}' {location} is not valid with the tag '{tag}'", position)
    try:
        return parse(text)
    except ValueError:
        location = f"on line {position.line} and column {position.column}"
        raise YamlProblem(f"The value '{text}' {location} is invalid for the type '{tag}'", position) from None


def _build_tag_error(tag: str, position: Position) -> YamlProblem:
    advice = "; a value that starts with ! must be quoted" if tag.startswith("!") else ""
    return YamlProblem(f"Unexpected tag '{tag}'{advice}", position)


def _get_mark(event: Event) -> "yaml.Mark | CMark":
    mark = event.start_mark
    assert mark is not None, _MARK_ASSERTION
    return mark


def _get_position(event: Event) -> Position:
    mark = _get_mark(event)
    return Position(mark.line + 1, mark.column + 1)
