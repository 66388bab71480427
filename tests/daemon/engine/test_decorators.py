"""Tests for the `@task` and `@workflow` decorators."""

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

from coterie.client.workflow_function import workflow
from coterie.engine.context import current_context
from coterie.engine.decorators import step, task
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


def test_execute_works_inside_an_event_loop() -> None:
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


def test_plan_prints_as_a_diagram() -> None:
    assert str(etl.plan(1)).splitlines()[0].split()[1:] == ["fetch", "process"]


def test_execute_on_uses_the_given_engine(tmp_path: Path) -> None:
    async def main() -> None:
        engine = WorkflowEngine(store=tmp_path / "engine.db")
        assert await etl.execute_on(engine, 3) == {"total": 12}
        assert engine.get_workflow_status("etl").counts["completed"] == 7
        engine.close()

    anyio.run(main)


def test_after_orders_steps_and_options_apply_to_one_call() -> None:
    order: list[str] = []

    @task
    def note() -> None:
        order.append(current_context().step_id)

    @workflow(id="in-order", max_parallel=1)
    def in_order() -> None:
        last = note()
        first = note.options(priority=1.0)()
        last.after([first])
        with pytest.raises(TypeError, match=r"after\(\) expects task results, not 'note'"):
            last.after("note")  # type: ignore[arg-type]

    in_order()
    assert order == ["note-2", "note"]


def test_steps_of_other_types() -> None:
    @workflow
    def shells() -> str:
        greeting: str = step("shell", "greet", config={"run": "echo hello $WHO", "env": {"WHO": "you"}})
        echoed: str = step("shell", config={"run": "cat", "stdin": greeting})
        return echoed

    assert shells() == "hello you"


def test_rejects_step_settings_outside_of_config() -> None:
    @workflow
    def made(**wrong: Any) -> None:
        first = step("shell", config={"run": "true"})
        step("shell", after=first, **wrong)

    with pytest.raises(UserError, match="has no option 'run'"):
        made.build(run="make")
    with pytest.raises(UserError, match="config must be a dict, got 'make'"):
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


def test_build_error_traceback_omits_the_event_loop() -> None:
    @workflow
    def compares() -> bool:
        return fetch(3) == [0, 1, 2]

    calls: list[Callable[[], object]] = [compares, lambda: etl(), lambda: etl.options(store=Path())(3)]  # type: ignore[call-arg]
    for call in calls:
        with pytest.raises((TypeError, UserError)) as caught:
            call()
        assert not [entry for entry in caught.traceback if "anyio" in str(entry.path) or "asyncio" in str(entry.path)]


def test_step_result_is_unavailable_at_build_time() -> None:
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
    with pytest.raises(UserError, match="outside a workflow function"):
        step("shell", config={"run": "true"})
    with pytest.raises(UserError, match="unknown task option"):
        task(tiemout=3)


@task
def newest(day: str) -> str:
    return f"orders-{day}"


@pytest.mark.parametrize(
    ("use", "hint"),
    [
        (lambda name: f"/data/{name}.csv", "pass it to a task and format it there"),
        (lambda name: "/data/%s.csv" % name, "pass it to a task and format it there"),  # noqa: UP031 - people write it
        (lambda name: "/data/" + name, "pass it to a task and compute with it there"),
        (lambda name: Path("/data") / name, "pass it to a task and compute with it there"),
        (open, "pass it to a task and format it there"),
        (lambda name: name == "orders-17", "branch inside a task"),
        (lambda name: name in ["orders-17"], "branch inside a task"),
        (lambda name: name < "p", "branch inside a task"),
        (lambda name: name + name[0], "pass it to a task and compute with it there"),
        (lambda name: [*name], r"iterate with task\.map.* or access elements by index, as in pair\[0\]"),
        (len, "pass it to a task and compute with it there"),
        (
            lambda name: name.__array__(copy=None),
            "pass it to a task and compute with it there",
        ),  # as called by numpy.sum(name)
        (lambda name: name >> name, r"use second\.after\(first\)"),
        (lambda name: name.upper(), "pass it to a task and read 'upper' there"),
        (lambda frame: setattr(frame, "columns", ["a"]), "pass it to a task that modifies and returns it"),
        (lambda frame: operator.setitem(frame, "total", 3), "pass it to a task that modifies and returns it"),
    ],
)
def test_rejects_use_of_a_result_at_build_time(use: Any, hint: str) -> None:
    @workflow
    def looks() -> None:
        use(newest("17"))

    with pytest.raises((TypeError, AttributeError), match=f"the result of newest is not available yet: .*{hint}"):
        looks.build()


def test_item_of_a_result_can_be_passed_on(tmp_path: Path) -> None:
    @task
    def measured() -> dict[str, Any]:
        return {"rows": [1, 2, 3], "by day": {"monday": 4}}

    @workflow
    def parts() -> Any:
        measurement = measured()
        return (
            double.map(measurement["rows"]),
            measurement["by day"]["monday"],
            measurement["rows"][1:],
            fetch(4)[fetch(3)[2]],
        )

    assert parts() == ([2, 4, 6], 4, [2, 3], 2)
    assert parts.options(store=tmp_path / "w.db")() == parts()
    assert "measured-by-day" in parts.plan().batches[1]

    @workflow
    def missing() -> Any:
        return measured()["row" * 50]

    with pytest.raises(WorkflowFailed, match=r"measured-rowrow[^:]*: KeyError: 'rowrow"):
        missing()


