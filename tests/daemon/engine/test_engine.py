"""End-to-end tests of the engine as a library, under asyncio and trio."""

import threading
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from contextvars import ContextVar
from pathlib import Path
from typing import Any

import anyio
import anyio.from_thread
import anyio.lowlevel
import pytest
from trio.testing import MockClock

from coterie.engine.context import current_context, heartbeat
from coterie.engine.definition import Result, Task
from coterie.engine.engine import WorkflowEngine
from coterie.engine.executor.state import ExecutionState
from coterie.engine.executor.submissions import ExecutionQueueFull
from coterie.engine.failures import StepFailed
from coterie.engine.journal.port import ExecutionChange, JournalNote, StepRow
from coterie.engine.outcome import WorkflowFailed
from coterie.engine.retry import RetryConfig
from coterie_protocols.errors import InvalidWorkflow, NotFound, UserError

FAST_RETRY = RetryConfig(max_attempts=3, base_delay=0.0)
LIMIT_S = 20.0

Main = Callable[[], Awaitable[None]]


@pytest.fixture(params=["asyncio", "trio"])
def run(request: pytest.FixtureRequest) -> Callable[[Main], None]:
    """Return a function that runs an async function with a timeout, on each event loop backend."""

    async def limited(main: Main) -> None:
        with anyio.fail_after(LIMIT_S):
            await main()

    return lambda main: anyio.run(limited, main, backend=request.param)


Run = Callable[[Main], None]


def test_explicit_task_api(run: Run) -> None:
    async def fetch() -> list[int]:
        return [3, 1, 2]

    def process(fetch: list[int]) -> int:
        return sum(fetch)

    async def main() -> None:
        engine = WorkflowEngine(max_concurrent_tasks=10)
        engine.register_function("fetch", fetch)
        engine.register_function("process", process)
        workflow = engine.create_workflow("etl", name="ETL pipeline")
        workflow.add_task(Task("fetch", function="fetch", timeout=60.0))
        workflow.add_task(Task("process", function="process", dependencies=["fetch"], max_retries=3))
        result = await engine.execute_workflow("etl")
        assert result.status == "completed"
        assert dict(result.results) == {"fetch": [3, 1, 2], "process": 6}
        assert result.counts["completed"] == 2
        assert result.execution_time >= 0
        assert engine.get_workflow_status("etl").status == "completed"
        assert engine.get_workflow_status(result.execution_id).workflow_id == "etl"
        engine.close()

    run(main)


def test_failure_is_reported_and_skips_dependents(run: Run) -> None:
    def bad() -> None:
        raise StepFailed("the file is not there", "configuration")

    async def main() -> None:
        engine = WorkflowEngine()
        workflow = engine.create_workflow("w")
        workflow.add_task(Task("bad", bad, max_retries=5))
        workflow.add_task(Task("after", return_one, dependencies=["bad"]))
        workflow.add_task(Task("beside", return_one))
        result = await engine.execute_workflow("w")
        assert result.status == "failed"
        assert result.errors == {"bad": "the file is not there"}
        assert dict(result.results) == {"beside": 1}
        with pytest.raises(WorkflowFailed, match="the file is not there"):
            result.raise_for_status()
        explanations = {explanation.step: explanation for explanation in engine.explain("w")}
        assert explanations["after"].state == "skipped"
        assert "bad" in explanations["after"].why
        assert explanations["bad"].attempt == 1  # configuration errors are not retried
        assert explanations["bad"].history[0]["message"] == "the file is not there"

    run(main)


def return_one(*_: Any) -> int:
    return 1


