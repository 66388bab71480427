"""The short form: tasks and workflows as functions."""

import copy
import functools
import itertools
import operator
import re
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any

import anyio
import pytest

from coterie.engine.context import current_context
from coterie.engine.decorators import step, task, workflow
from coterie.engine.engine import WorkflowEngine
from coterie.engine.outcome import WorkflowFailed
from coterie_protocols.errors import UserError


@task
def fetch(count: int) -> list[int]:
    """Returns that many numbers."""
    return list(range(count))


@task(max_retries=2, timeout=10)
async def double(number: int, by: int = 2) -> int:
    return number * by


@task(name="add-up")
def total(numbers: list[int], start: int = 0) -> int:
    return sum(numbers, start)


@workflow
def etl(count: int) -> dict[str, int]:
    numbers = fetch(count)
    doubled = double.map(numbers, max_parallel=2, by=3)
    return {"total": total(doubled, start=total(numbers))}


def test_a_task_is_a_plain_function_outside_of_a_workflow() -> None:
    assert fetch(3) == [0, 1, 2]
    assert fetch.fn is not fetch
    assert fetch.__doc__ == "Returns that many numbers."
    assert total.map([[1], [2]]) == [1, 2]


def test_calling_a_workflow_executes_it() -> None:
    assert etl(4) == {"total": 18 + 6}


def test_inside_of_a_loop() -> None:
    async def main() -> None:
        assert await etl.execute(2) == {"total": 4}

    anyio.run(main, backend="trio")


def test_the_plan_is_known_before_anything_runs() -> None:
    plan = etl.plan(3)
    assert plan.batches == (("fetch",), ("double", "add-up"), ("add-up-2",))
    built = etl.build(3).spec()
    assert {step.id: step.needs for step in built.steps} == {
        "fetch": (),
        "double": ("fetch",),
        "add-up": ("fetch",),
        "add-up-2": ("double", "add-up"),
    }


def test_a_plan_is_printed_as_a_drawing() -> None:
    assert str(etl.plan(1)).splitlines()[0].split()[1:] == ["fetch", "process"]


def test_on_an_engine_of_your_own(tmp_path: Path) -> None:
    async def main() -> None:
        engine = WorkflowEngine(store=tmp_path / "engine.db")
        assert await etl.execute_on(engine, 3) == {"total": 12}
        assert engine.get_workflow_status("etl").counts["completed"] == 7
        engine.close()

    anyio.run(main)


def test_order_without_results_and_options_for_one_call() -> None:
    order: list[str] = []

    @task
    def note() -> None:
        order.append(current_context().step_id)

    @workflow(id="in-order", max_parallel=1)
    def in_order() -> None:
        last = note()
        first = note.options(priority=1.0)()
        last.after([first])
        with pytest.raises(TypeError, match=r"after\(\) takes what tasks returned, not 'note'"):
            last.after("note")  # type: ignore[arg-type]

    in_order()
    assert order == ["note-2", "note"]


def test_steps_of_other_types() -> None:
    @workflow
    def shells() -> str:
        told: str = step("shell", "greet", config={"run": "echo hello $WHO", "env": {"WHO": "you"}})
        again: str = step("shell", config={"run": "cat", "stdin": told})
        return again

    assert shells() == "hello you"


def test_settings_of_steps_beside_their_config_are_told() -> None:
    @workflow
    def made(**wrong: Any) -> None:
        first = step("shell", config={"run": "true"})
        step("shell", after=first, **wrong)

    with pytest.raises(UserError, match="has no option 'run'"):
        made.build(run="make")
    with pytest.raises(UserError, match="config is 'make', and no dict"):
        made.build(config="make")
    assert made.build(config={"run": "make"}).spec().steps[1].needs == ("shell",)


def test_a_failure_is_raised() -> None:
    @task
    def bad() -> None:
        raise ValueError("not like this")

    @workflow
    def fails() -> None:
        bad()

    with pytest.raises(WorkflowFailed, match="not like this") as caught:
        fails()
    assert len(caught.traceback) == 2, "the call, and where it is raised"