def test_result_placeholders_are_hashable_and_printable() -> None:
    seen: list[object] = []

    @workflow
    def keeps() -> None:
        placeholder = newest("1")
        seen.extend([{placeholder: 1}[placeholder], {placeholder, placeholder} == {placeholder}, repr(placeholder)])

    keeps.build()
    assert seen == [1, True, "<result of newest>"]


def test_call_inside_an_event_loop_suggests_execute() -> None:
    async def main() -> None:
        with pytest.raises(RuntimeError, match=r"await etl\.execute\(\.\.\.\)"):
            etl(2)

    anyio.run(main)
    anyio.run(main, backend="trio")


def test_rejects_results_nested_in_objects_and_async_workflows() -> None:
    class Box:
        def __init__(self, inner: object) -> None:
            self.inner = inner

    @workflow
    def hides() -> None:
        total(Box(newest("1")))  # type: ignore[arg-type]

    with pytest.raises(TypeError, match="Box contains the result of newest, which is not available yet"):
        hides.build()
    with pytest.raises(UserError, match="later cannot be async"):

        @workflow
        async def later() -> None:
            newest("1")


def test_names_are_sanitized_to_valid_ids() -> None:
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
    with pytest.raises(UserError, match=r"cannot derive a workflow ID from the name '获取'"):
        workflow(id="")(type("Named", (), {"__name__": "获取", "__call__": lambda _: None})())


@pytest.mark.parametrize(
    ("options", "pattern"),
    [
        ({"retry": 3}, r"retry must be a RetryConfig, got 3.*\n.*max_retries"),
        ({"max_retries": "3"}, "max_retries must be an integer, got '3'"),
        ({"compensate": 3}, "compensate must be a function that undoes the task, got 3"),
        ({"retries": 3}, r"unknown task option 'retries'\n.*max_retries"),
    ],
)
def test_invalid_option_is_reported_at_decoration_time(options: dict[str, Any], pattern: str) -> None:
    with pytest.raises(UserError) as caught:
        task(**options)
    assert re.search(pattern, "".join(traceback.format_exception_only(caught.value)))


def test_decorators_reject_non_functions() -> None:
    with pytest.raises(UserError, match="task takes a function, not 'fetch'"):
        task("fetch")  # type: ignore[call-overload]
    with pytest.raises(UserError, match="workflow takes a function, not 'etl'"):
        workflow("etl")  # type: ignore[call-overload]
    with pytest.raises(UserError, match="unknown workflow option 'retries'"):
        workflow(retries=3)  # type: ignore[call-overload]


def test_invalid_arguments_fail_at_build_time() -> None:
    for wrong in (lambda: total(), lambda: total([], 1, 2), lambda: total([], begin=1), lambda: double.map([1], to=3)):
        with pytest.raises(TypeError, match=r"^(add-up|double)\(\): (missing a|too many|got an unexpected)"):
            workflow(wrong).build()


def test_a_task_is_mapped_over_several_lists(tmp_path: Path) -> None:
    @workflow
    def scaled(count: int) -> list[list[int]]:
        products = double.map([1, 2], [3, 4])
        return [products, double.map(fetch(count), [5, 6, 7]), double.map(fetch(2), products)]

    assert total.map([[1], [2]], (3, 4)) == [4, 6]
    assert scaled(3) == [[3, 8], [0, 6, 14], [0, 8]]
    assert scaled.options(store=tmp_path / "store.db", key=1)(3) == [[3, 8], [0, 6, 14], [0, 8]]


def test_map_reports_lists_of_different_lengths() -> None:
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

    with pytest.raises(UserError, match=r"limited has options .* that do not apply inside another workflow"):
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


def test_results_used_as_dict_keys_are_resolved() -> None:
    @task
    def give(value: Any) -> Any:
        return value

    @workflow
    def keys() -> Any:
        return [{newest("1"): 1}, give({newest("2"): 2})]

    assert keys() == [{"orders-1": 1}, {"orders-2": 2}]


def test_attributes_from_other_frameworks_get_a_hint() -> None:
    with pytest.raises(
        AttributeError, match=r"a task has no attribute 'submit': call it as fetch\(\.\.\.\), or .* fetch\.map"
    ):
        fetch.submit(1)  # type: ignore[attr-defined]
    with pytest.raises(AttributeError, match=r"a workflow has no attribute 'serve'; available: .*execute.*register"):
        etl.serve()  # type: ignore[attr-defined]
    assert copy.copy(fetch)(2) == [0, 1]


def test_workflow_with_a_store_resumes_by_key(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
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
    with pytest.raises(UserError, match=r"the key 'monday' belongs to .* with other arguments"):
        monday("tuesday")
    with pytest.raises(UserError, match="a key requires a store"):
        nightly.options(key="monday")("monday")


def test_an_engine_takes_ids_and_built_workflows() -> None:
    engine = WorkflowEngine()
    with pytest.raises(UserError, match="expected a Workflow"):
        engine.add_workflow(etl)  # type: ignore[arg-type]
    with pytest.raises(UserError, match="expected a workflow ID"):
        engine.plan(engine.add_workflow(etl.build(1)))  # type: ignore[arg-type]
