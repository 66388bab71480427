"""Tests for reading local and remote job logs, and for store verification."""

import sqlite3
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager, closing
from dataclasses import replace
from pathlib import Path
from typing import cast

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from coterie.node.ports.network import Unreachable
from coterie.node.store.blobs.file_blobs import FileBlobs
from coterie.node.store.sqlite import SqliteStore
from coterie_protocols.clock.ops import RunId
from coterie_protocols.errors import NotFound, TryLater
from coterie_protocols.identity import PeerId
from coterie_protocols.stimuli import TaskResult
from coterie_protocols.sync.requests import BlobRequest, LogRequest, decode_request_untrusted
from protocols.builders import EventBuilder, claim, done, run_of, spec, submit
from support.peer_harness import PeerHarness, RecordingStore
from support.service_harness import OTHER, REQUEST, ServiceHarness, make_two_member_harness


@pytest.fixture
def harness(tmp_path: Path) -> ServiceHarness:
    return ServiceHarness(tmp_path)


# -- logs -----------------------------------------------------------------------------------------------------------


async def test_follows_the_log_of_a_local_job(harness: ServiceHarness, autojump_clock: MockClock) -> None:
    async with harness.peer_harness.start():
        run = (await harness.service.submit(REQUEST)).run
        await harness.peer_harness.runner.wait_until_started(1)
        assert (await harness.read_log(run, "build")).endswith(b"build begins\n")
        logs: list[bytes] = []

        async def follow() -> None:
            logs.append(await harness.read_log(run[:6], "bui", follow=True))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(follow)
            await wait_all_tasks_blocked()
            assert not logs
            harness.peer_harness.runner.finish("build", TaskResult("success"))
    assert logs[0].endswith(b"build begins\n")


async def test_the_log_of_a_finished_local_job_is_read_from_its_blob(
    harness: ServiceHarness, tmp_path: Path, autojump_clock: MockClock
) -> None:
    for job in ("build", "test (a)", "test (b)"):
        harness.peer_harness.runner.finish(job, TaskResult("success"))
    async with harness.peer_harness.start():
        run = (await harness.service.submit(REQUEST)).run
        view = await harness.wait_for_status(run, "success")
    for file in (tmp_path / "logs").rglob("*.log"):
        file.unlink()
    assert view.jobs[0].log is not None
    log = await harness.read_log(run, "build")
    assert log.endswith(b"build begins\n")
    assert await harness.read_log(run, "build", offset=len(log) - 3) == b"ns\n"
    with pytest.raises(NotFound, match="several jobs match"):
        await harness.read_log(run, "test")
    assert await harness.read_log(run, "test (b)")


async def test_reads_the_log_of_an_earlier_attempt(harness: ServiceHarness, autojump_clock: MockClock) -> None:
    harness.peer_harness.runner.finish("build", TaskResult("failure"))
    async with harness.peer_harness.start():
        run = (await harness.service.submit(replace(REQUEST, retries=1))).run
        view = await harness.wait_for_status(run, "failure")
    assert view.jobs[0].attempt == 2
    assert await harness.read_log(run, "build", attempt=1)
    assert await harness.read_log(run, "build", attempt=2) == await harness.read_log(run, "build")
    with pytest.raises(NotFound, match="attempt 3 of build"):
        await harness.read_log(run, "build", attempt=3)


async def test_a_job_that_never_ran_has_no_log(tmp_path: Path) -> None:
    history, harness = make_two_member_harness(tmp_path)
    history.write(1, submit(spec("build"), spec("test", "build")))
    harness = ServiceHarness(tmp_path, history, slots=0)
    (run,) = harness.peer_harness.replica.state.runs
    with pytest.raises(NotFound, match="it has not started"):
        await harness.read_log(run.id, "build")
    with pytest.raises(NotFound, match="job 'deploy' not found"):
        await harness.read_log(run.id, "deploy")


def make_remote_run(tmp_path: Path, log: bytes | None, ended: bool) -> tuple[ServiceHarness, RunId]:
    """Create a run whose only task peer 2 has claimed. If `ended`, the task has finished with `log` as a blob."""
    history, harness = make_two_member_harness(tmp_path)
    submission = history.write(1, submit())
    run = run_of(submission)
    claimed = history.write(2, claim(run))
    if ended:
        cid = None if log is None else FileBlobs(tmp_path / "theirs", 1000).put(log)
        history.write(2, replace(done(run, claimed), log=cid))
    harness = ServiceHarness(tmp_path, history, slots=0)
    harness.peer_harness.network.connected_peers = {OTHER}
    return harness, run


async def test_the_log_of_a_finished_remote_job_is_fetched_once(tmp_path: Path) -> None:
    harness, run = make_remote_run(tmp_path, b"their log\n", ended=True)

    @asynccontextmanager
    async def answer(peer: PeerId, request: bytes) -> AsyncGenerator[AsyncIterator[bytes]]:
        assert isinstance(decode_request_untrusted(request), BlobRequest)
        yield _yield_once(b"their log\n")

    harness.peer_harness.network.responder = answer
    assert await harness.read_log(run, "t") == b"their log\n"
    assert await harness.read_log(run, "t", offset=6) == b"log\n"
    assert harness.peer_harness.network.fetches == [OTHER]


