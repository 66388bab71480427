"""Streams of events in virtual time: who follows one always knows that the daemon lives."""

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
from coterie.peer.fetch_server import closing
from support.fake_daemon import RUN, RUN_2, FakeDaemon

WATCHED_S = 4 * STREAM_TIMEOUT_S


@asynccontextmanager
async def quiet_source() -> AsyncIterator[AsyncIterator[bytes]]:
    """Tells one thing, and then nothing any more."""

    async def chunks() -> AsyncIterator[bytes]:
        yield b"event: run\ndata: {}\n\n"
        await trio.sleep_forever()

    source = chunks()
    yield source
    await source.aclose()


async def silences(response: StreamResponse) -> list[float]:
    """Lists the silences that a client hears in the time that it watches, in seconds."""
    heard = [trio.current_time()]

    async def send(message: Mapping[str, object]) -> None:
        await trio.lowlevel.checkpoint()
        if message.get("body"):
            heard.append(trio.current_time())

    with trio.move_on_after(WATCHED_S):
        await response({"type": "http"}, trio.sleep_forever, send)
    heard.append(trio.current_time())
    return [later - earlier for earlier, later in itertools.pairwise(heard)]


async def test_a_quiet_run_is_followed_while_others_are_busy(autojump_clock: MockClock) -> None:
    daemon = FakeDaemon()

    async def be_busy() -> None:
        while True:
            await trio.sleep(1)
            daemon.change_feed.notify(RUN_2)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(be_busy)
        found = await silences(StreamResponse(lambda: open_event_stream(daemon, RUN), EVENT_STREAM))
        nursery.cancel_scope.cancel()
    assert max(found) < STREAM_TIMEOUT_S / 2


async def test_every_stream_of_events_has_signs_of_life(autojump_clock: MockClock) -> None:
    assert max(await silences(StreamResponse(quiet_source, EVENT_STREAM))) < STREAM_TIMEOUT_S / 2


async def test_nothing_is_added_to_other_streams(autojump_clock: MockClock) -> None:
    assert len(await silences(StreamResponse(quiet_source, "text/plain"))) == 2


async def test_an_error_of_a_slow_source_can_still_be_answered(autojump_clock: MockClock) -> None:
    """Once a stream has begun it is too late for a problem document."""

    @asynccontextmanager
    async def failing() -> AsyncIterator[AsyncIterator[bytes]]:
        await trio.sleep(WATCHED_S / 2)
        raise LookupError("no such run")
        yield

    sent: list[object] = []

    async def send(message: object) -> None:
        sent.append(message)

    with pytest.RaisesGroup(LookupError):
        await StreamResponse(failing, EVENT_STREAM)({"type": "http"}, trio.sleep_forever, send)
    assert not sent


async def test_the_feed_tells_the_first_change_at_once_and_joins_what_follows(autojump_clock: MockClock) -> None:
    daemon, told = FakeDaemon(), list[tuple[float, dict[str, object]]]()
    async with open_feed(daemon, None) as events, closing(events) as stream:
        assert await anext(stream) == PREAMBLE
        for change in (RUN, RUN_2, None, RUN_2):
            daemon.change_feed.notify(change)
            await trio.testing.wait_all_tasks_blocked()
            if change == RUN:
                told.append((trio.current_time(), changes_in(await anext(stream))))
        began = trio.current_time()
        told.append((trio.current_time(), changes_in(await anext(stream))))
    assert [each for _, each in told] == [
        {"runs": [RUN], "coterie": False, "executions": []},
        {"runs": [RUN_2], "coterie": True, "executions": []},
    ]
    assert told[0][0] == began


def changes_in(event: bytes) -> dict[str, object]:
    name, data = event.decode().strip().split("\n")
    assert name == "event: changes"
    found: dict[str, object] = json.loads(data.removeprefix("data: "))
    return found
