"""Expand a matrix into its combinations.

Sources: docs.github.com, "Running variations of jobs in a workflow", and GitHub's matrix builder.
"""

import math
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from coterie_protocols.workflow.expressions.values import equals, fold, misfit, to_text
from coterie_protocols.workflow.model import Json

CELLS_MAX: Final = 256
MATCHES_MAX: Final = 500_000
"""The maximum number of comparisons between combinations and `include` or `exclude` entries."""

Cell = dict[str, Json]


class MatrixProblem(Exception):
    """An error in a matrix. The message is for the workflow's author, and `path` locates the invalid value."""

    def __init__(self, message: str, *path: str | int) -> None:
        super().__init__(message)
        self.path = path


@dataclass(frozen=True, slots=True)
class ExpandedCell:
    """One combination of a matrix. `segments` are the values that appear in the job's name."""

    values: Mapping[str, Json]
    segments: tuple[str, ...]


def expand_matrix(matrix: Json) -> tuple[ExpandedCell, ...]:
    """Return the combinations of a matrix, with the first key varying slowest, and then those added by `include`.

    Raise MatrixError if the matrix is invalid.
    """
    if not isinstance(matrix, dict):
        raise MatrixProblem(misfit(matrix))
    vectors = {key: _vector(key, value) for key, value in matrix.items() if key not in ("include", "exclude")}
    include = _filters("include", matrix.get("include"))
    exclude = _filters("exclude", matrix.get("exclude"))
    if not vectors and not include:
        raise MatrixProblem("Matrix must define at least one vector")
    _check_filters(vectors, include, exclude)
    _check_size(vectors, include, exclude)
    combinations = list(_combined(vectors, include, exclude))
    if len(combinations) > CELLS_MAX:
        raise MatrixProblem(f"the matrix has {len(combinations)} combinations; the limit is {CELLS_MAX}")
    return tuple(combinations)


def _vector(key: str, value: Json) -> list[Json]:
    if not isinstance(value, list):
        raise MatrixProblem(misfit(value), key)
    if not value:
        raise MatrixProblem(f"Matrix vector '{key}' does not contain any values", key)
    return value


def _filters(key: str, value: Json) -> list[Cell]:
    items = [] if value is None else value
    if not isinstance(items, list):
        raise MatrixProblem(misfit(items), key)
    filters: list[Cell] = []
    for index, item in enumerate(items):
        if not isinstance(item, dict):
            raise MatrixProblem(misfit(item), key, index)
        filters.append(item)
    return filters


def _check_filters(vectors: Mapping[str, list[Json]], include: list[Cell], exclude: list[Cell]) -> None:
    if not all(include):
        raise MatrixProblem("Matrix include mapping does not contain any values", "include", include.index({}))
    if not all(exclude):
        raise MatrixProblem("Matrix exclude filter must not be empty", "exclude", exclude.index({}))
    vector_keys = {fold(key) for key in vectors}
    for index, exclusion in enumerate(exclude):
        for key in exclusion:
            if fold(key) not in vector_keys:
                message = f"Matrix exclude key '{key}' does not match any key within the matrix"
                raise MatrixProblem(message, "exclude", index, key)


def _check_size(vectors: Mapping[str, list[Json]], include: list[Cell], exclude: list[Cell]) -> None:
    """Reject a product that is far too large before building it. `exclude` may bring a smaller one under the limit."""
    product = math.prod(map(len, vectors.values()))
    if (product > CELLS_MAX and not exclude) or product * (1 + len(include) + len(exclude)) > MATCHES_MAX:
        raise MatrixProblem(
            f"the matrix has {product} combinations before 'exclude' is applied; the limit is {CELLS_MAX}"
        )


def _combined(vectors: Mapping[str, list[Json]], include: list[Cell], exclude: list[Cell]) -> Iterator[ExpandedCell]:
    matched = [False] * len(include)
    names = {fold(key) for key in vectors}
    inclusions = [_split(item, names) for item in include]
    for original in _product(vectors):
        if any(_matches(exclusion, original) for exclusion in exclude):
            continue
        added: Cell = {}
        for index, (filter_, extra) in enumerate(inclusions):
            if _matches(filter_, original):
                matched[index] = True
                added.update(extra)
        yield ExpandedCell({**original, **added}, _segments(original))
    for index, (filter_, extra) in enumerate(inclusions):
        if not matched[index]:
            combination = {**filter_, **extra}
            yield ExpandedCell(combination, _segments(combination))


def _product(vectors: Mapping[str, list[Json]]) -> Iterator[Cell]:
    if not vectors:
        return
    combinations: list[Cell] = [{}]
    for key, vector in vectors.items():
        combinations = [{**combination, key: value} for combination in combinations for value in vector]
    yield from combinations


def _split(item: Cell, names: set[str]) -> tuple[Cell, Cell]:
    """Split an `include` entry into the keys that must match a combination and the keys that it adds."""
    criteria = {key: value for key, value in item.items() if fold(key) in names}
    return criteria, {key: value for key, value in item.items() if key not in criteria}


def _matches(expected: Json, actual: Json) -> bool:
    """Return whether each leaf of `expected` is loosely equal to the corresponding value in `actual`."""
    if isinstance(expected, dict):
        return isinstance(actual, dict) and all(_matches(value, _get(actual, key)) for key, value in expected.items())
    if isinstance(expected, list):
        if not isinstance(actual, list):
            return not expected
        padded = [*actual, *[None] * (len(expected) - len(actual))]
        return all(
            _matches(expected_item, actual_item) for expected_item, actual_item in zip(expected, padded, strict=False)
        )
    return equals(actual, expected)


def _get(container: Mapping[str, Json], key: str) -> Json:
    if key in container:
        return container[key]
    folded = fold(key)
    return next((value for name, value in container.items() if fold(name) == folded), None)


def _segments(value: Json) -> tuple[str, ...]:
    if isinstance(value, dict):
        return tuple(segment for item in value.values() for segment in _segments(item))
    if isinstance(value, list):
        return tuple(segment for item in value for segment in _segments(item))
    text = to_text(value)
    return (text,) if text else ()
