"""Source trees are unpacked once for each content; folders of executions come when asked for and go with them."""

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
from coterie.source.tree import pack_source
from coterie.store.blobs.file_blobs import FileBlobs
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


def tar_of(directory: Path, text: str = "hello") -> Path:
    tree = directory / "tree"
    tree.mkdir(exist_ok=True)
    (tree / "greeting").write_text(text)
    pack_source(tree, directory / "tree.tar")
    return directory / "tree.tar"


def folders_in(directory: Path) -> ExecutionDirectories:
    return ExecutionDirectories(directory / "executions", FileBlobs(directory / "blobs", 10_000_000))


async def test_a_tree_is_unpacked_once(tmp_path: Path) -> None:
    folders, tar = folders_in(tmp_path), tar_of(tmp_path)
    cids: list[str] = []
    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(_keep, folders, tar, cids)
    assert len(set(cids)) == 1
    record = replace(RECORD, source=cids[0])
    place = folders.source_dir(record)
    assert place is not None
    assert (place / "greeting").read_text() == "hello"
    (place / "greeting").write_text("kept")
    await folders_in(tmp_path).prepare(record)
    assert (place / "greeting").read_text() == "kept"
    assert folders.source_dir(RECORD) is None


async def _keep(folders: ExecutionDirectories, tar: Path, cids: list[str]) -> None:
    cids.append(await folders.store_source(tar))


async def test_what_is_no_tree_is_the_users_fault(tmp_path: Path) -> None:
    folders = folders_in(tmp_path)
    bad = tmp_path / "bad.tar"
    bad.write_bytes(b"nonsense" * 1000)
    with pytest.raises(BadSource, match="not a tar file"):
        await folders.store_source(bad)
    assert list((tmp_path / "executions/sources").iterdir()) == []
    cid = FileBlobs(tmp_path / "other", 10_000_000).put_file(tar_of(tmp_path))
    with pytest.raises(SourceMissing):
        await folders.prepare(replace(RECORD, source=cid))


async def test_an_execution_has_a_folder_once_it_asks(tmp_path: Path) -> None:
    folders = folders_in(tmp_path)
    assert list((tmp_path / "executions/work").iterdir()) == []
    place = folders.work_dir(RECORD)
    assert place is not None
    assert place.is_dir()
    assert folders.work_dir(RECORD) == place
    folders.release_work_dir("ex-1")
    folders.release_work_dir("ex-2")
    assert not place.exists()
    assert folders.work_dir(RECORD) == place
    (place / "file").touch()
    folders.release_work_dir("ex-1")
    assert (place / "file").exists()


async def test_what_nobody_needs_is_swept(tmp_path: Path) -> None:
    folders = folders_in(tmp_path)
    old = str(await folders.store_source(tar_of(tmp_path, "old")))
    used = str(await folders.store_source(tar_of(tmp_path, "used")))
    for id_ in ("ex-1", "ex-2"):
        folders.work_dir(replace(RECORD, id=id_))
    locked = tmp_path / "executions/work/ex-2/locked"
    locked.mkdir()
    (locked / "file").touch()
    locked.chmod(0o500)
    now_s = time.time_ns() / 1e9
    assert await folders.sweep(lambda id_: id_ == "ex-1") == 1
    assert sorted(path.name for path in (tmp_path / "executions/work").iterdir()) == ["ex-1"]
    assert await folders.sweep_sources(lambda: {used}, now_s) == 0
    assert await folders.sweep_sources(lambda: {used}, now_s + SOURCE_IDLE_S + HOUR_S) == 1
    assert [path.name for path in (tmp_path / "executions/sources").iterdir()] == [used]
    await folders.prepare(replace(RECORD, source=old))
    assert (tmp_path / "executions/sources" / old / "greeting").read_text() == "old"


async def test_what_a_dead_daemon_half_unpacked_or_half_removed_goes(tmp_path: Path) -> None:
    folders_in(tmp_path)
    (tmp_path / "executions/sources/.new-1234").mkdir()
    (tmp_path / f"executions/work/{DELETING_PREFIX}ex-1").mkdir()
    folders_in(tmp_path)
    assert list((tmp_path / "executions/sources").iterdir()) == []
    assert await sweep(tmp_path / "executions/work", lambda name: not name.startswith(DELETING_PREFIX)) == 1


