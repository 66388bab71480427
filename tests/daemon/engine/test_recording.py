"""Tests for recording workflow functions: arguments reach tasks, and results reach the caller."""

import dataclasses
import functools
import io
import sqlite3
import tempfile
import threading
from collections import OrderedDict, deque, namedtuple
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import anyio
import pytest
from hypothesis import given, settings
from hypothesis import strategies as some
from pydantic import BaseModel

from coterie.client.workflow_function import workflow
from coterie.engine.decorators import step, task
from coterie.engine.engine import WorkflowEngine
from coterie.engine.model import InputSpec
from coterie.engine.outcome import WorkflowFailed
from coterie.engine.settings import EngineSettings

Run = Callable[[Callable[[], Any]], Any]
Pair = namedtuple("Pair", "left right")


@dataclasses.dataclass
class Box:
    inner: Any


@dataclasses.dataclass(frozen=True, slots=True)
class Slotted:
    inner: Any


class Model(BaseModel):
    inner: Any


@task
def three() -> int:
    return 3


@task
def same(value: Any) -> Any:
    return value


@task
def shown(value: Any) -> str:
    return repr(value)


@task
def pair(left: Any, right: Any) -> Any:
    return left, right


@pytest.fixture(params=["without a store", "with a store"])
def run(request: pytest.FixtureRequest, tmp_path: Path) -> Run:
    store = tmp_path / "w.db" if request.param == "with a store" else None
    return lambda function: workflow(id="w")(function).options(store=store)()


HOLDERS: list[Callable[[Any], Any]] = [
    Box,
    Slotted,
    lambda inner: Box([{"rows": inner}]),
    lambda inner: Box(Slotted(inner)),
    lambda inner: Model(inner=[inner]),
    lambda inner: SimpleNamespace(inner=inner),
    lambda inner: deque([inner]),
    lambda inner: [Pair(1, Box(inner))],
]


@pytest.mark.parametrize("hold", [*HOLDERS, lambda inner: functools.partial(max, inner), lambda inner: lambda: inner])
@pytest.mark.parametrize("call", [shown, lambda value: shown(value=value), lambda value: shown.map([value])])
def test_rejects_a_result_nested_in_an_object_argument(hold: Callable[[Any], Any], call: Callable[[Any], Any]) -> None:
    with pytest.raises(TypeError, match="contains the result of three, which is not available yet: create the object"):
        workflow(id="w")(lambda: call(hold(three()))).build()


def test_rejects_a_result_added_to_an_argument_after_the_call() -> None:
    @workflow
    def fills_later() -> None:
        box = Box([])
        shown(box)
        box.inner.append(three())

    with pytest.raises(TypeError, match="a Box contains the result of three"):
        fills_later.build()


def test_results_in_module_globals_are_ignored(monkeypatch: pytest.MonkeyPatch) -> None:
    @workflow
    def remembers() -> Any:
        monkeypatch.setitem(globals(), "LAST", three())
        return same(Box([Box, lambda: 1, io]))

    assert remembers().inner[0] is Box


@pytest.mark.parametrize("hold", [*HOLDERS, lambda inner: OrderedDict(a=inner), lambda inner: Pair(inner, 1)])
def test_a_workflow_returns_objects_with_the_results_in_them(run: Run, hold: Callable[[Any], Any]) -> None:
    returned = run(lambda: hold(three()))
    assert returned == hold(3)
    assert type(returned) is type(hold(3))


@pytest.mark.parametrize("hold", [lambda inner: Box([inner, threading.Lock()]), lambda inner: lambda: inner])
def test_rejects_an_uncopyable_return_value_at_build_time(hold: Callable[[Any], Any]) -> None:
    with pytest.raises(TypeError, match=r"contains the result of three .* return the result in a list, tuple or dict"):
        workflow(id="w")(lambda: hold(three())).build()


def test_named_tuples_are_passed_with_the_results_in_them(run: Run) -> None:
    def passes() -> Any:
        return shown(Pair(three(), [Pair(1, three())])), shown.map([Pair(three(), 1), Pair(1, 2)])

    assert run(passes) == (repr(Pair(3, [Pair(1, 3)])), [repr(Pair(3, 1)), repr(Pair(1, 2))])