def test_retries_until_it_works(run: Run) -> None:
    calls: list[int] = []

    async def flaky() -> str:
        calls.append(current_context().retry_count)
        if len(calls) < 3:
            raise ConnectionError("refused")
        return "there"

    async def main() -> None:
        engine = WorkflowEngine()
        engine.create_workflow("w").add_task(Task("flaky", flaky, retry=FAST_RETRY))
        result = await engine.execute_workflow("w")
        assert result.results["flaky"] == "there"
        assert calls == [0, 1, 2]
        history = engine.explain("w", "flaky")[0].history
        assert [entry["class"] for entry in history] == ["connection", "connection"]

    run(main)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"timeout": 0.05}, "timed out after 0.05 s"),
        ({"total_timeout": 0.05}, "exceeded the total timeout of 0.05 s for all attempts"),
        ({"heartbeat_timeout": 0.05}, "sent no heartbeat for 0.05 s"),
    ],
)
def test_time_limits(run: Run, options: dict[str, Any], message: str) -> None:
    async def main() -> None:
        engine = WorkflowEngine()
        engine.create_workflow("w").add_task(Task("slow", anyio.sleep_forever, **options))
        result = await engine.execute_workflow("w")
        assert result.errors["slow"] == message

    run(main)


class FailureObserver:
    """An observer that sets an event when a step fails."""

    def __init__(self) -> None:
        self.seen = anyio.Event()

    def committed(
        self,
        live: ExecutionState,
        rows: Sequence[StepRow],
        notes: Sequence[JournalNote],
        change: ExecutionChange | None,
    ) -> None:
        if any(row.state == "failed" for row in rows):
            self.seen.set()


def test_queue_timeout(run: Run) -> None:
    async def main() -> None:
        failed = FailureObserver()
        engine = WorkflowEngine(max_concurrent_tasks=1, observers=(failed,))
        workflow = engine.create_workflow("w")
        workflow.add_task(Task("long", failed.seen.wait))
        workflow.add_task(Task("waits", return_one, queue_timeout=0.05))
        result = await engine.execute_workflow("w")
        assert result.errors["waits"] == "timed out after waiting 0.05 s for a free slot"

    run(main)


def test_branches_run_concurrently(run: Run) -> None:
    together = anyio.Event
    inside: list[str] = []
    barrier = threading.Barrier(2, timeout=LIMIT_S)

    async def main() -> None:
        both = together()

        async def one() -> None:
            inside.append(current_context().step_id)
            if len(inside) == 2:
                both.set()
            await both.wait()

        engine = WorkflowEngine()
        workflow = engine.create_workflow("w")
        workflow.add_task(Task("a", one))
        workflow.add_task(Task("b", one))
        workflow.add_task(Task("c", barrier.wait))
        workflow.add_task(Task("d", barrier.wait))
        assert (await engine.execute_workflow("w")).ok

    run(main)


def test_cleanup_error_during_cancellation_is_contained(run: Run) -> None:
    async def fail_to_clean_up() -> None:
        try:
            await anyio.sleep_forever()
        finally:
            raise OSError("it cannot be removed")

    async def main() -> None:
        started = anyio.Event()

        async def work() -> None:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(fail_to_clean_up)
                await anyio.wait_all_tasks_blocked()
                started.set()
                await anyio.sleep_forever()

        async def cancel() -> None:
            await started.wait()
            await engine.cancel_workflow("w", "enough")

        engine = WorkflowEngine()
        engine.create_workflow("w").add_task(Task("work", work))
        async with engine, anyio.create_task_group() as tasks:
            tasks.start_soon(cancel)
            assert (await engine.execute_workflow("w")).status == "cancelled"

    run(main)


def test_cancelling(run: Run) -> None:
    async def main() -> None:
        engine = WorkflowEngine()
        started = anyio.Event()
        cleaned: list[bool] = []

        async def hangs() -> None:
            started.set()
            try:
                await anyio.sleep_forever()
            finally:
                cleaned.append(True)

        workflow = engine.create_workflow("w")
        workflow.add_task(Task("hangs", hangs))
        workflow.add_task(Task("after", return_one, dependencies=["hangs"]))
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(engine.execute_workflow, "w")
            await started.wait()
            await engine.cancel_workflow("w", "enough")
        status = engine.get_workflow_status("w")
        assert status.status == "cancelled"
        assert status.reason == "enough"
        assert cleaned == [True]
        assert status.counts["cancelled"] == 2

    run(main)


