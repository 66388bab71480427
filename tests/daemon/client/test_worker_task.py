"""Workers in Python: what ends a task, and what they survive."""

from collections.abc import Iterator
from typing import Any

import pytest

from coterie.client import worker_task
from coterie.client.calls.connection import DaemonNotRunning, RequestRejected, StreamEnded
from coterie.client.worker_task import RECONNECT_TIMEOUT_S, TASK_LOST_CODE, TaskFailed, WorkerTask, next_task

LOST = RequestRejected({"detail": "another worker has the task, on box", "code": TASK_LOST_CODE, "exit_code": 4})


class Calls:
    """Answers as it is told; an exception is raised."""

    def __init__(self, *answers: Any) -> None:
        self.answers: Iterator[Any] = iter(answers)
        self.said: list[Any] = []

    def _answer(self, *said: Any) -> Any:
        self.said.append(said)
        answer = next(self.answers)
        if isinstance(answer, Exception):
            raise answer
        return answer

    def next_task(self, request: Any, wait_s: float) -> Any:
        return self._answer("next", wait_s)

    def task(self, name: str, wait_s: float = 0.0) -> Any:
        return self._answer("task", name)

    def complete_task(self, name: str, output: Any) -> Any:
        return self._answer("complete", output)

    def fail_task(self, name: str, reason: str, retry: bool) -> Any:
        return self._answer("fail", reason)


def document(status: str = "running", **more: Any) -> dict[str, Any]:
    return {"task": "t", "name": "n", "status": status, "input": 2, "output": None, "reason": "", **more}


def working(*answers: Any) -> tuple[WorkerTask, Calls]:
    calls = Calls(*answers)
    return WorkerTask(calls, document()), calls  # type: ignore[arg-type]


def test_a_block_that_says_nothing_completes_its_task() -> None:
    task, calls = working(document("success"))
    with task:
        pass
    assert calls.said == [("complete", None)]
    assert task.done


def test_a_result_is_sent_once() -> None:
    task, calls = working(document("success"))
    with task:
        task.complete(task.input * 2)
    assert calls.said == [("complete", 4)]
    assert task.output == 4


def test_an_exception_fails_the_task_and_leaves_the_worker_running(capsys: pytest.CaptureFixture[str]) -> None:
    task, calls = working(document("failure"))
    with task:
        raise ValueError("no such page")
    assert calls.said == [("fail", "ValueError: no such page")]
    assert "Traceback" in capsys.readouterr().err


def test_what_ends_the_process_leaves_the_task_to_others() -> None:
    task, calls = working()
    with pytest.raises(KeyboardInterrupt), task:
        raise KeyboardInterrupt
    assert calls.said == []


@pytest.mark.parametrize("fails", [False, True])
def test_a_task_that_moved_on_just_ends_the_block(fails: bool) -> None:
    task, _ = working(LOST)
    with task:
        if fails:
            raise ValueError
        task.complete(1)


def test_who_waits_goes_on_when_the_daemon_is_back(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(worker_task, "sleep", lambda _: None)
    calls = Calls(StreamEnded("it stopped"), DaemonNotRunning("away"), document())
    assert next_task(calls, ["gpu"], None, None) is not None  # type: ignore[arg-type]


def test_who_finds_no_daemon_is_told_at_once_and_who_lost_it_after_a_while(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(DaemonNotRunning):
        next_task(Calls(DaemonNotRunning("away")), [], None, None)  # type: ignore[arg-type]
    now = 0.0

    def sleep(_: float) -> None:
        nonlocal now
        now += RECONNECT_TIMEOUT_S / 2

    monkeypatch.setattr(worker_task, "monotonic", lambda: now)
    monkeypatch.setattr(worker_task, "sleep", sleep)
    calls = Calls(StreamEnded("it stopped"), *[DaemonNotRunning("away")] * 5)
    with pytest.raises(DaemonNotRunning):
        next_task(calls, [], None, None)  # type: ignore[arg-type]
    assert len(calls.said) == 4


def test_waiting_for_the_end_has_one_of_its_own() -> None:
    task, _ = working(document(), document("failure", reason="no such page"))
    with pytest.raises(TaskFailed, match="no such page"):
        task.wait()
    task, _ = working()
    with pytest.raises(TimeoutError):
        task.wait(0)