@pytest.mark.parametrize(
    ("make", "expected"),
    [
        (lambda: (three() for _ in "ab"), [3, 3]),
        (lambda: map(same, [1, 2]), [1, 2]),
        (lambda: {"a": three()}.values(), [3]),
        (lambda: {"rows": zip([three()], "a", strict=True)}, {"rows": [(3, "a")]}),
    ],
)
def test_calls_within_generators_are_steps(run: Run, make: Callable[[], Any], expected: Any) -> None:
    assert run(lambda: shown(make())) == repr(expected)
    assert run(make) == expected
    assert workflow(id="w")(lambda: shown(make())).plan().steps > 1


def test_file_is_passed_unchanged() -> None:
    with open(__file__) as file:
        assert workflow(id="w")(lambda: task(name="is-it")(lambda argument: argument is file)(file))()


def test_list_is_captured_at_call_time(run: Run) -> None:
    def batches() -> Any:
        batch, sent = [], []
        for number in range(4):
            batch.append(number)
            if len(batch) == 2:
                sent += [same(batch), same.map([batch])]
                batch.clear()
        return sent

    assert run(batches) == [[0, 1], [[0, 1]], [2, 3], [[2, 3]]]


@pytest.mark.parametrize(
    "use",
    [
        lambda result: same(f"{result!r}"),
        lambda result: same({f"{result=}": 1}),
        lambda result: same.map([f"rows: {[result]}"]),
        lambda result: step("shell", config={"run": f"echo {[result]}"}),
        lambda result: str({"rows": result}),
    ],
)
def test_rejects_a_string_containing_the_repr_of_a_result(use: Callable[[Any], Any]) -> None:
    with pytest.raises(TypeError, match="the result of three is not available yet: pass it to a task and format it"):
        workflow(id="w")(lambda: use(three())).build()


def test_string_resembling_an_unknown_result_is_allowed() -> None:
    assert workflow(id="w")(lambda: same("<result of voting>"))() == "<result of voting>"


texts = some.lists(some.sampled_from(["${{", "}}", "'", " inputs.day ", "$", "{", "1", "\n"])).map("".join)


@pytest.mark.slow
@settings(max_examples=40, deadline=None)
@given(texts)
def test_any_string_is_passed_unchanged(text: str) -> None:
    def passes() -> Any:
        return same(text), same({text: (text,), 1: 2}), pair.map([text, (text, three())], right={text: text})

    right = {text: text}
    assert workflow(id="w")(passes)() == (text, {text: (text,), 1: 2}, [(text, right), ((text, 3), right)])


@pytest.mark.slow
def test_strings_reach_a_worker_process_unchanged() -> None:
    text = "run: echo ${{ github.sha }} ${{"
    passes = workflow(id="w")(lambda: pair.map([text], right=text))
    with closing(WorkflowEngine(settings=EngineSettings(isolate_functions=True))) as engine:
        assert anyio.run(passes.execute_on, engine) == [[text, text]]


def test_declared_inputs_are_available_in_templates() -> None:
    def names() -> Any:
        return same("of ${{ inputs.day }}"), same.map(["${{ inputs.day }}"])

    assert workflow(inputs=[InputSpec("day", default="monday")])(names)() == ("of monday", ["monday"])


@pytest.mark.parametrize("make", [io.BytesIO, tempfile.TemporaryFile])
def test_a_file_that_was_written_does_not_arrive_as_an_empty_list(make: Callable[[], Any]) -> None:
    @task
    def draw() -> Any:
        image = make()
        image.write(b"PNG")
        return image

    with workflow(id="w")(lambda: same(draw()))() as image:
        image.seek(0)
        assert image.read() == b"PNG"


def test_stored_file_object_is_restored_or_reported(tmp_path: Path) -> None:
    @task
    def text() -> io.StringIO:
        written = io.StringIO()
        written.write("a,b\n")
        return written

    assert workflow(id="w")(lambda: same(text())).options(store=tmp_path / "w.db")().getvalue() == "a,b\n"
    with tempfile.TemporaryFile() as file, pytest.raises(WorkflowFailed, match="a BufferedRandom cannot be stored"):
        workflow(id="w")(task(name="opens")(lambda: file)).options(store=tmp_path / "w.db")()


def test_a_cursor_becomes_a_list_only_where_it_has_rows() -> None:
    with closing(sqlite3.connect(":memory:", check_same_thread=False)) as database:
        assert isinstance(workflow(id="w")(task(name="new")(lambda: database.cursor()))(), sqlite3.Cursor)
        assert workflow(id="w")(task(name="rows")(lambda: database.execute("SELECT 1")))() == [(1,)]
