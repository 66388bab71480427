"""Expand a matrix into its combinations.

Sources: docs.github.com, "Running variations of jobs in a workflow", and GitHub's matrix builder.
"""

import math
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from coterie_protocols.workflow.expressions.values import equals, fold_case, format_unexpected, to_text
from coterie_protocols.workflow.model import Json

COMBINATIONS_MAX: Final = 256
MATCHES_MAX: Final = 500_000
"""The maximum number of comparisons between combinations and `include` or `exclude` entries."""

MatrixValues = dict[str, Json]


class MatrixError(Exception):
    """An error in a matrix. The message is for the workflow's author, and `path` locates the invalid value."""

    def __init__(self, message: str, *path: str | int) -> None:
        super().__init__(message)
        self.path = path


@dataclass(frozen=True, slots=True)
class MatrixCombination:
    """One combination of a matrix. `segments` are the values that appear in the job's name."""

    values: Mapping[str, Json]
    segments: tuple[str, ...]


def expand_matrix(matrix: Json) -> tuple[MatrixCombination, ...]:
    """Return the combinations of a matrix, with the first key varying slowest, and then those added by `include`.

    Raise MatrixError if the matrix is invalid.
    """
    if not isinstance(matrix, dict):
        raise MatrixError(format_unexpected(matrix))
    vectors = {key: _parse_vector(key, value) for key, value in matrix.items() if key not in ("include", "exclude")}
    include = _parse_filters("include", matrix.get("include"))
    exclude = _parse_filters("exclude", matrix.get("exclude"))
    if not vectors and not include:
        raise MatrixError("Matrix must define at least one vector")
    _check_filters(vectors, include, exclude)
    _check_size(vectors, include, exclude)
    combinations = list(_iter_combinations(vectors, include, exclude))
    if len(combinations) > COMBINATIONS_MAX:
        raise MatrixError(f"the matrix has {len(combinations)} combinations; the limit is {COMBINATIONS_MAX}")
    return tuple(combinations)


def _parse_vector(key: str, value: Json) -> list[Json]:
    if not isinstance(value, list):
        raise MatrixError(format_unexpected(value), key)
    if not value:
        raise MatrixError(f"Matrix vector '{key}' does not contain any values", key)
    return value


def _parse_filters(key: str, value: Json) -> list[MatrixValues]:
    items = [] if value is None else value
    if not isinstance(items, list):
        raise MatrixError(format_unexpected(items), key)
    filters: list[MatrixValues] = []
    for index, item in enumerate(items):
        if not isinstance(item, dict):
            raise MatrixError(format_unexpected(item), key, index)
        filters.append(item)
    return filters


def _check_filters(vectors: Mapping[str, list[Json]], include: list[MatrixValues], exclude: list[MatrixValues]) -> None:
    if not all(include):
        raise MatrixError("Matrix include mapping does not contain any values", "include", include.index({}))
    if not all(exclude):
        raise MatrixError("Matrix exclude filter must not be empty", "exclude", exclude.index({}))
    vector_keys = {fold_case(key) for key in vectors}
    for index, exclusion in enumerate(exclude):
        for key in exclusion:
            if fold_case(key) not in vector_keys:
                message = f"Matrix exclude key '{key}' does not match any key within the matrix"
                raise MatrixError(message, "exclude", index, key)


def _check_size(vectors: Mapping[str, list[Json]], include: list[MatrixValues], exclude: list[MatrixValues]) -> None:
    """Reject a product that is far too large before building it.

    A product that is only moderately too large is accepted if there is an `exclude`, which may bring it under the
    limit.
    """
    product = math.prod(map(len, vectors.values()))
    if (product > COMBINATIONS_MAX and not exclude) or product * (1 + len(include) + len(exclude)) > MATCHES_MAX:
        raise MatrixError(
            f"the matrix has {product} combinations before 'exclude' is applied; the limit is {COMBINATIONS_MAX}"
        )


def _iter_combinations(
    vectors: Mapping[str, list[Json]], include: list[MatrixValues], exclude: list[MatrixValues]
) -> Iterator[MatrixCombination]:
    matched = [False] * len(include)
    names = {fold_case(key) for key in vectors}
    inclusions = [_split_include(item, names) for item in include]
    for original in _iter_product(vectors):
        if any(_matches(exclusion, original) for exclusion in exclude):
            continue
        added: MatrixValues = {}
        for index, (filter_, extra) in enumerate(inclusions):
            if _matches(filter_, original):
                matched[index] = True
                added.update(extra)
        yield MatrixCombination({**original, **added}, _build_name_segments(original))
    for index, (filter_, extra) in enumerate(inclusions):
        if not matched[index]:
            combination = {**filter_, **extra}
            yield MatrixCombination(combination, _build_name_segments(combination))


def _iter_product(vectors: Mapping[str, list[Json]]) -> Iterator[MatrixValues]:
    if not vectors:
        return
    combinations: list[MatrixValues] = [{}]
    for key, vector in vectors.items():
        combinations = [{**combination, key: value} for combination in combinations for value in vector]
    yield from combinations


def _split_include(item: MatrixValues, names: set[str]) -> tuple[MatrixValues, MatrixValues]:
    """Split an `include` entry into the keys that must match a combination and the keys that it adds."""
    criteria = {key: value for key, value in item.items() if fold_case(key) in names}
    return criteria, {key: value for key, value in item.items() if key not in criteria}


def _matches(expected: Json, actual: Json) -> bool:
    """Return whether each leaf of `expected` is loosely equal to the corresponding value in `actual`."""
    if isinstance(expected, dict):
        return isinstance(actual, dict) and all(
            _matches(value, _get_ignoring_case(actual, key)) for key, value in expected.items()
        )
    if isinstance(expected, list):
        if not isinstance(actual, list):
            return not expected
        padded = [*actual, *[None] * (len(expected) - len(actual))]
        return all(
            _matches(expected_item, actual_item) for expected_item, actual_item in zip(expected, padded, strict=False)
        )
    return equals(actual, expected)


def _get_ignoring_case(container: Mapping[str, Json], key: str) -> Json:
    if key in container:
        return container[key]
    folded = fold_case(key)
    return next((value for name, value in container.items() if fold_case(name) == folded), None)


def _build_name_segments(value: Json) -> tuple[str, ...]:
    if isinstance(value, dict):
        return tuple(segment for item in value.values() for segment in _build_name_segments(item))
    if isinstance(value, list):
        return tuple(segment for item in value for segment in _build_name_segments(item))
    text = to_text(value)
    return (text,) if text else ()
