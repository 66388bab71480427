"""Tests for fetches that reuse a stream, between real hosts."""

from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from random import Random
from typing import Any

import pytest

from contracts.libp2p_node import Libp2pNode, connect, open_libp2p_node
from contracts.network_contract import fetch_all, poll_until
from coterie.node.network.messaging import fetches, stream_pool
from coterie.node.network.messaging.framing import is_closed
from coterie.node.network.messaging.stream_pool import IDLE_STREAMS_MAX
from coterie.node.ports.network import Unreachable
from coterie_protocols.errors import BadMessage

pytestmark = pytest.mark.libp2p

CONTENT = Random(1).randbytes(600_000)


async def respond(request: bytes) -> AsyncGenerator[bytes]:
    yield request + CONTENT
    if request == b"fail":
        raise BadMessage("lost the rest")


@dataclass
class Pair:
    server: Libp2pNode
    client: Libp2pNode
    streams: list[Any] = field(default_factory=list)
    """The streams that the client has opened for fetches."""

    async def check_fetch(self, request: bytes) -> None:
        assert await fetch_all(self.client.network, self.server.peer, request) == request + CONTENT


@asynccontextmanager
async def open_pair(monkeypatch: pytest.MonkeyPatch) -> AsyncGenerator[Pair]:
    open_with_request = fetches.open_with_request

    async def record(*arguments: Any) -> Any:
        pair.streams.append(stream := await open_with_request(*arguments))
        return stream

    monkeypatch.setattr(fetches, "open_with_request", record)
    async with open_libp2p_node(1) as server, open_libp2p_node(2) as client:
        await connect(server, client)
        server.responder = respond
        pair = Pair(server, client)
        yield pair


async def test_successive_fetches_share_a_stream_even_after_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    async with open_pair(monkeypatch) as pair:
        await pair.check_fetch(b"first")
        with pytest.raises(Unreachable, match="lost the rest"):
            await pair.check_fetch(b"fail")
        await pair.check_fetch(b"")
        assert len(pair.streams) == 1


async def test_abandoned_response_never_reaches_the_next_fetch(monkeypatch: pytest.MonkeyPatch) -> None:
    async with open_pair(monkeypatch) as pair:
        async with pair.client.network.fetch(pair.server.peer, b"abandoned") as chunks:
            await anext(chunks)
        await pair.check_fetch(b"next")
        assert len(pair.streams) == 2


async def test_old_stream_is_not_reused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stream_pool, "REUSE_S_MAX", 0.0)
    async with open_pair(monkeypatch) as pair:
        await pair.check_fetch(b"first")
        await pair.check_fetch(b"second")
        assert [is_closed(stream) for stream in pair.streams] == [True, False]


async def test_stream_that_the_server_has_closed_is_not_reused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fetches, "IDLE_S_MAX", 0.0)
    async with open_pair(monkeypatch) as pair:
        await pair.check_fetch(b"first")
        await poll_until(lambda: is_closed(pair.streams[0]))
        await pair.check_fetch(b"second")
        assert len(pair.streams) == 2


async def test_few_streams_stay_open(monkeypatch: pytest.MonkeyPatch) -> None:
    async with open_pair(monkeypatch) as pair:
        async with AsyncExitStack() as stack:
            for number in range(IDLE_STREAMS_MAX + 2):
                request = b"%d" % number
                chunks = await stack.enter_async_context(pair.client.network.fetch(pair.server.peer, request))
                assert b"".join([chunk async for chunk in chunks]) == request + CONTENT
        await poll_until(lambda: sum(map(is_closed, pair.streams)) == 2)
