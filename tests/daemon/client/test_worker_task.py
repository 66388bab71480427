"""Tests for Python workers: how a task ends, and how a worker handles errors."""

from collections.abc import Iterator
from typing import Any

import pytest

from coterie.client import worker_task
from coterie.client.calls.connection import DaemonNotRunning, RequestRejected, StreamEnded
from coterie.client.worker_task import RECONNECT_TIMEOUT_S, TASK_LOST_CODE, TaskFailed, WorkerTask, next_task

LOST = RequestRejected({"detail": "another worker has the task, on box", "code": TASK_LOST_CODE, "exit_code": 4})


class FakeCalls:
    """A fake client that returns the given responses in order, and raises those that are exceptions."""

    def __init__(self, *responses: Any) -> None:
        self.responses: Iterator[Any] = iter(responses)
        self.path = object()
        self.requests: list[Any] = []

    def _respond(self, *request: Any) -> Any:
        self.requests.append(request)
        response = next(self.responses)
        if isinstance(response, Exception):
            raise response
        return response

    def next_task(self, request: Any, wait_s: float) -> Any:
        return self._respond("next", wait_s)

    def task(self, name: str, wait_s: float = 0.0) -> Any:
        return self._respond("task", name)

    def complete_task(self, name: str, output: Any, attempt: int | None) -> Any:
        return self._respond("complete", output)

    def fail_task(self, name: str, reason: str, retry: bool, attempt: int | None) -> Any:
        return self._respond("fail", reason)


def make_task_document(status: str = "running", **overrides: Any) -> dict[str, Any]:
    return {
        "task": "t",
        "name": "n",
        "status": status,
        "input": 2,
        "output": None,
        "reason": "",
        "attempt": 1,
        **overrides,
    }


def make_worker_task(*responses: Any) -> tuple[WorkerTask, FakeCalls]:
    calls = FakeCalls(*responses)
    return WorkerTask(calls, make_task_document()), calls  # type: ignore[arg-type]


def test_block_without_a_result_completes_the_task() -> None:
    task, calls = make_worker_task(make_task_document("success"))
    with task:
        pass
    assert calls.requests == [("complete", None)]
    assert task.done


def test_a_result_is_sent_once() -> None:
    task, calls = make_worker_task(make_task_document("success"))
    with task:
        task.complete(task.input * 2)
    assert calls.requests == [("complete", 4)]
    assert task.output == 4


def test_an_exception_fails_the_task_and_leaves_the_worker_running(capsys: pytest.CaptureFixture[str]) -> None:
    task, calls = make_worker_task(make_task_document("failure"))
    with task:
        raise ValueError("no such page")
    assert calls.requests == [("fail", "ValueError: no such page")]
    assert "Traceback" in capsys.readouterr().err


def test_keyboard_interrupt_leaves_the_task_to_other_workers() -> None:
    task, calls = make_worker_task()
    with pytest.raises(KeyboardInterrupt), task:
        raise KeyboardInterrupt
    assert calls.requests == []


@pytest.mark.parametrize("fails", [False, True])
def test_lost_task_exits_the_block_without_an_error(fails: bool) -> None:
    task, _ = make_worker_task(LOST)
    with task:
        if fails:
            raise ValueError
        task.complete(1)


def test_wait_resumes_when_the_daemon_is_back(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(worker_task, "sleep", lambda _: None)
    calls = FakeCalls(StreamEnded("it stopped"), DaemonNotRunning("away"), make_task_document())
    assert next_task(calls, ["gpu"], None, None) is not None  # type: ignore[arg-type]


def test_missing_daemon_fails_at_once_and_lost_daemon_after_a_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(DaemonNotRunning):
        next_task(FakeCalls(DaemonNotRunning("away")), [], None, None)  # type: ignore[arg-type]
    now = 0.0

    def sleep(_: float) -> None:
        nonlocal now
        now += RECONNECT_TIMEOUT_S / 2

    monkeypatch.setattr(worker_task, "monotonic", lambda: now)
    monkeypatch.setattr(worker_task, "sleep", sleep)
    calls = FakeCalls(StreamEnded("it stopped"), *[DaemonNotRunning("away")] * 5)
    with pytest.raises(DaemonNotRunning):
        next_task(calls, [], None, None)  # type: ignore[arg-type]
    assert len(calls.requests) == 4


def test_wait_raises_on_failure_or_timeout() -> None:
    task, _ = make_worker_task(make_task_document(), make_task_document("failure", reason="no such page"))
    with pytest.raises(TaskFailed, match="no such page"):
        task.wait()
    task, _ = make_worker_task()
    with pytest.raises(TimeoutError):
        task.wait(0)
