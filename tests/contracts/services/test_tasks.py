"""The contract of `TaskService`."""

import os

import pytest
from trio.testing import MockClock

from coterie.cluster.tasks.tasks import TaskNotHeld, TaskService
from coterie.cluster.tasks.views import NextRequest, TaskRequest, TaskView
from coterie_protocols.errors import NotFound
from support.fake_tasks import FakeTasks
from support.service_harness import ServiceHarness

Service = TaskService | FakeTasks


@pytest.fixture
async def tasks(harness: ServiceHarness | None) -> Service:
    return (
        FakeTasks()
        if harness is None
        else TaskService(harness.peer_harness.peer, harness.blobs, harness.peer_harness.blob_fetcher)
    )


@pytest.fixture
async def task_id(tasks: Service) -> str:
    return (await tasks.submit(TaskRequest("add", [1, 2], ("Math",), priority=2.0, key="sum"))).task


async def claim(tasks: Service, tag: str = "MATH", wait_s: float = 0.0) -> TaskView | None:
    async with tasks.claim_next(NextRequest((tag,), wait_s=wait_s, lease_s=600.0), os.getpid()) as task:
        return task


async def test_a_submitted_task_is_queued_and_found_by_id_prefix_or_key(tasks: Service, task_id: str) -> None:
    for name in (task_id, task_id[:8], "sum"):
        task = await tasks.show(name)
        assert (task.task, task.name, task.status, task.worker) == (task_id, "add", "queued", None)
        assert (task.input, task.tags, task.priority, task.key) == ([1, 2], ("math",), 2.0, "sum")
    assert [(task.task, task.input) for task in tasks.list_recent(10)] == [(task_id, None)]


async def test_only_one_worker_with_matching_tags_gets_the_task(tasks: Service, task_id: str) -> None:
    assert await claim(tasks, "other") is None
    task = await claim(tasks)
    assert task is not None
    assert (task.task, task.status, task.input) == (task_id, "running", [1, 2])
    assert task.worker is not None
    assert await claim(tasks) is None


async def test_a_completed_task_keeps_its_result(tasks: Service, task_id: str) -> None:
    await claim(tasks)
    assert tasks.heartbeat(task_id).status == "running"
    assert (await tasks.complete(task_id, 3)).status == "success"
    with pytest.raises(TaskNotHeld):
        await tasks.fail(task_id, "too late", False)
    for task in (await tasks.cancel(task_id, "too late"), await tasks.show(task_id, 1.0)):
        assert (task.status, task.output) == ("success", 3)
        assert task.ended_at is not None


async def test_a_failed_task_can_be_retried(autojump_clock: MockClock, tasks: Service, task_id: str) -> None:
    await claim(tasks)
    await tasks.fail(task_id, "busy", True)
    retried = await claim(tasks, wait_s=60.0)
    assert retried is not None
    assert (retried.task, retried.attempt) == (task_id, 2)
    failed = await tasks.fail(task_id, "bad input", False)
    assert (failed.status, failed.reason) == ("failure", "bad input")


async def test_a_cancelled_task_is_not_assigned(tasks: Service, task_id: str) -> None:
    cancelled = await tasks.cancel(task_id, "obsolete")
    assert (cancelled.status, cancelled.reason) == ("cancelled", "obsolete")
    assert await claim(tasks) is None


async def test_an_unclaimed_task_cannot_be_completed(tasks: Service, task_id: str) -> None:
    with pytest.raises(TaskNotHeld):
        await tasks.complete(task_id, 3)


async def test_every_operation_rejects_an_unknown_task(tasks: Service) -> None:
    with pytest.raises(NotFound):
        tasks.heartbeat("0000")
    for call in (
        lambda: tasks.show("0000"),
        lambda: tasks.cancel("0000", ""),
        lambda: tasks.complete("0000", None),
        lambda: tasks.fail("0000", "", False),
    ):
        with pytest.raises(NotFound):
            await call()
