"""Tests for execution directories: source trees, working directories and their cleanup."""

import os
import time
from dataclasses import replace
from pathlib import Path

import pytest
import trio
from structlog.testing import capture_logs

from coterie.engine.journal.port import ExecutionRecord
from coterie.engine.service import cleanup
from coterie.engine.service.cleanup import ExecutionCleanup, RetentionLimits
from coterie.engine.service.directories import (
    DELETING_PREFIX,
    SOURCE_IDLE_S,
    BadSource,
    ExecutionDirectories,
    SourceMissing,
    sweep,
)
from coterie.engine.service.service import ExecutionService, ExecutionSubmission
from coterie.node.store.blobs.file_blobs import FileBlobs
from coterie.source.tree import pack_source
from coterie.system.disk import DiskFailed
from coterie_protocols.errors import NotFound
from support.executions_harness import (
    make_executions,
    make_shell_step,
    make_step,
    make_workflow_document,
    run_to_completion,
    wait_until_finished,
)

RECORD = ExecutionRecord("ex-1", "flow", "flow", b"", "hash", 0)
HOUR_S = 3600.0


def make_source_tar(directory: Path, text: str = "hello") -> Path:
    tree = directory / "tree"
    tree.mkdir(exist_ok=True)
    (tree / "greeting").write_text(text)
    pack_source(tree, directory / "tree.tar")
    return directory / "tree.tar"


def make_directories(directory: Path) -> ExecutionDirectories:
    return ExecutionDirectories(directory / "executions", FileBlobs(directory / "blobs", 10_000_000))


async def test_a_tree_is_unpacked_once(tmp_path: Path) -> None:
    directories, tar = make_directories(tmp_path), make_source_tar(tmp_path)
    cids: list[str] = []
    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(_store_source, directories, tar, cids)
    assert len(set(cids)) == 1
    record = replace(RECORD, source=cids[0])
    directory = directories.source_dir(record)
    assert directory is not None
    assert (directory / "greeting").read_text() == "hello"
    (directory / "greeting").write_text("kept")
    await make_directories(tmp_path).prepare(record)
    assert (directory / "greeting").read_text() == "kept"
    assert directories.source_dir(RECORD) is None


async def _store_source(directories: ExecutionDirectories, tar: Path, cids: list[str]) -> None:
    cids.append(await directories.store_source(tar))


async def test_invalid_or_missing_source_is_a_user_error(tmp_path: Path) -> None:
    directories = make_directories(tmp_path)
    bad = tmp_path / "bad.tar"
    bad.write_bytes(b"nonsense" * 1000)
    with pytest.raises(BadSource, match="not a ustar archive"):
        await directories.store_source(bad)
    assert list((tmp_path / "executions/sources").iterdir()) == []
    cid = FileBlobs(tmp_path / "other", 10_000_000).put_file(make_source_tar(tmp_path))
    with pytest.raises(SourceMissing):
        await directories.prepare(replace(RECORD, source=cid))


async def test_work_directory_is_created_on_demand(tmp_path: Path) -> None:
    directories = make_directories(tmp_path)
    assert list((tmp_path / "executions/work").iterdir()) == []
    directory = directories.work_dir(RECORD)
    assert directory is not None
    assert directory.is_dir()
    assert directories.work_dir(RECORD) == directory
    directories.release_work_dir("ex-1")
    directories.release_work_dir("ex-2")
    assert not directory.exists()
    assert directories.work_dir(RECORD) == directory
    (directory / "file").touch()
    directories.release_work_dir("ex-1")
    assert (directory / "file").exists()


async def test_sweep_removes_unused_directories(tmp_path: Path) -> None:
    directories = make_directories(tmp_path)
    old = str(await directories.store_source(make_source_tar(tmp_path, "old")))
    used = str(await directories.store_source(make_source_tar(tmp_path, "used")))
    for id_ in ("ex-1", "ex-2"):
        directories.work_dir(replace(RECORD, id=id_))
    locked = tmp_path / "executions/work/ex-2/locked"
    locked.mkdir()
    (locked / "file").touch()
    locked.chmod(0o500)
    now_s = time.time_ns() / 1e9
    assert await directories.sweep(lambda id_: id_ == "ex-1") == 1
    assert sorted(path.name for path in (tmp_path / "executions/work").iterdir()) == ["ex-1"]
    assert await directories.sweep_sources(lambda: {used}, now_s) == 0
    assert await directories.sweep_sources(lambda: {used}, now_s + SOURCE_IDLE_S + HOUR_S) == 1
    assert [path.name for path in (tmp_path / "executions/sources").iterdir()] == [used]
    await directories.prepare(replace(RECORD, source=old))
    assert (tmp_path / "executions/sources" / old / "greeting").read_text() == "old"


