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
from coterie_protocols.workflow.yaml_mistakes import unreadable
from coterie_protocols.workflow.yaml_nodes import (
    TAGS,
    Mapping,
    MappingEntry,
    Node,
    Scalar,
    Sequence,
    Value,
    resolve_plain,
)
from coterie_protocols.workflow.yaml_text import START, YamlProblem, text_of_untrusted

DEPTH_MAX: Final = 50
ALIASED_NODES_MAX: Final = 50_000
"""The maximum total number of nodes that the aliases in a file can expand to."""

_SEQUENCE_TAG: Final = "tag:yaml.org,2002:seq"
_MAPPING_TAG: Final = "tag:yaml.org,2002:map"
_STYLES: Final = {"'": "SingleQuoted", '"': "DoubleQuoted", "|": "Literal", ">": "Folded"}
_MARKED: Final = "libyaml sets a start mark on every event"


def read_yaml_untrusted(source: str | bytes, depth_max: int = DEPTH_MAX) -> tuple[Node | None, tuple[Problem, ...]]:
    """Return the document's root node and any problems. The node is None if the file could not be parsed completely.

    A duplicate key is reported as a problem, and its first value is used.
    """
    try:
        text = text_of_untrusted(source)
        composer = _Composer(text, depth_max)
        try:
            return composer.document(), tuple(composer.problems)
        except (yaml.YAMLError, UnicodeError) as error:
            raise unreadable(error, text) from None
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
        self._next = cast(Callable[[], Event], yaml.CSafeLoader(text).get_event)
        self._anchors: dict[str | None, Node | None] = {}
        self._weights: dict[int, int] = {}
        self._aliased = 0

    def document(self) -> Node:
        self._next()  # the start of the stream
        event = self._next()
        if isinstance(event, StreamEndEvent):
            raise YamlProblem("the file contains only comments", START)
        root = self._node(self._next(), 0)
        self._next()  # the end of the document
        event = self._next()
        if not isinstance(event, StreamEndEvent):
            raise YamlProblem(
                "a second YAML document starts here; a workflow file must contain only one", _position(event)
            )
        return root

    def _node(self, event: Event, depth: int) -> Node:
        if isinstance(event, ScalarEvent):
            if event.tag is None and event.anchor is None:
                return _scalar(event)
        elif isinstance(event, AliasEvent):
            return self._alias(event)
        assert isinstance(event, ScalarEvent | CollectionStartEvent)
        anchor = event.anchor
        if anchor is not None:
            self._anchors[anchor] = None
        node = _tagged_scalar(event) if isinstance(event, ScalarEvent) else self._collection(event, depth)
        if anchor is not None:
            self._anchors[anchor] = node
        return node

    def _collection(self, event: CollectionStartEvent, depth: int) -> Node:
        mark = _mark(event)
        is_sequence = isinstance(event, SequenceStartEvent)
        if event.tag not in (None, "!", _SEQUENCE_TAG if is_sequence else _MAPPING_TAG):
            raise _unexpected_tag(event.tag, _position(event))
        if is_sequence:
            return Sequence(self._items(depth + 1), mark.line + 1, mark.column + 1)
        return Mapping(self._entries(depth + 1), mark.line + 1, mark.column + 1)

    def _alias(self, event: AliasEvent) -> Node:
        name = event.anchor
        if name not in self._anchors:
            raise YamlProblem(f"the alias '*{name}' has no preceding anchor '&{name}'", _position(event))
        target = self._anchors[name]
        if target is None:
            raise YamlProblem(f"the alias '*{name}' is used inside its own anchor", _position(event))
        self._aliased += self._weight(target)
        if self._aliased > ALIASED_NODES_MAX:
            message = f"the aliases expand to more than {ALIASED_NODES_MAX} values"
            raise YamlProblem(message, _position(event))
        mark = _mark(event)
        return target._replace(line=mark.line + 1, column=mark.column + 1)  # report errors at the alias

    def _weight(self, node: Node) -> int:
        """Count `node` and its descendants. Aliased nodes are counted each time they occur."""
        if isinstance(node, Scalar):
            return 1
        count = self._weights.get(id(node))
        if count is None:
            children = node.items if isinstance(node, Sequence) else [part for entry in node.entries for part in entry]
            count = self._weights[id(node)] = 1 + sum(map(self._weight, children))
        return count

    def _items(self, depth: int) -> tuple[Node, ...]:
        items: list[Node] = []
        while not isinstance(event := self._next(), SequenceEndEvent):
            if depth > self._depth_max:
                raise YamlProblem("Maximum object depth exceeded", _position(event))
            items.append(self._node(event, depth))
        return tuple(items)

    def _entries(self, depth: int) -> tuple[MappingEntry, ...]:
        entries: list[MappingEntry] = []
        seen: set[str] = set()
        while not isinstance(event := self._next(), MappingEndEvent):
            if depth > self._depth_max:
                raise YamlProblem("Maximum object depth exceeded", _position(event))
            key = self._node(event, depth)
            value = self._node(self._next(), depth)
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


def _scalar(event: ScalarEvent) -> Scalar:
    """Build a scalar, ignoring any tag."""
    text, style, mark = event.value, event.style or None, event.start_mark
    assert mark is not None, _MARKED
    return Scalar(resolve_plain(text) if style is None else text, text, style, mark.line + 1, mark.column + 1)


def _tagged_scalar(event: ScalarEvent) -> Scalar:
    scalar, tag = _scalar(event), event.tag
    if tag is None:
        return scalar
    return scalar._replace(
        value=scalar.text if tag == "!" else _tagged(scalar.text, tag, scalar.style, scalar.position)
    )


def _tagged(text: str, tag: str, style: str | None, position: Position) -> Value:
    parse = TAGS.get(tag)
    if parse is None:
        raise _unexpected_tag(tag, position)
    if style is not None and parse is not str:
        location = f"on line {position.line} and column {position.column}"
        raise YamlProblem(f"The scalar style '{_STYLES[style]}' {location} is not valid with the tag '{tag}'", position)
    try:
        return parse(text)
    except ValueError:
        location = f"on line {position.line} and column {position.column}"
        raise YamlProblem(f"The value '{text}' {location} is invalid for the type '{tag}'", position) from None


def _unexpected_tag(tag: str, position: Position) -> YamlProblem:
    advice = "; a value that starts with ! must be quoted" if tag.startswith("!") else ""
    return YamlProblem(f"Unexpected tag '{tag}'{advice}", position)


def _mark(event: Event) -> "yaml.Mark | CMark":
    mark = event.start_mark
    assert mark is not None, _MARKED
    return mark


def _position(event: Event) -> Position:
    mark = _mark(event)
    return Position(mark.line + 1, mark.column + 1)