def test_a_mistake_of_the_workflow_is_told_without_the_event_loop() -> None:
    @workflow
    def compares() -> bool:
        return fetch(3) == [0, 1, 2]

    calls: list[Callable[[], object]] = [compares, lambda: etl(), lambda: etl.options(store=Path())(3)]  # type: ignore[call-arg]
    for call in calls:
        with pytest.raises((TypeError, UserError)) as caught:
            call()
        assert not [each for each in caught.traceback if "anyio" in str(each.path) or "asyncio" in str(each.path)]


def test_what_a_step_returns_is_not_known_while_the_workflow_is_built() -> None:
    @workflow
    def loops() -> None:
        for _ in fetch(3):
            pass

    @workflow
    def branches() -> None:
        if fetch(3):
            pass

    with pytest.raises(TypeError, match=r"task\.map"):
        loops.build()
    with pytest.raises(TypeError, match="branch inside a task"):
        branches.build()
    with pytest.raises(UserError, match="workflow functions"):
        step("shell", config={"run": "true"})
    with pytest.raises(UserError, match="no option"):
        task(tiemout=3)


@task
def newest(day: str) -> str:
    return f"orders-{day}"


@pytest.mark.parametrize(
    ("look", "way_out"),
    [
        (lambda name: f"/data/{name}.csv", "write the text in a task"),
        (lambda name: "/data/%s.csv" % name, "write the text in a task"),  # noqa: UP031 - people write it
        (lambda name: "/data/" + name, "compute with it in a task"),
        (lambda name: Path("/data") / name, "compute with it in a task"),
        (open, "write the text in a task"),
        (lambda name: name == "orders-17", "branch inside a task"),
        (lambda name: name in ["orders-17"], "branch inside a task"),
        (lambda name: name < "p", "branch inside a task"),
        (lambda name: name + name[0], "compute with it in a task"),
        (lambda name: [*name], r"map a task over it, .* or take its parts by index, pair\[0\]"),
        (len, "compute with it in a task"),
        (lambda name: name.__array__(copy=None), "compute with it in a task"),  # as numpy.sum(name) asks for it
        (lambda name: name >> name, r"write second\.after\(first\)"),
        (lambda name: name.upper(), "take its 'upper' in a task"),
        (lambda frame: setattr(frame, "columns", ["a"]), "change it in a task"),
        (lambda frame: operator.setitem(frame, "total", 3), "change it in a task"),
    ],
)
def test_a_result_that_is_looked_at_while_the_workflow_is_built_is_refused(look: Any, way_out: str) -> None:
    @workflow
    def looks() -> None:
        look(newest("17"))

    with pytest.raises((TypeError, AttributeError), match=f"what newest returns is not known yet: .*{way_out}"):
        looks.build()


def test_a_part_of_a_result_is_passed_on(tmp_path: Path) -> None:
    @task
    def measured() -> dict[str, Any]:
        return {"rows": [1, 2, 3], "by day": {"monday": 4}}

    @workflow
    def parts() -> Any:
        found = measured()
        return double.map(found["rows"]), found["by day"]["monday"], found["rows"][1:], fetch(4)[fetch(3)[2]]

    assert parts() == ([2, 4, 6], 4, [2, 3], 2)
    assert parts.options(store=tmp_path / "w.db")() == parts()
    assert "measured-by-day" in parts.plan().batches[1]

    @workflow
    def missing() -> Any:
        return measured()["row" * 50]

    with pytest.raises(WorkflowFailed, match=r"measured-rowrow[^:]*: KeyError: 'rowrow"):
        missing()


def test_results_may_stand_in_sets_and_be_shown() -> None:
    seen: list[object] = []

    @workflow
    def keeps() -> None:
        one = newest("1")
        seen.extend([{one: 1}[one], {one, one} == {one}, repr(one)])

    keeps.build()
    assert seen == [1, True, "<result of newest>"]


