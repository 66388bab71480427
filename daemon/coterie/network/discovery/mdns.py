"""Members on the same network find each other by multicast DNS, within seconds and with nothing configured.

To others we look like any libp2p node with a random name: a service `_p2p._udp.local` whose TXT record holds addresses
(github.com/libp2p/specs, discovery/mdns.md). Members compute that name, so we dial them and nobody else.

py-libp2p's own mDNS blocks the event loop at its start, calls back on foreign threads, and tells and reads only one
address. We use `zeroconf` directly: it lives on an asyncio loop in a thread of its own, and
`_RecordListener` hands over what it finds.
"""

from collections import deque
from collections.abc import AsyncGenerator, Callable, Iterable, Iterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

import structlog
import trio
from zeroconf import Error as ZeroconfError
from zeroconf import RecordUpdate, RecordUpdateListener, ServiceInfo, Zeroconf
from zeroconf._dns import DNSQuestion, DNSText
from zeroconf._protocol.outgoing import DNSOutgoing

from coterie.network.addresses import (
    ADDRESS_CHARACTERS_MAX,
    ADDRESSES_MAX,
    FoundPeer,
    expand_wildcards,
    ip_of,
    parts_of,
)
from coterie.network.discovery.acquaintance import Acquaintances
from coterie.network.node import Node
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId, decode_peer_id_untrusted
from coterie_protocols.membership.rendezvous import epochs_at, local_name

log = structlog.get_logger(__name__)

SERVICE: Final = "_p2p._udp.local."
TEXT_BYTES_MAX: Final = 4096
_KEY: Final = b"dnsaddr="
_STRING_BYTES_MAX: Final = 255

METHOD: Final = "mdns"
QUESTIONS: Final = 2
"""The questions that follow the first, which goes out before we show ourselves."""
QUESTION_INTERVAL_S: Final = 1.0
CHECK_INTERVAL_S: Final = 30.0
"""The time between looks whether our interfaces or our name have changed; missing members are asked for again."""
ANSWER_S: Final = 1.0
"""The time for others to answer a question (RFC 6762, section 6: half a second)."""
CLOSE_TIMEOUT_S: Final = 1.0
HEARD_MAX: Final = 64
"""Records that wait to be looked at; when more come, the oldest are lost."""
SEEN_MAX: Final = 256
MEETINGS_MAX: Final = 8
_QUERY, _PTR, _IN = 0, 12, 1


@dataclass(frozen=True, slots=True)
class _OwnRecords:
    """The records that others see: on the networks of these interfaces, under these names, this TXT record."""

    interfaces: tuple[str, ...]
    names: tuple[str, ...]
    port: int
    text: bytes


class Mdns:
    """Shows us on the local network, and meets the members that show themselves."""

    def __init__(self, node: Node, acquaintances: Acquaintances) -> None:
        self._node = node
        self._acquaintances = acquaintances
        self._heard: deque[tuple[str, bytes]] = deque(maxlen=HEARD_MAX)
        self._news = trio.Event()
        self._seen: dict[PeerId, FoundPeer] = {}
        self._meetings: set[PeerId] = set()
        self._ask: Callable[[], None] = lambda: None

    async def look(self) -> list[FoundPeer]:
        """Asks who is there, and tells which members have answered; each is dialled as soon as it does."""
        self._seen.clear()
        self._ask()
        await trio.sleep(ANSWER_S)
        return list(self._seen.values())

    async def run(self) -> None:
        """Runs until cancelled."""
        complaint = ""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._hear_all, nursery)
            while True:
                records = self._own_records()
                if records is None:
                    await self._change()
                    continue
                try:
                    async with self._showing(records):
                        await self._ask_around(records)
                except (OSError, ZeroconfError) as error:  # such as an interface that has just gone
                    emit = log.debug if complaint == str(error) else log.warning
                    emit("mDNS failed; members on the local network cannot discover this peer", reason=str(error))
                    complaint = str(error)
                    await self._change()

    async def _ask_around(self, records: _OwnRecords) -> None:
        """A few times at once, then now and then while members are missing; returns when there is more to show."""
        for _ in range(QUESTIONS):
            self._ask()
            await trio.sleep(QUESTION_INTERVAL_S)
        while self._own_records() == records:
            if self._node.missing():
                self._ask()
            await self._change()

    async def _change(self) -> None:
        """Waits until our addresses or names have changed, or might have."""
        with trio.move_on_after(CHECK_INTERVAL_S):
            async with trio.open_nursery() as nursery:
                for changed in (self._node.addresses.changed, self._node.aliases.changed):
                    nursery.start_soon(_end_at, changed, nursery.cancel_scope)

    def _own_records(self) -> _OwnRecords | None:
        """None where there is no local network to show ourselves to."""
        loopback = self._node.settings.mdns == "loopback"
        bound = map(str, expand_wildcards(self._node.host.get_transport_addrs()))
        addresses = [text for text in bound if (ip := ip_of(text)) and ip.is_loopback == loopback]
        interfaces = [parts_of(text)[1] for text in addresses if text.startswith("/ip4/")]
        if not interfaces:
            return None
        return _OwnRecords(
            interfaces=tuple(dict.fromkeys(interfaces)),
            names=self._names(self._node.own),
            port=int(parts_of(addresses[0])[3]),
            text=text_of(self._node.own, addresses),
        )

    def _names(self, peer: PeerId) -> tuple[str, ...]:
        epochs, aliases = epochs_at(self._node.wall_ms()), self._node.aliases.now.spoken
        return tuple(local_name(alias, epoch, peer) for alias in aliases for epoch in epochs)

    @asynccontextmanager
    async def _showing(self, records: _OwnRecords) -> AsyncGenerator[None]:
        """While the context stands, questions are answered, and `_ask` asks. Raises OSError."""
        zeroconf = await trio.to_thread.run_sync(
            partial(Zeroconf, interfaces=list(records.interfaces), use_asyncio=False)
        )
        try:
            zeroconf.add_listener(_RecordListener(self._heard, self._wake), None)
            self._ask = partial(_ask, zeroconf)
            self._ask()
            for name in records.names:
                await trio.to_thread.run_sync(_register, zeroconf, name, records, abandon_on_cancel=True)
            yield
        finally:
            self._ask = lambda: None
            with trio.CancelScope(deadline=trio.current_time() + CLOSE_TIMEOUT_S, shield=True):
                await trio.to_thread.run_sync(zeroconf.close, abandon_on_cancel=True)

    def _wake(self) -> None:
        self._news.set()

    async def _hear_all(self, nursery: trio.Nursery) -> None:
        while True:
            await self._news.wait()
            self._news = trio.Event()
            while self._heard:
                found = self._member_untrusted(*self._heard.popleft())
                if found is not None:
                    self._see(found, nursery)

    def _member_untrusted(self, name: str, text: bytes) -> FoundPeer | None:
        """The member that a record shows: we know it, or it has the name that only members know to give it.

        So one is found that slept while the names changed. Anybody may tell other addresses of it. That costs us a few
        dials in vain: the handshake proves who answers.
        """
        try:
            found = found_in_untrusted(text)
        except BadMessage:
            return None
        if found.peer == self._node.own:
            return None
        if not self._node.is_member(found.peer) and name not in self._names(found.peer):
            return None
        loopback = self._node.settings.mdns == "loopback"
        near = [text for text in found.addresses if (ip := ip_of(text)) and ip.is_loopback == loopback]
        return FoundPeer(found.peer, tuple(near))

    def _see(self, found: FoundPeer, nursery: trio.Nursery) -> None:
        if len(self._seen) < SEEN_MAX:
            self._seen[found.peer] = found
        known = self._node.connections.contact(found.peer) is not None or found.peer in self._meetings
        if not known and len(self._meetings) < MEETINGS_MAX:
            self._meetings.add(found.peer)
            nursery.start_soon(self._meet, found)

    async def _meet(self, found: FoundPeer) -> None:
        try:
            await self._acquaintances.meet(found, METHOD)
        finally:
            self._meetings.discard(found.peer)


