"""Tests the subprocess that verifies signatures without blocking the daemon."""

import sys
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from unittest.mock import Mock

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from coterie.node.peer.checks.signature_checks import FRAMES_BEFORE_START, RETRY_S, SubprocessVerifier
from coterie_protocols.clock.event import NO_VERIFIED_SIGNATURES, verify_signatures
from coterie_protocols.sync.message_encoding import encode_events
from protocols.builders import EventBuilder

TIMEOUT_S = 60.0
POLL_INTERVAL_S = 0.01


@asynccontextmanager
async def open_verifier() -> AsyncGenerator[SubprocessVerifier]:
    """Run a verifier and offer enough frames to start its subprocess."""
    verifier = SubprocessVerifier()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(verifier.run)
        for _ in range(FRAMES_BEFORE_START):
            verifier.offer(b"the first ones are only a hint")
        yield verifier
        nursery.cancel_scope.cancel()


async def wait_for_digests(verifier: SubprocessVerifier, events: list[bytes]) -> frozenset[bytes]:
    """Wait until a frame of these events has been verified, and return the digests of the valid ones."""
    with trio.fail_after(TIMEOUT_S):
        while True:
            frame = encode_events(events)
            verifier.offer(frame)
            await trio.sleep(POLL_INTERVAL_S)
            if (signed := verifier.get_result(frame)) is not NO_VERIFIED_SIGNATURES:
                return signed.digests


async def test_distinguishes_valid_and_forged_signatures() -> None:
    author = EventBuilder()
    good, other = author.genesis.data, author.join(2).data
    forged = other[:-1] + bytes((other[-1] ^ 1,))
    async with open_verifier() as verifier:
        assert await wait_for_digests(verifier, [good, forged]) == verify_signatures([good]).digests
        assert await wait_for_digests(verifier, [good, other]) == verify_signatures([good, other]).digests
        assert await wait_for_digests(verifier, [b"\xaa"]) == frozenset()


async def test_no_result_for_unknown_or_consumed_frames() -> None:
    frame = encode_events([EventBuilder().genesis.data])
    async with open_verifier() as verifier:
        await wait_for_digests(verifier, [EventBuilder().genesis.data])
        assert verifier.get_result(frame) is NO_VERIFIED_SIGNATURES
        for _ in range(1_000):  # exceeds the queue; the excess is not verified
            verifier.offer(frame)
        verifier.get_result(frame)
        assert verifier.get_result(frame) is NO_VERIFIED_SIGNATURES


async def test_failure_to_start_the_subprocess_is_not_fatal(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock
) -> None:
    monkeypatch.setattr(sys, "executable", "/nowhere/python")
    frame = encode_events([EventBuilder().genesis.data])
    async with open_verifier() as verifier:
        for _ in range(3 * FRAMES_BEFORE_START):
            verifier.offer(frame)
            assert verifier.get_result(frame) is NO_VERIFIED_SIGNATURES
            await trio.sleep(RETRY_S)


async def test_no_subprocess_is_started_for_a_few_frames(monkeypatch: pytest.MonkeyPatch) -> None:
    started = Mock()
    monkeypatch.setattr(trio.lowlevel, "open_process", started)
    verifier = SubprocessVerifier()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(verifier.run)
        for _ in range(FRAMES_BEFORE_START - 1):
            verifier.offer(encode_events([EventBuilder().genesis.data]))
        await wait_all_tasks_blocked()
        assert not started.called
        nursery.cancel_scope.cancel()
