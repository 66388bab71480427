"""Tests that every peer shows the results of steps, whoever ran them."""

from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from coterie.store.blobs.file_blobs import FileBlobs
from coterie_protocols.clock.ops import RunId
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import NotFound
from coterie_protocols.identity import PeerId
from coterie_protocols.scheduling.step_records import Annotation, JobSteps, StepRecord, encode_steps
from protocols.building import claim, done, run_of, submit
from support.service_harness import OTHER, ServiceHarness, make_two_member_harness

RECORD = StepRecord(1, "Test", "failure", "success", 0, 1500, "why", (Annotation("error", "x", line=3),), "# s")
DOCUMENT = encode_steps([JobSteps("t", (RECORD,))])


def ran_elsewhere(folder: Path, document: bytes) -> tuple[ServiceHarness, RunId, Cid]:
    """A run whose one task peer 2 ended."""
    pen, house = make_two_member_harness(folder)
    run = run_of(submission := pen.write(1, submit()))
    claimed = pen.write(2, claim(run), parents=[submission])
    blob = FileBlobs(folder / "theirs", 10_000).put(document)
    pen.write(2, replace(done(run, claimed), steps=blob))
    house = ServiceHarness(folder, pen, slots=0)
    house.peer_harness.network.connected_peers = {OTHER}
    return house, run, blob


async def _once(data: bytes) -> AsyncIterator[bytes]:
    await trio.lowlevel.checkpoint()
    yield data


@pytest.mark.parametrize("summaries", [False, True])
async def test_steps_that_another_peer_ran(tmp_path: Path, summaries: bool) -> None:
    house, run, _ = ran_elsewhere(tmp_path, DOCUMENT)

    @asynccontextmanager
    async def answer(peer: PeerId, request: bytes) -> AsyncGenerator[AsyncIterator[bytes]]:
        yield _once(DOCUMENT)

    house.peer_harness.network.responder = answer
    [job] = await house.service.fetch_steps(run[:6], summaries)
    [step] = job.steps
    assert (job.id, job.missing, step.name, step.ended_at) == ("t", "", "Test", "1970-01-01T00:00:01.500Z")
    assert step.annotations[0].line == 3
    assert step.summary == ("# s" if summaries else None)


async def test_a_record_that_cannot_be_had_is_told_and_hides_nothing_else(tmp_path: Path) -> None:
    house, run, blob = ran_elsewhere(tmp_path, DOCUMENT)
    [job] = await house.service.fetch_steps(run, False)
    assert (job.id, job.steps) == ("t", ())
    assert blob in job.missing


async def test_a_peer_that_does_not_answer_is_not_waited_for(tmp_path: Path, autojump_clock: MockClock) -> None:
    house, run, _ = ran_elsewhere(tmp_path, DOCUMENT)

    @asynccontextmanager
    async def answer(peer: PeerId, request: bytes) -> AsyncGenerator[AsyncIterator[bytes]]:
        await trio.sleep_forever()
        yield _once(b"")

    house.peer_harness.network.responder = answer
    [job] = await house.service.fetch_steps(run, False)
    assert "did not answer in time" in job.missing
    assert trio.current_time() < 10


async def test_garbage_from_a_peer_is_no_bug_of_ours(tmp_path: Path) -> None:
    house, run, _ = ran_elsewhere(tmp_path, b"garbage")
    house.blobs.put(b"garbage")
    [job] = await house.service.fetch_steps(run, False)
    assert "not JSON" in job.missing
    with pytest.raises(NotFound):
        await house.service.fetch_steps("none", False)
