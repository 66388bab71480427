"""Tests for using an engine from multiple threads, after it is closed, and when steps fail."""

import asyncio  # noqa: TID251 - web frameworks run an asyncio loop per thread
import os
import threading
import traceback
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import date
from pathlib import Path
from uuid import uuid4

import anyio
import anyio.lowlevel
import pytest

from coterie import Task, Workflow
from coterie.client.workflow_function import workflow
from coterie.engine.context import current_context
from coterie.engine.decorators import task
from coterie.engine.engine import WorkflowEngine
from coterie.engine.executor.results import CACHED_BYTES_MAX, ResultStore
from coterie.engine.executor.submissions import CACHED_RESULTS_MAX
from coterie.engine.functions.worker_handle import WorkerProcess
from coterie.engine.journal.port import ExecutionRecord, StepRow
from coterie.engine.journal.sqlite_journal import SqliteJournal
from coterie.engine.model import InputSpec
from coterie.engine.outcome import WorkflowFailed
from coterie.engine.retry import RetryConfig
from coterie.engine.settings import EngineSettings
from coterie_protocols.errors import UserError


@pytest.mark.parametrize("stored", [True, False])
def test_threads_take_turns_with_one_engine(tmp_path: Path, stored: bool) -> None:
    engine = WorkflowEngine(store=tmp_path / "engine.db" if stored else None)
    order = engine.create_workflow("order")
    order.add_task(Task("charge", lambda: 1))
    order.add_task(Task("mail", lambda charge: charge + 1, dependencies=["charge"]))
    seen: Counter[str] = Counter()

    def view(number: int) -> None:
        try:
            seen[asyncio.run(engine.execute_workflow("order", key=f"order-{number}")).status] += 1
        except Exception as error:  # noqa: BLE001 - the test inspects the error
            seen[repr(error)] += 1

    requests = [threading.Thread(target=view, args=(number,)) for number in range(20)]
    for request in requests:
        request.start()
    for request in requests:
        request.join()
    engine.close()
    assert seen == {"completed": 20}


def test_cancelled_waiter_does_not_block_other_threads() -> None:
    engine = WorkflowEngine()
    start, go_on = threading.Event(), threading.Event()
    engine.create_workflow("long").add_task(Task("wait", lambda: (start.set(), go_on.wait())[1]))
    engine.create_workflow("short").add_task(Task("one", lambda: 1))
    other = threading.Thread(target=asyncio.run, args=(engine.execute_workflow("long"),))
    other.start()
    start.wait()

    async def main() -> None:
        with anyio.move_on_after(0.05) as waited:
            await engine.execute_workflow("short")
        assert waited.cancelled_caught
        with pytest.raises(UserError, match="another thread is using this engine"):
            await engine.cancel_workflow("long")
        go_on.set()
        assert (await engine.execute_workflow("short")).ok

    asyncio.run(main())
    other.join()
    assert engine.get_workflow_status("long").status == "completed"


def test_an_engine_that_is_held_open_belongs_to_its_thread() -> None:
    engine = WorkflowEngine()
    engine.create_workflow("w").add_task(Task("one", lambda: 1))

    def other() -> None:
        asyncio.run(engine.execute_workflow("w"))

    async def main() -> None:
        async with engine:
            with pytest.raises(UserError, match="another thread is using this engine"):
                await anyio.to_thread.run_sync(other)

    anyio.run(main)


@pytest.mark.parametrize("stored", [True, False])
def test_results_can_be_read_after_the_engine_was_closed(tmp_path: Path, stored: bool) -> None:
    engine = WorkflowEngine(store=tmp_path / "engine.db" if stored else None)
    steps = engine.create_workflow("w")
    steps.add_task(Task("large", lambda: (1, "x" * 100_000)))
    steps.add_task(Task("bad", lambda: 1 / 0))
    result = anyio.run(engine.execute_workflow, "w")
    engine.close()
    assert result.results["large"] == (1, "x" * 100_000)
    assert "StepResults({'large'" in repr(result)
    with pytest.raises(UserError, match="this engine is closed"):
        anyio.run(engine.execute_workflow, "w")


