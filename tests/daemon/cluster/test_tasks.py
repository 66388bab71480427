"""Tests for `TaskService`: submitting, claiming and completing worker tasks."""

import os
from collections.abc import AsyncGenerator
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path
from subprocess import PIPE, Popen

import pytest
import trio
from trio.testing import MockClock

from coterie.cluster.requests import RerunRequest
from coterie.cluster.tasks.fencing import Caller
from coterie.cluster.tasks.tasks import INLINE_CHARS_MAX, TaskNotHeld, TaskService
from coterie.cluster.tasks.views import NextRequest, TaskRequest, TaskView
from coterie_protocols.clock.ops import OUTPUT_CHARS_MAX
from coterie_protocols.errors import NotFound, UserError
from support.service_harness import ServiceHarness

LEASE = NextRequest(wait_s=60.0, lease_s=10.0)
NO_WAIT = NextRequest(lease_s=10.0)


@pytest.fixture
def harness(tmp_path: Path) -> ServiceHarness:
    return ServiceHarness(tmp_path, slots=0)


@pytest.fixture
async def tasks(harness: ServiceHarness) -> AsyncGenerator[TaskService]:
    async with harness.peer_harness.start():
        yield TaskService(harness.peer_harness.peer, harness.blobs, harness.peer_harness.blob_fetcher)


async def claim_next(tasks: TaskService, request: NextRequest = LEASE, client: int = os.getpid()) -> TaskView | None:
    async with tasks.claim_next(request, client) as task:
        return task


async def test_a_task_reaches_a_worker_and_its_output_the_submitter(
    autojump_clock: MockClock, tasks: TaskService
) -> None:
    submitted = await tasks.submit(TaskRequest("add", [1, 2], ("Maths",)))
    assert (submitted.status, submitted.worker, submitted.tags) == ("queued", None, ("maths",))
    task = await claim_next(tasks, NextRequest(("MATHS",), lease_s=1.0))
    assert task is not None
    assert (task.task, task.input, task.status, task.worker_name) == (submitted.task, [1, 2], "running", "home")
    done = await tasks.complete(task.task, 3)
    assert done.status == "success"
    shown = await tasks.show(task.task[:8])
    assert (shown.input, shown.output, shown.attempt) == ([1, 2], 3, 1)
    assert [view.task for view in tasks.list_recent(5)] == [task.task]


async def test_large_inputs_and_outputs_are_not_truncated(autojump_clock: MockClock, tasks: TaskService) -> None:
    large_input, large_output = "ä" * (INLINE_CHARS_MAX + 1), {"text": "ö" * (OUTPUT_CHARS_MAX + 1)}
    task = (await tasks.submit(TaskRequest("large", large_input))).task
    claimed = await claim_next(tasks)
    assert claimed is not None
    assert claimed.input == large_input
    await tasks.complete(task, large_output)
    shown = await tasks.show(task)
    assert (shown.input, shown.output) == (large_input, large_output)


async def test_a_claim_without_a_wait_returns_immediately(autojump_clock: MockClock, tasks: TaskService) -> None:
    started_at = trio.current_time()
    assert await claim_next(tasks, NO_WAIT) is None
    assert trio.current_time() == started_at
    await tasks.submit(TaskRequest("other", tags=("gpu",)))
    assert await claim_next(tasks, NextRequest(("gpu",), lease_s=1.0)) is not None


async def test_a_worker_that_waits_is_woken(autojump_clock: MockClock, tasks: TaskService) -> None:
    claimed: list[TaskView | None] = []

    async def wait() -> None:
        claimed.append(await claim_next(tasks, NextRequest(wait_s=100.0, lease_s=1.0)))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(wait)
        await trio.sleep(50)
        submitted = await tasks.submit(TaskRequest("late"))
    assert [view and view.task for view in claimed] == [submitted.task]
    assert await claim_next(tasks, NextRequest(wait_s=0.5, lease_s=1.0)) is None