def test_a_call_within_an_event_loop_names_the_way_that_works_there() -> None:
    async def cell() -> None:
        with pytest.raises(RuntimeError, match=r"await etl\.execute\(\.\.\.\)"):
            etl(2)

    anyio.run(cell)
    anyio.run(cell, backend="trio")


def test_results_hidden_in_objects_and_async_workflows_are_refused() -> None:
    class Box:
        def __init__(self, inner: object) -> None:
            self.inner = inner

    @workflow
    def hides() -> None:
        total(Box(newest("1")))  # type: ignore[arg-type]

    with pytest.raises(TypeError, match="Box holds what newest returns, which is not known yet"):
        hides.build()
    with pytest.raises(UserError, match="later is async"):

        @workflow
        async def later() -> None:
            newest("1")


def test_names_that_no_id_can_have_become_ids() -> None:
    @task
    def _load() -> str:
        return current_context().step_id

    @task
    def größe() -> str:
        return current_context().step_id

    @task(name="Tell the boss (twice)")
    def tell() -> str:
        return current_context().step_id

    @workflow
    def _nightly() -> list[str]:
        return [_load(), größe(), tell(), task(lambda: current_context().step_id)()]

    assert _nightly() == ["load", "groe", "Tell-the-boss-twice", "lambda"]
    assert (task(name="add_up")(tell.fn).task_name, task(name="a-")(tell.fn).task_name) == ("add_up", "a-")
    assert _nightly.id == "nightly"
    with pytest.raises(UserError, match=r"'获取' has no letters"):
        workflow(id="")(type("Named", (), {"__name__": "获取", "__call__": lambda _: None})())


@pytest.mark.parametrize(
    ("options", "told"),
    [
        ({"retry": 3}, r"retry is 3; .*\n.*max_retries"),
        ({"max_retries": "3"}, "max_retries is '3'; it must be a whole number"),
        ({"compensate": 3}, "compensate is 3; it must be a function"),
        ({"retries": 3}, r"no option 'retries'\n.*max_retries"),
    ],
)
def test_a_wrong_option_is_told_where_it_is_written(options: dict[str, Any], told: str) -> None:
    with pytest.raises(UserError) as caught:
        task(**options)
    assert re.search(told, "".join(traceback.format_exception_only(caught.value)))


def test_decorators_that_got_no_function_say_how_they_are_written() -> None:
    with pytest.raises(UserError, match="task takes a function, not 'fetch'"):
        task("fetch")  # type: ignore[call-overload]
    with pytest.raises(UserError, match="workflow takes a function, not 'etl'"):
        workflow("etl")  # type: ignore[call-overload]
    with pytest.raises(UserError, match="a workflow has no option 'retries'"):
        workflow(retries=3)  # type: ignore[call-overload]


def test_a_call_that_cannot_go_well_fails_before_anything_runs() -> None:
    for wrong in (lambda: total(), lambda: total([], 1, 2), lambda: total([], begin=1), lambda: double.map([1], to=3)):
        with pytest.raises(TypeError, match=r"^(add-up|double)\(\): (missing a|too many|got an unexpected)"):
            workflow(wrong).build()


def test_a_task_is_mapped_over_several_lists(tmp_path: Path) -> None:
    @workflow
    def scaled(count: int) -> list[list[int]]:
        known = double.map([1, 2], [3, 4])
        return [known, double.map(fetch(count), [5, 6, 7]), double.map(fetch(2), known)]

    assert total.map([[1], [2]], (3, 4)) == [4, 6]
    assert scaled(3) == [[3, 8], [0, 6, 14], [0, 8]]
    assert scaled.options(store=tmp_path / "store.db", key=1)(3) == [[3, 8], [0, 6, 14], [0, 8]]