def test_accepts_non_string_keys(tmp_path: Path) -> None:
    engine = WorkflowEngine(store=tmp_path / "engine.db")
    engine.create_workflow("w").add_task(Task("one", lambda: 1))

    async def main() -> None:
        for key in (uuid4(), date(2026, 1, 2), 17):
            first = await engine.execute_workflow("w", key=key)
            assert (await engine.execute_workflow("w", key=str(key))).execution_id == first.execution_id

    anyio.run(main)
    engine.close()


# --- errors and logs ---


@task
def divide(number: int) -> float:
    return 1 / number


@workflow
def fails() -> list[float]:
    return divide.map([1, 0])


def test_failure_includes_the_traceback() -> None:
    with pytest.raises(
        WorkflowFailed, match=r"1 of 2 items did not complete: divide\[1\] \(ZeroDivisionError"
    ) as raised:
        fails()
    reported = "".join(traceback.format_exception(raised.value))
    line = divide.fn.__code__.co_firstlineno + 2
    assert f'test_using_engines.py", line {line}, in divide' in reported
    assert "in divide[1]:" in reported
    print(raised.value.result)


APART = """
import logging
log = logging.getLogger("etl")

def load():
    log.debug("not this")
    log.info("loading %s rows", 3)
    raise KeyError("day")
"""


@pytest.mark.slow
def test_worker_processes_forward_tracebacks_and_logs(tmp_path: Path) -> None:
    (tmp_path / "apart_logs.py").write_text(APART)
    lines: list[str] = []

    class Output:
        def line(self, record: object, step: str, attempt: int, text: str) -> None:
            lines.append(text)

        def ended(self, record: object, step: str, attempt: int) -> None:
            pass

    environment = {**os.environ, "PYTHONPATH": str(tmp_path)}
    settings = EngineSettings(isolate_functions=True, env=environment)

    async def main() -> str:
        engine = WorkflowEngine(settings=settings, store=tmp_path / "engine.db", output=Output())
        engine.create_workflow("w").add_task(Task("load", "apart_logs:load"))
        id_ = (await engine.execute_workflow("w")).execution_id
        engine.close()
        return id_

    id_ = anyio.run(main)
    assert lines[0] == "INFO etl: loading 3 rows"
    assert lines[1].startswith("Traceback"), "why a function failed"
    assert lines[-1] == "KeyError: 'day'"
    repeated = WorkflowEngine(settings=settings, store=tmp_path / "engine.db")
    assert 'apart_logs.py", line 8, in load' in repeated.result(id_).tracebacks["load"]
    repeated.close()


def test_rejects_non_json_inputs_signals_and_answers() -> None:
    day = {"day": date(2026, 1, 1)}

    async def main() -> None:
        engine = WorkflowEngine()
        waits = engine.create_workflow("w")
        waits.add_task(Task("waits", type="wait", config={"signal": "go"}))
        with pytest.raises(UserError, match=r"the input 'when' is not valid JSON \(.* date .*"):
            await engine.execute_workflow("w", {"when": day})
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(engine.execute_workflow, "w")
            await anyio.wait_all_tasks_blocked()
            with pytest.raises(UserError, match="the signal data is not valid JSON"):
                await engine.signal("w", "go", day)
            with pytest.raises(UserError, match="the answer is not valid JSON"):
                await engine.answer("w", "waits", day)
            await engine.signal("w", "go", "2026-01-01")
        assert engine.get_workflow_status("w").status == "completed"
        engine.close()

    anyio.run(main)


# --- one workflow function for many requests ---


