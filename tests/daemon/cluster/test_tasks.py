"""Tasks for workers: from who submits one to the worker that has it, and back."""

import os
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from coterie.cluster.requests import RerunRequest
from coterie.cluster.tasks.tasks import INLINE_CHARS_MAX, TaskNotHeld, TaskService
from coterie.cluster.tasks.views import NextRequest, TaskRequest, TaskView
from coterie_protocols.clock.ops import OUTPUT_CHARS_MAX
from coterie_protocols.errors import NotFound, UserError
from support.service_harness import ServiceHarness

LEASE = NextRequest(wait_s=60.0, lease_s=10.0)
NO_WAIT = NextRequest(lease_s=10.0)


@pytest.fixture
def house(tmp_path: Path) -> ServiceHarness:
    return ServiceHarness(tmp_path, slots=0)


@pytest.fixture
async def tasks(house: ServiceHarness) -> AsyncGenerator[TaskService]:
    async with house.peer_harness.start():
        yield TaskService(house.peer_harness.peer, house.blobs, house.peer_harness.blob_fetcher)


async def take(tasks: TaskService, request: NextRequest = LEASE, client: int = os.getpid()) -> TaskView | None:
    """The next task."""
    async with tasks.claim_next(request, client) as task:
        return task


async def test_a_task_reaches_a_worker_and_its_output_the_submitter(
    autojump_clock: MockClock, tasks: TaskService
) -> None:
    submitted = await tasks.submit(TaskRequest("add", [1, 2], ("Maths",)))
    assert (submitted.status, submitted.worker, submitted.tags) == ("queued", None, ("maths",))
    task = await take(tasks, NextRequest(("MATHS",), lease_s=1.0))
    assert task is not None
    assert (task.task, task.input, task.status, task.worker_name) == (submitted.task, [1, 2], "running", "home")
    done = await tasks.complete(task.task, 3)
    assert done.status == "success"
    shown = await tasks.show(task.task[:8])
    assert (shown.input, shown.output, shown.attempt) == ([1, 2], 3, 1)
    assert [each.task for each in tasks.list_recent(5)] == [task.task]


async def test_large_inputs_and_outputs_arrive_whole(autojump_clock: MockClock, tasks: TaskService) -> None:
    given, made = "ä" * (INLINE_CHARS_MAX + 1), {"text": "ö" * (OUTPUT_CHARS_MAX + 1)}
    task = (await tasks.submit(TaskRequest("large", given))).task
    taken = await take(tasks)
    assert taken is not None
    assert taken.input == given
    await tasks.complete(task, made)
    shown = await tasks.show(task)
    assert (shown.input, shown.output) == (given, made)


async def test_who_does_not_wait_gets_what_is_there(autojump_clock: MockClock, tasks: TaskService) -> None:
    began = trio.current_time()
    assert await take(tasks, NO_WAIT) is None
    assert trio.current_time() == began
    await tasks.submit(TaskRequest("other", tags=("gpu",)))
    assert await take(tasks, NextRequest(("gpu",), lease_s=1.0)) is not None


async def test_a_worker_that_waits_is_woken(autojump_clock: MockClock, tasks: TaskService) -> None:
    taken: list[TaskView | None] = []

    async def wait() -> None:
        taken.append(await take(tasks, NextRequest(wait_s=100.0, lease_s=1.0)))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(wait)
        await trio.sleep(50)
        submitted = await tasks.submit(TaskRequest("late"))
    assert [each and each.task for each in taken] == [submitted.task]
    assert await take(tasks, NextRequest(wait_s=0.5, lease_s=1.0)) is None


async def test_heartbeats_keep_a_leased_task_and_silence_gives_it_away(
    autojump_clock: MockClock, tasks: TaskService
) -> None:
    task = (await tasks.submit(TaskRequest("slow"))).task
    await take(tasks)
    for _ in range(3):
        await trio.sleep(9)
        assert tasks.heartbeat(task).status == "running"
    await trio.sleep(11)
    with pytest.raises(TaskNotHeld, match="it waits for one"):
        tasks.heartbeat(task)
    again = await take(tasks)
    assert again is not None
    assert (again.task, again.attempt) == (task, 2)


async def test_a_task_goes_to_others_when_the_process_that_has_it_ends(tasks: TaskService) -> None:
    task = (await tasks.submit(TaskRequest("fatal"))).task
    worker = await trio.lowlevel.open_process(["sleep", "1000"])
    await take(tasks, NextRequest(), worker.pid)
    assert tasks.heartbeat(task).attempt == 1
    worker.kill()
    await worker.wait()
    again = await take(tasks, NextRequest(wait_s=1000.0, lease_s=1.0))
    assert again is not None
    assert again.attempt == 2