def test_pause_and_resume(run: Run) -> None:
    async def main() -> None:
        engine = WorkflowEngine()
        gate, started = anyio.Event(), anyio.Event()

        async def first() -> None:
            started.set()
            await gate.wait()

        workflow = engine.create_workflow("w")
        workflow.add_task(Task("first", first))
        workflow.add_task(Task("second", return_one, dependencies=["first"]))
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(engine.execute_workflow, "w")
            await started.wait()
            assert (await engine.pause_workflow("w")).status == "paused"
            gate.set()
            while engine.get_workflow_status("w").counts["completed"] != 1:
                await anyio.lowlevel.checkpoint()
            assert engine.get_workflow_status("w").counts["pending"] == 1
            await engine.resume_workflow("w")
        assert engine.get_workflow_status("w").status == "completed"

    run(main)


def test_skip_a_hanging_step(run: Run) -> None:
    async def main() -> None:
        engine = WorkflowEngine()
        started = anyio.Event()

        async def hangs() -> None:
            started.set()
            await anyio.sleep_forever()

        workflow = engine.create_workflow("w")
        workflow.add_task(Task("hangs", hangs))
        workflow.add_task(Task("after", return_one, dependencies=["hangs"]))
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(engine.execute_workflow, "w")
            await started.wait()
            await engine.skip_step("w", "hangs", "not needed today")
        result = engine.result(engine.execution("w").id)
        assert result.ok
        assert result.counts["skipped"] == 1
        assert dict(result.results) == {"after": 1}

    run(main)


def test_retry_a_failed_execution(run: Run, tmp_path: Path) -> None:
    broken = [True]
    ran: list[str] = []

    def good() -> int:
        ran.append("good")
        return 7

    def repaired(good: int) -> int:
        ran.append("repaired")
        if broken[0]:
            raise ValueError("broken")
        return good + 1

    async def main() -> None:
        broken[0] = True
        ran.clear()
        engine = WorkflowEngine(store=tmp_path / "engine.db")
        workflow = engine.create_workflow("w")
        workflow.add_task(Task("good", good))
        workflow.add_task(Task("repaired", repaired, dependencies=["good"]))
        workflow.add_task(Task("last", return_one, dependencies=["repaired"]))
        failed = await engine.execute_workflow("w")
        assert failed.counts["failed"] == 1
        assert failed.counts["skipped"] == 1
        broken[0] = False
        result = await engine.retry_workflow(failed.execution_id)
        assert result.ok
        assert result.execution_id == failed.execution_id
        assert dict(result.results) == {"good": 7, "repaired": 8, "last": 1}
        assert ran == ["good", "repaired", "repaired"]
        engine.close()

    run(main)


def test_manual_retry_resets_the_retry_budget(run: Run) -> None:
    calls: list[int] = []

    def bad() -> None:
        calls.append(current_context().attempt)
        raise ConnectionError("refused")

    async def main() -> None:
        calls.clear()
        engine = WorkflowEngine()
        engine.create_workflow("w").add_task(Task("bad", bad, retry=FAST_RETRY))
        failed = await engine.execute_workflow("w")
        assert calls == [1, 2, 3]
        await engine.retry_workflow(failed.execution_id, "bad")
        assert calls == [1, 2, 3, 4, 5, 6]

    run(main)


def test_rerun_reuses_completed_steps(run: Run, tmp_path: Path) -> None:
    ran: list[str] = []

    def note() -> str:
        ran.append(current_context().step_id)
        return current_context().execution_id

    async def main() -> None:
        ran.clear()
        engine = WorkflowEngine(store=tmp_path / "engine.db")
        workflow = engine.create_workflow("w")
        workflow.add_task(Task("a", note))
        workflow.add_task(Task("b", note, dependencies=["a"], args=[]))
        workflow.add_task(Task("c", note, dependencies=["b"], args=[]))
        first = await engine.execute_workflow("w")
        ran.clear()
        rerun = await engine.rerun_workflow(first.execution_id, step="b")
        assert rerun.ok
        assert rerun.execution_id != first.execution_id
        assert ran == ["b", "c"]
        assert rerun.results["a"] == first.execution_id
        assert engine.execution(rerun.execution_id).origin == first.execution_id
        ran.clear()
        await engine.rerun_workflow(first.execution_id)
        assert ran == ["a", "b", "c"]
        engine.close()

    run(main)


