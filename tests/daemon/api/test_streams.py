"""Tests for event streams and their heartbeats, in virtual time."""

import itertools
import json
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager

import pytest
import trio
import trio.testing
from trio.testing import MockClock

from coterie.api.events import open_event_stream
from coterie.api.feed import PREAMBLE, open_feed
from coterie.api.streams import EVENT_STREAM, StreamResponse
from coterie.client.calls.connection import STREAM_TIMEOUT_S
from coterie.node.transfer.fetch_server import closing
from support.fake_daemon import RUN, RUN_2, FakeDaemon

OBSERVATION_S = 4 * STREAM_TIMEOUT_S


@asynccontextmanager
async def open_idle_source() -> AsyncIterator[AsyncIterator[bytes]]:
    """Yield a stream that emits one event and then stays idle."""

    async def chunks() -> AsyncIterator[bytes]:
        yield b"event: run\ndata: {}\n\n"
        await trio.sleep_forever()

    source = chunks()
    yield source
    await source.aclose()


async def measure_gaps(response: StreamResponse) -> list[float]:
    """Return the gaps between the chunks that a client receives, in seconds."""
    timestamps = [trio.current_time()]

    async def send(message: Mapping[str, object]) -> None:
        await trio.lowlevel.checkpoint()
        if message.get("body"):
            timestamps.append(trio.current_time())

    with trio.move_on_after(OBSERVATION_S):
        await response({"type": "http"}, trio.sleep_forever, send)
    timestamps.append(trio.current_time())
    return [later - earlier for earlier, later in itertools.pairwise(timestamps)]


async def test_an_idle_run_gets_heartbeats_while_other_runs_change(autojump_clock: MockClock) -> None:
    daemon = FakeDaemon()

    async def be_busy() -> None:
        while True:
            await trio.sleep(1)
            daemon.change_feed.notify(RUN_2)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(be_busy)
        gaps = await measure_gaps(StreamResponse(lambda: open_event_stream(daemon, RUN), EVENT_STREAM))
        nursery.cancel_scope.cancel()
    assert max(gaps) < STREAM_TIMEOUT_S / 2


async def test_every_event_stream_has_heartbeats(autojump_clock: MockClock) -> None:
    assert max(await measure_gaps(StreamResponse(open_idle_source, EVENT_STREAM))) < STREAM_TIMEOUT_S / 2


async def test_other_streams_have_no_heartbeats(autojump_clock: MockClock) -> None:
    assert len(await measure_gaps(StreamResponse(open_idle_source, "text/plain"))) == 2


async def test_nothing_is_sent_before_a_slow_source_fails(autojump_clock: MockClock) -> None:
    """A problem document cannot be sent once the stream has started."""

    @asynccontextmanager
    async def failing() -> AsyncIterator[AsyncIterator[bytes]]:
        await trio.sleep(OBSERVATION_S / 2)
        raise LookupError("no such run")
        yield

    sent: list[object] = []

    async def send(message: object) -> None:
        sent.append(message)

    with pytest.RaisesGroup(LookupError):
        await StreamResponse(failing, EVENT_STREAM)({"type": "http"}, trio.sleep_forever, send)
    assert not sent


async def test_the_feed_sends_the_first_change_immediately_and_coalesces_the_rest(autojump_clock: MockClock) -> None:
    daemon, received = FakeDaemon(), list[tuple[float, dict[str, object]]]()
    async with open_feed(daemon, None) as events, closing(events) as stream:
        assert await anext(stream) == PREAMBLE
        for change in (RUN, RUN_2, None, RUN_2):
            daemon.change_feed.notify(change)
            await trio.testing.wait_all_tasks_blocked()
            if change == RUN:
                received.append((trio.current_time(), parse_changes(await anext(stream))))
        started_at = trio.current_time()
        received.append((trio.current_time(), parse_changes(await anext(stream))))
    assert [changes for _, changes in received] == [
        {"runs": [RUN], "coterie": False, "executions": []},
        {"runs": [RUN_2], "coterie": True, "executions": []},
    ]
    assert received[0][0] == started_at


def parse_changes(event: bytes) -> dict[str, object]:
    name, data = event.decode().strip().split("\n")
    assert name == "event: changes"
    changes: dict[str, object] = json.loads(data.removeprefix("data: "))
    return changes
