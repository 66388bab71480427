"""Both ends of the stream service `items`, through which pilots and readers reach a dispatcher."""

from collections.abc import AsyncGenerator, Generator
from contextlib import asynccontextmanager, contextmanager
from typing import Final

import structlog
import trio

from coterie.features.items.dispatcher.dispatcher import Dispatcher
from coterie.features.items.messages import (
    ITEMS_SERVICE,
    LINK_FAILURES,
    OPENING_BYTES_MAX,
    Hello,
    Link,
    LocalLink,
    Read,
    StreamLink,
    create_local_links,
)
from coterie.node.ports.network import MemberStreams
from coterie.system.changes import ChangeNotifier
from coterie_protocols.errors import BadMessage
from coterie_protocols.names import Cid, PeerId

OPENING_S_MAX: Final = 15.0
START_WAIT_S_MAX: Final = 1.0
"""How long a stream waits for its dispatcher, which others know by its claim before it has loaded the list."""

log = structlog.get_logger(__name__)


class ItemsService:
    def __init__(self, me: PeerId, streams: MemberStreams) -> None:
        self._me = me
        self._streams = streams
        self._dispatchers: dict[Cid, Dispatcher] = {}
        self._starts = ChangeNotifier[None]()

    @contextmanager
    def serve(self, claim: Cid, dispatcher: Dispatcher) -> Generator[None]:
        self._dispatchers[claim] = dispatcher
        self._starts.notify()
        try:
            yield
        finally:
            del self._dispatchers[claim]

    @asynccontextmanager
    async def connect(self, member: PeerId) -> AsyncGenerator[Link]:
        """Raise LINK_FAILURES, also in a group."""
        if member != self._me:
            async with self._streams.connect(member, ITEMS_SERVICE) as stream:
                yield StreamLink(stream)
            return
        near, far = create_local_links()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._handle_local, far)
            with near.use():
                yield near
            nursery.cancel_scope.cancel()

    async def handle_stream(self, member: PeerId, stream: trio.abc.HalfCloseableStream) -> None:
        await self._handle(member, StreamLink(stream))

    async def _handle_local(self, link: LocalLink) -> None:
        with link.use():
            await self._handle(self._me, link)

    async def _handle(self, member: PeerId, link: Link) -> None:
        """A member may read the results if it may fetch the run's files. The dispatcher checks the claim of a pilot."""
        try:
            with trio.fail_after(OPENING_S_MAX):
                opening, _ = await link.receive(OPENING_BYTES_MAX)
            if not isinstance(opening, Hello | Read):
                raise BadMessage(f"a stream cannot begin with {opening.type}")
            dispatcher = await self._find(opening.dispatcher)
            if not dispatcher.may_serve(member):
                raise BadMessage("a temporary machine does not get this list")
            if isinstance(opening, Hello):
                await dispatcher.serve_pilot(member, opening, link)
            else:
                await link.send([await dispatcher.read(opening)])
        except* LINK_FAILURES as errors:
            log.debug("a stream about items has ended", peer=member, reason=repr(errors.exceptions[0]))

    async def _find(self, claim: Cid) -> Dispatcher:
        with trio.fail_after(START_WAIT_S_MAX), self._starts.watch() as starts:
            while claim not in self._dispatchers:
                await starts.wait()
        return self._dispatchers[claim]
