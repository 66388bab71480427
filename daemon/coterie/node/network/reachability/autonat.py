"""The AutoNAT client and server (`/libp2p/autonat/1.0.0`), which test reachability by dialing back.

https://github.com/libp2p/specs/blob/master/autonat/autonat-v1.md

py-libp2p's server responds "OK" without dialing. This server dials back, but only to the IP address that the request
came from. Otherwise a peer could make it dial arbitrary hosts.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, cast

import structlog
import trio
from libp2p.host.autonat.pb.autonat_pb2 import Message
from libp2p.peer.id import ID

from coterie.node.network.addresses import (
    Multiaddr,
    decode_multiaddrs_untrusted,
    parse_dialable_untrusted,
    split_multiaddr,
)
from coterie.node.network.connections.links import Link
from coterie.node.network.messaging.framing import (
    StreamBroken,
    close_stream,
    open_stream,
    read_message,
    reset_stream,
    write_message,
)
from coterie.node.network.node import Node
from coterie.node.network.report import Reachable
from coterie.system.rate_limiter import RateLimiter
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId

if TYPE_CHECKING:
    from libp2p.abc import INetStream

log = structlog.get_logger(__name__)

AUTONAT_PROTOCOL: Final = "/libp2p/autonat/1.0.0"
ADDRESSES_MAX: Final = 8
DIAL_BACKS_MAX: Final = 4
"""The maximum number of concurrent dial-backs for all peers together."""
DIAL_BACKS_PER_S: Final = 0.5
"""The dial-back rate limit per member."""
DIAL_BACK_S_MAX: Final = 5.0
RESPONSE_S_MAX: Final = 20.0
"""The response timeout. A server may try several addresses, each with its own timeout."""

RESULT_AGE_S_MAX: Final = 3600.0
RESULTS_MAX: Final = 16
NON_MEMBERS_MIN: Final = 3
"""The number of results needed if none comes from a member. Members are trusted, so one member's result suffices."""