def test_interrupted_execution_resumes(run: Run, tmp_path: Path) -> None:
    ran: list[tuple[str, int, str]] = []

    async def main() -> None:
        ran.clear()
        for interrupted in (True, False):
            engine = WorkflowEngine(store=tmp_path / "engine.db")
            reached = anyio.Event()

            async def note() -> int:
                context = current_context()
                ran.append((context.step_id, context.attempt, context.idempotency_key))
                return len(ran)

            async def hang() -> None:
                await note()
                reached.set()  # noqa: B023 - called within this iteration
                if interrupted:  # noqa: B023
                    await anyio.sleep_forever()

            workflow = engine.create_workflow("w")
            workflow.add_task(Task("a", note))
            workflow.add_task(Task("b", hang, dependencies=["a"], args=[]))
            workflow.add_task(Task("c", note, dependencies=["b"], args=[]))
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(lambda: engine.execute_workflow("w", key="once"))  # noqa: B023
                await reached.wait()
                if interrupted:
                    tasks.cancel_scope.cancel()
            engine.close()
        execution = ran[0][2].removesuffix("/a")
        assert ran == [
            ("a", 1, f"{execution}/a"),
            ("b", 1, f"{execution}/b"),
            ("b", 2, f"{execution}/b"),
            ("c", 1, f"{execution}/c"),
        ]

    run(main)


def test_resume_continues_all_unfinished_executions(run: Run, tmp_path: Path) -> None:
    async def main() -> None:
        engine = WorkflowEngine(store=tmp_path / "engine.db")
        workflow = engine.create_workflow("w")
        workflow.add_task(Task("a", "work"))
        engine.register_function("work", anyio.sleep_forever)
        with anyio.move_on_after(0.1):
            await engine.execute_workflow("w")
        engine.close()

        engine = WorkflowEngine(store=tmp_path / "engine.db")
        engine.register_function("work", return_one)
        results = await engine.resume()
        assert [result.status for result in results] == ["completed"]
        kinds = [note.kind for _, note in engine.core.journal.notes(results[0].execution_id)]
        assert kinds == ["lost", "code-changed"]
        engine.close()

    run(main)


def test_key_makes_execution_idempotent(run: Run, tmp_path: Path) -> None:
    ran: list[int] = []

    async def main() -> None:
        ran.clear()
        engine = WorkflowEngine(store=tmp_path / "engine.db")
        engine.create_workflow("w").add_task(Task("a", lambda: ran.append(1)))
        first = await engine.execute_workflow("w", key="2026-11-21")
        second = await engine.execute_workflow("w", key="2026-11-21")
        assert first.execution_id == second.execution_id
        assert ran == [1]
        engine.close()

    run(main)


def test_failed_key_is_reported_and_retried_only_on_request(run: Run, tmp_path: Path) -> None:
    ran: list[str] = []

    async def main() -> None:
        ran.clear()
        engine = WorkflowEngine(store=tmp_path / "engine.db")
        workflow = engine.create_workflow("etl")
        workflow.add_task(Task("fetch", lambda: ran.append("fetch")))
        workflow.add_task(Task("load", lambda: ran.append("load") or 1 / (len(ran) - 2), dependencies=["fetch"]))
        first = await engine.execute_workflow("etl", key="monday")
        assert (first.status, first.earlier) == ("failed", False)
        repeated = await engine.execute_workflow("etl", key="monday")
        assert (repeated.execution_id, repeated.earlier) == (first.execution_id, True)
        assert "nothing was run; pass retry=True" in repeated.reason
        with pytest.raises(WorkflowFailed, match=r"ZeroDivisionError.*retry=True"):
            repeated.raise_for_status()
        assert ran == ["fetch", "load"]
        retried = await engine.execute_workflow("etl", key="monday", retry=True)
        assert (retried.status, retried.execution_id, retried.earlier) == ("completed", first.execution_id, False)
        assert ran == ["fetch", "load", "load"]
        assert (await engine.execute_workflow("etl", key="monday", retry=True)).ok
        assert len(ran) == 3
        engine.close()

    run(main)