@pytest.mark.parametrize("stored", [True, False])
def test_threads_that_wait_for_an_engine_get_the_results_of_their_own_arguments(tmp_path: Path, stored: bool) -> None:
    engine, requests = WorkflowEngine(store=tmp_path / "engine.db" if stored else None), 6

    @task
    async def charge(customer: int) -> int:
        with anyio.fail_after(20):
            while customer == 0 and len(engine._thread_lock._waiting) < requests - 1:
                start.set()
                await anyio.lowlevel.checkpoint()
        return customer

    def view(customer: int) -> int:
        assert customer == 0 or start.wait(20)
        return asyncio.run(order.execute_on(engine, customer))

    start, order = threading.Event(), workflow(id="order")(lambda customer: charge(customer))
    with closing(engine), ThreadPoolExecutor(requests) as threads:
        assert list(threads.map(view, range(requests))) == list(range(requests))


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_many_executions_that_end_together_return_their_objects(backend: str) -> None:
    created: list[list[int]] = [[] for _ in range(4 * CACHED_RESULTS_MAX)]

    @task
    async def make(number: int) -> list[int]:
        return created[number]

    async def request(number: int) -> None:
        assert await workflow(id="w")(lambda: make(number)).execute_on(engine) is created[number]

    async def main() -> None:
        async with anyio.create_task_group() as requests:
            for number in range(len(created)):
                requests.start_soon(request, number)

    with closing(WorkflowEngine(100)) as engine:
        anyio.run(main, backend=backend)


def test_second_engine_on_a_store_suggests_sharing(tmp_path: Path) -> None:
    with closing(WorkflowEngine(store=tmp_path / "w.db")), pytest.raises(UserError, match="another engine") as caught:
        workflow(id="w")(lambda: None).options(store=tmp_path / "w.db")()
    assert "execute_on(engine" in caught.value.hint


# --- large results ---


@pytest.mark.parametrize("isolated", [False, True])
def test_map_fails_early_when_results_are_too_large(tmp_path: Path, isolated: bool) -> None:
    (tmp_path / "large_rows.py").write_text("def row(number): return 'x' * 1000\n")
    environment = {**os.environ, "PYTHONPATH": str(tmp_path)}
    settings = EngineSettings(result_bytes_max=10_000, isolate_functions=isolated, env=environment)

    async def main() -> None:
        engine = WorkflowEngine(settings=settings, store=tmp_path / "engine.db")
        engine.register_function("row", lambda number: "x" * 1000)
        step = {"type": "process", "config": {"function": "large_rows:row" if isolated else "row"}}
        config = {"items": [*range(40)], "step": step, "max_parallel": 2}
        engine.create_workflow("w").add_task(Task("rows", type="map", config=config))
        result = await engine.execute_workflow("w")
        assert "exceed 10000 bytes of JSON (result_bytes_max)" in result.errors["rows"]
        assert 9 <= result.counts["completed"] <= 12
        engine.close()

    anyio.run(main)


@pytest.mark.slow
def test_result_cache_is_bounded(tmp_path: Path) -> None:
    journal = SqliteJournal(tmp_path / "engine.db")
    journal.create(ExecutionRecord("ex-1", "w", "w", b"{}", "hash", 0))
    results = ResultStore(journal, "ex-1", "values", 2**30)
    for position in range(40):
        data = results.put(position, [position, "x" * 2**20])
        journal.commit("ex-1", [StepRow(position, "completed", result=data)])
        results.mark_saved()
        assert results.get(position)[0] == position
    assert results.cache.weight <= CACHED_BYTES_MAX
    assert [results.get(position)[0] for position in range(40)] == [*range(40)]
    journal.close()


def test_stored_results_are_isolated_from_mutation(tmp_path: Path) -> None:
    seen: list[list[int]] = []

    @task(retry=RetryConfig(max_attempts=2, base_delay=0.0))
    def spoil(rows: list[int]) -> None:
        seen.append(rows.copy())
        rows.clear()
        current_context().step_data("rows").clear()
        if current_context().attempt == 1:
            raise ConnectionError("refused")

    @workflow
    def spoils() -> None:
        rows = task(name="rows")(lambda: [1, 2])()
        first = spoil(rows)
        mapped = task(name="pop")(lambda _, rows: rows.pop()).map([0], rows=rows).after(first)
        spoil(rows).after(mapped)

    spoils.options(store=tmp_path / "w.db")()
    assert seen == [[1, 2]] * 4


def test_step_threads_read_the_store_concurrently(tmp_path: Path) -> None:
    @task
    def read(step: str, rows: object) -> set[str]:
        return {current_context().step_data(step)[0] for _ in range(500)}

    @workflow
    def reads() -> list[set[str]]:
        return read.map(["a", "b"] * 4, rows=[task(name=name)(lambda name: [name])(name) for name in "ab"])

    assert reads.options(store=tmp_path / "w.db")() == [{"a"}, {"b"}] * 4