class AutoNat:
    """Requests dial-backs from other peers and serves dial-back requests from members."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._rate_limiter = RateLimiter(DIAL_BACKS_PER_S)
        self._dial_slots = trio.CapacityLimiter(DIAL_BACKS_MAX)
        node.register_handler(AUTONAT_PROTOCOL, self._handle_stream, "broken autonat message")

    async def request_dial_back(self, link: Link, addresses: Sequence[str]) -> str | None:
        """Return the address at which the peer reached us.

        Return an empty string if it could not reach us, or None if the request gave no result.
        """
        stream: INetStream | None = None
        local_id = ID.from_base58(self._node.peer_id).to_bytes()
        info = Message.PeerInfo(id=local_id, addrs=[Multiaddr(text).to_bytes() for text in addresses[:ADDRESSES_MAX]])
        try:
            stream = await open_stream(link.connection, AUTONAT_PROTOCOL, RESPONSE_S_MAX)
            await write_message(stream, Message(type=Message.DIAL, dial=Message.Dial(peer=info)), RESPONSE_S_MAX)
            result = (await read_message(stream, Message, RESPONSE_S_MAX)).dialResponse
            await close_stream(stream)
        except (StreamBroken, BadMessage) as error:
            log.debug("dial-back request failed", peer=link.peer, reason=str(error))
            await reset_stream(stream)
            return None
        match result.status:
            case Message.OK:
                return next(iter(decode_multiaddrs_untrusted((result.addr,), 1)), None)
            case Message.E_DIAL_ERROR:
                return ""
            case _:
                log.debug("dial-back failed", peer=link.peer, reason=result.statusText)
                return None

    async def _handle_stream(self, link: Link, stream: "INetStream") -> None:
        request = await read_message(stream, Message, RESPONSE_S_MAX)
        response = await self._respond(link, request.dial.peer.addrs)
        await write_message(stream, Message(type=Message.DIAL_RESPONSE, dialResponse=response), RESPONSE_S_MAX)
        await close_stream(stream)

    async def _respond(self, link: Link, raw_addresses: Iterable[bytes]) -> Message.DialResponse:
        addresses = self._filter_addresses(link, raw_addresses)
        if not addresses:
            return Message.DialResponse(
                status=Message.E_DIAL_REFUSED, statusText="no address matches the requester's IP address"
            )
        if not self._is_allowed(link.peer):
            return Message.DialResponse(status=Message.E_DIAL_REFUSED, statusText="not authorized or rate limited")
        async with self._dial_slots:
            reached = await self._dial_any(link.peer, addresses)
        if reached is None:
            return Message.DialResponse(status=Message.E_DIAL_ERROR, statusText="dial failed")
        return Message.DialResponse(status=Message.OK, addr=reached.to_bytes())

    async def _dial_any(self, peer: PeerId, addresses: Iterable[Multiaddr]) -> Multiaddr | None:
        """Dial all addresses concurrently, to respond before the requester times out. Return the first that works."""
        reached: list[Multiaddr] = []

        async def attempt(address: Multiaddr, done: trio.CancelScope) -> None:
            if await self._dial_back(address, peer):
                reached.append(address)
                done.cancel()

        async with trio.open_nursery() as nursery:
            for address in addresses:
                nursery.start_soon(attempt, address, nursery.cancel_scope)
        return next(iter(reached), None)

    def _filter_addresses(self, link: Link, raw_addresses: Iterable[bytes]) -> list[Multiaddr]:
        """Return the addresses that match the connection's remote IP address. A relayed connection has none."""
        parsed = (
            parse_dialable_untrusted(text, link.peer)
            for text in decode_multiaddrs_untrusted(raw_addresses, ADDRESSES_MAX)
        )
        return [address for address in parsed if address and split_multiaddr(str(address))[1] == link.host]

    def _is_allowed(self, peer: PeerId) -> bool:
        if not self._node.is_member(peer) or self._dial_slots.available_tokens < 1:
            return False
        return self._rate_limiter.allow(peer, trio.current_time())

    async def _dial_back(self, address: Multiaddr, peer: PeerId) -> bool:
        """Return whether a security handshake with `peer` succeeds at `address`. The connection is then closed.

        Dial from an ephemeral port, because the peer's NAT may already admit traffic from the listening port.
        """
        swarm, raw = cast(Any, self._node.swarm), None
        try:
            with trio.fail_after(DIAL_BACK_S_MAX):
                raw = await swarm.transport_manager.transport_for_dialing(address).dial(address)
                await swarm.upgrader.upgrade_security(raw, True, ID.from_base58(peer))
            return True
        except Exception as error:  # noqa: BLE001 - py-libp2p raises many unrelated types
            log.debug("cannot dial back", peer=peer, address=str(address), reason=str(error))
            return False
        finally:
            if raw is not None:
                with trio.CancelScope(deadline=trio.current_time() + 1.0, shield=True):
                    await raw.close()


@dataclass(frozen=True, slots=True)
class _DialBackResult:
    reached: str
    from_member: bool
    at: float


class DialBackResults:
    """The latest dial-back result from each peer. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._results: dict[PeerId, _DialBackResult] = {}

    def __len__(self) -> int:
        return len(self._results)

    def record(self, peer: PeerId, reached: str, from_member: bool, now: float) -> None:
        """Record that `peer` reached us at the address `reached`, or failed if it is empty."""
        self._results.pop(peer, None)
        self._results[peer] = _DialBackResult(reached, from_member, now)
        self._results = {peer: entry for peer, entry in self._results.items() if now - entry.at < RESULT_AGE_S_MAX}
        while len(self._results) > RESULTS_MAX:
            del self._results[next(iter(self._results))]

    def clear(self) -> None:
        """Discard all results after the local addresses change."""
        self._results.clear()

    def get_confirmed_addresses(self) -> tuple[str, ...]:
        """Return the addresses at which members reached us."""
        return tuple(
            dict.fromkeys(entry.reached for entry in self._results.values() if entry.reached and entry.from_member)
        )

    def is_reached_over_ipv4(self) -> bool:
        return any(entry.reached.startswith("/ip4/") for entry in self._results.values())

    def get_reachability(self) -> Reachable:
        """Return the majority result. A tie counts as reachable, because a failure may be on the dialer's side."""
        results = self._results.values()
        if not any(result.from_member for result in results) and len(results) < NON_MEMBERS_MIN:
            return "unknown"
        reached = sum(bool(result.reached) for result in results)
        return "yes" if 2 * reached >= len(results) else "no"