def test_rejects_key_of_another_workflow(run: Run) -> None:
    async def main() -> None:
        engine = WorkflowEngine()
        engine.create_workflow("etl").add_task(Task("load", type="process", config={"expression": "fromJSON('{')"}))
        engine.create_workflow("report").add_task(Task("write", lambda: "written"))
        first = await engine.execute_workflow("etl", key="monday")
        with pytest.raises(
            UserError, match=rf"{first.execution_id} of etl was already submitted with the key 'monday'"
        ):
            await engine.execute_workflow("report", key="monday")

    run(main)


def test_fixed_workflow_reuses_unchanged_steps(run: Run, tmp_path: Path) -> None:
    ran: list[str] = []

    def work(name: str, *_: object) -> str:
        ran.append(name)
        if name == "typo":
            raise ValueError(name)
        return name

    def build(engine: WorkflowEngine, *tasks: tuple[str, str, list[str]]) -> None:
        workflow = engine.create_workflow("etl")
        for id_, name, needs in tasks:
            workflow.add_task(Task(id_, work, args=[name], dependencies=needs))

    async def main() -> None:
        ran.clear()
        engine = WorkflowEngine(store=tmp_path / "engine.db")
        build(engine, ("a", "a", []), ("b", "b", []), ("c", "c", ["b"]), ("load", "typo", ["a"]))
        old = await engine.execute_workflow("etl", key="monday")
        assert (old.status, sorted(ran)) == ("failed", ["a", "b", "c", "typo"])
        ran.clear()
        build(engine, ("new", "new", []), ("a", "a", []), ("b", "B", []), ("c", "c", ["b"]), ("load", "load", ["a"]))
        fixed = await engine.execute_workflow("etl", key="monday", retry=True)
        assert (fixed.status, sorted(ran)) == ("completed", ["B", "c", "load", "new"])  # a is unchanged
        assert dict(fixed.results) == {"new": "new", "a": "a", "b": "B", "c": "c", "load": "load"}
        assert engine.execution(fixed.execution_id).origin == old.execution_id
        repeated = await engine.execute_workflow("etl", key="monday")
        assert (repeated.execution_id, repeated.earlier, len(ran)) == (fixed.execution_id, False, 4)
        assert engine.result(old.execution_id).status == "failed"
        engine.close()

    run(main)


def test_full_queue_raises(run: Run) -> None:
    async def main() -> None:
        engine = WorkflowEngine(queue_max=1)
        engine.create_workflow("w").add_task(Task("a", anyio.sleep_forever))
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(engine.execute_workflow, "w")
            while not engine.submissions.live:
                await anyio.lowlevel.checkpoint()
            with pytest.raises(ExecutionQueueFull):
                await engine.execute_workflow("w")
            await engine.cancel_workflow("w")

    run(main)


def test_functions_are_scoped_to_their_workflow(run: Run) -> None:
    async def main() -> None:
        engine = WorkflowEngine()
        arrived, proceed = anyio.Event(), anyio.Event()

        async def wait() -> None:
            arrived.set()
            await proceed.wait()

        def build(name: str) -> None:
            workflow = engine.create_workflow("tell")
            workflow.add_task(Task("wait", wait))
            workflow.add_task(Task("tell", lambda: name, dependencies=["wait"], args=[]))

        async def execute(name: str) -> None:
            results[name] = (await engine.execute_workflow("tell")).results["tell"]

        results: dict[str, str] = {}
        async with anyio.create_task_group() as tasks:
            build("first")
            tasks.start_soon(execute, "first")
            await arrived.wait()
            build("second")  # while the first one runs
            proceed.set()
            await execute("second")
        engine.create_workflow("other").add_task(Task("tell", lambda: "other"))
        assert results == {"first": "first", "second": "second"}
        assert (await engine.execute_workflow("other")).results["tell"] == "other"
        engine.register_function("double", lambda: "registered")
        engine.create_workflow("named").add_task(Task("tell", "double"))
        assert (await engine.execute_workflow("named")).results["tell"] == "registered"

    run(main)


def test_reports_all_problems_at_once(run: Run) -> None:
    async def main() -> None:
        engine = WorkflowEngine()
        workflow = engine.create_workflow("w")
        workflow.add_task(Task("a", return_one, dependencies=["c"]))
        workflow.add_task(Task("b", return_one, dependencies=["a", "nowhere"]))
        workflow.add_task(Task("c", return_one, dependencies=["b"]))
        workflow.add_task(Task("d", type="htpp"))
        with pytest.raises(InvalidWorkflow) as raised:
            await engine.execute_workflow("w")
        message = raised.value.message
        assert "nowhere" in message
        assert "htpp" in message
        assert "http" in message
        assert "a -> c -> b -> a" in message or "a -> b -> c -> a" in message
        with pytest.raises(NotFound):
            await engine.execute_workflow("v")

    run(main)


