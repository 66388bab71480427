"""Ordinary functions with their items. A test runs this file as a script, and pastes it into an interactive session."""

import asyncio  # noqa: TID251 - users' functions use it
import enum
import math
import operator
import re
from collections import Counter, OrderedDict, defaultdict, namedtuple
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from fractions import Fraction
from functools import cache, partial, wraps
from pathlib import Path
from uuid import UUID
from zoneinfo import ZoneInfo

import numpy as np
import pandas as pd
import pyarrow as pa
import pydantic

from coterie import task

OFFSET = 7
WORD = re.compile(r"\w+")
Pair = namedtuple("Pair", "left right")
LOOP_OF_LOCK = {}


class Color(enum.Enum):
    RED = 1
    BLUE = 2


@dataclass(frozen=True, slots=True)
class Point:
    x: float
    y: float

    def scale(self, factor):
        return Point(self.x * factor, self.y * factor)


@dataclass
class Page:
    title: str
    color: Color
    links: list[Point] = field(default_factory=list)


class Article(pydantic.BaseModel):
    name: str
    seen: date


class Scaler:
    def __init__(self, factor):
        self.factor = factor

    def __call__(self, number):
        return self.factor * number


def multiply_by(factor):
    def multiply(number):
        return factor * number + OFFSET

    return multiply


def make_factorial():
    def factorial(number):
        return 1 if number < 2 else number * factorial(number - 1)

    return factorial


@cache
def fibonacci(number):
    return number if number < 2 else fibonacci(number - 1) + fibonacci(number - 2)


def doubled(function):
    @wraps(function)
    def wrapper(*args):
        return 2 * function(*args)

    return wrapper


@doubled
def measure(text):
    return len(text)


@task(max_retries=1)
def shout(text):
    return text.upper() + "${{ x }}"


async def use_one_loop(number):
    """A client's connections belong to the loop that has opened them."""
    loop = asyncio.get_running_loop()
    assert LOOP_OF_LOCK.setdefault("loop", loop) is loop
    await asyncio.sleep(0)
    return number


def build_frame(count):
    times = pd.date_range("2027-03-27", periods=count, freq="D", tz="Europe/Berlin", name="day")
    columns = {
        "number": np.arange(count, dtype="int16"),
        "text": ["é", None, "c"][:count],
        "kind": pd.Categorical(list("aba")[:count], categories=list("ba"), ordered=True),
        "maybe": pd.array([1, None, 2**60 + 1][:count], dtype="Int64"),
        "mixed": pd.Series([date(2027, 1, 1), (1, 2), [np.float32(1)]][:count], dtype=object).to_numpy(),
        "bin": pd.cut([1, 2, 3][:count], [0, 2, 4]),
        "month": pd.period_range("2027-01", periods=count, freq="M"),
        "arrow": pd.array([[1], None, []][:count], dtype=pd.ArrowDtype(pa.list_(pa.int8()))),
    }
    return pd.DataFrame(columns, index=times)


def summarize(frame):
    return frame.groupby(["a", "b"]).agg({"c": ["sum", "mean"]})


FRAME = pd.DataFrame({"a": list("xxy"), "b": [1, 2, 2], "c": [0.5, math.nan, 2.0]})
CASES = {
    "built-in": (len, ["a", "bc"]),
    "lambda": (lambda number: number + OFFSET, range(3)),
    "closure": (multiply_by(10), range(3)),
    "recursive closure": (make_factorial(), [3, 400]),
    "cached": (fibonacci, [10, 80]),
    "decorated": (measure, ["abc"]),
    "task": (shout, ["a", "${{ item }}"]),
    "calls a task": (lambda text: shout(text) * 2, ["a"]),
    "partial": (partial(operator.mul, 3), [1, "a"]),
    "callable object": (Scaler(3), [1, 2]),
    "bound method": (Point(1, 2).scale, [2]),
    "async": (use_one_loop, range(20)),
    "containers": (lambda number: {number: (number, {number}, frozenset({()}), b"\xff"), "$item": None}, [1]),
    "marker as data": (lambda value: value, [{"$python:pickle": "x"}, {"$python:stored": 1}, {"$result": "a"}]),
    "floats": (lambda text: [float(text), complex(1, 2)], ["inf", "-0.0", "1e-320"]),
    "file name": (lambda name: name + "\udce9", ["caf"]),
    "counters": (lambda text: [Counter(WORD.findall(text)), defaultdict(list, a=[1]), OrderedDict(b=1)], ["a b a"]),
    "times": (lambda day: [day + timedelta(1), day.date(), day - day], [datetime(2027, 1, 1, tzinfo=UTC)]),
    "zones": (lambda zone: datetime(2027, 10, 31, 2, 30, tzinfo=ZoneInfo(zone), fold=1), ["Europe/Berlin"]),
    "numbers": (lambda text: (Decimal(text), Fraction(text), UUID(int=1), Path("a/b"), range(3)), ["0.10"]),
    "dataclasses": (lambda point: Page("a", Color.BLUE, [point.scale(2)]), [Point(1, 2)]),
    "named tuple": (lambda number: Pair(re.IGNORECASE | re.MULTILINE, Color(number)), [1, 2]),
    "model": (lambda name: Article(name=name, seen=date(2027, 1, 4)), ["a"]),
    "arrays": (lambda array: array.T * 2, [np.arange(6, dtype="float32").reshape(2, 3), np.zeros((0, 2))]),
    "large array": (lambda array: array + 1, [np.random.default_rng(0).random(500_000)]),
    "scalars": (lambda array: {"mean": array.mean(), array[0]: array.any()}, [np.array([1, 2], dtype="int8")]),
    "array in a dataclass": (lambda count: Page(np.array(["a", None] * count), Color.RED), [2]),
    "frames": (build_frame, [0, 3]),
    "grouped frame": (summarize, [FRAME]),
    "series": (lambda frame: [frame["a"].value_counts(), frame.iloc[0], pd.Timestamp(1, tz="UTC"), pd.NA], [FRAME]),
    "arrow": (lambda count: [table := pa.table({"a": range(count)}), table["a"], table.to_batches()[0]], [3]),
    "long text": (str.swapcase, ["é" * 2_000_000, "a"]),
}


def call_locally(function, items):
    async def call_all():
        return [await function(item) for item in items]

    return asyncio.run(call_all()) if function is use_one_loop else list(map(function, items))


def assert_same(actual, expected):
    assert type(actual) is type(expected), (actual, expected)
    if isinstance(expected, pd.DataFrame):
        pd.testing.assert_frame_equal(actual, expected, check_exact=True)
    elif isinstance(expected, pd.Series):
        pd.testing.assert_series_equal(actual, expected, check_exact=True)
    elif isinstance(expected, np.ndarray):
        np.testing.assert_array_equal(actual, expected, strict=True)
    elif isinstance(expected, list):
        for pair in zip(actual, expected, strict=True):
            assert_same(*pair)
    elif isinstance(expected, Page):
        assert_same(list(vars(actual).values()), list(vars(expected).values()))
    else:
        assert actual is expected or actual == expected, (actual, expected)
        assert isinstance(expected, pa.ChunkedArray) or repr(actual) == repr(expected)


if __name__ == "__main__":
    from concurrent.futures import ThreadPoolExecutor

    from coterie import Client

    def compare(name):
        function, items = CASES[name]
        assert_same(list(Client().map(function, items, max_parallel=1)), call_locally(function, items))
        return name

    with ThreadPoolExecutor(3) as pool:
        print(*pool.map(compare, CASES), sep="\n")