async def test_who_leaves_before_the_answer_has_no_task(autojump_clock: MockClock, tasks: TaskService) -> None:
    task = (await tasks.submit(TaskRequest("unheard"))).task

    @asynccontextmanager
    async def gone() -> AsyncGenerator[None]:
        async with tasks.claim_next(LEASE, os.getpid()):
            raise BrokenPipeError
        yield

    with pytest.raises(BrokenPipeError):
        async with gone():
            pass
    again = await take(tasks)
    assert again is not None
    assert (again.task, again.attempt) == (task, 2)


async def test_failures_count_once_the_retries_are_used_up(autojump_clock: MockClock, tasks: TaskService) -> None:
    task = (await tasks.submit(TaskRequest("flaky", retries=1))).task
    await take(tasks)
    assert (await tasks.fail(task, "no luck", retry=False)).status == "queued"
    await take(tasks)
    failed = await tasks.fail(task, "no luck again", retry=False)
    assert (failed.status, failed.reason) == ("failure", "no luck again")


async def test_a_task_that_is_given_back_is_no_failure(autojump_clock: MockClock, tasks: TaskService) -> None:
    task = (await tasks.submit(TaskRequest("heavy"))).task
    await take(tasks)
    await tasks.fail(task, "too heavy for me", retry=True)
    await trio.testing.wait_all_tasks_blocked()
    assert (await tasks.show(task)).setback == "too heavy for me, on home"
    again = await take(tasks)
    assert again is not None
    assert again.task == task


async def test_the_worker_of_a_cancelled_task_is_told_why(autojump_clock: MockClock, tasks: TaskService) -> None:
    task = (await tasks.submit(TaskRequest("needless"))).task
    await take(tasks)
    assert (await tasks.cancel(task, "changed my mind")).status == "cancelled"
    await trio.testing.wait_all_tasks_blocked()
    with pytest.raises(TaskNotHeld, match="cancelled: changed my mind"):
        await tasks.complete(task, None)
    assert await take(tasks, NO_WAIT) is None


async def test_the_same_key_gives_the_same_task(autojump_clock: MockClock, tasks: TaskService) -> None:
    first = await tasks.submit(TaskRequest("once", 1, key="invoice 7"))
    again = await tasks.submit(TaskRequest("once", 2, key="invoice 7"))
    assert (again.task, again.input) == (first.task, 1)
    assert (await tasks.show("invoice 7")).task == first.task


async def test_the_end_of_a_task_can_be_waited_for(autojump_clock: MockClock, tasks: TaskService) -> None:
    task = (await tasks.submit(TaskRequest("slow"))).task
    assert (await tasks.show(task, wait_s=5.0)).status == "queued"
    await take(tasks)

    async def work() -> None:
        await trio.sleep(3)
        await tasks.complete(task, "done")

    async with trio.open_nursery() as nursery:
        nursery.start_soon(work)
        assert (await tasks.show(task, wait_s=5.0)).output == "done"


async def test_a_waiting_task_tells_whom_it_waits_for_and_how_urgent_it_has_become(
    autojump_clock: MockClock, house: ServiceHarness, tasks: TaskService
) -> None:
    task = (await tasks.submit(TaskRequest("late", tags=("gpu", "linux"), priority=5.0))).task
    await trio.sleep(130)
    shown = await tasks.show(task)
    assert shown.reason == "waits for a worker, and there is none: coterie task next --wait --tag gpu --tag linux"
    assert (shown.priority, shown.priority_now) == (5.0, 3.0)
    (job,) = house.service.run(task).jobs
    assert (job.reason, job.priority_now, job.labels) == (shown.reason, 3.0, ())


async def test_tasks_are_no_runs_of_workflows(
    autojump_clock: MockClock, house: ServiceHarness, tasks: TaskService
) -> None:
    task = (await tasks.submit(TaskRequest("one"))).task
    await take(tasks)
    status = house.service.get_status()
    assert (house.service.list_runs(9), status.runs, status.running) == ((), {}, ())
    assert (status.tasks, status.workers) == ({"running": 1}, 1)
    await tasks.complete(task, None)
    with pytest.raises(UserError, match="cannot be run again"):
        await house.service.rerun(task, RerunRequest())


async def test_what_there_is_not_is_not_found(autojump_clock: MockClock, tasks: TaskService) -> None:
    with pytest.raises(NotFound):
        await tasks.show("nothing")
    with pytest.raises(NotFound):
        await tasks.complete("", None)


async def test_a_process_that_cannot_be_watched_names_a_lease(autojump_clock: MockClock, tasks: TaskService) -> None:
    with pytest.raises(UserError) as error:
        await take(tasks, NextRequest(), 0)
    assert "--lease" in error.value.hint
