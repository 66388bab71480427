"""Tests that values survive a round trip through the store, worker processes and arguments."""

import dataclasses
import datetime
import decimal
import enum
import itertools
import json
import os
import subprocess
import sys
import threading
import uuid
from collections import OrderedDict, namedtuple
from collections.abc import AsyncIterator, Callable
from pathlib import Path, PurePosixPath
from tempfile import TemporaryDirectory
from typing import Any

import anyio
import pytest
from hypothesis import given, settings
from hypothesis import strategies as some
from pydantic import BaseModel

from coterie.client.workflow_function import workflow
from coterie.engine.decorators import task
from coterie.engine.definition import Task
from coterie.engine.engine import WorkflowEngine
from coterie.engine.failures import ConfigurationFailure
from coterie.engine.functions.iterators import materialize_iterators
from coterie.engine.functions.objects import LocalObjects, add_json_view, pickle_value
from coterie.engine.functions.readable import to_readable_json
from coterie.engine.functions.values import as_json, decode_value, encode_value, make_portable
from coterie.engine.settings import EngineSettings
from coterie_protocols.errors import UserError


class Colour(enum.Enum):
    RED = "red"


class Level(enum.IntEnum):
    LOW = 1


def pickle_with_json(value):
    return add_json_view(pickle_value(value), value)


@dataclasses.dataclass(frozen=True)
class Order:
    day: datetime.date
    prices: tuple[decimal.Decimal, ...]


class Customer(BaseModel):
    name: str
    since: datetime.datetime


Point = namedtuple("Point", "x y")

atoms = (
    some.none()
    | some.booleans()
    | some.integers()
    | some.floats(allow_nan=False)
    | some.text(some.characters())
    | some.binary()
    | some.dates()
    | some.datetimes(timezones=some.timezones())
    | some.timedeltas()
    | some.decimals(allow_nan=False)
    | some.fractions()
    | some.uuids()
    | some.complex_numbers(allow_nan=False)
    | some.sampled_from([Colour.RED, Level.LOW, PurePosixPath("/a"), Path("b"), range(3), 10**1000, "$python:tuple"])
    | some.builds(Order, some.dates(), some.tuples(some.decimals(allow_nan=False)))
    | some.builds(Customer, name=some.text(), since=some.datetimes())
    | some.builds(Point, some.integers(), some.text())
)
keys = some.text() | some.integers() | some.dates() | some.sampled_from(["$python:bytes", "$result", "$item", "$value"])
anything = some.recursive(
    atoms,
    lambda inner: (
        some.lists(inner, max_size=4)
        | some.tuples(inner, inner)
        | some.dictionaries(keys, inner, max_size=4)
        | some.frozensets(keys, max_size=4)
        | some.sets(keys, max_size=4)
        | some.dictionaries(keys, inner, max_size=3).map(OrderedDict)
    ),
)


def types_of(value: Any) -> Any:
    """Types need a separate check, because True == 1 and Level.LOW == 1."""
    if isinstance(value, dict):
        return type(value), [(types_of(key), types_of(element)) for key, element in value.items()]
    return (type(value), [*map(types_of, value)]) if isinstance(value, list | tuple) else type(value)


@pytest.mark.slow
@given(anything)
def test_any_value_round_trips(value: Any) -> None:
    for leaf in (pickle_value, pickle_with_json):
        back = decode_value(json.loads(json.dumps(encode_value(value, leaf))))
        assert back == value
        assert types_of(back) == types_of(value)
    here = LocalObjects()
    document = encode_value(value, here.hold)
    assert decode_value(json.loads(json.dumps(document))) == value
    assert decode_value(make_portable(document)) == value


@pytest.mark.slow
@given(anything)
def test_public_form_is_json(value: Any) -> None:
    if "$python:" in repr(value):
        return  # it looks like a document
    try:
        seen = as_json(value)
    except ConfigurationFailure:
        return  # some types, such as complex, have no JSON form
    assert len(json.dumps(seen)) == len(
        json.dumps(as_json(encode_value(value, pickle_with_json)))
    )  # sets have no order


@task
def same(value: Any) -> Any:
    return value


@task
def check(back: Any, each: list[Any], value: Any) -> None:
    assert back == value
    assert each == value


@workflow(id="handed-on")
def handed_on(values: list[Any]) -> list[Any]:
    back = same(values)
    check(back, same.map(back), values)
    return back


@pytest.mark.slow
@settings(max_examples=20, deadline=None)
@given(some.lists(anything, min_size=8, max_size=8))
def test_steps_and_maps_preserve_values(values: list[Any]) -> None:
    async def main() -> None:
        with TemporaryDirectory() as directory:
            for settings in ({}, {"store": Path(directory, "engine.db")}):
                engine = WorkflowEngine(**settings)
                assert await handed_on.execute_on(engine, values) == values
                engine.close()

    anyio.run(main)


