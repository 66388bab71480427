"""Tests for the daemon's execution service: submission, restarts, disk errors and commands."""

import json
import os
from contextlib import aclosing
from pathlib import Path
from typing import Any

import pytest
import trio
from structlog.testing import capture_logs

from coterie.engine.executor.submissions import ExecutionQueueFull
from coterie.engine.journal.port import ExecutionChange, JournalNote, StepRow
from coterie.engine.service import supervisor
from coterie.engine.service.service import ExecutionService, ExecutionSubmission
from coterie.system.disk import DiskFailed
from coterie_protocols.errors import InvalidWorkflow, NotFound, TryLater, UserError
from support.executions_harness import (
    make_executions,
    make_shell_step,
    make_step,
    make_workflow_document,
    run_to_completion,
    wait_for_execution,
    wait_until_finished,
)


async def test_workflow_runs_to_completion(tmp_path: Path) -> None:
    executions = make_executions(tmp_path)
    async with executions.open():
        submitted = await executions.submit(
            ExecutionSubmission(
                make_workflow_document(
                    make_step("a"),
                    make_step("b", "a", type="output", config={"values": {"x": "${{ inputs.n }}"}}),
                    inputs=[{"name": "n", "type": "integer"}],
                ),
                {"n": 7},
            ),
            submitter="0:root",
        )
        assert (submitted.status, submitted.submitter, submitted.workflow) == ("running", "0:root", "flow")
        assert submitted.started_at is not None
        finished = await wait_until_finished(executions, submitted.id)
        assert (finished.status, finished.counts, finished.outputs) == ("completed", {"completed": 2}, {"x": 7})
        assert executions.queries.get_view("@last").id == submitted.id == executions.queries.get_view("flow").id


async def test_retry_of_a_failed_key_reuses_unchanged_steps(tmp_path: Path) -> None:
    executions = make_executions(tmp_path)
    async with executions.open():
        unchanged, key_option = make_shell_step("kept", "echo $RANDOM-$$"), {"key": "monday"}
        failed = await executions.submit(
            ExecutionSubmission(
                make_workflow_document(unchanged, make_shell_step("load", "exit 1", "kept")), **key_option
            )
        )
        assert (await wait_until_finished(executions, failed.id)).status == "failed"
        fixed = make_workflow_document(unchanged, make_shell_step("load", "true", "kept"))
        with pytest.raises(UserError, match="other arguments or steps"):
            await executions.submit(ExecutionSubmission(fixed, **key_option))
        retried = await executions.submit(ExecutionSubmission(fixed, **key_option, retry=True))
        assert retried.id != failed.id
        assert (await wait_until_finished(executions, retried.id)).status == "completed"
        before, after = [
            json.loads(await executions.queries.get_result(execution.id, "kept")) for execution in (failed, retried)
        ]
        assert after["result"] == before["result"]
        assert (await executions.submit(ExecutionSubmission(fixed, **key_option, retry=True))).id == retried.id


async def test_the_same_key_is_the_same_execution(tmp_path: Path) -> None:
    executions = make_executions(tmp_path)
    async with executions.open():
        submission = ExecutionSubmission(make_workflow_document(make_step("a")), key="once")
        first = await executions.submit(submission)
        await wait_until_finished(executions, first.id)
        repeated = await executions.submit(submission)
        assert (repeated.id, repeated.status) == (first.id, "completed")


async def test_rejects_invalid_submissions(tmp_path: Path) -> None:
    executions = make_executions(tmp_path, queue_max=1)
    async with executions.open():
        with pytest.raises(InvalidWorkflow, match="schema"):
            await executions.submit(ExecutionSubmission({}))
        with pytest.raises(InvalidWorkflow):
            await executions.submit(ExecutionSubmission("nonsense"))
        with pytest.raises(InvalidWorkflow, match="nothing"):
            await executions.submit(ExecutionSubmission(make_workflow_document(make_step("a", "nothing"))))
        declared = make_workflow_document(make_step("a"), inputs=[{"name": "n"}])
        with pytest.raises(UserError, match="surprise"):
            await executions.submit(ExecutionSubmission(declared, {"surprise": 1}))
        await executions.submit(
            ExecutionSubmission(make_workflow_document(make_step("w", type="wait", config={"signal": "go"})))
        )
        with pytest.raises(ExecutionQueueFull):
            await executions.submit(ExecutionSubmission(make_workflow_document(make_step("a"))))