def test_compensations_run_in_reverse_order_on_failure(run: Run, tmp_path: Path) -> None:
    undone: list[tuple[str, Any]] = []

    def reserve() -> dict[str, int]:
        return {"seat": 12}

    def release(reserve: dict[str, int]) -> None:
        undone.append(("reserve", reserve))

    def pay() -> str:
        return "paid"

    def refund(pay: str) -> None:
        undone.append(("pay", pay))

    def ship() -> None:
        raise PermissionError("not there")

    async def main() -> None:
        undone.clear()
        engine = WorkflowEngine(store=tmp_path / "engine.db")
        workflow = engine.create_workflow("saga")
        workflow.add_task(Task("reserve", reserve, compensate=release))
        workflow.add_task(Task("pay", pay, dependencies=["reserve"], args=[], compensate=refund))
        workflow.add_task(Task("ship", ship, dependencies=["pay"], args=[]))
        result = await engine.execute_workflow("saga")
        assert result.status == "failed"
        assert undone == [("pay", "paid"), ("reserve", {"seat": 12})]
        rows = list(engine.core.journal.rows(result.execution_id))
        assert [row.compensation for row in rows] == ["done", "done", ""]
        engine.close()

    run(main)


def test_rerun_repeats_compensated_steps(run: Run, tmp_path: Path) -> None:
    done: list[str] = []

    async def main() -> None:
        done.clear()
        engine = WorkflowEngine(store=tmp_path / "engine.db")
        workflow = engine.create_workflow("trip")
        workflow.add_task(Task("look", lambda: done.append("look")))
        workflow.add_task(
            Task("book", lambda: done.append("book"), compensate=lambda: done.append("unbook"), dependencies=["look"])
        )
        workflow.add_task(Task("tell", lambda: done.append("tell"), dependencies=["book"]))
        workflow.add_task(Task("pay", lambda: 1 / (len(done) - 3), dependencies=["tell"]))
        failed = await engine.execute_workflow("trip")
        assert (failed.status, done) == ("failed", ["look", "book", "tell", "unbook"])
        rerun = await engine.rerun_workflow(failed.execution_id, failed=True)
        assert (rerun.status, done[4:]) == ("completed", ["book", "tell"])
        engine.close()

    run(main)


def test_map_over_a_step_result(run: Run, tmp_path: Path) -> None:
    running = [0, 0]

    def numbers() -> list[int]:
        return [1, 2, 3, 4, 5]

    async def square(number: int) -> int:
        running[0] += 1
        running[1] = max(running)
        await anyio.wait_all_tasks_blocked()  # lets every other admitted step start
        running[0] -= 1
        return number * number

    async def main() -> None:
        running[:] = [0, 0]
        engine = WorkflowEngine(store=tmp_path / "engine.db")
        engine.register_function("square", square)
        workflow = engine.create_workflow("w")
        workflow.add_task(Task("numbers", numbers))
        step = {"type": "process", "config": {"function": "square"}}
        config = {"items": "${{ steps.numbers.result }}", "step": step, "max_parallel": 2}
        workflow.add_task(Task("squares", type="map", dependencies=["numbers"], config=config))
        workflow.add_task(Task("total", sum, dependencies=["squares"], args=[Result("squares")]))
        result = await engine.execute_workflow("w")
        assert result.errors == {}
        assert result.results["squares"] == [1, 4, 9, 16, 25]
        assert result.results["total"] == 55
        assert running[1] == 2
        engine.close()

    run(main)