def test_a_large_result_is_read_once_for_all_calls_of_a_map(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coterie.engine.executor.results.CACHED_BYTES_MAX", 50_000)
    read: list[int] = []
    result = SqliteJournal.result
    monkeypatch.setattr(SqliteJournal, "result", lambda *args: read.append(args[2]) or result(*args))

    @workflow
    def measures() -> list[int]:
        texts = task(name="texts")(lambda: ["x" * 2000] * 50)()
        table = task(name="table")(lambda: {"x" * 2000: 1, "y" * 100_000: 2})()
        return task(name="look")(lambda text, table: table[text]).map(texts, table=table)

    assert measures.options(store=tmp_path / "w.db")() == [1] * 50
    assert len(read) < 10


@pytest.mark.slow
def test_a_process_is_sent_the_item_of_a_map_and_not_all_of_them(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    sent: list[str] = []
    send = WorkerProcess.send
    monkeypatch.setattr(
        WorkerProcess, "send", lambda worker, message: sent.append(repr(message)) or send(worker, message)
    )

    @workflow
    def measures() -> list[int]:
        return task(len).map(task(sorted)(["first", "second"]))

    engine = WorkflowEngine(settings=EngineSettings(isolate_functions=True))
    assert anyio.run(measures.execute_on, engine) == [5, 6]
    engine.close()
    assert sorted(("first" in element, "second" in element) for element in sent) == [
        (False, True),
        (True, False),
        (True, True),
    ]


def test_interrupted_key_warns_that_it_keeps_its_arguments(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    @task
    async def load(day: str) -> str:
        if current_context().attempt == 1:
            interrupted.cancel()
            await anyio.sleep_forever()
        return day

    nightly = workflow(id="nightly")(lambda day: load(day)).options(store=tmp_path / "w.db", key="night")

    async def begin() -> None:
        nonlocal interrupted
        with anyio.CancelScope() as interrupted:
            await nightly.execute("monday")

    interrupted: anyio.CancelScope
    anyio.run(begin)
    assert not caplog.text
    with pytest.raises(UserError, match="other arguments"):
        nightly("tuesday")
    load = load.options(timeout=60)
    assert nightly("monday") == "monday"


async def test_a_key_is_refused_for_other_inputs_and_objects_without_a_store() -> None:
    engine = WorkflowEngine()
    flow = workflow(id="w")(lambda path: task(str)(path))
    assert (await engine.execute_built(flow.build(Path("a")), key="k")).ok
    assert (await engine.execute_built(flow.build(Path("a")), key="k")).ok
    declared = Workflow("declared", inputs=[InputSpec("day")])
    declared.add_task(Task("name", str, args=["${{ inputs.day }}"]))
    engine.add_workflow(declared)
    for _ in range(2):
        assert (await engine.execute_workflow("declared", {"day": "monday"}, key="day")).ok
    with pytest.raises(UserError, match="other arguments"):
        await engine.execute_workflow("declared", {"day": "tuesday"}, key="day")
    with pytest.raises(UserError, match="other arguments"):
        await engine.execute_built(flow.build("b"), key="k")


def test_calls_that_waited_for_another_thread_run_concurrently() -> None:
    engine, is_holding, barrier = WorkflowEngine(), threading.Event(), threading.Barrier(3, timeout=20)

    async def hold() -> None:
        is_holding.set()
        while len(engine._thread_lock._waiting) < barrier.parties:
            await anyio.lowlevel.checkpoint()

    async def execute_together() -> list[str]:
        results = await asyncio.gather(*(engine.execute_workflow("meet") for _ in range(barrier.parties)))
        return [result.status for result in results]

    engine.create_workflow("hold").add_task(Task("hold", hold))
    engine.create_workflow("meet").add_task(Task("meet", lambda: barrier.wait()))
    with closing(engine), ThreadPoolExecutor(1) as threads:
        threads.submit(asyncio.run, engine.execute_workflow("hold"))
        assert is_holding.wait(20)
        assert asyncio.run(execute_together()) == ["completed"] * barrier.parties