async def _end_at(event: trio.Event, scope: trio.CancelScope) -> None:
    await event.wait()
    scope.cancel()


class _RecordListener(RecordUpdateListener):
    """Hands TXT records of libp2p nodes from the thread of zeroconf to trio."""

    def __init__(self, heard: deque[tuple[str, bytes]], wake: Callable[[], None]) -> None:
        self._heard = heard
        self._wake = wake
        self._trio = trio.lowlevel.current_trio_token()

    def async_update_records(self, zc: Zeroconf, now: float, records: list[RecordUpdate]) -> None:
        """Called on the thread of zeroconf with all that one packet held."""
        texts = [each.new for each in records if isinstance(each.new, DNSText)]
        ours = [(text.name.lower().removesuffix(f".{SERVICE}"), text.text) for text in texts if _is_libp2p(text)]
        if ours:
            self._heard.extend(ours)
            with suppress(trio.RunFinishedError):
                self._trio.run_sync_soon(self._wake, idempotent=True)


def text_of(peer: PeerId, addresses: Iterable[str]) -> bytes:
    """The content of the TXT record: each string with its length before it; at most `ADDRESSES_MAX` addresses."""
    strings = (_KEY + f"{address}/p2p/{peer}".encode() for address in addresses)
    fit = [string for string in strings if len(string) <= _STRING_BYTES_MAX]
    return b"".join(bytes([len(string)]) + string for string in fit[:ADDRESSES_MAX])


def found_in_untrusted(text: bytes) -> FoundPeer:
    """The peer that a TXT record speaks of. Raises BadMessage if there is none, or more than one, or none like ours."""
    addresses: dict[str, None] = {}
    peers: set[str] = set()
    for string in _strings(text[:TEXT_BYTES_MAX]):
        address, separator, peer = string.removeprefix(_KEY).decode(errors="replace").rpartition("/p2p/")
        if string.startswith(_KEY) and separator and len(address) <= ADDRESS_CHARACTERS_MAX:
            peers.add(peer)
            addresses[address] = None
    if len(peers) != 1:
        raise BadMessage("no peer, or several")
    return FoundPeer(decode_peer_id_untrusted(peers.pop()), tuple(addresses)[:ADDRESSES_MAX])


def _strings(text: bytes) -> Iterator[bytes]:
    while text:
        length = text[0]
        yield text[1 : 1 + length]
        text = text[1 + length :]


def _is_libp2p(text: DNSText) -> bool:
    return text.name.lower().endswith(f".{SERVICE}")


def _register(zeroconf: Zeroconf, name: str, records: _OwnRecords) -> None:
    """Answers under this name from now on, and says so, which takes a second or two. Blocks."""
    info = ServiceInfo(
        SERVICE,
        f"{name}.{SERVICE}",
        port=records.port,
        properties=records.text,
        server=f"{name}.local.",
        parsed_addresses=list(records.interfaces),
    )
    zeroconf.register_service(info, cooperating_responders=True)  # names like ours need no search for a namesake


def _ask(zeroconf: Zeroconf) -> None:
    question = DNSOutgoing(_QUERY)
    question.add_question(DNSQuestion(SERVICE, _PTR, _IN))
    zeroconf.send(question)
