"""The daemon's executions: they begin at once, survive restarts and full disks, and take commands."""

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


async def test_a_workflow_is_executed_to_its_end(tmp_path: Path) -> None:
    executions = make_executions(tmp_path)
    async with executions.open():
        begun = await executions.submit(
            ExecutionSubmission(
                make_workflow_document(make_step("a"), make_step("b", "a", type="output", config={"values": {"x": "${{ inputs.n }}"}}),
                         inputs=[{"name": "n", "type": "integer"}]),
                {"n": 7},
            ),
            submitter="0:root",
        )  # fmt: skip
        assert (begun.status, begun.submitter, begun.workflow) == ("running", "0:root", "flow")
        assert begun.started_at is not None
        over = await wait_until_finished(executions, begun.id)
        assert (over.status, over.counts, over.outputs) == ("completed", {"completed": 2}, {"x": 7})
        assert executions.queries.get_view("@last").id == begun.id == executions.queries.get_view("flow").id


async def test_a_key_that_failed_goes_on_with_what_was_mended(tmp_path: Path) -> None:
    executions = make_executions(tmp_path)
    async with executions.open():
        kept, once = make_shell_step("kept", "echo $RANDOM-$$"), {"key": "monday"}
        failed = await executions.submit(
            ExecutionSubmission(make_workflow_document(kept, make_shell_step("load", "exit 1", "kept")), **once)
        )
        assert (await wait_until_finished(executions, failed.id)).status == "failed"
        mended = make_workflow_document(kept, make_shell_step("load", "true", "kept"))
        assert (await executions.submit(ExecutionSubmission(mended, **once))).id == failed.id
        again = await executions.submit(ExecutionSubmission(mended, **once, retry=True))
        assert again.id != failed.id
        assert (await wait_until_finished(executions, again.id)).status == "completed"
        before, after = [json.loads(await executions.queries.get_result(each.id, "kept")) for each in (failed, again)]
        assert after["result"] == before["result"]
        assert (await executions.submit(ExecutionSubmission(mended, **once, retry=True))).id == again.id


async def test_the_same_key_is_the_same_execution(tmp_path: Path) -> None:
    executions = make_executions(tmp_path)
    async with executions.open():
        submission = ExecutionSubmission(make_workflow_document(make_step("a")), key="once")
        first = await executions.submit(submission)
        await wait_until_finished(executions, first.id)
        again = await executions.submit(submission)
        assert (again.id, again.status) == (first.id, "completed")


async def test_what_cannot_be_executed_is_refused(tmp_path: Path) -> None:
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


async def test_what_a_daemon_left_goes_on_by_itself_with_the_next(tmp_path: Path) -> None:
    first = make_executions(tmp_path)
    async with first.open():
        left = await first.submit(
            ExecutionSubmission(
                make_workflow_document(
                    make_shell_step("a", "echo one"),
                    make_shell_step("b", 'test "$COTERIE_ATTEMPT" -gt 1 || sleep 60', "a"),
                )
            )
        )
        await wait_for_execution(
            first, left.id, lambda view: view.running == ("b",) and view.counts.get("completed") == 1
        )
    again = make_executions(tmp_path)
    async with again.open():
        assert again.supervisor.get_progress(left.id) is not None
        over = await wait_until_finished(again, left.id)
        steps = (await again.queries.list_steps(left.id, 0, 10)).steps
    assert over.status == "completed"
    assert [(each.id, each.attempt) for each in steps] == [("a", 1), ("b", 2)]


async def test_what_belongs_to_a_step_goes_on_with_that_step(tmp_path: Path) -> None:
    marks = tmp_path / "marks"
    script = f'echo "$COTERIE_ATTEMPT" >> {marks}; echo; test "$COTERIE_ATTEMPT" = 2 || sleep 60'
    below = make_workflow_document(make_shell_step("c", script), id="below")
    first = make_executions(tmp_path)
    async with first.open():
        flow = make_workflow_document(make_step("p", type="workflow", config={"document": below}))
        left = await first.submit(ExecutionSubmission(flow))
        with trio.fail_after(10):
            while not first.queries.list_views(1, "below").executions:
                await trio.lowlevel.checkpoint()
            async with aclosing(first.streams.stream_log("below", "c", None, 0, follow=True)) as chunks:
                while not marks.exists():
                    await anext(chunks)
    again = make_executions(tmp_path)
    async with again.open():
        assert (await wait_until_finished(again, left.id)).status == "completed"
        assert again.queries.get_view("below").status == "completed"
    assert marks.read_text().split() == ["1", "2"]