async def test_unfinished_execution_resumes_after_restart(tmp_path: Path) -> None:
    first = make_executions(tmp_path)
    async with first.open():
        interrupted = await first.submit(
            ExecutionSubmission(
                make_workflow_document(
                    make_shell_step("a", "echo one"),
                    make_shell_step("b", 'test "$COTERIE_ATTEMPT" -gt 1 || sleep 60', "a"),
                )
            )
        )
        await wait_for_execution(
            first, interrupted.id, lambda view: view.running == ("b",) and view.counts.get("completed") == 1
        )
    restarted = make_executions(tmp_path)
    async with restarted.open():
        assert restarted.supervisor.get_progress(interrupted.id) is not None
        finished = await wait_until_finished(restarted, interrupted.id)
        steps = (await restarted.queries.list_steps(interrupted.id, 0, 10)).steps
    assert finished.status == "completed"
    assert [(step.id, step.attempt) for step in steps] == [("a", 1), ("b", 2)]


@pytest.mark.parametrize("suffix", ["", "/a", "/report"])
async def test_execution_whose_key_names_another_execution_resumes(tmp_path: Path, suffix: str) -> None:
    document = make_workflow_document(make_shell_step("a", "sleep 60"))
    first = make_executions(tmp_path)
    async with first.open():
        other = await first.submit(ExecutionSubmission(document))
        keyed = await first.submit(ExecutionSubmission(document, key=other.id + suffix))
    restarted = make_executions(tmp_path)
    async with restarted.open():
        assert restarted.supervisor.get_progress(keyed.id) is not None


async def test_child_execution_resumes_with_its_parent_step(tmp_path: Path) -> None:
    marks = tmp_path / "marks"
    script = f'echo "$COTERIE_ATTEMPT" >> {marks}; echo; test "$COTERIE_ATTEMPT" = 2 || sleep 60'
    child = make_workflow_document(make_shell_step("c", script), id="below")
    first = make_executions(tmp_path)
    async with first.open():
        flow = make_workflow_document(make_step("p", type="workflow", config={"document": child}))
        interrupted = await first.submit(ExecutionSubmission(flow))
        with trio.fail_after(10):
            while not first.queries.list_views(1, "below").executions:
                await trio.lowlevel.checkpoint()
            async with aclosing(first.streams.stream_log("below", "c", None, 0, follow=True)) as chunks:
                while not marks.exists():
                    await anext(chunks)
    restarted = make_executions(tmp_path)
    async with restarted.open():
        assert (await wait_until_finished(restarted, interrupted.id)).status == "completed"
        assert restarted.queries.get_view("below").status == "completed"
    assert marks.read_text().split() == ["1", "2"]


async def test_interrupted_steps_restart_immediately(tmp_path: Path) -> None:
    first = make_executions(tmp_path)
    async with first.open():
        interrupted = await first.submit(
            ExecutionSubmission(
                make_workflow_document(*(make_shell_step(f"s{index}", "sleep 60") for index in range(4)))
            )
        )
    restarted = make_executions(tmp_path)
    async with restarted.open():
        with trio.fail_after(5):
            await wait_for_execution(restarted, interrupted.id, lambda view: len(view.running) == 2)


async def test_a_stopped_daemon_leaves_no_process(tmp_path: Path) -> None:
    executions = make_executions(tmp_path)
    pid_file = tmp_path / "pid"
    async with executions.open():
        interrupted = await executions.submit(
            ExecutionSubmission(
                make_workflow_document(make_shell_step("a", f"echo $$ > {pid_file}; echo up; sleep 60"))
            )
        )
        async with aclosing(executions.streams.stream_log(interrupted.id, "a", None, 0, follow=True)) as chunks:
            await anext(chunks)
        pid = int(pid_file.read_text())
        await executions.stop()
        assert not _is_alive(pid)
        assert executions.journal.execution(interrupted.id).state == "running"