def test_signal_and_input(run: Run, tmp_path: Path) -> None:
    async def main() -> None:
        engine = WorkflowEngine(store=tmp_path / "engine.db")
        workflow = engine.create_workflow("w")
        fields = [{"name": "ok", "type": "boolean"}]
        workflow.add_task(Task("ask", type="input", config={"fields": fields}))
        workflow.add_task(Task("wait", type="wait", dependencies=["ask"], config={"signal": "go"}))
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(engine.execute_workflow, "w")
            while not engine.submissions.live:
                await anyio.lowlevel.checkpoint()
            await engine.signal("w", "go", {"n": 1})
            while not any(note.kind == "asked" for _, note in engine.core.journal.notes(engine.execution("w").id)):
                await anyio.lowlevel.checkpoint()
            await engine.answer("w", "ask", {"ok": True})
        result = engine.result(engine.execution("w").id)
        assert result.ok
        assert result.results["ask"] == {"ok": True}
        assert result.results["wait"] == {"n": 1}
        engine.close()

    run(main)


def test_results_must_be_json_only_with_a_store(run: Run, tmp_path: Path) -> None:
    class Thing:
        pass

    thing = Thing()
    seen: list[object] = []

    async def main() -> None:
        for store in (None, tmp_path / "engine.db"):
            seen.clear()
            engine = WorkflowEngine(store=store)
            workflow = engine.create_workflow("w")
            workflow.add_task(Task("make", lambda: thing))
            workflow.add_task(Task("take", seen.append, dependencies=["make"], args=[Result("make")]))
            result = await engine.execute_workflow("w")
            if store is None:
                assert seen == [thing]
                assert result.results["make"] is thing
            else:
                assert "Thing" in result.errors["make"]
            engine.close()

    run(main)


def test_executions_share_the_limits_of_the_engine(run: Run) -> None:
    running = [0, 0]

    async def work() -> None:
        running[0] += 1
        running[1] = max(running)
        await anyio.wait_all_tasks_blocked()  # lets every other admitted step start
        running[0] -= 1

    async def main() -> None:
        running[:] = [0, 0]
        engine = WorkflowEngine(max_concurrent_tasks=3)
        workflow = engine.create_workflow("w")
        for number in range(6):
            workflow.add_task(Task(f"s{number}", work))
        async with engine, anyio.create_task_group() as tasks:
            for _ in range(3):
                tasks.start_soon(engine.execute_workflow, "w")
        assert running == [0, 3]

    run(main)


def test_steps_with_the_same_key_run_serially(run: Run) -> None:
    running = [0, 0]

    async def work() -> None:
        running[0] += 1
        running[1] = max(running)
        await anyio.wait_all_tasks_blocked()  # as above
        running[0] -= 1

    async def main() -> None:
        running[:] = [0, 0]
        engine = WorkflowEngine()
        workflow = engine.create_workflow("w")
        for number in range(4):
            workflow.add_task(Task(f"s{number}", work, key="the database"))
        assert (await engine.execute_workflow("w")).ok
        assert running[1] == 1

    run(main)


def test_sync_functions_do_not_block_the_loop(run: Run) -> None:
    async def main() -> None:
        blocking, freed = anyio.Event(), threading.Event()

        def block() -> bool:
            anyio.from_thread.run_sync(blocking.set)
            return freed.wait(LIMIT_S)

        async def free() -> None:
            await blocking.wait()
            freed.set()

        engine = WorkflowEngine()
        workflow = engine.create_workflow("w")
        workflow.add_task(Task("blocks", block))
        workflow.add_task(Task("frees", free))
        assert (await engine.execute_workflow("w")).results["blocks"] is True

    run(main)


def test_invalid_commands_raise(run: Run) -> None:
    async def main() -> None:
        engine = WorkflowEngine()
        engine.create_workflow("w").add_task(Task("a", return_one))
        result = await engine.execute_workflow("w")
        with pytest.raises(UserError, match="has no failed steps"):
            await engine.retry_workflow(result.execution_id)
        with pytest.raises(UserError, match="completed"):
            await engine.retry_workflow(result.execution_id, "a")
        with pytest.raises(NotFound, match="no step 'b'"):
            await engine.retry_workflow(result.execution_id, "b")
        with pytest.raises(UserError, match="has completed"):
            await engine.pause_workflow(result.execution_id)
        with pytest.raises(NotFound):
            await engine.rerun_workflow(result.execution_id, step="b")

    run(main)