async def test_the_log_of_a_running_remote_job_is_streamed(tmp_path: Path) -> None:
    harness, run = make_remote_run(tmp_path, None, ended=False)
    requests: list[LogRequest] = []

    @asynccontextmanager
    async def answer(peer: PeerId, request: bytes) -> AsyncGenerator[AsyncIterator[bytes]]:
        requests.append(cast(LogRequest, decode_request_untrusted(request)))
        yield _yield_once(b"so far\n")

    harness.peer_harness.network.responder = answer
    assert await harness.read_log(run, "t", offset=5, follow=True) == b"so far\n"
    assert requests == [LogRequest(run, "t", 1, 5, True)]


@pytest.mark.parametrize("ended", [False, True])
async def test_an_unavailable_log_raises_try_later(tmp_path: Path, ended: bool) -> None:
    harness, run = make_remote_run(tmp_path, b"lost", ended)
    with pytest.raises(TryLater):
        await harness.read_log(run, "t")


async def test_an_interrupted_log_raises_try_later_inside_a_nursery(tmp_path: Path) -> None:
    harness, run = make_remote_run(tmp_path, None, ended=False)

    @asynccontextmanager
    async def answer(peer: PeerId, request: bytes) -> AsyncGenerator[AsyncIterator[bytes]]:
        yield _fail_midway()

    harness.peer_harness.network.responder = answer

    async def read() -> None:
        async with harness.service.open_log(run, "t", None, 0, False) as chunks, trio.open_nursery():
            async for _ in chunks:
                pass

    with pytest.raises(ExceptionGroup) as caught:
        await read()
    assert [type(error) for error in caught.value.exceptions] == [TryLater]


async def _yield_once(data: bytes) -> AsyncIterator[bytes]:
    yield data


async def _fail_midway() -> AsyncIterator[bytes]:
    yield b"a"
    raise Unreachable("it broke off")


# -- store verification --


def write_store(path: Path) -> EventBuilder:
    history = EventBuilder()
    history.join(2)
    for _ in range(20):
        run = run_of(history.write(1, submit()))
        history.write(2, claim(run))
    store = SqliteStore(path)
    store.append(history.events)
    store.close()
    return history


async def test_an_intact_store_passes_verification(harness: ServiceHarness) -> None:
    harness.peer_harness.author.write(1, submit())
    fresh = PeerHarness(harness.peer_harness.author)
    harness.service.peer, harness.service.store = fresh.peer, fresh.store
    view = await harness.service.verify()
    assert (view.problems, view.events) == ((), 2)
    assert view.live_digest == view.rebuilt_digest


@pytest.mark.slow
async def test_every_damaged_event_is_found(tmp_path: Path) -> None:
    """Flip one bit in several stored events in turn. SQLite itself detects none of these changes."""
    path = tmp_path / "coterie.db"
    history = write_store(path)
    store = SqliteStore(path)
    intact = dict(enumerate(store.replay(), 1))
    store.close()
    for position in (1, 2, 3, 10, len(intact)):
        for offset in (3, len(intact[position]) // 2, len(intact[position]) - 1):
            damaged = bytearray(intact[position])
            damaged[offset] ^= 1
            with closing(sqlite3.connect(path)) as database, database:
                database.execute("UPDATE event SET data = ? WHERE position = ?", (bytes(damaged), position))
            database.close()
            store = SqliteStore(path)
            harness = ServiceHarness(tmp_path, history, slots=0)
            harness.service.store = store
            assert (await harness.service.verify()).problems, (position, offset)
            store.close()
        with closing(sqlite3.connect(path)) as database, database:
            database.execute("UPDATE event SET data = ? WHERE position = ?", (intact[position], position))
        database.close()
    store = SqliteStore(path)
    harness = ServiceHarness(tmp_path, history, slots=0)
    harness.service.store = store
    assert (await harness.service.verify()).problems == ()
    store.close()


async def test_a_missing_event_is_found(tmp_path: Path) -> None:
    history = EventBuilder()
    history.write(1, submit())
    harness = ServiceHarness(tmp_path, history, slots=0)
    incomplete = RecordingStore()
    incomplete.append(history.events[:1])
    harness.service.store = incomplete
    assert (await harness.service.verify()).problems


async def test_problems_are_bounded(tmp_path: Path) -> None:
    harness = ServiceHarness(tmp_path)
    store = RecordingStore()
    harness.service.store = store
    store.replay = lambda: iter([b"garbage %d" % number for number in range(1000)])
    assert len((await harness.service.verify()).problems) == 100


async def test_a_missing_log_names_the_offline_members_that_may_have_it(tmp_path: Path) -> None:
    harness, run = make_remote_run(tmp_path, b"their log\n", ended=True)
    harness.peer_harness.network.connected_peers = set()
    with pytest.raises(TryLater, match=r"no reachable machine has the log of t; peer 2 \(offline\) may still have it"):
        await harness.read_log(run, "t")