async def test_what_was_left_goes_on_at_once(tmp_path: Path) -> None:
    first = make_executions(tmp_path)
    async with first.open():
        left = await first.submit(
            ExecutionSubmission(make_workflow_document(*(make_shell_step(f"s{each}", "sleep 60") for each in range(4))))
        )
    again = make_executions(tmp_path)
    async with again.open():
        with trio.fail_after(5):
            await wait_for_execution(again, left.id, lambda view: len(view.running) == 2)


async def test_a_stopped_daemon_leaves_no_process(tmp_path: Path) -> None:
    executions = make_executions(tmp_path)
    pid_file = tmp_path / "pid"
    async with executions.open():
        left = await executions.submit(
            ExecutionSubmission(
                make_workflow_document(make_shell_step("a", f"echo $$ > {pid_file}; echo up; sleep 60"))
            )
        )
        async with aclosing(executions.streams.stream_log(left.id, "a", None, 0, follow=True)) as chunks:
            await anext(chunks)
        pid = int(pid_file.read_text())
        await executions.stop()
        assert not _lives(pid)
        assert executions.journal.execution(left.id).state == "running"


def _lives(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


async def test_commands(tmp_path: Path) -> None:
    executions = make_executions(tmp_path)
    async with executions.open():
        held = await executions.submit(
            ExecutionSubmission(
                make_workflow_document(
                    make_step("w", type="wait", config={"signal": "go"}), make_step("b", "w"), make_step("c", "b")
                )
            )
        )
        assert (await executions.pause(held.id)).status == "paused"
        assert (await executions.resume(held.id)).status == "running"
        await executions.skip(held.id, "c", "not today")
        await executions.signal(held.id, "go", {"by": "me"})
        over = await wait_until_finished(executions, held.id)
        assert (over.status, over.counts) == ("completed", {"completed": 2, "skipped": 1})
        assert b'"by":"me"' in await executions.queries.get_result(held.id, "w")
        with pytest.raises(UserError, match="has completed"):
            await executions.pause(held.id)
        with pytest.raises(NotFound):
            await executions.cancel("ex-nothing", "")


async def test_a_command_at_the_very_end_is_not_lost(tmp_path: Path) -> None:
    executions = make_executions(tmp_path)
    async with executions.open():
        for _ in range(20):
            begun = await executions.submit(ExecutionSubmission(make_workflow_document(make_step("a"))))
            while executions.journal.execution(begun.id).state != "completed":
                await trio.lowlevel.checkpoint()
            with trio.fail_after(5), pytest.raises(UserError, match="has completed"):
                await executions.pause(begun.id)


async def test_cancel_means_now(tmp_path: Path) -> None:
    executions = make_executions(tmp_path)
    async with executions.open():
        begun = await executions.submit(
            ExecutionSubmission(make_workflow_document(make_shell_step("a", "sleep 60"), make_step("b", "a")))
        )
        with trio.fail_after(10):
            over = await executions.cancel(begun.id, "no need")
        assert (over.status, over.reason) == ("cancelled", "no need")


async def test_a_question_is_shown_until_it_is_answered(tmp_path: Path) -> None:
    fields = [{"name": "ok", "type": "boolean"}]
    executions = make_executions(tmp_path)
    async with executions.open():
        begun = await executions.submit(
            ExecutionSubmission(
                make_workflow_document(make_step("q", type="input", config={"fields": fields, "deadline": "1h"}))
            )
        )
        asking = await wait_for_execution(executions, begun.id, lambda view: bool(view.asks))
        assert asking.asks[0].step == "q"
        assert asking.asks[0].deadline_at is not None
        with pytest.raises(UserError, match="does not fit"):
            await executions.answer(begun.id, "q", {"ok": 1})
        await executions.answer(begun.id, "q", {"ok": True})
        over = await wait_until_finished(executions, begun.id)
        assert (over.status, over.asks) == ("completed", ())


async def test_retry_goes_on_and_rerun_begins_anew(tmp_path: Path) -> None:
    flag = tmp_path / "flag"
    executions = make_executions(tmp_path)
    async with executions.open():
        failed = await run_to_completion(executions, make_step("a"), make_shell_step("b", f"test -e {flag}", "a"))
        assert (failed.status, failed.counts) == ("failed", {"completed": 1, "failed": 1})
        again = await executions.rerun(failed.id, failed=True, step=None)
        assert again.origin == failed.id
        assert (await wait_until_finished(executions, again.id)).status == "failed"
        flag.touch()
        tried = await executions.retry(failed.id, None)
        assert tried.id == failed.id
        over = await wait_until_finished(executions, failed.id)
        assert (over.status, over.counts, over.reason) == ("completed", {"completed": 2}, "")
        with pytest.raises(UserError, match="nothing in"):
            await executions.retry(failed.id, None)


class FullDisk:
    """A journal that refuses commits for a while."""

    def __init__(self, executions: ExecutionService) -> None:
        self._commit = executions.journal.commit
        self.failures = 0
        executions.journal.commit = self.commit

    def commit(self, execution: str, rows: Any = (), notes: Any = (), change: ExecutionChange | None = None) -> None:
        if self.failures and any(isinstance(row, StepRow) and row.state == "completed" for row in rows):
            self.failures -= 1
            raise DiskFailed("no room is left")
        listed: list[JournalNote] = list(notes)
        self._commit(execution, rows, listed, change)


async def test_a_full_disk_interrupts_and_no_more(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(supervisor, "RETRY_DELAY_FIRST_S", 0.01)
    executions = make_executions(tmp_path)
    with capture_logs() as logged:
        async with executions.open():
            disk = FullDisk(executions)
            disk.failures = 2
            begun = await executions.submit(
                ExecutionSubmission(make_workflow_document(make_step("a"), make_step("b", "a")))
            )
            over = await wait_until_finished(executions, begun.id)
    assert over.status == "completed"
    assert over.started_at == begun.started_at  # when it first began, not when the disk had room again
    assert [entry["event"] for entry in logged].count("execution interrupted: it goes on when the disk does") == 2


async def test_a_submission_that_cannot_be_written_leaves_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    executions = make_executions(tmp_path, steps=1)

    def refuse(*_: object, **__: object) -> None:
        raise DiskFailed("no room is left")

    async with executions.open():
        submission = ExecutionSubmission(make_workflow_document(make_step("a")), key="monday")
        with monkeypatch.context() as full:
            full.setattr(executions.journal, "create", refuse)
            with pytest.raises(DiskFailed):
                await executions.submit(submission)
        assert executions.queries.list_views(10, None).executions == ()
        begun = await executions.submit(submission)
        assert (await wait_until_finished(executions, begun.id)).status == "completed"  # there is room for its step


async def test_a_step_that_fails_before_it_starts_is_told_of(tmp_path: Path) -> None:
    executions = make_executions(tmp_path)
    async with executions.open():
        over = await run_to_completion(executions, make_step("a", **{"if": "fromJSON('{')"}))
        assert over.status == "failed"
        assert "if: " in over.reason
        assert executions.journal.execution(over.id).state == "failed"


async def test_nothing_begins_while_the_daemon_stops(tmp_path: Path) -> None:
    executions = make_executions(tmp_path)
    async with executions.open():
        over = await run_to_completion(executions, make_step("a"))
        await executions.stop()
        for begin in (
            lambda: executions.submit(ExecutionSubmission(make_workflow_document(make_step("a")))),
            lambda: executions.rerun(over.id, failed=False, step=None),
            lambda: executions.retry(over.id, None),
        ):
            with pytest.raises(TryLater, match="stopping"):
                await begin()
        assert len(executions.queries.list_views(10, None).executions) == 1


async def test_an_interrupted_execution_takes_no_commands(tmp_path: Path) -> None:
    executions = make_executions(tmp_path)
    with capture_logs():
        async with executions.open():
            FullDisk(executions).failures = 1
            begun = await executions.submit(ExecutionSubmission(make_workflow_document(make_step("a"))))
            await wait_for_execution(executions, begun.id, lambda _: not executions.queries.is_live(begun.id))
            with pytest.raises(TryLater, match="waits for the disk"):
                await executions.cancel(begun.id, "")
            assert executions.queries.get_view(begun.id).counts == {"pending": 1}


async def test_our_own_bug_ends_the_daemon(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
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


async def test_a_large_workflow_is_planned_beside(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coterie.engine.service.service.LARGE_DOCUMENT_STEPS", 2)
    executions = make_executions(tmp_path)
    async with executions.open():
        assert (
            await run_to_completion(executions, make_step("a"), make_step("b"), make_step("c", "a"))
        ).status == "completed"
