"""The tables, indexes and scalars of pandas, column by column, so that neither side needs Arrow."""

import sys
from importlib import import_module
from math import nan
from typing import Any, Final

from coterie.engine.functions.data import Builders, Description


def describe(value: Any) -> Description | None:
    if type(value).__module__.partition(".")[0] != "pandas":
        return None
    pandas = sys.modules["pandas"]
    if type(value) is pandas.DataFrame:
        columns = [_get_values(pandas, column) for _, column in value.items()]
        return "pandas.frame", [columns, value.index, value.columns, dict(value.attrs)]
    if type(value) is pandas.Series:
        return "pandas.series", [_get_values(pandas, value), value.index, value.name, dict(value.attrs)]
    if isinstance(value, pandas.Index):
        return _describe_index(pandas, value)
    if isinstance(value, pandas.api.extensions.ExtensionArray):
        return _describe_column(pandas, value)
    return _describe_scalar(pandas, value)


def _get_values(pandas: Any, column: Any) -> Any:
    return column.array if isinstance(column.dtype, pandas.api.extensions.ExtensionDtype) else column.to_numpy()


def _describe_index(pandas: Any, index: Any) -> Description:
    if isinstance(index, pandas.RangeIndex):
        return "pandas.range", [index.start, index.stop, index.step, index.name]
    if isinstance(index, pandas.MultiIndex):
        return "pandas.levels", [list(index.levels), list(index.codes), list(index.names)]
    has_frequency = isinstance(index, pandas.DatetimeIndex | pandas.TimedeltaIndex)
    return "pandas.index", [_get_values(pandas, index), index.name, index.freqstr if has_frequency else None]


def _describe_column(pandas: Any, column: Any) -> Description | None:
    dtype = column.dtype
    if isinstance(dtype, pandas.CategoricalDtype):
        return "pandas.categories", [column.codes, column.categories, column.ordered]
    if isinstance(dtype, pandas.DatetimeTZDtype):
        return "pandas.times", [column.tz_convert(None).to_numpy(), _get_zone(column.tz)]
    if isinstance(dtype, pandas.IntervalDtype):
        return "pandas.intervals", [column.left, column.right, column.closed]
    if isinstance(dtype, pandas.ArrowDtype):
        return "pandas.arrow", [column.__arrow_array__()]
    entries = column.to_numpy(dtype=object, na_value=None).tolist()
    if isinstance(dtype, pandas.StringDtype):
        return "pandas.strings", [entries, dtype.na_value is pandas.NA]
    if isinstance(dtype, pandas.PeriodDtype) or dtype.kind in "biuf":
        return "pandas.column", [entries, str(dtype)]
    return None


def _describe_scalar(pandas: Any, value: Any) -> Description | None:
    if value is pandas.NA or value is pandas.NaT:
        return "pandas.missing", [value is pandas.NA]
    if isinstance(value, pandas.Timestamp):
        return "pandas.timestamp", [value.to_datetime64(), _get_zone(value.tz)]
    if isinstance(value, pandas.Timedelta):
        return "pandas.timedelta", [value.to_timedelta64()]
    if isinstance(value, pandas.Period):
        return "pandas.period", [value.ordinal, value.freqstr]
    if isinstance(value, pandas.Interval):
        return "pandas.interval", [value.left, value.right, value.closed]
    return None


def _get_zone(zone: Any) -> Any:
    """Return the name of one from pytz, which pandas used before its release 3."""
    return getattr(zone, "zone", None) or zone


def _import_pandas() -> Any:
    return import_module("pandas")


def _build_frame(columns: list[Any], index: Any, names: Any, attributes: dict[Any, Any]) -> Any:
    pandas = _import_pandas()
    series = {number: pandas.Series(column, dtype=column.dtype) for number, column in enumerate(columns)}
    frame = pandas.DataFrame(series, index=pandas.RangeIndex(len(index)))
    frame.index = index
    frame.columns = names
    frame.attrs = attributes
    return frame


def _build_series(values: Any, index: Any, name: Any, attributes: dict[Any, Any]) -> Any:
    series = _import_pandas().Series(values, index=index, name=name, dtype=values.dtype)
    series.attrs = attributes
    return series


def _build_index(values: Any, name: Any, frequency: str | None) -> Any:
    index = _import_pandas().Index(values, name=name, dtype=values.dtype, tupleize_cols=False)
    if frequency is not None:
        index.freq = frequency
    return index


def _build_strings(entries: list[str | None], uses_na: bool) -> Any:
    pandas = _import_pandas()
    if uses_na:
        return pandas.array(entries, dtype="string")
    return pandas.Series([nan if entry is None else entry for entry in entries], dtype=_choose_text_type(pandas)).values


def _choose_text_type(pandas: Any) -> Any:
    """The default type of text since release 3 was `object` before."""
    return "str" if int(pandas.__version__.partition(".")[0]) >= 3 else object


def _localize(times: Any, zone: Any) -> Any:
    return times if zone is None else times.tz_localize("UTC").tz_convert(zone)


BUILDERS: Final[Builders] = {
    "pandas.frame": _build_frame,
    "pandas.series": _build_series,
    "pandas.index": _build_index,
    "pandas.range": lambda start, stop, step, name: _import_pandas().RangeIndex(start, stop, step, name=name),
    "pandas.levels": lambda levels, codes, names: _import_pandas().MultiIndex(levels, codes, names=names),
    "pandas.categories": lambda *parts: _import_pandas().Categorical.from_codes(*parts),
    "pandas.times": lambda times, zone: _localize(_import_pandas().DatetimeIndex(times), zone).array,
    "pandas.intervals": lambda *parts: _import_pandas().arrays.IntervalArray.from_arrays(*parts),
    "pandas.arrow": lambda column: _import_pandas().arrays.ArrowExtensionArray(column),
    "pandas.strings": _build_strings,
    "pandas.column": lambda entries, dtype: _import_pandas().array(entries, dtype=dtype),
    "pandas.missing": lambda is_na: _import_pandas().NA if is_na else _import_pandas().NaT,
    "pandas.timestamp": lambda time, zone: _localize(_import_pandas().Timestamp(time), zone),
    "pandas.timedelta": lambda duration: _import_pandas().Timedelta(duration),
    "pandas.period": lambda ordinal, frequency: _import_pandas().Period(ordinal=ordinal, freq=frequency),
    "pandas.interval": lambda *parts: _import_pandas().Interval(*parts),
}