async def test_leftovers_of_a_crashed_daemon_are_removed(tmp_path: Path) -> None:
    make_directories(tmp_path)
    (tmp_path / "executions/sources/.new-1234").mkdir()
    (tmp_path / f"executions/work/{DELETING_PREFIX}ex-1").mkdir()
    make_directories(tmp_path)
    assert list((tmp_path / "executions/sources").iterdir()) == []
    assert await sweep(tmp_path / "executions/work", lambda name: not name.startswith(DELETING_PREFIX)) == 1


async def test_steps_run_in_the_submitted_source_tree(tmp_path: Path) -> None:
    executions = make_executions(tmp_path)
    async with executions.open():
        flow = make_workflow_document(make_shell_step("a", 'cat greeting; test "$PWD" != /'))
        submitted = await executions.submit(ExecutionSubmission(flow), tree=make_source_tar(tmp_path))
        finished = await wait_until_finished(executions, submitted.id)
        assert finished.status == "completed"
        rerun = await executions.rerun(submitted.id, failed=False, step=None)
        assert (await wait_until_finished(executions, rerun.id)).status == "completed"
        assert b"hello" in await executions.queries.get_result(rerun.id, "a")
    assert len(list((tmp_path / "executions/sources").iterdir())) == 1


FOREVER = 1e9


def make_cleanup(executions: ExecutionService, keep_s: float) -> ExecutionCleanup:
    keep = RetentionLimits(keep_s, 1 << 40)
    return ExecutionCleanup(executions.engine, executions.journal, executions.directories, executions.logs, keep)


async def test_pruned_execution_leaves_no_files(tmp_path: Path) -> None:
    executions = make_executions(tmp_path)
    async with executions.open():
        old = await run_to_completion(executions, make_shell_step("a", "echo hello > file; echo out"))
        unfinished = await executions.submit(
            ExecutionSubmission(make_workflow_document(make_step("w", type="wait", config={"signal": "go"})))
        )
        assert await make_cleanup(executions, FOREVER).prune() == 0
        assert (tmp_path / "executions/logs" / old.id / "a.1.log").is_file()
        assert await make_cleanup(executions, -1.0).prune() == 1
        assert list((tmp_path / "executions/logs").iterdir()) == []
        assert [path.name for path in (tmp_path / "executions/work").iterdir()] in ([], [unfinished.id])
        with pytest.raises(NotFound):
            executions.queries.get_view(old.id)
        assert executions.queries.get_view(unfinished.id).status == "running"


@pytest.mark.slow
async def test_oldest_logs_are_emptied_when_over_quota(tmp_path: Path) -> None:
    executions = make_executions(tmp_path)
    async with executions.open():
        old, new = [await run_to_completion(executions, make_shell_step("a", "seq 20000")) for _ in range(2)]
        unfinished = await executions.submit(
            ExecutionSubmission(make_workflow_document(make_step("w", type="wait", config={"signal": "go"})))
        )
        logs = tmp_path / "executions/logs"
        (logs / unfinished.id).mkdir(exist_ok=True)
        (logs / unfinished.id / "w.1.log").write_bytes(bytes(10**6))
        for seconds, execution in enumerate((unfinished, old, new)):
            os.utime(logs / execution.id, (seconds, seconds))
        await executions.logs.trim(2 * 10**6, lambda id_: id_ != unfinished.id)
        assert "deleted to free disk space" in (logs / old.id / "a.1.log").read_text()
        assert "20000" in (logs / new.id / "a.1.log").read_text()
        assert (logs / unfinished.id / "w.1.log").stat().st_size == 10**6


async def test_cleanup_runs_early_after_many_executions_finish(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock
) -> None:
    run_times: list[float] = []

    async def fake_prune(_: ExecutionCleanup) -> int:
        run_times.append(trio.current_time())
        if len(run_times) == 2:
            raise DiskFailed("no space left")
        return 1

    monkeypatch.setattr(ExecutionCleanup, "prune", fake_prune)
    monkeypatch.setattr(cleanup, "FINISHED_PER_CLEANUP", 2)
    executions = make_executions(tmp_path)
    cleaner = make_cleanup(executions, FOREVER)
    with capture_logs() as logged:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(cleaner.run)
            await trio.sleep(1)
            cleaner.on_execution_finished()
            cleaner.on_execution_finished()
            await trio.sleep(cleanup.INTERVAL_S + 1)
            nursery.cancel_scope.cancel()
    executions.close()
    assert [round(at - run_times[0]) for at in run_times] == [0, 1, round(cleanup.INTERVAL_S) + 1]
    assert [entry["log_level"] for entry in logged] == ["info", "error", "info"]
