"""Tests that any peer can show step results, regardless of which peer ran the steps."""

from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import trio
from trio.testing import MockClock

from coterie.cluster.runs import steps
from coterie.node.store.blobs.file_blobs import FileBlobs
from coterie_protocols.clock.ops import RunId
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import NotFound
from coterie_protocols.identity import PeerId
from coterie_protocols.scheduling.tasks.step_records import Annotation, JobSteps, StepRecord, encode_steps
from protocols.builders import claim, done, run_of, submit
from support.service_harness import OTHER, ServiceHarness, make_two_member_harness

RECORD = StepRecord(1, "Test", "failure", "success", 0, 1500, "why", (Annotation("error", "x", line=3),), "# s")
DOCUMENT = encode_steps([JobSteps("t", (RECORD,))])


def make_remote_run(directory: Path, document: bytes) -> tuple[ServiceHarness, RunId, Cid]:
    """Create a run whose only task peer 2 has finished."""
    history, harness = make_two_member_harness(directory)
    run = run_of(submission := history.write(1, submit()))
    claimed = history.write(2, claim(run), parents=[submission])
    blob = FileBlobs(directory / "theirs", 10_000).put(document)
    history.write(2, replace(done(run, claimed), steps=blob))
    harness = ServiceHarness(directory, history, slots=0)
    harness.peer_harness.network.connected_peers = {OTHER}
    return harness, run, blob


async def _yield_once(data: bytes) -> AsyncIterator[bytes]:
    await trio.lowlevel.checkpoint()
    yield data


@pytest.mark.parametrize("summaries", [False, True])
async def test_fetches_steps_that_another_peer_ran(tmp_path: Path, summaries: bool) -> None:
    harness, run, _ = make_remote_run(tmp_path, DOCUMENT)

    @asynccontextmanager
    async def answer(peer: PeerId, request: bytes) -> AsyncGenerator[AsyncIterator[bytes]]:
        yield _yield_once(DOCUMENT)

    harness.peer_harness.network.responder = answer
    [job] = await harness.service.fetch_steps(run[:6], summaries)
    [step] = job.steps
    assert (job.id, job.missing, step.name, step.ended_at) == ("t", "", "Test", "1970-01-01T00:00:01.500Z")
    assert step.annotations[0].line == 3
    assert step.summary == ("# s" if summaries else None)


async def test_the_records_that_one_request_decodes_are_limited(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(steps, "RECORDS_BYTES_MAX", 3000, raising=False)
    blobs, results = FileBlobs(tmp_path, 100_000), []
    for job, chars in (("large", 2000), ("medium", 1000), ("small", 0)):
        blob = blobs.put(encode_steps([JobSteps(job, (replace(RECORD, summary="x" * chars),))]))
        results.append(SimpleNamespace(op=SimpleNamespace(steps=blob), header=SimpleNamespace(author=OTHER)))
    large, [medium], [small] = await steps.fetch_records(results, blobs, AsyncMock())
    assert (large, medium.id, small.id) == (steps.TOO_LARGE, "medium", "small")


async def test_an_unavailable_step_record_is_reported_as_missing(tmp_path: Path) -> None:
    harness, run, blob = make_remote_run(tmp_path, DOCUMENT)
    [job] = await harness.service.fetch_steps(run, False)
    assert (job.id, job.steps) == ("t", ())
    assert blob in job.missing


async def test_an_unresponsive_peer_times_out(tmp_path: Path, autojump_clock: MockClock) -> None:
    harness, run, _ = make_remote_run(tmp_path, DOCUMENT)

    @asynccontextmanager
    async def answer(peer: PeerId, request: bytes) -> AsyncGenerator[AsyncIterator[bytes]]:
        await trio.sleep_forever()
        yield _yield_once(b"")

    harness.peer_harness.network.responder = answer
    [job] = await harness.service.fetch_steps(run, False)
    assert "did not respond in time" in job.missing
    assert trio.current_time() < 10


async def test_an_invalid_step_record_is_reported_as_missing(tmp_path: Path) -> None:
    harness, run, _ = make_remote_run(tmp_path, b"garbage")
    harness.blobs.put(b"garbage")
    [job] = await harness.service.fetch_steps(run, False)
    assert "invalid JSON" in job.missing
    with pytest.raises(NotFound):
        await harness.service.fetch_steps("none", False)