async def test_heartbeats_renew_a_lease_that_otherwise_expires(autojump_clock: MockClock, tasks: TaskService) -> None:
    task = (await tasks.submit(TaskRequest("slow"))).task
    await claim_next(tasks)
    for _ in range(3):
        await trio.sleep(9)
        assert tasks.heartbeat(task).status == "running"
    await trio.sleep(11)
    with pytest.raises(TaskNotHeld, match="the task is queued and no worker holds it"):
        tasks.heartbeat(task)
    reclaimed = await claim_next(tasks)
    assert reclaimed is not None
    assert (reclaimed.task, reclaimed.attempt) == (task, 2)


async def test_a_task_is_requeued_when_its_worker_process_exits(tasks: TaskService) -> None:
    task = (await tasks.submit(TaskRequest("fatal"))).task
    worker = await trio.lowlevel.open_process(["sleep", "1000"])
    await claim_next(tasks, NextRequest(), worker.pid)
    assert tasks.heartbeat(task).attempt == 1
    worker.kill()
    await worker.wait()
    reclaimed = await claim_next(tasks, NextRequest(wait_s=1000.0, lease_s=1.0))
    assert reclaimed is not None
    assert reclaimed.attempt == 2


async def test_a_task_is_requeued_when_the_claiming_client_disconnects(
    autojump_clock: MockClock, tasks: TaskService
) -> None:
    task = (await tasks.submit(TaskRequest("unheard"))).task

    @asynccontextmanager
    async def claim_and_disconnect() -> AsyncGenerator[None]:
        async with tasks.claim_next(LEASE, os.getpid()):
            raise BrokenPipeError
        yield

    with pytest.raises(BrokenPipeError):
        async with claim_and_disconnect():
            pass
    reclaimed = await claim_next(tasks)
    assert reclaimed is not None
    assert (reclaimed.task, reclaimed.attempt) == (task, 2)


async def test_a_task_fails_once_its_retries_are_exhausted(autojump_clock: MockClock, tasks: TaskService) -> None:
    task = (await tasks.submit(TaskRequest("flaky", retries=1))).task
    await claim_next(tasks)
    assert (await tasks.fail(task, "no luck", retry=False)).status == "queued"
    await claim_next(tasks)
    failed = await tasks.fail(task, "no luck again", retry=False)
    assert (failed.status, failed.reason) == ("failure", "no luck again")


async def test_a_released_task_is_requeued_without_failing(autojump_clock: MockClock, tasks: TaskService) -> None:
    task = (await tasks.submit(TaskRequest("heavy"))).task
    await claim_next(tasks)
    await tasks.fail(task, "too heavy for me", retry=True)
    await trio.testing.wait_all_tasks_blocked()
    assert (await tasks.show(task)).setback == "too heavy for me, on home"
    reclaimed = await claim_next(tasks)
    assert reclaimed is not None
    assert reclaimed.task == task


async def test_the_worker_of_a_cancelled_task_receives_the_reason(
    autojump_clock: MockClock, tasks: TaskService
) -> None:
    task = (await tasks.submit(TaskRequest("needless"))).task
    await claim_next(tasks)
    assert (await tasks.cancel(task, "changed my mind")).status == "cancelled"
    await trio.testing.wait_all_tasks_blocked()
    with pytest.raises(TaskNotHeld, match="cancelled: changed my mind"):
        await tasks.complete(task, None)
    assert await claim_next(tasks, NO_WAIT) is None


async def test_the_same_key_gives_the_same_task(autojump_clock: MockClock, tasks: TaskService) -> None:
    first = await tasks.submit(TaskRequest("once", 1, key="invoice 7"))
    duplicate = await tasks.submit(TaskRequest("once", 2, key="invoice 7"))
    assert (duplicate.task, duplicate.input) == (first.task, 1)
    assert (await tasks.show("invoice 7")).task == first.task


async def test_show_can_wait_for_a_task_to_finish(autojump_clock: MockClock, tasks: TaskService) -> None:
    task = (await tasks.submit(TaskRequest("slow"))).task
    assert (await tasks.show(task, wait_s=5.0)).status == "queued"
    await claim_next(tasks)

    async def work() -> None:
        await trio.sleep(3)
        await tasks.complete(task, "done")

    async with trio.open_nursery() as nursery:
        nursery.start_soon(work)
        assert (await tasks.show(task, wait_s=5.0)).output == "done"


