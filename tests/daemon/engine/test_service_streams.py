"""Tests for step logs: one bounded file per attempt, with timestamped lines, streamed without polling."""

import re
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio
from structlog.testing import capture_logs

from coterie.engine.journal.port import ExecutionRecord, StepRow
from coterie.engine.service.service import ExecutionSubmission
from coterie.engine.service.streams import ExecutionWatchers, StepLogs
from coterie.formats.log_file import BUFFER_BYTES_MAX
from coterie_protocols.errors import NotFound
from support.executions_harness import (
    make_executions,
    make_shell_step,
    make_step,
    make_workflow_document,
    wait_until_finished,
)

RECORD = ExecutionRecord("ex-1", "flow", "flow", b"", "hash", 0)
NOW_MS = 1_700_000_000_123
STAMP = b"2023-11-14T22:13:20.123Z "


def make_logs(directory: Path, bytes_max: int = 10_000) -> tuple[StepLogs, list[str]]:
    opened: list[str] = []
    return StepLogs(directory / "logs", bytes_max, lambda: NOW_MS, opened.append), opened


def read(logs: StepLogs, step: str, attempt: int = 1, offset: int = 0) -> bytes:
    return logs.read(logs.get_path("ex-1", step, attempt), offset)


async def test_lines_are_timestamped_and_each_attempt_has_a_file(tmp_path: Path) -> None:
    logs, opened = make_logs(tmp_path)
    logs.line(RECORD, "a", 1, "one")
    logs.line(RECORD, "a", 1, "two\nthree")
    logs.line(RECORD, "a", 2, "again")
    assert read(logs, "a") == STAMP + b"one\n" + STAMP + b"two\n" + STAMP + b"three\n"
    assert read(logs, "a", 2, len(STAMP)) == b"again\n"
    assert read(logs, "b") == b""
    assert opened == ["ex-1", "ex-1"]
    logs.ended(RECORD, "a", 1)
    logs.ended(RECORD, "never", 1)
    assert not logs.is_open(logs.get_path("ex-1", "a", 1))
    logs.close()
    assert (tmp_path / "logs/ex-1/a.2.log").read_bytes().endswith(b"again\n")


async def test_lines_are_flushed_on_the_next_loop_iteration(tmp_path: Path) -> None:
    logs, _ = make_logs(tmp_path)
    logs.line(RECORD, "a", 1, "one")
    path = logs.get_path("ex-1", "a", 1)
    assert path.read_bytes() == b""
    with trio.fail_after(60):
        await logs.wait_for_output(path)
    assert path.read_bytes() == STAMP + b"one\n"
    logs.close()


async def test_large_write_is_flushed_immediately(tmp_path: Path) -> None:
    logs, _ = make_logs(tmp_path, 10_000_000)
    logs.line(RECORD, "a", 1, "x" * 300_000)
    assert logs.get_path("ex-1", "a", 1).stat().st_size > 300_000 - BUFFER_BYTES_MAX
    logs.close()


async def test_truncated_log_ends_with_a_notice(tmp_path: Path) -> None:
    logs, _ = make_logs(tmp_path, 300)
    for _ in range(10):
        logs.line(RECORD, "a", 1, "x" * 20)
    logs.ended(RECORD, "a", 1)
    text = read(logs, "a")
    assert len(text) <= 300
    assert text.splitlines()[-1] == STAMP + b"log truncated: 8 more lines (368 bytes) were dropped"


async def test_write_error_only_drops_lines(tmp_path: Path) -> None:
    logs, _ = make_logs(tmp_path)
    (tmp_path / "logs/ex-1").write_text("no folder")
    with capture_logs() as logged:
        logs.line(RECORD, "a", 1, "lost")
        logs.ended(RECORD, "a", 1)
    assert [entry["event"] for entry in logged] == ["cannot write step output"]


async def test_sweep_removes_logs_of_deleted_executions(tmp_path: Path) -> None:
    logs, _ = make_logs(tmp_path)
    for id_ in ("ex-1", "ex-2"):
        logs.line(replace(RECORD, id=id_), "a", 1, "x")
        logs.ended(replace(RECORD, id=id_), "a", 1)
    assert await logs.sweep(lambda id_: id_ == "ex-2") == 1
    assert [path.name for path in (tmp_path / "logs").iterdir()] == ["ex-2"]


async def test_following_ends_with_the_attempt(tmp_path: Path) -> None:
    executions = make_executions(tmp_path)
    go = tmp_path / "go"
    async with executions.open():
        submitted = await executions.submit(
            ExecutionSubmission(make_workflow_document(make_step("w", type="wait", config={"signal": "go"}),
                                make_shell_step("a", (f"echo one; while ! test -e {go}; do sleep 0.01; done; "
f"echo two"), "w")))
        )  # fmt: skip
        output = b""
        with pytest.raises(NotFound, match="has no output"):
            await anext(executions.streams.stream_log(submitted.id, "a", None, 0, follow=False))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(executions.signal, submitted.id, "go", None)
            with trio.fail_after(20):
                async for chunk in executions.streams.stream_log(submitted.id, "a", None, 0, follow=True):
                    output += chunk
                    go.touch()
        assert re.sub(rb"(?m)^\S+Z ", b"", output) == b"one\ntwo\n"
        finished = await wait_until_finished(executions, submitted.id)
        quiet = [chunk async for chunk in executions.streams.stream_log(finished.id, "w", None, 0, follow=True)]
        assert quiet == []
        with pytest.raises(NotFound, match="no step 'x'"):
            await anext(executions.streams.stream_log(submitted.id, "x", None, 0, follow=False))


async def test_following_a_step_that_never_starts_ends_with_the_execution(tmp_path: Path) -> None:
    executions = make_executions(tmp_path)
    async with executions.open():
        submitted = await executions.submit(
            ExecutionSubmission(
                make_workflow_document(make_shell_step("a", "exit 1"), make_shell_step("b", "echo", "a"))
            )
        )
        with trio.fail_after(20), pytest.raises(NotFound, match="b has no output: it is"):
            await anext(executions.streams.stream_log(submitted.id, "b", None, 0, follow=True))
        assert [_ async for _ in executions.streams.stream_log(submitted.id, "b", 3, 0, follow=True)] == []


async def test_notify_wakes_the_watchers_of_an_execution(autojump_clock: trio.testing.MockClock) -> None:
    watchers = ExecutionWatchers()
    with watchers.watch("ex-1") as watcher, watchers.watch("ex-1") as other:
        watchers.notify("ex-2")
        with trio.move_on_after(1) as waited:
            await watcher.wait()
        assert waited.cancelled_caught
        watchers.notify("ex-1")
        await watcher.wait()
        await other.wait()
    watchers.notify("ex-1")


async def test_repeated_step_changes_are_coalesced() -> None:
    watchers, live = ExecutionWatchers(), SimpleNamespace(record=SimpleNamespace(id="ex-1"))
    with watchers.watch("ex-1") as watcher:
        watchers.committed(live, [StepRow(3, "running"), StepRow(1, "running")], [], None)
        watchers.committed(live, [StepRow(3, "completed"), StepRow(2, "running")], [], None)
        assert watcher.take(2) == [3, 1]
        assert watcher.take(2) == [2]
        assert watcher.take(2) == []