@pytest.mark.slow
def test_worker_processes_preserve_values() -> None:
    values: list[Any] = []

    @settings(max_examples=120)
    @given(anything)
    def collect(value: Any) -> None:
        values.append(value)

    collect()  # one execution takes all examples, because starting its workers is slow
    engine = WorkflowEngine(settings=EngineSettings(isolate_functions=True, env=dict(os.environ)))
    anyio.run(handed_on.execute_on, engine, values)  # its last step compares them
    engine.close()


def test_json_stays_as_it_is() -> None:
    value = {"rows": [1, 2.5, None, True, "é"], "deep": {"a": [{}]}}
    assert encode_value(value, pickle_value) is value
    assert encode_value((1, b"\x89"), pickle_value) == {"$python:tuple": [1, {"$python:bytes": "iQ=="}]}


def test_public_form_has_dates_as_strings_and_models_as_objects() -> None:
    day = datetime.date(2026, 1, 2)
    value = {"orders": [Order(day, (decimal.Decimal("1.5"),))], "tags": {"x"}, 1: Colour.RED}
    seen = {"orders": [{"day": "2026-01-02", "prices": ["1.5"]}], "tags": ["x"], "1": "red"}
    assert as_json(value) == seen
    assert as_json(encode_value(value, pickle_with_json)) == seen


def test_works_without_pydantic(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "pydantic_core", None)
    value = [
        Order(datetime.date(2026, 1, 2), ()),
        {1},
        Colour.RED,
        decimal.Decimal("1.5"),
        Path("/a"),
        uuid.UUID(int=1),
    ]
    assert to_readable_json(value)[:5] == [{"day": "2026-01-02", "prices": []}, [1], "red", "1.5", "/a"]
    with pytest.raises(ConfigurationFailure, match="cannot convert a list to JSON"):
        to_readable_json([object()])


def test_unstorable_value_error_has_a_hint() -> None:
    with pytest.raises(
        ConfigurationFailure, match=r"a lock cannot be stored or sent to another process .*: pass plain data"
    ):
        encode_value({"rows": [1, threading.Lock()]}, pickle_value)


class Refused(Exception):
    """An exception that can be pickled but not unpickled."""

    def __init__(self, code: int, reason: str) -> None:
        super().__init__(reason)


def test_unloadable_value_is_not_stored() -> None:
    with pytest.raises(
        ConfigurationFailure, match=r"a Refused cannot be stored .*missing 1 required .*: pass plain data"
    ):
        encode_value([Refused(403, "no")], pickle_value)


def test_self_referencing_list() -> None:
    endless: list[Any] = [1]
    endless.append(endless)
    back = decode_value(encode_value(endless, pickle_value))
    assert back[0] == back[1][0] == back[1][1][0] == 1
    assert materialize_iterators(endless) is endless


# --- from process to process ---

SCRIPT = """
import datetime, os, sys
from dataclasses import dataclass
from coterie import Task, WorkflowEngine

@dataclass
class Order:
    day: datetime.date

def fetch(order): return {1: order, "rows": zip("ab", range(2))}

def load(fetch):
    if "cut" in sys.argv: os._exit(9)
    assert isinstance(fetch[1], Order), type(fetch[1]).__module__
    return fetch

def engine():
    made = WorkflowEngine(store="orders.db")
    workflow = made.create_workflow("w")
    workflow.add_task(Task("fetch", fetch, args=[Order(datetime.date(2026, 1, 2))]))
    workflow.add_task(Task("load", load, dependencies=["fetch"]))
    return made

if __name__ == "__main__":
    import asyncio
    asyncio.run(engine().execute_workflow("w", key="k"))
"""

OTHER = """
import asyncio, datetime, orders
for result in asyncio.run(orders.engine().resume()):
    order = orders.Order(datetime.date(2026, 1, 2))
    print(result.status, result.results["load"] == {1: order, "rows": [("a", 0), ("b", 1)]})
"""


@pytest.mark.slow
def test_another_program_resumes_an_execution_of_a_script(tmp_path: Path) -> None:
    (tmp_path / "orders.py").write_text(SCRIPT)
    (tmp_path / "other.py").write_text(OTHER)
    assert subprocess.run([sys.executable, "orders.py", "cut"], cwd=tmp_path, check=False).returncode == 9
    reported = subprocess.run([sys.executable, "other.py"], cwd=tmp_path, check=True, capture_output=True, text=True)
    assert reported.stdout == "completed True\n"


