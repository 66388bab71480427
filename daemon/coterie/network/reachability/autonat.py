"""Asks others to dial us back, does it for members, and concludes whether we can be reached: `/libp2p/autonat/1.0.0`.

https://github.com/libp2p/specs/blob/master/autonat/autonat-v1.md

The library's own server answers "OK" without dialling. Ours dials, and nobody but the asker: it takes addresses of the
host alone from which the asker came, or anyone could have us knock at doors of his choice.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, cast

import structlog
import trio
from libp2p.host.autonat.pb.autonat_pb2 import Message
from libp2p.peer.id import ID

from coterie.network.addresses import Multiaddr, dialable_untrusted, parts_of, texts_untrusted
from coterie.network.connections.links import Link
from coterie.network.messaging.framing import StreamBroken, abandon, finish, open_stream, read_message, write_message
from coterie.network.node import Node
from coterie.network.report import Reachable
from coterie.network.transport.admission import Rates
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId

if TYPE_CHECKING:
    from libp2p.abc import INetStream

log = structlog.get_logger(__name__)

AUTONAT_PROTOCOL: Final = "/libp2p/autonat/1.0.0"
ADDRESSES_MAX: Final = 8
DIAL_BACKS_MAX: Final = 4
"""The dials that are made at once for others, whoever asks."""
DIAL_BACKS_PER_S: Final = 0.5
"""The dials that are made for one member."""
DIAL_BACK_S_MAX: Final = 5.0
ANSWER_S_MAX: Final = 20.0
"""A server may try several addresses, each until its own timeout."""

OPINION_S_MAX: Final = 3600.0
ANSWERS_MAX: Final = 16
STRANGERS_MIN: Final = 3
"""The number of strangers that have to agree. One member is enough: it has no reason to lie."""


class AutoNat:
    """Speaks both sides of the protocol: asks others to dial us, and dials others that ask."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._rates = Rates(DIAL_BACKS_PER_S)
        self._dialling = trio.CapacityLimiter(DIAL_BACKS_MAX)
        node.answer(AUTONAT_PROTOCOL, self._answer, "broken autonat message")

    async def ask(self, link: Link, addresses: Sequence[str]) -> str | None:
        """The address at which the peer could dial us; empty if it could not; None if it does not say."""
        stream: INetStream | None = None
        own = ID.from_base58(self._node.own).to_bytes()
        info = Message.PeerInfo(id=own, addrs=[Multiaddr(text).to_bytes() for text in addresses[:ADDRESSES_MAX]])
        try:
            stream = await open_stream(link.connection, AUTONAT_PROTOCOL, ANSWER_S_MAX)
            await write_message(stream, Message(type=Message.DIAL, dial=Message.Dial(peer=info)), ANSWER_S_MAX)
            answer = (await read_message(stream, Message, ANSWER_S_MAX)).dialResponse
            await finish(stream)
        except (StreamBroken, BadMessage) as error:
            log.debug("dial-back request failed", peer=link.peer, reason=str(error))
            await abandon(stream)
            return None
        match answer.status:
            case Message.OK:
                return next(iter(texts_untrusted((answer.addr,), 1)), None)
            case Message.E_DIAL_ERROR:
                return ""
            case _:
                log.debug("dial-back failed", peer=link.peer, reason=answer.statusText)
                return None

    async def _answer(self, link: Link, stream: "INetStream") -> None:
        asked = await read_message(stream, Message, ANSWER_S_MAX)
        response = await self._respond(link, asked.dial.peer.addrs)
        await write_message(stream, Message(type=Message.DIAL_RESPONSE, dialResponse=response), ANSWER_S_MAX)
        await finish(stream)

    async def _respond(self, link: Link, told: Iterable[bytes]) -> Message.DialResponse:
        addresses = self._addresses_of(link, told)
        if not addresses:
            return Message.DialResponse(status=Message.E_DIAL_REFUSED, statusText="none of these is your own address")
        if not self._may_ask(link.peer):
            return Message.DialResponse(status=Message.E_DIAL_REFUSED, statusText="not for you, or not now")
        async with self._dialling:
            reached = await self._reached(link.peer, addresses)
        if reached is None:
            return Message.DialResponse(status=Message.E_DIAL_ERROR, statusText="you do not answer there")
        return Message.DialResponse(status=Message.OK, addr=reached.to_bytes())

    async def _reached(self, peer: PeerId, addresses: Iterable[Multiaddr]) -> Multiaddr | None:
        """Tries all at once, or the asker would not wait for us; the first that answers is enough."""
        reached: list[Multiaddr] = []

        async def attempt(address: Multiaddr, done: trio.CancelScope) -> None:
            if await self._reaches(address, peer):
                reached.append(address)
                done.cancel()

        async with trio.open_nursery() as nursery:
            for address in addresses:
                nursery.start_soon(attempt, address, nursery.cancel_scope)
        return next(iter(reached), None)

    def _addresses_of(self, link: Link, told: Iterable[bytes]) -> list[Multiaddr]:
        """The addresses on the host from which the peer came; none if a relay is between us."""
        readable = (dialable_untrusted(text, link.peer) for text in texts_untrusted(told, ADDRESSES_MAX))
        return [each for each in readable if each and parts_of(str(each))[1] == link.host]

    def _may_ask(self, peer: PeerId) -> bool:
        if not self._node.is_member(peer) or self._dialling.available_tokens < 1:
            return False
        return self._rates.allow(peer, trio.current_time())

    async def _reaches(self, address: Multiaddr, peer: PeerId) -> bool:
        """Does the peer itself answer there? Shakes hands and leaves, so that no connection comes of it.

        From a port of its own: to one that the peer has spoken with its gateway might let us through.
        """
        swarm, raw = cast(Any, self._node.swarm), None
        try:
            with trio.fail_after(DIAL_BACK_S_MAX):
                raw = await swarm.transport_manager.transport_for_dialing(address).dial(address)
                await swarm.upgrader.upgrade_security(raw, True, ID.from_base58(peer))
            return True
        except Exception as error:  # noqa: BLE001 - the library raises a dozen unrelated types, and all mean the same
            log.debug("cannot dial back", peer=peer, address=str(address), reason=str(error))
            return False
        finally:
            if raw is not None:
                with trio.CancelScope(deadline=trio.current_time() + 1.0, shield=True):
                    await raw.close()


