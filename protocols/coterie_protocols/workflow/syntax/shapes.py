"""The schema building blocks that `file_shapes.py` uses to describe a workflow file."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from coterie_protocols.workflow.syntax.availability import ExpressionScope


@dataclass(slots=True, eq=False)
class Shape:
    """The schema for one location in a file. A value is valid if it matches any of the alternatives that are set.

    Scalars: `scalars` lists the Python types that are accepted as is. If `text` is set, any scalar is accepted as a
    string; it must be one of `choices` if those are set, and must not be empty if `non_empty` is set.

    Sequences: `items` is the shape of each item.

    Mappings: `variants` lists the required keys of each allowed variant. `fields` maps each key to a bit mask of the
    variants that have it, and to its shape. `others` is the shape of the value of any other key.

    `scope` is the expression scope for this value and its descendants; None inherits the enclosing scope. `hidden` keys
    are accepted but not suggested. If `lenient` is set, an unknown key or value is only a warning, unless it resembles
    a valid one; with `open_ended`, it is a warning even then. `extensible` is similar to `lenient`, but applies only to
    keys, and still rejects the keys in `misplaced`, which belong elsewhere in the file. `extensions` maps the keys that
    Coterie accepts but GitHub rejects to their warnings.
    """

    scalars: frozenset[type] = frozenset()
    text: bool = False
    non_empty: bool = False
    choices: frozenset[str] | None = None
    condition: bool = False
    items: "Shape | None" = None
    variants: tuple[frozenset[str], ...] = ()
    fields: Mapping[str, "tuple[int, Shape]"] = field(default_factory=dict[str, "tuple[int, Shape]"])
    others: "Shape | None" = None
    scope: ExpressionScope | None = None
    hidden: frozenset[str] = frozenset()
    lenient: bool = False
    open_ended: bool = False
    extensible: bool = False
    misplaced: frozenset[str] = frozenset()
    extensions: Mapping[str, str] = field(default_factory=dict[str, str])

    def __or__(self, other: "Shape") -> "Shape":
        """Return the union of two shapes. Neither can have a scope or be a condition."""
        shift = len(self.variants)
        fields = dict(self.fields)
        for key, (bits, shape) in other.fields.items():
            fields[key] = (fields.get(key, (0, shape))[0] | bits << shift, shape)
        return Shape(
            scalars=self.scalars | other.scalars,
            text=self.text or other.text,
            non_empty=self.non_empty or other.non_empty,
            choices=(self.choices or frozenset()) | (other.choices or frozenset()) or None,
            items=self.items or other.items,
            variants=self.variants + other.variants,
            fields=fields,
            others=self.others or other.others,
            hidden=self.hidden | other.hidden,
            lenient=self.lenient or other.lenient,
            open_ended=self.open_ended or other.open_ended,
            extensions={**self.extensions, **other.extensions},
        )

    def with_scope(self, scope: ExpressionScope) -> "Shape":
        """Return a copy of this shape that allows expressions in `scope`."""
        return replace(self, scope=scope)


NULL: Final = Shape(frozenset({type(None)}))
BOOLEAN: Final = Shape(frozenset({bool}))
NUMBER: Final = Shape(frozenset({int, float}))
TEXT: Final = Shape(frozenset({str}), text=True)
NON_EMPTY: Final = Shape(text=True, non_empty=True)
ANYTHING: Final = TEXT | Shape(variants=(frozenset(),))
ANYTHING.items = ANYTHING.others = ANYTHING


def one_of(*choices: str) -> Shape:
    """Return the shape of a string that must be one of `choices`."""
    return Shape(text=True, choices=frozenset(choices))


def lenient(shape: Shape, *, open_ended: bool = False) -> Shape:
    """Return a copy of the shape that only warns about unknown keys and values, since GitHub may add new ones."""
    return replace(shape, lenient=True, open_ended=open_ended)


def allow_new_keys(root: Shape, misplaced: Iterable[str]) -> None:
    """Make every mapping with fixed keys below `root` extensible, so that GitHub's next addition is only a warning.

    The keys of these mappings, and those in `misplaced`, remain errors where they do not belong.
    """
    shapes, pending = set[Shape](), [root]
    while pending:
        if (shape := pending.pop()) not in shapes:
            shapes.add(shape)
            pending += filter(None, (shape.items, shape.others, *(value for _, value in shape.fields.values())))
    # The keys of lenient mappings, such as permission scopes, are common words that GitHub may reuse elsewhere.
    structural_keys = frozenset(misplaced).union(*(shape.fields for shape in shapes if not shape.lenient))
    for shape in shapes:
        if shape.fields and not shape.lenient:
            shape.extensible, shape.misplaced = True, structural_keys


def condition(scope: ExpressionScope) -> Shape:
    """Return the shape of an `if` value: an expression with or without `${{ }}`."""
    return Shape(text=True, condition=True, scope=scope)


def list_of(items: Shape) -> Shape:
    return Shape(items=items)


def one_or_more(item: Shape) -> Shape:
    """Return the shape of a single item or a list of items."""
    return item | list_of(item)


def map_of(values: Shape) -> Shape:
    """Return the shape of a mapping with arbitrary non-empty keys."""
    return Shape(variants=(frozenset(),), others=values)


def record(fields: Mapping[str, Shape], required: Iterable[str] = (), others: Shape | None = None) -> Shape:
    """Return the shape of a mapping with a fixed set of keys."""
    return Shape(
        variants=(frozenset(required),), fields={key: (1, shape) for key, shape in fields.items()}, others=others
    )
