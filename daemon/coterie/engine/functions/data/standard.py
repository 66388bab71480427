"""The types of the standard library that JSON lacks."""

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Mapping
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from fractions import Fraction
from pathlib import PosixPath, PurePosixPath
from types import SimpleNamespace
from typing import Any, Final
from uuid import UUID
from zoneinfo import ZoneInfo

from coterie.engine.functions.data import Builders, Description

_FACTORIES: Final[Mapping[str, Any]] = {
    kind.__name__: kind for kind in (bool, int, float, str, list, dict, set, Counter)
}


def _split_time(value: datetime | time) -> list[Any]:
    return [value.replace(tzinfo=None).isoformat(), value.tzinfo, value.fold]


_SPLITTERS: Final[Mapping[type, Callable[[Any], list[Any]]]] = {
    int: lambda value: [hex(value)],
    float: lambda value: [repr(value)],
    str: lambda value: [value.encode("utf-8", "surrogatepass")],
    complex: lambda value: [value.real, value.imag],
    bytearray: lambda value: [bytes(value)],
    range: lambda value: [value.start, value.stop, value.step],
    Decimal: lambda value: [str(value)],
    Fraction: lambda value: [value.numerator, value.denominator],
    UUID: lambda value: [value.hex],
    PosixPath: lambda value: [str(value)],
    PurePosixPath: lambda value: [str(value)],
    date: lambda value: [value.isoformat()],
    datetime: _split_time,
    time: _split_time,
    timedelta: lambda value: [value.days, value.seconds, value.microseconds],
    timezone: lambda value: list(value.__getinitargs__()),
    ZoneInfo: lambda value: [value.key],
    Counter: lambda value: [dict(value)],
    OrderedDict: lambda value: [dict(value)],
    deque: lambda value: [list(value), value.maxlen],
    SimpleNamespace: lambda value: [vars(value)],
}

BUILDERS: Final[Builders] = {
    **{kind.__name__: kind for kind in _SPLITTERS},
    "int": lambda text: int(text, 16),
    "str": lambda data: data.decode("utf-8", "surrogatepass"),
    "bytearray": lambda data: bytearray(memoryview(data)),  # a number would allocate that much
    "Fraction": lambda numerator, denominator: Fraction(numerator, denominator),
    "date": date.fromisoformat,
    "datetime": lambda text, zone, fold: datetime.fromisoformat(text).replace(tzinfo=zone, fold=fold),
    "time": lambda text, zone, fold: time.fromisoformat(text).replace(tzinfo=zone, fold=fold),
    "SimpleNamespace": lambda fields: SimpleNamespace(**fields),
    "defaultdict": lambda factory, entries: defaultdict(_FACTORIES[factory], entries),
}


def describe(value: Any) -> Description | None:
    kind = type(value)
    if kind is defaultdict and value.default_factory in _FACTORIES.values():
        return "defaultdict", [value.default_factory.__name__, dict(value)]
    if kind in _SPLITTERS:
        return kind.__name__, _SPLITTERS[kind](value)
    return None
