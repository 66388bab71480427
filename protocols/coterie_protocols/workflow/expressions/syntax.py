"""The syntax tree of an expression, and functions that inspect it."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final, Literal, assert_never

STATUS_FUNCTIONS: Final = frozenset({"success", "failure", "cancelled", "always"})

ComparisonOperator = Literal["==", "!=", "<", "<=", ">", ">="]


@dataclass(frozen=True, slots=True)
class Constant:
    """A literal."""

    value: bool | float | str | None


@dataclass(frozen=True, slots=True)
class Context:
    """A reference to a context such as `github`. `name` has its original case."""

    name: str
    offset: int


@dataclass(frozen=True, slots=True)
class Index:
    """`target.name` or `target[index]`."""

    target: "Node"
    index: "Node"


@dataclass(frozen=True, slots=True)
class Filter:
    """`target.*` or `target[*]`."""

    target: "Node"


@dataclass(frozen=True, slots=True)
class Not:
    """`!operand`."""

    operand: "Node"


@dataclass(frozen=True, slots=True)
class Compare:
    """A comparison. Comparisons are left-associative."""

    operator: ComparisonOperator
    left: "Node"
    right: "Node"


@dataclass(frozen=True, slots=True)
class Logical:
    """`a && b && …` or `a || b || …`, which evaluates to the last operand that had to be evaluated."""

    operator: Literal["&&", "||"]
    operands: tuple["Node", ...]


@dataclass(frozen=True, slots=True)
class ExpressionCall:
    """A function call; `name` is in lower case."""

    name: str
    arguments: tuple["Node", ...]
    offset: int


Node = Constant | Context | Index | Filter | Not | Compare | Logical | ExpressionCall


@dataclass(frozen=True, slots=True)
class Expression:
    """A parsed expression. `tree` is None for an empty expression, which evaluates to null."""

    source: str
    tree: Node | None


def walk(node: Node | None) -> Iterator[Node]:
    """Yield `node` and all of its descendants."""
    pending = [] if node is None else [node]
    while pending:
        current = pending.pop()
        yield current
        pending.extend(_get_children(current))


def _get_children(node: Node) -> tuple[Node, ...]:
    match node:
        case Constant() | Context():
            return ()
        case Index():
            return (node.target, node.index)
        case Filter():
            return (node.target,)
        case Not():
            return (node.operand,)
        case Compare():
            return (node.left, node.right)
        case Logical():
            return node.operands
        case ExpressionCall():
            return node.arguments
        case _:
            assert_never(node)


def find_contexts(expression: Expression) -> frozenset[str]:
    """Return the lower-case names of the contexts that the expression reads."""
    return frozenset(node.name.lower() for node in walk(expression.tree) if isinstance(node, Context))


def find_functions(expression: Expression) -> frozenset[str]:
    """Return the lower-case names of the functions that the expression calls."""
    return frozenset(node.name for node in walk(expression.tree) if isinstance(node, ExpressionCall))


def has_status_function(expression: Expression) -> bool:
    """Return whether the expression calls success, failure, cancelled or always."""
    return not STATUS_FUNCTIONS.isdisjoint(find_functions(expression))