@pytest.mark.slow
@pytest.mark.parametrize("store", [True, False])
def test_worker_functions_receive_other_results(tmp_path: Path, store: bool) -> None:
    (tmp_path / "orders_apart.py").write_text(
        SCRIPT
        + """
def days(): return (datetime.date(2026, 1, day) for day in (1, 2))
def next_day(day): return day + datetime.timedelta(1)
def last(days): return max(days).isoformat()
def queue(): return __import__("collections").deque([datetime.date(2026, 1, 5)])
"""
    )
    settings = EngineSettings(isolate_functions=True, env=dict(os.environ))

    async def main() -> Any:
        engine = WorkflowEngine(settings=settings, store=tmp_path / "engine.db" if store else None)
        engine.submissions.directories = Here(tmp_path)
        workflow = engine.create_workflow("w")
        workflow.add_task(Task("days", "orders_apart:days"))
        step = {"type": "process", "config": {"function": "orders_apart:next_day"}}
        config = {"items": "${{ steps.days.result }}", "step": step}
        workflow.add_task(Task("next", type="map", config=config, dependencies=["days"]))
        workflow.add_task(Task("last", "orders_apart:last", dependencies=["next"]))
        workflow.add_task(Task("queue", "orders_apart:queue"))
        config = {"items": "${{ steps.queue.result }}", "step": step}
        workflow.add_task(Task("queued", type="map", config=config, dependencies=["queue"]))
        workflow.add_task(
            Task("told", type="shell", config={"run": "echo ${{ steps.next.result[0] }}"}, dependencies=["next"])
        )
        result = await engine.execute_workflow("w")
        seen = dict(result.raise_for_status().results)
        engine.close()
        return seen

    seen = anyio.run(main)
    assert seen["queued"] == ["2026-01-06"]
    assert (seen["last"], seen["told"], seen["days"]) == ("2026-01-03", "2026-01-02", ["2026-01-01", "2026-01-02"])


@dataclasses.dataclass
class Here:
    """A fake that gives every execution the same source tree."""

    folder: Path

    def source_dir(self, record: object) -> Path:
        return self.folder

    def work_dir(self, record: object) -> None:
        return None


# --- what can be read once ---


def test_one_shot_iterator_becomes_a_list(tmp_path: Path) -> None:
    async def counted() -> AsyncIterator[int]:
        for number in range(3):
            yield number

    async def begins_to_count() -> AsyncIterator[int]:
        return counted()

    (tmp_path / "lines").write_text("a\nb\n")
    makers: list[tuple[Callable[[], Any], Any]] = [
        (lambda: zip("ab", range(2), strict=True), [("a", 0), ("b", 1)]),
        (lambda: (number for number in range(3)), [0, 1, 2]),
        ((tmp_path / "lines").open, ["a\n", "b\n"]),
        (lambda: {"rows": map(str, range(2))}, {"rows": ["0", "1"]}),
        (lambda: {"a": 1}.keys(), ["a"]),
        (counted, [0, 1, 2]),
        (begins_to_count, [0, 1, 2]),
    ]

    async def main() -> None:
        for store in (None, tmp_path / "engine.db"):
            engine = WorkflowEngine(store=store)
            workflow = engine.create_workflow("w")
            for number, (maker, _) in enumerate(makers):
                workflow.add_task(Task(f"s{number}", maker))
                workflow.add_task(Task(f"t{number}", lambda value: value, dependencies=[f"s{number}"]))
            results = (await engine.execute_workflow("w")).results
            for number, (_, expected) in enumerate(makers):
                assert results[f"s{number}"] == results[f"t{number}"] == expected
            engine.close()

    anyio.run(main)


@pytest.mark.slow
def test_infinite_iterator_fails() -> None:
    with pytest.raises(ConfigurationFailure, match="a count yielded more than"):
        materialize_iterators(itertools.count())


def test_objects_pass_as_they_are_where_nothing_is_stored(tmp_path: Path) -> None:
    lock = threading.Lock()

    @task
    def is_same(given: object, returned: object, listed: list[object]) -> bool:
        return given is returned is listed[0] is lock

    @workflow
    def passes() -> bool:
        return is_same(lock, same(lock), same.map([lock]))

    assert passes() is True
    engine = WorkflowEngine(store=tmp_path / "engine.db")
    with pytest.raises(UserError, match="invalid argument for step 'same': a lock cannot be stored"):
        anyio.run(passes.execute_on, engine)
    engine.close()


class Shop:
    """A class whose methods are tasks and workflows."""

    def __init__(self, name: str) -> None:
        self.name = name

    @task
    def orders(self, count: int = 2) -> list[str]:
        return [f"{self.name}-{number}" for number in range(count)]

    @task
    def loud(self, order: str, mark: str = "!") -> str:
        return order.upper() + mark

    @workflow
    def nightly(self, count: int) -> list[str]:
        return self.loud.map(self.orders(count=count), mark="?")


def test_methods_are_tasks_and_workflows(tmp_path: Path) -> None:
    shop = Shop("north")
    assert shop.orders() == ["north-0", "north-1"]
    assert shop.loud.map(["a"]) == ["A!"]
    assert shop.nightly(1) == ["NORTH-0?"]
    engine = WorkflowEngine(store=tmp_path / "engine.db")
    assert anyio.run(shop.nightly.execute_on, engine, 2) == ["NORTH-0?", "NORTH-1?"]
    engine.close()