async def test_steps_run_in_the_tree_that_came_along(tmp_path: Path) -> None:
    executions = make_executions(tmp_path)
    async with executions.open():
        flow = make_workflow_document(make_shell_step("a", 'cat greeting; test "$PWD" != /'))
        begun = await executions.submit(ExecutionSubmission(flow), tree=tar_of(tmp_path))
        over = await wait_until_finished(executions, begun.id)
        assert over.status == "completed"
        again = await executions.rerun(begun.id, failed=False, step=None)
        assert (await wait_until_finished(executions, again.id)).status == "completed"
        assert b"hello" in await executions.queries.get_result(again.id, "a")
    assert len(list((tmp_path / "executions/sources").iterdir())) == 1


FOREVER = 1e9


def cleanup_of(executions: ExecutionService, keep_s: float) -> ExecutionCleanup:
    keep = RetentionLimits(keep_s, 1 << 40)
    return ExecutionCleanup(executions.engine, executions.journal, executions.directories, executions.logs, keep)


async def test_what_is_forgotten_leaves_nothing_behind(tmp_path: Path) -> None:
    executions = make_executions(tmp_path)
    async with executions.open():
        old = await run_to_completion(executions, make_shell_step("a", "echo hello > file; echo out"))
        held = await executions.submit(
            ExecutionSubmission(make_workflow_document(make_step("w", type="wait", config={"signal": "go"})))
        )
        assert await cleanup_of(executions, FOREVER).prune() == 0
        assert (tmp_path / "executions/logs" / old.id / "a.1.log").is_file()
        assert await cleanup_of(executions, -1.0).prune() == 1
        assert list((tmp_path / "executions/logs").iterdir()) == []
        assert [path.name for path in (tmp_path / "executions/work").iterdir()] in ([], [held.id])
        with pytest.raises(NotFound):
            executions.queries.get_view(old.id)
        assert executions.queries.get_view(held.id).status == "running"


async def test_logs_that_take_too_much_are_emptied_the_oldest_first(tmp_path: Path) -> None:
    executions = make_executions(tmp_path)
    async with executions.open():
        old, new = [await run_to_completion(executions, make_shell_step("a", "seq 20000")) for _ in range(2)]
        held = await executions.submit(
            ExecutionSubmission(make_workflow_document(make_step("w", type="wait", config={"signal": "go"})))
        )
        logs = tmp_path / "executions/logs"
        (logs / held.id).mkdir(exist_ok=True)
        (logs / held.id / "w.1.log").write_bytes(bytes(10**6))
        for seconds, each in enumerate((held, old, new)):
            os.utime(logs / each.id, (seconds, seconds))
        await executions.logs.trim(2 * 10**6, lambda id_: id_ != held.id)
        assert "removed to make room" in (logs / old.id / "a.1.log").read_text()
        assert "20000" in (logs / new.id / "a.1.log").read_text()
        assert (logs / held.id / "w.1.log").stat().st_size == 10**6


async def test_it_looks_again_when_many_have_ended(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock
) -> None:
    looks: list[float] = []

    async def tidy(_: ExecutionCleanup) -> int:
        looks.append(trio.current_time())
        if len(looks) == 2:
            raise DiskFailed("no room")
        return 1

    monkeypatch.setattr(ExecutionCleanup, "prune", tidy)
    monkeypatch.setattr(cleanup, "FINISHED_PER_CLEANUP", 2)
    executions = make_executions(tmp_path)
    kept = cleanup_of(executions, FOREVER)
    with capture_logs() as logged:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(kept.run)
            await trio.sleep(1)
            kept.on_execution_finished()
            kept.on_execution_finished()
            await trio.sleep(cleanup.INTERVAL_S + 1)
            nursery.cancel_scope.cancel()
    executions.close()
    assert [round(at - looks[0]) for at in looks] == [0, 1, round(cleanup.INTERVAL_S) + 1]
    assert [entry["log_level"] for entry in logged] == ["info", "error", "info"]
