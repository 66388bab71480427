"""A process beside the daemon checks signatures; the daemon never waits for it."""

import sys
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from unittest.mock import Mock

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from coterie.peer.checks.signature_checks import FRAMES_BEFORE_START, RETRY_S, SubprocessVerifier
from coterie_protocols.clock.event import NO_VERIFIED_SIGNATURES, verify_signatures
from coterie_protocols.sync.message_encoding import encode_events
from protocols.building import Pen

TIMEOUT_S = 60.0
LOOK_S = 0.01


@asynccontextmanager
async def checks() -> AsyncGenerator[SubprocessVerifier]:
    """Runs the process that checks."""
    made = SubprocessVerifier()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(made.run)
        for _ in range(FRAMES_BEFORE_START):
            made.offer(b"the first ones are only a hint")
        yield made
        nursery.cancel_scope.cancel()


async def found(made: SubprocessVerifier, events: list[bytes]) -> frozenset[bytes]:
    """Waits for the finding of the checks in a frame of these events."""
    with trio.fail_after(TIMEOUT_S):
        while True:
            frame = encode_events(events)
            made.offer(frame)
            await trio.sleep(LOOK_S)
            if (signed := made.get_result(frame)) is not NO_VERIFIED_SIGNATURES:
                return signed.digests


async def test_it_tells_the_signed_from_the_forged() -> None:
    pen = Pen()
    good, other = pen.genesis.data, pen.join(2).data
    forged = other[:-1] + bytes((other[-1] ^ 1,))
    async with checks() as made:
        assert await found(made, [good, forged]) == verify_signatures([good]).digests
        assert await found(made, [good, other]) == verify_signatures([good, other]).digests
        assert await found(made, [b"\xaa"]) == frozenset()


async def test_nothing_is_known_of_what_was_not_offered_or_has_had_its_turn() -> None:
    frame = encode_events([Pen().genesis.data])
    async with checks() as made:
        await found(made, [Pen().genesis.data])
        assert made.get_result(frame) is NO_VERIFIED_SIGNATURES
        for _ in range(1_000):  # more than it can take: the rest is not asked about
            made.offer(frame)
        made.get_result(frame)
        assert made.get_result(frame) is NO_VERIFIED_SIGNATURES


async def test_a_machine_without_room_for_it_loses_time_alone(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock
) -> None:
    monkeypatch.setattr(sys, "executable", "/nowhere/python")
    frame = encode_events([Pen().genesis.data])
    async with checks() as made:
        for _ in range(3 * FRAMES_BEFORE_START):
            made.offer(frame)
            assert made.get_result(frame) is NO_VERIFIED_SIGNATURES
            await trio.sleep(RETRY_S)


async def test_no_process_is_started_for_a_short_answer(monkeypatch: pytest.MonkeyPatch) -> None:
    started = Mock()
    monkeypatch.setattr(trio.lowlevel, "open_process", started)
    made = SubprocessVerifier()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(made.run)
        for _ in range(FRAMES_BEFORE_START - 1):
            made.offer(encode_events([Pen().genesis.data]))
        await wait_all_tasks_blocked()
        assert not started.called
        nursery.cancel_scope.cancel()