def _is_alive(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


async def test_commands(tmp_path: Path) -> None:
    executions = make_executions(tmp_path)
    async with executions.open():
        waiting = await executions.submit(
            ExecutionSubmission(
                make_workflow_document(
                    make_step("w", type="wait", config={"signal": "go"}), make_step("b", "w"), make_step("c", "b")
                )
            )
        )
        assert (await executions.pause(waiting.id)).status == "paused"
        assert (await executions.resume(waiting.id)).status == "running"
        await executions.skip(waiting.id, "c", "not today")
        await executions.signal(waiting.id, "go", {"by": "me"})
        finished = await wait_until_finished(executions, waiting.id)
        assert (finished.status, finished.counts) == ("completed", {"completed": 2, "skipped": 1})
        assert b'"by":"me"' in await executions.queries.get_result(waiting.id, "w")
        with pytest.raises(UserError, match="has completed"):
            await executions.pause(waiting.id)
        with pytest.raises(NotFound):
            await executions.cancel("ex-nothing", "")


async def test_command_racing_with_completion_gets_a_response(tmp_path: Path) -> None:
    executions = make_executions(tmp_path)
    async with executions.open():
        for _ in range(20):
            submitted = await executions.submit(ExecutionSubmission(make_workflow_document(make_step("a"))))
            while executions.journal.execution(submitted.id).state != "completed":
                await trio.lowlevel.checkpoint()
            with trio.fail_after(60), pytest.raises(UserError, match="has completed"):
                await executions.pause(submitted.id)


async def test_cancel_stops_steps_immediately(tmp_path: Path) -> None:
    executions = make_executions(tmp_path)
    async with executions.open():
        submitted = await executions.submit(
            ExecutionSubmission(make_workflow_document(make_shell_step("a", "sleep 60"), make_step("b", "a")))
        )
        with trio.fail_after(10):
            finished = await executions.cancel(submitted.id, "no need")
        assert (finished.status, finished.reason) == ("cancelled", "no need")


async def test_prompt_is_shown_until_answered(tmp_path: Path) -> None:
    fields = [{"name": "ok", "type": "boolean"}]
    executions = make_executions(tmp_path)
    async with executions.open():
        submitted = await executions.submit(
            ExecutionSubmission(
                make_workflow_document(make_step("q", type="input", config={"fields": fields, "deadline": "1h"}))
            )
        )
        prompting = await wait_for_execution(executions, submitted.id, lambda view: bool(view.asks))
        assert prompting.asks[0].step == "q"
        assert prompting.asks[0].deadline_at is not None
        with pytest.raises(UserError, match="invalid answer"):
            await executions.answer(submitted.id, "q", {"ok": 1})
        await executions.answer(submitted.id, "q", {"ok": True})
        finished = await wait_until_finished(executions, submitted.id)
        assert (finished.status, finished.asks) == ("completed", ())


async def test_retry_continues_and_rerun_creates_a_new_execution(tmp_path: Path) -> None:
    flag = tmp_path / "flag"
    executions = make_executions(tmp_path)
    async with executions.open():
        failed = await run_to_completion(executions, make_step("a"), make_shell_step("b", f"test -e {flag}", "a"))
        assert (failed.status, failed.counts) == ("failed", {"completed": 1, "failed": 1})
        rerun = await executions.rerun(failed.id, failed=True, step=None)
        assert rerun.origin == failed.id
        assert (await wait_until_finished(executions, rerun.id)).status == "failed"
        flag.touch()
        retried = await executions.retry(failed.id, None)
        assert retried.id == failed.id
        finished = await wait_until_finished(executions, failed.id)
        assert (finished.status, finished.counts, finished.reason) == ("completed", {"completed": 2}, "")
        with pytest.raises(UserError, match="has no failed steps"):
            await executions.retry(failed.id, None)


class FullDisk:
    """Patches the journal so that the next `failures` commits of a completed step fail."""

    def __init__(self, executions: ExecutionService) -> None:
        self._commit = executions.journal.commit
        self.failures = 0
        executions.journal.commit = self.commit

    def commit(self, execution: str, rows: Any = (), notes: Any = (), change: ExecutionChange | None = None) -> None:
        if self.failures and any(isinstance(row, StepRow) and row.state == "completed" for row in rows):
            self.failures -= 1
            raise DiskFailed("no space left")
        listed: list[JournalNote] = list(notes)
        self._commit(execution, rows, listed, change)


async def test_full_disk_only_pauses_the_execution(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(supervisor, "RETRY_DELAY_FIRST_S", 0.01)
    executions = make_executions(tmp_path)
    with capture_logs() as logged:
        async with executions.open():
            disk = FullDisk(executions)
            disk.failures = 2
            submitted = await executions.submit(
                ExecutionSubmission(make_workflow_document(make_step("a"), make_step("b", "a")))
            )
            finished = await wait_until_finished(executions, submitted.id)
    assert finished.status == "completed"
    assert finished.started_at == submitted.started_at  # the original start time, not the time of resumption
    assert [entry["event"] for entry in logged].count(
        "execution paused by a disk error; it will resume when writes succeed"
    ) == 2


async def test_failed_submission_write_leaves_no_execution(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    executions = make_executions(tmp_path, steps=1)

    def fail_write(*_: object, **__: object) -> None:
        raise DiskFailed("no space left")

    async with executions.open():
        submission = ExecutionSubmission(make_workflow_document(make_step("a")), key="monday")
        with monkeypatch.context() as full:
            full.setattr(executions.journal, "create", fail_write)
            with pytest.raises(DiskFailed):
                await executions.submit(submission)
        assert executions.queries.list_views(10, None).executions == ()
        submitted = await executions.submit(submission)
        assert (await wait_until_finished(executions, submitted.id)).status == "completed"  # no slot was leaked


async def test_failure_before_a_step_starts_is_reported(tmp_path: Path) -> None:
    executions = make_executions(tmp_path)
    async with executions.open():
        finished = await run_to_completion(executions, make_step("a", **{"if": "fromJSON('{')"}))
        assert finished.status == "failed"
        assert "if: " in finished.reason
        assert executions.journal.execution(finished.id).state == "failed"


async def test_rejects_new_work_while_stopping(tmp_path: Path) -> None:
    executions = make_executions(tmp_path)
    async with executions.open():
        finished = await run_to_completion(executions, make_step("a"))
        await executions.stop()
        for begin in (
            lambda: executions.submit(ExecutionSubmission(make_workflow_document(make_step("a")))),
            lambda: executions.rerun(finished.id, failed=False, step=None),
            lambda: executions.retry(finished.id, None),
        ):
            with pytest.raises(TryLater, match="stopping"):
                await begin()
        assert len(executions.queries.list_views(10, None).executions) == 1


async def test_execution_paused_by_disk_error_rejects_commands(tmp_path: Path) -> None:
    executions = make_executions(tmp_path)
    with capture_logs():
        async with executions.open():
            FullDisk(executions).failures = 1
            submitted = await executions.submit(ExecutionSubmission(make_workflow_document(make_step("a"))))
            await wait_for_execution(executions, submitted.id, lambda _: not executions.queries.is_live(submitted.id))
            with pytest.raises(TryLater, match="is paused by a disk error"):
                await executions.cancel(submitted.id, "")
            assert executions.queries.get_view(submitted.id).counts == {"pending": 1}


async def test_internal_error_crashes_the_service(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    executions = make_executions(tmp_path)

    def broken(*_: object) -> None:
        raise RuntimeError("a bug, on purpose")

    async def live() -> None:
        async with executions.open():
            monkeypatch.setattr(executions.journal, "commit", broken)
            await executions.submit(ExecutionSubmission(make_workflow_document(make_step("a"))))
            await trio.sleep_forever()

    with pytest.raises(BaseExceptionGroup) as caught:
        await live()
    assert caught.group_contains(RuntimeError, match="on purpose")


async def test_large_workflow_is_planned_in_a_thread(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coterie.engine.service.service.LARGE_DOCUMENT_STEPS", 2)
    executions = make_executions(tmp_path)
    async with executions.open():
        assert (
            await run_to_completion(executions, make_step("a"), make_step("b"), make_step("c", "a"))
        ).status == "completed"