@dataclass(frozen=True, slots=True)
class _Answer:
    reached: str
    from_member: bool
    at: float


class DialledBack:
    """The last answer of each peer that we asked. Times are seconds of any steady clock."""

    def __init__(self) -> None:
        self._answers: dict[PeerId, _Answer] = {}

    def __len__(self) -> int:
        return len(self._answers)

    def note(self, peer: PeerId, reached: str, from_member: bool, now: float) -> None:
        """`peer` could dial us at the address `reached`; empty if it could not."""
        self._answers.pop(peer, None)
        self._answers[peer] = _Answer(reached, from_member, now)
        self._answers = {peer: it for peer, it in self._answers.items() if now - it.at < OPINION_S_MAX}
        while len(self._answers) > ANSWERS_MAX:
            del self._answers[next(iter(self._answers))]

    def forget(self) -> None:
        """Our own addresses have changed: the answers are about others."""
        self._answers.clear()

    def where(self) -> tuple[str, ...]:
        """The addresses at which members got through."""
        return tuple(dict.fromkeys(it.reached for it in self._answers.values() if it.reached and it.from_member))

    def reachable(self) -> Reachable:
        """The answer of the majority. A failure may be the asker's own trouble, so a tie is a yes."""
        answers = self._answers.values()
        if not any(answer.from_member for answer in answers) and len(answers) < STRANGERS_MIN:
            return "unknown"
        reached = sum(bool(answer.reached) for answer in answers)
        return "yes" if 2 * reached >= len(answers) else "no"