def test_rejected_command_leaves_execution_unchanged(run: Run) -> None:
    async def main() -> None:
        engine = WorkflowEngine()
        gate, started = anyio.Event(), anyio.Event()

        async def first() -> None:
            started.set()
            await gate.wait()

        workflow = engine.create_workflow("w")
        workflow.add_task(Task("first", first))
        workflow.add_task(Task("done", return_one))
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(engine.execute_workflow, "w")
            await started.wait()
            while engine.get_workflow_status("w").counts["completed"] != 1:
                await anyio.lowlevel.checkpoint()
            with pytest.raises(UserError):
                await engine.skip_step("w", "done")
            with pytest.raises(UserError):
                await engine.retry_workflow("w", "first")
            gate.set()
        assert engine.get_workflow_status("w").status == "completed"

    run(main)


def test_a_step_does_not_see_the_context_variables_of_another(run: Run) -> None:
    variable: ContextVar[str] = ContextVar("variable", default="unset")

    async def sets() -> str:
        variable.set("set")
        return variable.get()

    async def reads() -> str:
        return variable.get()

    async def main() -> None:
        engine = WorkflowEngine()
        workflow = engine.create_workflow("w")
        workflow.add_task(Task("sets", sets))
        workflow.add_task(Task("reads", reads, dependencies=["sets"], args=[]))
        result = await engine.execute_workflow("w")
        assert dict(result.results) == {"sets": "set", "reads": "unset"}

    run(main)


def test_timely_heartbeat_keeps_a_step_alive() -> None:
    clock = MockClock()  # only the steps advance it, so machine load has no effect

    async def live() -> str:
        for _ in range(6):
            clock.jump(0.15)
            await anyio.lowlevel.checkpoint()
            heartbeat("on it")
        return "done"

    def live_in_a_thread() -> str:
        for _ in range(6):
            anyio.from_thread.run_sync(clock.jump, 0.15)
            current_context().heartbeat()
        return "done"

    async def main() -> None:
        engine = WorkflowEngine()
        workflow = engine.create_workflow("w")
        workflow.add_task(Task("async", live, heartbeat_timeout=0.2))
        workflow.add_task(Task("sync", live_in_a_thread, heartbeat_timeout=0.2, dependencies=["async"], args=[]))
        result = await engine.execute_workflow("w")
        assert dict(result.results) == {"async": "done", "sync": "done"}

    anyio.run(main, backend="trio", backend_options={"clock": clock})


def test_more_ready_steps_than_offer_limit(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coterie.engine.executor.ready_steps.OFFERED_MAX", 3)
    order: list[str] = []

    async def note() -> None:
        order.append(current_context().step_id)

    async def main() -> None:
        order.clear()
        engine = WorkflowEngine(max_concurrent_tasks=1)
        workflow = engine.create_workflow("w")
        for number in range(20):
            workflow.add_task(Task(f"s{number}", note))
        workflow.add_task(Task("urgent", note, priority=1.0))
        assert (await engine.execute_workflow("w")).ok
        assert order[:2] == ["urgent", "s0"]
        assert order[1:] == [f"s{number}" for number in range(20)]

    run(main)


def test_command_racing_with_completion_gets_a_response(run: Run) -> None:
    async def main() -> None:
        for turns in range(12):  # event loop iterations before the command
            engine = WorkflowEngine()
            engine.create_workflow("w").add_task(Task("a", anyio.lowlevel.checkpoint))
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(engine.execute_workflow, "w")
                for _ in range(turns):
                    await anyio.lowlevel.checkpoint()
                with suppress(UserError):
                    await engine.pause_workflow("w")
                    await engine.resume_workflow("w")
            assert engine.get_workflow_status("w").status == "completed"

    run(main)


def test_history_records_why_there_was_no_retry(run: Run) -> None:
    def bad() -> None:
        raise StepFailed("no such table", "configuration")

    async def main() -> None:
        engine = WorkflowEngine()
        engine.create_workflow("w").add_task(Task("bad", bad, retry=FAST_RETRY))
        await engine.execute_workflow("w")
        (entry,) = engine.explain("w", "bad")[0].history
        assert entry["no_retry"] == "errors of class 'configuration' are not retried"

    run(main)
