"""Dialling one peer at several addresses. The first that answers wins (RFC 8305, "happy eyeballs").

The library's own `connect` has no timeout, tries one address of each kind and then refuses the peer for a minute.
"""

import os
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Literal, cast

import structlog
import trio
from libp2p.network.swarm import Swarm
from libp2p.peer.id import ID

from coterie.network.addresses import CIRCUIT, ip_of
from coterie.network.connections.table import Connections
from coterie.network.report import Tally
from coterie.network.settings import NetworkSettings
from coterie.network.transport.admission import Denied
from coterie_protocols.identity import PeerId

if TYPE_CHECKING:
    from coterie.network.addresses import Multiaddr

log = structlog.get_logger(__name__)

Outcome = Literal["connected", "failed", "timeout", "outrun"]
"""`outrun`: another address of the peer answered first, or nobody waited any longer."""

Connect = Callable[["Multiaddr", ID], Awaitable[object]]
"""Makes one connection to a peer at an address; raises whatever the library raises."""


@dataclass(frozen=True, slots=True)
class Attempt:
    """A dial of an address: its reason (`method`), and its outcome. `began` is of trio's clock."""

    peer: PeerId
    address: str
    method: str
    outcome: Outcome
    reason: str
    began: float
    duration_s: float


class Dialler:
    """Dials at most `dials_max` addresses at once, for whatever part of the adapter asks."""

    def __init__(self, settings: NetworkSettings, swarm: Swarm, connections: Connections, tally: Tally) -> None:
        self._settings = settings
        self._connections = connections
        self._tally = tally
        self._denied = Denied(settings.deny)
        self._dials = trio.CapacityLimiter(settings.dials_max)
        self._under_way: dict[PeerId, trio.Event] = {}
        self.direct: Connect = swarm.dial_addr
        self.through_relay: Connect | None = None
        """Dials addresses that end in /p2p-circuit; without it they fail."""
        self.watchers: list[Callable[[Attempt], None]] = []
        """Each is told of every attempt that has ended."""

    async def dial(self, peer: PeerId, addresses: "Sequence[Multiaddr]", method: str) -> bool:
        """Is there a connection now? Returns after the timeouts and the leads at the latest.

        While others dial the same peer, this waits for what they come to.
        """
        while (under_way := self._under_way.get(peer)) is not None:
            await under_way.wait()
            if self._connections.contact(peer):
                return True
        ended = self._under_way[peer] = trio.Event()
        try:
            await self._race(peer, addresses, method)
        finally:
            del self._under_way[peer]
            ended.set()
        return self._connections.contact(peer) is not None

    def is_dialling(self, peer: PeerId) -> bool:
        """Is a dial of `peer` under way?"""
        return peer in self._under_way

    async def _race(self, peer: PeerId, addresses: "Sequence[Multiaddr]", method: str) -> None:
        async with trio.open_nursery() as nursery:
            before = trio.Event()
            before.set()
            for address in addresses:
                failed = trio.Event()
                race = nursery.cancel_scope
                nursery.start_soon(self._try, peer, address, method, before, failed, race)
                before = failed

    async def _try(
        self,
        peer: PeerId,
        address: "Multiaddr",
        method: str,
        before: trio.Event,
        failed: trio.Event,
        race: trio.CancelScope,
    ) -> None:
        """Dials once the one before has failed or had its lead; the first success ends the race."""
        with trio.move_on_after(self._settings.dial_stagger_s):
            await before.wait()
        async with self._dials:
            if await self._attempt(peer, address, method):
                race.cancel()
            else:
                failed.set()

    async def _attempt(self, peer: PeerId, address: "Multiaddr", method: str) -> bool:
        began = trio.current_time()
        outcome: Outcome = "outrun"
        reason = ""
        settings = self._settings
        timeout_s = settings.relayed_dial_timeout_s if CIRCUIT in str(address) else settings.handshake_timeout_s
        self._tally.dials += 1
        try:
            with trio.fail_after(timeout_s):
                await self._connect(address, ID.from_base58(peer))
            outcome = "connected"
        except trio.TooSlowError:
            outcome, reason = "timeout", f"no answer within {timeout_s:g} s"
        except Exception as error:  # noqa: BLE001 - the library raises a dozen unrelated types, and all mean the same
            outcome, reason = "failed", first_cause(error)
            if isinstance(innermost(error), trio.TooSlowError):
                outcome, reason = "timeout", f"no answer within {settings.dial_timeout_s:g} s"
        finally:
            self._tell(Attempt(peer, str(address), method, outcome, reason, began, trio.current_time() - began))
        return outcome == "connected"

    async def _connect(self, address: "Multiaddr", peer: ID) -> None:
        ip = ip_of(str(address))
        if self._denied.has_peer(PeerId(peer.to_base58())) or (ip and self._denied.has_host(str(ip))):
            raise ConnectionError("`deny` in the settings has it")
        if CIRCUIT not in str(address):
            await self.direct(address, peer)
        elif self.through_relay is not None:
            await self.through_relay(address, peer)
        else:
            raise ConnectionError("relays are not used here")

    def _tell(self, attempt: Attempt) -> None:
        if attempt.outcome in ("failed", "timeout"):
            log.debug("dial attempt ended", peer=attempt.peer, address=str(attempt.address), reason=attempt.reason)
            self._tally.dial_failures += 1
        for watcher in self.watchers:
            watcher(attempt)


def first_cause(error: BaseException) -> str:
    """The innermost reason of a failure, in plain words: the refusal of the system, say."""
    error = innermost(error)
    if isinstance(error, OSError) and error.errno:
        return os.strerror(error.errno)
    return str(error) or type(error).__name__


def innermost(error: BaseException) -> BaseException:
    """The error from which all the others were raised."""
    while (inner := _inner(error)) is not None:
        error = inner
    return error


def _inner(error: BaseException) -> BaseException | None:
    if isinstance(error, BaseExceptionGroup):
        return cast("BaseExceptionGroup[BaseException]", error).exceptions[0]
    return error.__cause__