async def test_a_queued_task_reports_its_reason_and_aged_priority(
    autojump_clock: MockClock, harness: ServiceHarness, tasks: TaskService
) -> None:
    task = (await tasks.submit(TaskRequest("late", tags=("gpu", "linux"), priority=5.0))).task
    await trio.sleep(130)
    shown = await tasks.show(task)
    assert shown.reason == "waiting for a worker, but none is connected: coterie task next --wait --tag gpu --tag linux"
    assert (shown.priority, shown.priority_now) == (5.0, 3.0)
    (job,) = harness.service.run(task).jobs
    assert (job.reason, job.priority_now, job.labels) == (shown.reason, 3.0, ())


async def test_tasks_are_not_listed_as_workflow_runs(
    autojump_clock: MockClock, harness: ServiceHarness, tasks: TaskService
) -> None:
    task = (await tasks.submit(TaskRequest("one"))).task
    await claim_next(tasks)
    status = harness.service.get_status()
    assert (harness.service.list_runs(9), status.runs, status.running) == ((), {}, ())
    assert (status.tasks, status.workers) == ({"running": 1}, 1)
    await tasks.complete(task, None)
    with pytest.raises(UserError, match="cannot be rerun"):
        await harness.service.rerun(task, RerunRequest())


async def test_an_unknown_task_is_not_found(autojump_clock: MockClock, tasks: TaskService) -> None:
    with pytest.raises(NotFound):
        await tasks.show("nothing")
    with pytest.raises(NotFound):
        await tasks.complete("", None)


async def test_a_client_that_cannot_be_monitored_must_use_a_lease(
    autojump_clock: MockClock, tasks: TaskService
) -> None:
    with pytest.raises(UserError) as error:
        await claim_next(tasks, NextRequest(), 0)
    assert "--lease" in error.value.hint


async def test_a_worker_whose_lease_expired_cannot_affect_the_next_attempt(
    autojump_clock: MockClock, tasks: TaskService
) -> None:
    task = (await tasks.submit(TaskRequest("render"))).task
    late, holder = await claim_next(tasks), await claim_next(tasks)
    assert late is not None
    assert holder is not None
    with pytest.raises(TaskNotHeld, match="another worker, in attempt 2"):
        tasks.heartbeat(task, Caller(late.attempt))
    for retry in (False, True):
        with pytest.raises(TaskNotHeld):
            await tasks.fail(task, "too slow", retry, Caller(late.attempt))
    with pytest.raises(TaskNotHeld):
        await tasks.complete(task, "late", Caller(late.attempt))
    await tasks.complete(task, "in time", Caller(holder.attempt))
    assert (await tasks.show(task)).output == "in time"


async def test_a_worker_that_names_no_attempt_is_identified_by_its_process(
    autojump_clock: MockClock, tasks: TaskService
) -> None:
    task = (await tasks.submit(TaskRequest("render"))).task
    with ExitStack() as stack:
        late, holder, other = (stack.enter_context(Popen(["cat"], stdin=PIPE)).pid for _ in range(3))  # noqa: ASYNC220
        await claim_next(tasks, client=late)
        await claim_next(tasks, client=holder)
        with pytest.raises(TaskNotHeld, match="yours was attempt 1"):
            tasks.heartbeat(task, Caller(pid=late))
        assert [tasks.heartbeat(task, Caller(pid=pid)).attempt for pid in (holder, other, os.getpid())] == [2, 2, 2]


@pytest.mark.parametrize("value", [float("nan"), float("-inf"), "\ud800"], ids=["nan", "infinity", "surrogate"])
async def test_values_that_json_forbids_are_rejected(
    autojump_clock: MockClock, tasks: TaskService, value: float | str
) -> None:
    with pytest.raises(UserError, match="input is not valid"):
        await tasks.submit(TaskRequest("train", {"loss": value}))
    task = (await tasks.submit(TaskRequest("train"))).task
    await claim_next(tasks)
    with pytest.raises(UserError, match="output is not valid"):
        await tasks.complete(task, [value])
    assert tasks.heartbeat(task).status == "running"