def test_lists_of_other_lengths_are_named() -> None:
    expected = "the list for 'start' has more items than the 2 for 'numbers'"
    with pytest.raises(ValueError, match=expected):
        total.map([[1], [2]], itertools.count())
    with pytest.raises(ValueError, match=expected):
        workflow(lambda: total.map([[1], [2]], [3, 4, 5])).build()
    with pytest.raises(WorkflowFailed, match="the list for 'number' has more items than the 2 for 'by'"):
        workflow(lambda: double.map(fetch(3), [1, 2]))()
    with pytest.raises(TypeError, match="too many positional arguments"):
        fetch.map([1], [2])


def test_a_decorator_may_add_arguments() -> None:
    def connected(function: Callable[..., Any]) -> Callable[..., Any]:
        @functools.wraps(function)
        def call(*args: Any) -> Any:
            return function("connection", *args)

        return call

    @task
    @connected
    def load(connection: str, day: str) -> str:
        return f"{day} by {connection}"

    @workflow
    def loads() -> str:
        return load("monday")

    assert loads() == "monday by connection"


def test_a_workflow_called_in_another_adds_its_steps() -> None:
    @workflow
    def twice(count: int) -> int:
        return total(double.map(fetch(count)))

    @workflow
    def both() -> list[int]:
        return [twice(3), twice(4)]

    assert both() == [6, 12]
    assert len(both.plan().batches) == 3

    @workflow(timeout=3)
    def limited() -> None:
        fetch(1)

    with pytest.raises(UserError, match="limited has options of its own"):
        workflow(lambda: limited()).build()


def test_tasks_may_be_static_and_class_methods() -> None:
    class Shop:
        @task
        @staticmethod
        def one(x: int) -> int:
            return x

        @staticmethod
        @task
        def two(x: int) -> int:
            return x

        @task
        @classmethod
        def name(cls) -> str:
            return cls.__name__

        @workflow
        def all(self) -> list[object]:
            return [self.one(1), self.two(2), self.name()]

    assert Shop().all() == [1, 2, "Shop"]


def test_results_as_keys_are_results_in_the_end() -> None:
    @task
    def give(value: Any) -> Any:
        return value

    @workflow
    def keys() -> Any:
        return [{newest("1"): 1}, give({newest("2"): 2})]

    assert keys() == [{"orders-1": 1}, {"orders-2": 2}]


def test_words_of_other_tools_are_answered_with_ours() -> None:
    with pytest.raises(AttributeError, match=r"a task has no 'submit': call it, fetch\(\.\.\.\), or .* fetch\.map"):
        fetch.submit(1)  # type: ignore[attr-defined]
    with pytest.raises(AttributeError, match=r"a workflow has no 'serve': it has .*execute.*register"):
        etl.serve()  # type: ignore[attr-defined]
    assert copy.copy(fetch)(2) == [0, 1]


def test_a_workflow_with_a_store_goes_on_by_its_key(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    ran: list[str] = []

    @task
    def load(day: str) -> str:
        ran.append(day)
        return day

    @task
    def check(day: str) -> str:
        if ran == ["monday"]:
            ran.append("failed")
            raise ValueError("no such day")
        return day

    @workflow
    def nightly(day: str) -> str:
        return check(load(day))

    monday = nightly.options(store=tmp_path / "etl.db", key="monday")
    for _ in range(2):
        with pytest.raises(WorkflowFailed, match="no such day"):
            monday("monday")
    assert "nightly already ended as failed with key 'monday' and was not run again" in caplog.text
    assert nightly.options(store=tmp_path / "etl.db", key="monday", retry=True)("monday") == "monday"
    assert ran == ["monday", "failed"]
    assert monday("tuesday") == "monday"
    assert "key 'monday' belongs to a different plan of nightly" in caplog.text
    with pytest.raises(UserError, match="a key needs a store"):
        nightly.options(key="monday")("monday")


def test_an_engine_takes_ids_and_built_workflows() -> None:
    engine = WorkflowEngine()
    with pytest.raises(UserError, match="is no Workflow"):
        engine.add_workflow(etl)  # type: ignore[arg-type]
    with pytest.raises(UserError, match="a workflow is named by its id"):
        engine.plan(engine.add_workflow(etl.build(1)))  # type: ignore[arg-type]
