"""Chooses how a worker encodes the parts of a result that are not JSON.

Worker processes import this module, so it may depend only on the standard library.
"""

from enum import StrEnum
from functools import partial
from importlib.util import find_spec
from typing import Any, Final

from coterie.engine.error_classes import ConfigurationFailure
from coterie.engine.functions.data import Description
from coterie.engine.functions.objects import add_json_view, pickle_value
from coterie.engine.functions.values import DATA, DEPTH_MAX, Json, encode_value

FORMAT_VARIABLE: Final = "COTERIE_ENGINE_RESULTS"


class ResultFormat(StrEnum):
    PICKLES = "pickles"
    """Every release can read them."""
    TABLES = "tables"
    """Arrays and tables are data (see `data/`). The rest are pickles, which later steps load."""
    EXACT = "exact"
    """As much as possible is data, because only the caller reads it."""


def encode_result(value: Any, result_format: ResultFormat) -> Json:
    """Raise ConfigurationFailure."""
    return encode_value(value, partial(_encode_leaf, result_format, ()))


def _encode_leaf(result_format: ResultFormat, ancestor_ids: tuple[int, ...], value: Any) -> Json:
    """The ancestors are the values of which this one is a part."""
    if result_format is ResultFormat.PICKLES:
        return add_json_view(pickle_value(value), value)
    document = _encode_data(result_format, ancestor_ids, value)
    if document is None:
        document = {**_pickle_with_code(value), "type": type(value).__qualname__}
        return add_json_view(document, value, partial(_encode_data, result_format, ancestor_ids))
    if result_format is ResultFormat.TABLES and not ancestor_ids:
        is_scalar = getattr(value, "ndim", 1) == 0 and hasattr(value, "item")
        return add_json_view(document, value.item() if is_scalar else value)  # for templates and as a key
    return document


def _encode_data(result_format: ResultFormat, ancestor_ids: tuple[int, ...], value: Any) -> Json:
    """Return None if the value needs a pickle."""
    if id(value) in ancestor_ids or len(ancestor_ids) == DEPTH_MAX:
        return None
    description = _describe(value, result_format, is_part=bool(ancestor_ids))
    if description is None:
        return None
    kind, parts = description
    return {DATA: [kind, encode_value(parts, partial(_encode_leaf, result_format, (*ancestor_ids, id(value))))]}


def _describe(value: Any, result_format: ResultFormat, *, is_part: bool) -> Description | None:
    from coterie.engine.functions.data import arrays, frames, records, standard  # lazy: most results are JSON

    description = arrays.describe(value) or frames.describe(value)
    if result_format is ResultFormat.EXACT:
        return description or standard.describe(value) or records.describe(value)
    return description or (standard.describe(value) if is_part else None)


def _pickle_with_code(value: Any) -> Json:
    """A class that has come by value cannot be pickled by its name."""
    try:
        return pickle_value(value)
    except ConfigurationFailure:
        if find_spec("cloudpickle") is None:
            raise
    from coterie.engine.functions.by_value import CodePickler

    return CodePickler().pickle(value)
